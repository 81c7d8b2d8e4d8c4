//! Freezes, checkpoints and restarts, which a mover performs at home.

use std::io;

use super::movers::cannot_spawn;
use crate::home::interface::Settings;
use crate::home::mover::{Job, OutJob, Saving};
use crate::home::warden::Warden;
use crate::home::warden::checkpoint::{Checkpoints, USES_MAILBOXES, members, needs_group};
use crate::home::warden::migration::MoverId;
use crate::home::warden::migration::admission::refused;
use crate::home::warden::outage::tell_user;
use crate::home::warden::tree::{Process, Request};
use crate::sys::ids::{Fd, Pid};
use crate::wire::control::{After, Outcome, Target};
use crate::wire::refusal::Refusal;

impl Warden {
    pub(super) fn start_local_mover(&mut self, pid: Pid, job: &Job) {
        if matches!(job, Job::Save(..) | Job::SaveTree(..)) {
            self.tree.distrust_mark();
            let pids = self.tree.pids().into_iter();
            let known = pids.filter_map(|pid| self.tree.get(pid));
            self.checkpoints.handover.insert(known);
        }
        self.checkpoints.on_mover_start(pid, job);
        if let Err(error) = self.spawn_mover(pid, job, None) {
            self.checkpoints.cancel_exit(pid);
            self.complete(pid, cannot_spawn(&error));
        }
    }

    pub(super) fn on_local_outcome(&mut self, pid: Pid, outcome: Outcome) {
        if !outcome.is_done() {
            self.checkpoints.cancel_exit(pid);
        }
        if let Some(process) = self.tree.get_mut(pid) {
            process.refresh_frozen();
            if outcome.is_done() && matches!(process.target(), Some(Target::Save(_))) {
                process.settings_mut().checkpoints += 1;
                self.checkpoints.handover.update(process);
            }
        }
        // If the mover has released the members already, a queued request may now begin another group.
        let has_group = self.checkpoints.leads_group(pid);
        self.complete(pid, outcome);
        if has_group {
            self.release_members(pid);
        }
        self.retry(pid);
    }

    /// Carries out the current request of a process at home.
    pub(super) fn checkpoint(&mut self, pid: Pid, then: After) {
        if self.mailboxes.are_used_by(pid) {
            return self.complete(pid, refused(format!("it {USES_MAILBOXES}")));
        }
        let mut as_group = self.tree.is(pid, |it| it.settings().checkpoint_tree);
        if !as_group && self.storage.is_none() {
            self.refresh();
            as_group = needs_group(&self.tree, pid);
        }
        if !as_group {
            match self.checkpoint_job(pid, then) {
                Ok(Some((job, saving))) => self.start_local_mover(pid, &Job::Save(job, saving)),
                Ok(None) => {}
                Err(why) => self.complete(pid, Outcome::Stayed(why)),
            }
        } else if self.checkpoints.begin_group(pid, then) {
            self.gather();
        } else {
            let why = "another checkpoint is in progress in its process tree";
            self.complete(pid, refused(why));
        }
    }

    /// Returns `None` if the process has exited.
    fn checkpoint_job(
        &mut self,
        pid: Pid,
        then: After,
    ) -> Result<Option<(OutJob, Saving)>, Refusal> {
        let (process, storage) = (self.tree.get(pid), self.storage.as_deref());
        let job = self.mover_job(pid, self.home(), None);
        let mut saving = process.and_then(|it| self.checkpoints.describe(it, then, storage));
        if let Some(saving) = &mut saving
            && pid != self.tree.resolve(self.tree.job().root)
        {
            self.refresh();
            Checkpoints::add_outside_pipes(&self.tree, pid, saving)?;
        }
        Ok(job.zip(saving))
    }

    /// Recalls the members of a tree checkpoint, and starts its mover once all are at home.
    pub(crate) fn gather(&mut self) {
        if let Some((leader, then)) = self.checkpoints.waiting_group()
            && let Err(why) = self.try_gather(leader, then)
        {
            self.on_local_outcome(leader, Outcome::Stayed(why));
        }
    }

    fn try_gather(&mut self, leader: Pid, then: After) -> Result<(), Refusal> {
        self.refresh();
        let all = members(&self.tree, leader);
        if let Some(pid) = all.iter().find(|pid| self.mailboxes.are_used_by(**pid)) {
            return Err(Refusal::lasting(format!("process {pid} {USES_MAILBOXES}")));
        }
        let is_recalled = |it: &Process| it.all_requests().any(|it| it.to == Target::Gather);
        for &pid in &all {
            if self.tree.is(pid, |it| !it.is_native() && !is_recalled(it)) {
                self.submit(pid, Request::queued(Target::Gather));
            }
        }
        if self
            .checkpoints
            .is_gathered(&all, &self.tree, &self.movers)?
            && let Some((job, saving)) = self.checkpoint_job(leader, then)?
        {
            let job = self.checkpoints.group_job(&self.tree, &all, job, saving);
            self.start_local_mover(leader, &job);
        }
        Ok(())
    }

    /// Ends the group of `leader`, if it has one.
    pub(super) fn release_members(&mut self, leader: Pid) {
        if !self.checkpoints.end_group(leader) {
            return;
        }
        let gathers = |request: &mut Request| request.to == Target::Gather;
        for pid in self.tree.pids() {
            // A released member may have begun the next checkpoint, which needs the others.
            if self.checkpoints.is_gathering() {
                return;
            }
            let Some(process) = self.tree.get_mut(pid) else {
                continue;
            };
            process.take_queued(gathers);
            if process.target() == Some(Target::Gather) {
                // This also resumes a request that it has made meanwhile.
                self.complete(pid, Outcome::Done);
                self.run_queues(pid);
            }
        }
    }

    /// `size` is the job's memory on all nodes, in bytes.
    pub(super) fn check_checkpoint_space(&mut self, size: u64) {
        let first = self.tree.resolve(self.tree.job().root);
        let process = self.tree.get(first);
        if let Some(text) = process.and_then(|it| self.checkpoints.space.check(it, size)) {
            tell_user(&self.tree, first, &text);
        }
    }

    /// A mosrun asks to be replaced by the checkpoint in `file`, and waits on `answer`.
    ///
    /// Fails with `EBUSY` while another mover works on it. That mover may have to stop the caller,
    /// so the syscall cannot block.
    pub(crate) fn restart(&mut self, pid: Pid, Fd(file): Fd, Fd(answer): Fd) -> io::Result<()> {
        if self.movers.may_trace(pid) {
            return Err(io::Error::from_raw_os_error(libc::EBUSY));
        }
        let job = Job::Restart {
            pid: pid.0,
            file,
            answer,
        };
        self.spawn_mover(pid, &job, None)?;
        if let Some(node) = self.checkpoints.take_restart_node(pid) {
            // This is deferred until the mover is done.
            self.send_to(pid, Target::Node(node));
        }
        Ok(())
    }

    /// A mover is turning `pid` into a program that was saved with `settings`.
    pub(super) fn on_restored(&mut self, mover: MoverId, pid: Pid, settings: Settings) {
        self.register(pid);
        self.movers.extend(mover, pid);
        self.checkpoints.restarts.begin(mover, pid);
        if let Some(process) = self.tree.get_mut(pid) {
            // The count orders reports about this process, so it is kept.
            let nmigs = process.settings().nmigs;
            *process.settings_mut() = Settings { nmigs, ..settings };
            self.checkpoints.reset(process);
            self.checkpoints.handover.update(process);
        }
    }

    /// A mosrun has restarted its program as `first`, which takes over its requests.
    pub(super) fn on_proxy(&mut self, pid: Pid, first: Pid) {
        self.register(pid);
        if let Some(process) = self.tree.get_mut(pid) {
            process.become_proxy(first);
            self.checkpoints.handover.update(process);
            let current = process.take_request(|_| true);
            for request in current.into_iter().chain(process.take_queued(|_| true)) {
                self.register(first);
                self.submit(first, request);
            }
        }
    }
}
