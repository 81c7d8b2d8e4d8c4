//! The thread of node 1 that admits nodes and carries out the policy. The others send it [`Event`]s.

mod cluster;
mod jobs;
mod nodes;
mod relayed;
mod status;

use std::fs::File;
use std::io;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use super::file::Written;
use super::members::{MAX_SILENCE, Member, Members, Stage};
use super::messages::{Action, Cause, Orders, Report};
use super::policy::calls::Reply;
use super::policy::jobs::{Fate, Jobs};
use super::policy::{self, Deadline, Limits, Policy, View};
use super::program::Directory;
use super::relay::{Relay, State};
use super::waiting::{self, Demand, Server};
use crate::config::{Paths, joining, read_table, save};
pub use cluster::{Access, Cluster, FirstNode, Lack, Options, Submitter, Test};
use jobs::Runner;
pub use relayed::INTERRUPTED;
use status::Status;

const INTERVAL: Duration = Duration::from_secs(1);
/// A longer pause means that this process was stopped.
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// How long the nodes get to exit when the command has ended, and to drain for `mos down`.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

pub enum Event {
    Report(Report, Sender<Orders>),
    /// The connection of this instance was closed.
    Closed(u64),
    Tested(u64, io::Result<Option<Lack>>),
    Slurm(Reply),
    Demand(Demand),
    /// The stream between node 1 and the relay has ended, in order or with this error.
    RelayEnded(Result<(), String>),
    Stop,
}

pub struct Manager {
    options: Options,
    paths: Paths,
    /// Until the cluster ends.
    first: Option<Box<dyn FirstNode>>,
    test: Test,
    join_command: String,
    file: Option<Written>,
    directory: Option<Directory>,
    /// Makes new pools wait until their size is known.
    size_lock: Option<File>,
    relay: Option<Relay>,
    events: Sender<Event>,
    /// Gets one message: that the cluster can be used, or why not.
    started: Option<Sender<io::Result<()>>>,
    epoch: Instant,
    members: Members,
    jobs: Option<Jobs>,
    runner: Option<Runner>,
    policy: Policy,
    waiting: waiting::Handle,
    demand: Demand,
    has_had_node: bool,
    has_halt_file: bool,
    status: Status,
    /// When the cluster ends at the latest.
    stops_at: Option<Instant>,
    /// Runs [`Options::save_job`].
    saver: Option<std::thread::JoinHandle<()>>,
}

impl Manager {
    pub fn new(
        options: Options,
        cluster: Cluster,
        events: Sender<Event>,
        started: Sender<io::Result<()>>,
    ) -> io::Result<Manager> {
        let (paths, access) = (cluster.paths, cluster.access);
        let runner = access
            .submitter
            .map(|it| Runner::start(it, events.clone()))
            .transpose()?;
        let timeout_s = (options.home_timeout + MAX_SILENCE).as_secs_f64();
        let limits = Limits {
            jobs: runner
                .as_ref()
                .map_or(0, |_| options.jobs.unwrap_or(1).into()),
            cpu_seconds: options.cpu_hours.map_or(f64::INFINITY, |it| it * 3600.0),
            idle_s: options.idle_timeout.as_secs_f64(),
        };
        Ok(Manager {
            members: Members::new(cluster.hostname),
            join_command: access.join_command,
            jobs: runner.as_ref().map(|_| Jobs::new(timeout_s)),
            size_lock: runner
                .as_ref()
                .and_then(|_| joining::lock_size(&paths).ok()),
            runner,
            directory: access.directory,
            policy: Policy::new(limits),
            waiting: waiting::start(&paths, options.has_command, events.clone())?,
            status: Status::new(&paths),
            first: Some(cluster.first),
            test: cluster.test,
            file: access.file,
            relay: access.relay,
            started: Some(started),
            epoch: Instant::now(),
            demand: Demand::default(),
            has_had_node: false,
            has_halt_file: false,
            stops_at: None,
            saver: None,
            options,
            paths,
            events,
        })
    }

    /// Returns after [`Event::Stop`], when no job remains.
    pub fn run(mut self, events: &Receiver<Event>) {
        if self.jobs.is_none() {
            let command = &self.join_command;
            eprintln!("mos up: to add a machine, run this on it: {command} [--time-limit TIME]");
            self.on_request_accepted();
        }
        let mut ticked = Instant::now() - INTERVAL;
        while !self.has_stopped() {
            let event = events.recv_timeout(INTERVAL.saturating_sub(ticked.elapsed()));
            // The next command of Slurm can start.
            let is_urgent = matches!(event, Ok(Event::Slurm(_) | Event::Tested(..)));
            if ticked.elapsed() > MAX_PAUSE {
                self.excuse_silence();
            }
            if let Ok(event) = event {
                self.on_event(event);
            }
            if is_urgent || ticked.elapsed() >= INTERVAL {
                ticked = Instant::now();
                self.tick();
            }
        }
        self.end_jobs();
        self.end_relay(events);
        self.waiting.stop();
    }

    fn has_stopped(&self) -> bool {
        let is_over =
            |at| self.members.all.is_empty() || Instant::now() >= at && !self.is_relay_needed();
        self.stops_at.is_some_and(is_over)
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Report(report, reply) => drop(reply.send(self.on_report(report))),
            Event::Closed(instance) => {
                if let Some(member) = self.members.all.get_mut(&instance) {
                    member.closed_at = Some(Instant::now());
                }
            }
            Event::Tested(instance, result) => self.on_tested(instance, result),
            Event::Slurm(reply) => {
                let now = self.now();
                let news = self.jobs.as_mut().map(|it| it.on_reply(reply, now));
                news.into_iter().flatten().for_each(|it| self.on_news(it));
            }
            Event::Demand(demand) => self.demand = demand,
            Event::RelayEnded(result) => {
                self.on_relay_ended(result);
                self.on_relay_lost();
            }
            Event::Stop => self.stop(),
        }
    }

    /// Sizes pools for all jobs, given the CPUs of one.
    fn plan(&mut self, cpus: u32) {
        let jobs = self.options.jobs.or(self.jobs.as_ref().map(|_| 1));
        let planned = cpus.saturating_mul(jobs.unwrap_or(0).into());
        let files = [
            (joining::allocation_file(&self.paths), cpus),
            (joining::file(&self.paths), planned),
        ];
        for (path, count) in files {
            if read_table(&path).trim().parse() != Ok(count)
                && let Err(error) = save(&path, &format!("{count}\n"), 0o644)
            {
                self.status.warn(&error.to_string());
            }
        }
    }

    fn stop(&mut self) {
        self.file = None;
        self.jobs.iter_mut().for_each(Jobs::cancel_queued);
        self.size_lock = None;
        self.call_slurm(false);
        let (action, timeout) = match self.options.has_command {
            true => (Action::Exit(None), EXIT_TIMEOUT),
            false => (Action::Drain(Cause::ClusterEnds), DRAIN_TIMEOUT),
        };
        if let Some(first) = self.first.as_ref().filter(|_| self.options.has_command) {
            first.await_jobs();
        }
        // A temporary node 1 ends first, so that it does not report the others as lost. But a relay
        // is reached through its link process.
        self.first.take_if(|_| self.relay.is_none());
        for member in self.members.all.values_mut() {
            member.action = action.clone();
        }
        self.stops_at = Some(Instant::now() + timeout);
    }

    fn seconds(&self, at: Instant) -> f64 {
        at.saturating_duration_since(self.epoch).as_secs_f64()
    }

    fn now(&self) -> f64 {
        self.seconds(Instant::now())
    }

    fn tick(&mut self) {
        self.watch_relay();
        if self.stops_at.is_some() || self.relay_is(State::Lost) {
            if self.is_relay_needed() {
                self.remove_lost();
                self.show_status();
            }
            return self.waiting.update(Vec::new(), None, false);
        }
        self.follow_halt_file();
        self.revive_mosd();
        self.remove_lost();
        let nodes = Vec::from_iter(self.members.all.values().filter_map(|it| self.describe(it)));
        self.status.check_deadlines(&nodes);
        let mut decision = self.policy.decide(&View {
            now: self.now(),
            demand_at_home: match self.has_had_node {
                true => (self.demand.computing + self.demand.frozen) as f64,
                false => f64::INFINITY,
            },
            pending: self.jobs.as_ref().map_or(0, Jobs::pending),
            nodes: &nodes,
        });
        if self.is_saving_job() {
            decision.drains.retain(|it| it.1 != Cause::CpuHours);
        }
        for (instance, member) in &mut self.members.all {
            member.order(
                decision
                    .drains
                    .iter()
                    .find(|it| it.0 == *instance)
                    .map(|it| it.1),
            );
        }
        self.members.order_packing(&decision.packing);
        if decision.cancels_pending {
            self.jobs.iter_mut().for_each(Jobs::cancel_queued);
        }
        self.call_slurm(decision.submissions > 0);
        let servers = self.members.all.values().filter(|it| it.takes_guests());
        let servers = servers.map(|it| Server {
            address: it.address(),
            usage: it.report.usage,
        });
        let is_node_leaving = self.members.all.values().any(Member::is_leaving);
        self.waiting.update(
            servers.collect(),
            Some(self.policy.has_work()),
            is_node_leaving,
        );
        self.show_status();
    }

    fn describe(&self, member: &Member) -> Option<policy::Node> {
        let Stage::Usable(wait) = member.stage else {
            return None;
        };
        let (report, at) = (&member.report, self.seconds(member.reported_at));
        let is_suspended = self.fate(member) == Some(Fate::Suspended);
        let ends_s = match self.jobs.as_ref().zip(report.job.as_ref()) {
            Some((jobs, id)) => jobs.time_left_s(id, self.now()).map(|it| self.now() + it),
            None => report.time_left.map(|it| at + it.as_secs_f64()),
        };
        Some(policy::Node {
            id: report.instance,
            cpus: report.cpus.into(),
            load: f64::from(report.usage.running) / 100.0,
            deadline: Deadline {
                started_s: at - report.elapsed.as_secs_f64(),
                ends_s: ends_s.unwrap_or(f64::INFINITY),
                transfer_s: report.usage.transfer.as_secs_f64(),
            },
            wait_s: wait.map(|it| it.as_secs_f64()),
            is_leaving: member.is_leaving(),
            suspended_s: is_suspended.then(|| self.now() - at),
        })
    }
}
