//! Migrations from and to home: starting a mover, and acting on its messages.

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;

use super::Reporter;
use crate::home::mover::inject::stubs;
use crate::home::mover::store::park;
use crate::home::mover::{FromMover, Job, OutJob};
use crate::home::warden::Warden;
use crate::home::warden::link::RESTART;
use crate::home::warden::migration::admission::refused;
use crate::home::warden::migration::{Departure, MoverId, Task};
use crate::home::warden::tree::{OwnRequest, Process};
use crate::sys::ids::Pid;
use crate::sys::ptrace::exit_trap;
use crate::sys::seccomp::Notification;
use crate::wire::control::{Frozen, Outcome, Target};
use crate::wire::extension::Incoming;
use crate::wire::refusal::Refusal;

pub(super) fn cannot_spawn(error: &io::Error) -> Outcome {
    refused(format!("cannot start mos-mover: {error}"))
}

fn killed_mover(succeeded: bool) -> Outcome {
    match succeeded {
        true => Outcome::Done,
        false => Outcome::Stayed(Refusal::passing("mos-mover was killed")),
    }
}

impl Warden {
    pub(crate) fn spawn_mover(
        &mut self,
        pid: Pid,
        job: &Job,
        fd: Option<OwnedFd>,
    ) -> io::Result<MoverId> {
        let id = MoverId(self.next_id());
        let copy = self
            .summary
            .as_ref()
            .and_then(|_| fd.as_ref()?.try_clone().ok());
        let traced = match job {
            Job::SaveTree(..) => self.tree.job().root,
            _ => pid,
        };
        exit_trap::yield_to(traced, || self.movers.spawn(id, pid, job, fd))
            .inspect_err(|error| self.on_spawn_error(pid, error))?;
        self.summarize(|it| it.traffic.watch(id, pid, copy));
        Ok(id)
    }

    /// Describes a process at home for a mover.
    pub(super) fn mover_job(
        &self,
        pid: Pid,
        node: Ipv4Addr,
        start: Option<bool>,
    ) -> Option<OutJob> {
        let (process, job) = (self.tree.get(pid)?, self.tree.job());
        let exec = match process.own_request() {
            Some(OwnRequest::Start { call, .. }) => Some(call),
            _ => None,
        };
        Some(OutJob {
            pid: pid.0,
            node,
            tree: job.id,
            nmigs: process.settings().nmigs,
            cpu_away_ns: self.cpu_times.remote_ns(pid),
            threads_away: self.cpu_times.threads(pid),
            unsupported: process.settings().unsupported,
            filters: job.filters,
            start,
            executes: process.is_blocked_in_exec(),
            executor: exec.map(|call| call.pid),
            portable: self.placement.cpu_needs(&self.tree, pid, start.is_some()),
            saw_more: process.exceeded_cpu_mask(),
            survives: self.survivors.mode(process).is_some(),
            private: self.storage.is_some(),
            plugs: self.mailboxes.placeholders(pid),
            parked: self.mailboxes.parked(pid).is_some(),
            is_young: process.request().is_some_and(|request| request.is_worker),
            has_place: false,
        })
    }

    /// Takes a process, or the program that it executes, to an idle or a new host on `node`.
    pub(super) fn depart(&mut self, pid: Pid, node: Ipv4Addr, start: Option<bool>) {
        if node != self.home()
            && let Some(why) = self.fd_shortage(pid)
        {
            return self.fail_departure(pid, refused(why));
        }
        if start.is_some() && self.try_idle_host(pid, node) {
            return;
        }
        let Some(job) = self.mover_job(pid, node, start) else {
            return;
        };
        if job.survives && (job.private || !job.plugs.is_empty()) {
            self.on_unprotectable(pid, "it has private files or a mailbox");
        }
        self.accounting().set_remote(pid, true);
        let parked = self.mailboxes.parked(pid).map(File::try_clone).transpose();
        let spawned =
            parked.and_then(|file| self.spawn_mover(pid, &Job::Out(job), file.map(OwnedFd::from)));
        if let Err(error) = spawned {
            self.fail_departure(pid, cannot_spawn(&error));
        }
    }

    /// Ends what `depart` has begun, with the outcome from a mover or from `exec`.
    pub(crate) fn complete_departure(&mut self, pid: Pid, to: Departure, outcome: Outcome) {
        self.record_migration(pid, self.home(), to.node, outcome.clone());
        if outcome.is_done() {
            self.on_departure(pid, to);
        }
        self.complete(pid, outcome);
    }

    /// A host has connected to send `pid` home.
    pub(crate) fn accept_return(&mut self, pid: Pid, connection: OwnedFd) {
        if !self.tree.is_alive(pid) {
            return;
        }
        if self.movers.holds(pid) {
            // The mover of an abandoned return may still be writing.
            return self.movers.queue_return(pid, connection);
        }
        self.summarize(|it| it.traffic.read_channels(pid));
        let tree = self.tree.job().id;
        let job = Job::Back { pid: pid.0, tree };
        if let Err(error) = self.spawn_mover(pid, &job, Some(connection)) {
            log::warn!("process {pid} cannot migrate home: {error}");
        }
    }

    /// Handles what the movers of `pid` sent before its latest syscall.
    pub(super) fn drain_movers(&mut self, pid: Pid) {
        for id in self.movers.select(|mover| mover.pid() == pid) {
            self.on_mover_readable(id);
        }
    }

    /// Whether a mover waits for the calling thread to stop, so that the syscall must not block.
    pub(super) fn mover_awaits(&mut self, pid: Pid, call: &Notification) -> bool {
        self.drain_movers(pid);
        self.tree.is(pid, |process| process.is_stopping(call))
    }

    pub(crate) fn on_mover_readable(&mut self, id: MoverId) {
        if let Some((pid, messages, open)) = self.movers.receive(id) {
            for message in messages {
                match message {
                    Incoming::Base(message) => self.on_mover_message(id, pid, message),
                    Incoming::Extension(message) => self.on_mover_extension(id, pid, message),
                }
            }
            if !open {
                self.on_mover_exit(id);
            }
        }
    }

    fn on_mover_message(&mut self, id: MoverId, pid: Pid, message: FromMover) {
        self.measure_departure(id, &message);
        match message {
            FromMover::Attached => {
                if !self.answer_start(pid, Ok(())) && stubs::is_deputy(pid.0).unwrap_or(false) {
                    // The program has started remotely without this mover.
                    self.cancel_start(pid);
                }
            }
            FromMover::Views(_) if self.movers.get(id).is_none() => {}
            FromMover::Views(views) => {
                let limit = self.max_leases();
                let reply = self
                    .leases
                    .acquire_for_mover(id, &self.tree, pid, &views, limit);
                // mosd must know before the mover, which has reported the same files, exits.
                self.leases.report_changes(&mut self.mosd);
                self.movers.send(id, &reply);
            }
            FromMover::Key => {}
            FromMover::Seized(pid) => self.on_seized(Pid(pid)),
            FromMover::RunsOn(pid) => {
                self.tree.update(Pid(pid), |it| it.set_seized(false));
            }
            FromMover::Home {
                cpu_ns,
                threads,
                nmigs,
            } => {
                self.leases.release(pid);
                self.record_cpu_time(pid, cpu_ns, Reporter::Mover);
                self.cpu_times.record_threads(pid, threads);
                self.accounting().set_remote(pid, false);
                if let Some(process) = self.tree.get_mut(pid) {
                    process.settings_mut().nmigs = nmigs;
                    process.notify_migration();
                }
            }
            FromMover::Becomes { pid, settings } => self.on_restored(id, Pid(pid), settings),
            FromMover::Attends { pid, first } => self.on_proxy(Pid(pid), Pid(first)),
            FromMover::Result(outcome) => {
                self.on_mover_result(id, pid, outcome);
                self.run_queues(pid);
            }
        }
    }

    /// A mover has asked `pid` to stop, which it cannot do while the warden blocks its syscalls.
    fn on_seized(&mut self, pid: Pid) {
        if let Some(process) = self.tree.get_mut(pid) {
            process.set_seized(true);
            for call in self.cpu_times.take_held(pid, |it| process.is_stopping(it)) {
                self.listener.reply(&call, RESTART);
            }
        }
        if let Some(call) = self
            .placement
            .withdraw(pid)
            .or_else(|| self.pool_workers.withdraw(pid))
            .or_else(|| Some(self.slots.release(pid)?.call))
        {
            self.listener.reply(&call, RESTART);
        }
        if let Some(process) = self.tree.get_mut(pid)
            && let Some(call) = process.blocking_call()
        {
            self.listener.reply(&call, process.restart_own_call());
        }
    }

    fn on_mover_result(&mut self, id: MoverId, pid: Pid, outcome: Outcome) {
        let task = self.movers.on_result(id, &outcome);
        match (&task, &outcome) {
            (Some(Task::Recovery(to)), Outcome::Stayed(why)) => {
                self.on_recovery_failed(pid, to.node, why)
            }
            (Some(Task::Inbound), Outcome::Stayed(why)) if self.recoveries.is_pending(pid) => {
                self.on_recovery_failed(pid, self.home(), why)
            }
            (Some(Task::Inbound), _) => self.on_return_outcome(pid, &outcome),
            _ => {}
        }
        match task {
            None => {}
            Some(Task::Local) => self.on_local_outcome(pid, outcome),
            Some(Task::FreezeGuest { is_evicted }) => {
                self.on_guest_frozen(pid, &outcome, is_evicted)
            }
            Some(Task::Outbound(departure)) => {
                if outcome.is_done() {
                    self.leases.transfer(id, &self.tree, pid);
                }
                self.complete_departure(pid, departure, outcome);
            }
            Some(Task::Recovery(to)) => {
                if outcome.is_done() {
                    self.leases.transfer(id, &self.tree, pid);
                    self.on_departure(pid, to);
                    self.on_recovered(pid, to.node);
                }
                self.record_migration(pid, self.home(), to.node, outcome);
                self.retry(pid);
            }
            Some(Task::Inbound) if !outcome.is_done() => self.retry(pid),
            Some(Task::Inbound) => {
                self.leases.release(pid);
                self.on_return(pid);
                match self.tree.get(pid).and_then(Process::request) {
                    Some(request) if request.goes_home(self.home()) => self.complete(pid, outcome),
                    // It returned for a syscall. Any request is still to be carried out.
                    _ => self.retry(pid),
                }
            }
        }
    }

    /// A mover that exits without a result was killed. The process itself shows how far it got.
    pub(super) fn on_mover_exit(&mut self, id: MoverId) {
        self.finish_mover(id, false);
    }

    /// The mover of a cancelled start has made no deputy. Interrupting the one that exists would
    /// keep the next tracer from attaching.
    pub(super) fn finish_mover(&mut self, id: MoverId, is_cancelled: bool) {
        let Some(mover) = self.movers.reap(id) else {
            return;
        };
        self.summarize(|it| it.traffic.on_mover_exit(id));
        let unfinished = self.checkpoints.restarts.finish(id);
        self.discard_restored(unfinished);
        let (pid, was_departing) = (mover.pid(), mover.departure().is_some());
        if (was_departing || mover.is_recovering()) && self.leases.mover_has_any(id) {
            self.check_soon(pid);
            self.leases.transfer(id, &self.tree, pid);
        }
        let _released_last = self.leases.take_from_mover(id);
        if mover.is_working_locally() {
            let frozen = park::why_once_settled(pid.0) != Frozen::No;
            let target = self.tree.get(pid).and_then(Process::target);
            let wanted = target.is_some_and(|to| to != Target::Continue);
            self.on_local_outcome(pid, killed_mover(frozen == wanted));
        }
        if mover.is_freezing_guest() {
            let is_frozen = park::why_once_settled(pid.0) != Frozen::No;
            self.on_guest_frozen(pid, &killed_mover(is_frozen), false);
        }
        let remote = self.tree.is(pid, |process| !process.is_home());
        if was_departing {
            // A remote start whose execve(2) fails also ends this way, and is no failed migration.
            match self.tree.get(pid).and_then(Process::request) {
                Some(request) if request.start.is_some() => {
                    self.complete(pid, killed_mover(remote))
                }
                _ => self.fail_departure(pid, killed_mover(remote)),
            }
        }
        self.resume_syscalls(pid);
        // After a reported failure, a process at home is no deputy, whatever its memory contains.
        if !is_cancelled && mover.succeeded().is_none_or(|done| !done && remote) {
            self.wake_deputy(pid);
        }
        self.retry(pid);
        self.run_queues(pid);
        if !mover.is_local() {
            // These were restarted.
            mover.others().iter().for_each(|pid| self.retry(*pid));
        }
    }

    /// `pid` is no longer held: begins its queued return or start, and any queued departures.
    pub(super) fn run_queues(&mut self, pid: Pid) {
        while let Some(connection) = self.movers.next_return(pid) {
            self.accept_return(pid, connection);
        }
        self.resume_start(pid);
        for _ in 0..self.movers.queued_departures().len() {
            match self.movers.next_departure() {
                Some(pid) => self.retry(pid),
                None => break,
            }
        }
    }
}
