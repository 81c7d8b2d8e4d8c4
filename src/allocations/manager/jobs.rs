//! How the manager calls Slurm, and what it does about the replies.

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::{fs, io};

use super::{Event, Manager, Submitter};
use crate::allocations::members::Member;
use crate::allocations::mosd;
use crate::allocations::policy::Halt;
use crate::allocations::policy::jobs::{Fate, Jobs, News};
use crate::allocations::relay::{Stream, ToRelay};
use crate::allocations::slurm::Slurm;
use crate::config::joining;
use crate::wire::control::Place;

/// Where Slurm's commands run.
pub enum Runner {
    Local(Slurm),
    Relay(Arc<Stream>),
}

impl Runner {
    pub fn start(submitter: Submitter, events: Sender<Event>) -> io::Result<Runner> {
        let on_reply = move |reply| drop(events.send(Event::Slurm(reply)));
        Ok(match submitter {
            Submitter::Local(request) => Runner::Local(Slurm::start(request, on_reply)?),
            Submitter::Relay(stream) => Runner::Relay(stream),
        })
    }
}

impl Manager {
    pub(super) fn call_slurm(&mut self, submits: bool) {
        let now = self.now();
        let call = self.jobs.as_mut().and_then(|it| it.next_call(submits, now));
        match self.runner.as_ref().zip(call) {
            Some((Runner::Local(slurm), call)) => slurm.call(call),
            Some((Runner::Relay(relay), call)) => relay.send(&ToRelay::Slurm(call)),
            None => {}
        }
    }

    /// `None` for a node that the user has started.
    pub(super) fn fate(&self, member: &Member) -> Option<Fate> {
        Some(self.jobs.as_ref()?.fate(member.report.job.as_ref()?))
    }

    pub(super) fn on_news(&mut self, news: News) {
        match news {
            News::Failure(why) => self.on_failure(&why),
            News::Delay(why) => {
                self.policy.on_delay(self.now());
                self.status.trouble(why);
            }
            News::Unusable(why) => {
                self.jobs.iter_mut().for_each(Jobs::cancel_queued);
                self.give_up(&why);
            }
            News::Warning(why) => self.status.warn(&why),
            News::Unanswered(why) => {
                self.status.trouble(why);
                self.on_request_accepted();
            }
            News::Queued(cpus) if !self.has_had_node && self.policy.halt().is_none() => {
                self.plan(cpus);
                self.on_request_accepted();
            }
            News::Queued(_) => {}
        }
    }

    /// A kept cluster is usable from now on. Its programs wait for the first node.
    pub(super) fn on_request_accepted(&mut self) {
        if let Some(started) = self.started.take_if(|_| !self.options.has_command) {
            let _ = started.send(Ok(()));
        }
    }

    pub(super) fn on_failure(&mut self, why: &str) {
        self.policy.on_failure(self.now());
        match self.policy.halt() {
            Some(Halt::Failures) => self.give_up(why),
            _ => self.status.warn(why),
        }
    }

    pub(super) fn give_up(&mut self, why: &str) {
        self.policy.give_up();
        self.size_lock = None;
        match self.started.take() {
            Some(started) => drop(started.send(Err(io::Error::other(why.to_owned())))),
            None if self.stops_at.is_none() && !self.has_failed_to_start() => self.status.warn(why),
            None => {}
        }
    }

    /// Begins to save the command when the CPU hours are used up. The nodes drain only if that fails.
    pub(super) fn is_saving_job(&mut self) -> bool {
        if self.policy.halt() == Some(Halt::CpuHours)
            && let Some(save) = self.options.save_job.take()
        {
            self.saver = std::thread::Builder::new().spawn(save).ok();
        }
        self.saver.as_ref().is_some_and(|it| !it.is_finished())
    }

    /// `mos up --resume` removes that file.
    pub(super) fn follow_halt_file(&mut self) {
        let file = joining::halt_file(&self.paths);
        match (
            self.has_halt_file,
            self.policy.halt() == Some(Halt::Failures),
        ) {
            (false, true) => self.has_halt_file = fs::write(file, "").is_ok(),
            (true, true) if !file.exists() => {
                self.has_halt_file = false;
                self.policy.resume();
                self.status.warn("jobs are submitted again");
            }
            (true, false) => self.has_halt_file = fs::remove_file(&file).is_err() && file.exists(),
            _ => {}
        }
    }

    pub(super) fn has_failed_to_start(&self) -> bool {
        self.options.has_command && !self.has_had_node && self.started.is_none()
    }

    /// A relay does this itself.
    pub(super) fn end_jobs(&mut self) {
        let Some(Runner::Local(slurm)) = self.runner.take() else {
            return;
        };
        // A node of a kept cluster may still have guests, and exits by itself.
        let mut spared = Vec::from_iter(self.members.all.values());
        spared.retain(|it| !self.options.has_command && (!it.is_silent() || self.has_guests(it)));
        let spared = Vec::from_iter(spared.iter().filter_map(|it| it.report.job.clone()));
        if !spared.is_empty() {
            // NFS would take the binary away from those nodes.
            std::mem::forget(self.directory.take());
        }
        if let Err(remaining) = slurm.finish(&spared) {
            eprintln!("mos up: {}", remaining.leave_to_background());
        }
    }

    fn has_guests(&self, member: &Member) -> bool {
        let place = Place::Away(member.address());
        mosd::processes(&self.paths).is_ok_and(|all| all.iter().any(|it| it.place == place))
    }
}
