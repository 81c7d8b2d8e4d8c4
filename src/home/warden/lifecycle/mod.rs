//! The sequences that involve several subsystems: a process appears, starts a program, migrates,
//! is checkpointed, and exits.
//!
//! This module has no state. It fixes the order of steps. Any step that submits a request or sends
//! to a host can re-enter it, so a process is looked up again afterwards. This file handles fork
//! and exit; `start` handles exec; `requests`, `movers` and `location` handle migration.

mod checkpoint;
mod checks;
mod freeze;
mod large_jobs;
mod limits;
mod location;
mod loss;
mod memory;
mod monitor;
mod movers;
mod pool;
mod protection;
mod recovery;
mod requests;
mod restart;
mod returns;
mod slots;
mod start;
mod summary;
mod unresponsive;
mod writers;

use std::collections::VecDeque;
use std::net::Ipv4Addr;

pub(super) use self::summary::Reporter;
use crate::home::warden::Warden;
use crate::home::warden::cputime::Accounting;
use crate::home::warden::migration::Mover;
use crate::home::warden::tree::{Process, caller};
use crate::sys::ids::Pid;
use crate::sys::seccomp::{Notification, Response};
use crate::wire::control::Outcome;

impl Warden {
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn home(&self) -> Ipv4Addr {
        self.tree.job().home
    }

    pub(crate) fn accounting(&mut self) -> Accounting<'_> {
        self.cpu_times
            .with(&self.tree, &self.movers, &self.listener)
    }

    /// Adds `pid` and its unknown ancestors to the table.
    pub(crate) fn register(&mut self, pid: Pid) {
        for (child, parent) in self.tree.missing_lineage(pid) {
            let inherited = self.tree.inherited_from(parent);
            if self.tree.add_child(child, &inherited) {
                self.reset_state(child);
            }
            if self.tree.contains(child) {
                self.pins.on_fork(parent, child);
            }
            // Its host reports it only after a while.
            if let Some(node) = self.tree.get(parent).and_then(Process::node)
                && self.execs.is_deputy(child)
            {
                self.tree.update(child, |it| it.on_remote_fork(node));
                self.check_soon(child);
            }
        }
    }

    /// Discards the state kept for `pid`. Call after its table entry was added, replaced or removed.
    pub(crate) fn reset_state(&mut self, pid: Pid) {
        self.stop_checking(pid);
        self.leases.forget(pid);
        self.readers.forget(pid);
        self.followers.forget(pid);
        self.pools.creations.forget(pid);
        self.pins.forget(pid);
        self.holds.forget(pid);
        self.journals.forget(pid);
        self.summarize(|it| it.journals.forget(pid));
        self.returns.forget(pid);
        self.pool_workers.forget(pid);
        self.survivors.forget(pid);
        self.recoveries.forget(pid);
        self.cpu_times.forget(pid);
        match self.tree.get(pid) {
            Some(process) => self.checkpoints.reset(process),
            None => self.checkpoints.forget(pid),
        }
    }

    /// Brings the process table up to date.
    pub(crate) fn refresh(&mut self) {
        self.refresh_from(self.tree.pids());
    }

    /// Like [`Warden::refresh`], but reads only the CPU clock of a process that has not run.
    pub(crate) fn refresh_active(&mut self) {
        let active = self.tree.take_active();
        if !active.is_empty() {
            self.mosd.set_active();
            self.refresh_from(active);
        }
    }

    fn refresh_from(&mut self, pids: Vec<Pid>) {
        let mut dead = pids.clone();
        dead.retain(|pid| !self.tree.is_alive(*pid));
        // If a process exits during its checkpoint or its recovery, the mover reports the outcome.
        dead.retain(|&pid| {
            let awaits_mover =
                self.movers.of(pid).any(Mover::is_working_locally) || self.is_being_recovered(pid);
            if awaits_mover {
                self.tree.mark_active(pid);
            }
            !awaits_mover
        });
        let mut unvisited = VecDeque::from(pids);
        for orphan in self.tree.adopt_orphans() {
            self.reset_state(orphan);
            unvisited.push_back(orphan);
        }
        while let Some(parent) = unvisited.pop_front() {
            for child in self.tree.new_children(parent) {
                self.register(child);
                unvisited.push_back(child);
            }
        }
        for pid in dead {
            if let Some(process) = self.tree.remove(pid) {
                for request in process.all_requests() {
                    self.report(pid, &request, Outcome::Gone);
                }
                self.reset_state(pid);
            }
        }
        self.cpu_times.prune_waiters();
        self.collect_exits();
    }

    /// Brings the CPU accounts up to date with the processes that have exited.
    pub(crate) fn collect_exits(&mut self) {
        for pid in self.cpu_times.exited() {
            self.on_exit(pid);
        }
        self.cpu_times.close_reaped();
    }

    pub(crate) fn on_exit(&mut self, pid: Pid) {
        self.cpu_times.unwatch(pid);
        if self.execs.is_pending(pid) {
            // The parent is notified only after the tracer has waited.
            self.advance_execs();
            self.execs.forget(pid);
        }
        self.accounting().on_exit(pid);
    }

    /// Records the total remote CPU time of `pid`.
    pub(crate) fn record_cpu_time(&mut self, pid: Pid, ns: u64, from: Reporter) {
        if let Some(sampler) = self.placement.sampler() {
            sampler.record_remote_time(pid, ns);
        }
        let before = self.cpu_times.remote_ns(pid);
        self.accounting().record(pid, ns);
        let added = self.cpu_times.remote_ns(pid).saturating_sub(before);
        self.point_budget
            .add_remote_time(std::time::Duration::from_nanos(added));
        self.attribute_time(pid, added, from);
    }

    /// Serves a wait, or another syscall that reports CPU time. `None` leaves it blocked.
    pub(crate) fn on_time_syscall(&mut self, call: &Notification) -> Option<Response> {
        self.cpu_times.remove_waiter(Pid(call.pid));
        // A mover's messages can restart waits, so they are handled before this one is registered.
        if !self.movers.is_empty()
            && let Some(pid) = caller(call)
        {
            self.drain_movers(pid);
        }
        if !self.accounting().intercepts(call) {
            return Some(Response::Continue);
        }
        self.collect_exits();
        self.accounting().serve(call)
    }

    /// No mover needs the process any more: serves its blocked syscalls, and restarts untraced waits.
    fn resume_syscalls(&mut self, pid: Pid) {
        for call in self.cpu_times.take_held(pid, |_| true) {
            if !self.listener.was_interrupted(&call)
                && let Some(response) = self.on_time_syscall(&call)
            {
                self.listener.reply(&call, response);
            }
        }
        self.accounting().restart_waits(pid);
    }
}
