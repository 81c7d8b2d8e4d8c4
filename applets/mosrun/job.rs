//! Starts a job: finds its candidate nodes, waits in the queue, and runs it.

use std::io;
use std::net::Ipv4Addr;

use crate::home::launch::{Location, Options};
use crate::sys::launch::{NOT_STARTED, plain};
use crate::wire::again::with_mosd;
use crate::wire::queue::Allowed;

use super::batch::BatchOptions;
use super::queueing::{Placement, QueueOptions};
use crate::applets::common::leave_wrapper;
use crate::applets::job_ids;
use crate::applets::workers::{Workers, tool};

/// The options that decide where and when a job starts.
#[derive(Default)]
pub struct JobOptions {
    pub(super) batch: BatchOptions,
    pub(super) queued: QueueOptions,
    pub(super) workers: Option<Workers>,
}

impl JobOptions {
    pub fn is_batch_job(&self) -> bool {
        self.batch.is_batch_job()
    }

    pub fn queued(&self) -> &QueueOptions {
        &self.queued
    }

    /// Runs the job and exits as it does. Returns only on failure, with an exit status and a message.
    pub fn exec(&self, mut options: Options) -> (i32, String) {
        if !self.is_batch_job() {
            tool::prepare_job(&mut options);
        }
        match self.wait(&mut options) {
            Ok(nodes) => self.batch.run_on(nodes, options),
            Err(error) => (NOT_STARTED, plain(&error)),
        }
    }

    /// Applies `--workers` to the environment.
    pub(super) fn export_workers(&self, options: &mut Options) -> io::Result<()> {
        match self.workers {
            Some(workers) => leave_wrapper(options).and_then(|()| workers.export()),
            None => Ok(()),
        }
    }

    /// Waits until a restarted job may run, and sets its start node.
    pub fn place_restart(&self, options: &mut Options) -> io::Result<()> {
        let nodes = self.wait(options)?;
        self.batch.set_start(nodes, options);
        Ok(())
    }

    /// Waits for a reservation if the job is queued. Returns [`BatchOptions::candidates`], with the
    /// reserved node first; the others keep the job from failing if that node has just gone down.
    fn wait(&self, options: &mut Options) -> io::Result<Option<Vec<Ipv4Addr>>> {
        if !self.queued.is_queued() {
            let ticket = self.queued.register(options)?;
            // A batch job does not descend from this process, so only its environment links the two.
            if let Some(ticket) = ticket.filter(|_| self.is_batch_job()) {
                job_ids::export_enclosing(ticket);
            }
            return self.batch.candidates(options);
        }
        let mut nodes = self.batch.candidates_to_await(options)?;
        if nodes.is_none() && !self.is_batch_job() {
            self.batch.set_start(None, options);
            return self.queued.admit(options).map(|()| None);
        }
        let is_locked = options.lock == Some(true);
        let placement = Placement {
            allowed: match &nodes {
                None => Allowed::Home,
                Some(_) if options.start == Location::Best => Allowed::BatchNodes,
                Some(nodes) if self.is_batch_job() => Allowed::BatchNodesOf(names_of(nodes)?),
                Some(nodes) => Allowed::Nodes(names_of(nodes)?),
            },
            single_node: is_locked || self.batch.is_native(),
        };
        if let (Some(reserved), Some(nodes)) = (self.queued.wait(options, placement)?, &mut nodes) {
            nodes.retain(|node| *node != reserved);
            nodes.insert(0, reserved);
            options.start = Location::Node(reserved.to_string());
            options.force |= !is_locked && !self.is_batch_job();
        }
        Ok(nodes)
    }
}

/// The addresses by which nodes identify themselves, which differ behind an alias.
fn names_of(nodes: &[Ipv4Addr]) -> io::Result<Vec<Ipv4Addr>> {
    with_mosd(|mut mosd| {
        let name = |node: &Ipv4Addr| Ok(mosd.resolve(&node.to_string())?.name);
        nodes.iter().map(name).collect()
    })
}
