//! The only owner, at home, of the CPU time that processes have used on other nodes.
//!
//! The home kernel does not count that time, so it is added to the results of syscalls. A process
//! has an account if it or a descendant has been remote. A child starts at zero, and its total
//! passes to the parent that reaps it. Exec keeps the account. After a migration, queries wait up to
//! [`FINAL_REPORT_TIMEOUT`] for the last host's report. Peak resident sizes take the same path.

pub mod ledger;
mod query;
mod trace;
mod waiters;

use std::collections::{HashMap, HashSet};
use std::os::fd::RawFd;
use std::time::Duration;

pub use self::query::{HeldCall, HostQuery, Query};
pub use self::trace::{TraceStage, TracedCall};
use crate::config::cpu_limit::CpuLimit;
use crate::home::warden::cputime::ledger::Ledger;
use crate::home::warden::link::Notifications;
use crate::home::warden::migration::Movers;
use crate::home::warden::tree::Tree;
use crate::sys::ids::Pid;
use crate::sys::poll::Exits;
use crate::sys::seccomp::Response;
use crate::sys::{process, procfs};
use crate::wire::system_time::Account;

pub const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct CpuTimes {
    ledger: Ledger,
    /// Watches each live process with an account.
    exits: Exits,
    /// By thread.
    traced: HashMap<Pid, TracedCall>,
    held: Vec<HeldCall>,
    host_queries: Vec<HostQuery>,
    /// Threads that may be in an untraced wait for children.
    waiters: HashSet<Pid>,
    /// The CPU second in which each process was last signalled for `RLIMIT_CPU`.
    limit_signalled: HashMap<Pid, u64>,
    /// The processes that have reached a hard limit.
    limit_killed: HashSet<Pid>,
}

/// [`CpuTimes`] with the read-only context that updates need.
pub struct Accounting<'a> {
    times: &'a mut CpuTimes,
    tree: &'a Tree,
    movers: &'a Movers,
    listener: &'a Notifications,
}

impl CpuTimes {
    pub fn with<'a>(
        &'a mut self,
        tree: &'a Tree,
        movers: &'a Movers,
        listener: &'a Notifications,
    ) -> Accounting<'a> {
        Accounting {
            times: self,
            tree,
            movers,
            listener,
        }
    }

    pub fn remote_ns(&self, pid: Pid) -> u64 {
        self.ledger.own(pid)
    }

    /// The tid and remote time of each thread, as messages carry them.
    pub fn threads(&self, pid: Pid) -> Vec<(i32, u64)> {
        let threads = self.ledger.threads(pid).into_iter();
        threads.map(|(tid, ns)| (tid.0, ns)).collect()
    }

    pub fn record_threads(&mut self, pid: Pid, threads: Vec<(i32, u64)>) {
        let threads = threads.into_iter().map(|(tid, ns)| (Pid(tid), ns));
        self.ledger.record_threads(pid, threads.collect());
    }

    /// Call after the time of the same report. The sizes are in KiB.
    pub(crate) fn record_peaks(&mut self, pid: Pid, own: u64, children: u64) {
        self.ledger.record_peaks(pid, own, children);
    }

    /// The signal that is due after `used_s`: `SIGXCPU` each second past the soft limit, `SIGKILL` at the hard one.
    pub(crate) fn limit_signal(&mut self, pid: Pid, used_s: u64, limit: CpuLimit) -> Option<i32> {
        if used_s >= limit.hard {
            self.limit_killed.insert(pid);
            return Some(process::SIGKILL);
        }
        let is_due =
            used_s >= limit.soft && self.limit_signalled.insert(pid, used_s) < Some(used_s);
        is_due.then_some(process::SIGXCPU)
    }

    pub(crate) fn is_killed_by_limit(&self, pid: Pid) -> bool {
        self.limit_killed.contains(&pid)
    }

    /// The account stays until the process has been reaped.
    pub fn forget(&mut self, pid: Pid) {
        self.limit_signalled.remove(&pid);
        self.limit_killed.remove(&pid);
    }

    pub(crate) fn fd(&self) -> Option<RawFd> {
        self.exits.fd()
    }

    pub fn unwatch(&mut self, pid: Pid) {
        self.exits.unwatch(pid);
    }

    /// The watched processes that have exited.
    pub fn exited(&self) -> Vec<Pid> {
        self.exits.exited()
    }

    /// Whether a host has yet to report the time of a process that has exited, or is `exiting`.
    pub(crate) fn awaits_final_reports(&self, exiting: &[Pid]) -> bool {
        let awaits = |pid: &Pid| self.ledger.get(*pid).is_some_and(|it| it.awaits_report);
        exiting.iter().any(awaits) || self.ledger.exited().iter().any(awaits)
    }

    /// Passes the time of reaped processes to their parents.
    pub fn close_reaped(&mut self) {
        for pid in self.ledger.exited() {
            let Some(account) = self.ledger.get(pid) else {
                continue;
            };
            let zombie =
                procfs::stat(pid.0).is_ok_and(|stat| stat.start_time == account.start_time);
            if zombie || account.awaits_report || self.ledger.exited_children(pid).next().is_some()
            {
                continue;
            }
            // A child that is reaped automatically (SIGCHLD is ignored) adds nothing to its parent.
            let parent = procfs::stat(account.parent.0).ok();
            let waited_for =
                parent.is_none_or(|parent| parent.child_faults > account.parent_child_faults);
            self.ledger.close(pid, waited_for);
            self.unwatch(pid);
        }
    }

    /// Samples the parent's count of child page faults. An increase shows that it reaped `pid`.
    fn sample_faults(&mut self, pid: Pid) {
        if let Some(account) = self.ledger.get_mut(pid)
            && let Ok(parent) = procfs::stat(account.parent.0)
            && parent.child_faults != account.parent_child_faults
            && procfs::stat(pid.0)
                .is_ok_and(|it| it.start_time == account.start_time && !it.is_over())
        {
            account.parent_child_faults = parent.child_faults;
        }
    }

    /// Updates and returns the parent of an account.
    fn reparent(&mut self, pid: Pid) -> Option<Pid> {
        let (account, stat) = (self.ledger.get_mut(pid)?, procfs::stat(pid.0).ok()?);
        (account.start_time == stat.start_time).then(|| {
            account.parent = Pid(stat.ppid);
            account.parent
        })
    }
}

impl Accounting<'_> {
    /// Opens accounts for a process and its ancestors in the job.
    fn open(&mut self, mut pid: Pid) {
        self.listener.clear_local_threads();
        let filters = self.tree.job().filters;
        while pid > Pid(1)
            && !(self.times.ledger.get(pid).is_some() && self.times.exits.shows_alive(pid))
            && let Ok(stat) = procfs::stat(pid.0)
            && self.times.ledger.get(pid).map(|account| account.start_time) != Some(stat.start_time)
            && procfs::status(pid.0).is_ok_and(|status| status.filters >= filters)
        {
            self.times.ledger.open(pid, stat.start_time, Pid(stat.ppid));
            self.times.exits.watch(pid);
            pid = Pid(stat.ppid);
            self.restart_waits(pid);
        }
    }

    /// Records the total remote time of `pid`.
    pub fn record(&mut self, pid: Pid, ns: u64) {
        if ns > self.times.remote_ns(pid) {
            self.open(pid);
            self.times.ledger.record(pid, ns);
        }
        self.times.sample_faults(pid);
    }

    /// Adds the time of children that `pid` has reaped remotely.
    pub fn add_children(&mut self, pid: Pid, ns: u64) {
        self.open(pid);
        self.times.ledger.add_children(pid, ns);
    }

    /// Serves a request of `wire::system_time`.
    pub fn system_time(&mut self, pid: Pid, account: Account, ns: u64) -> Response {
        if ns > 0 {
            self.open(pid);
            self.times.ledger.record_system(pid, account, ns);
        }
        Response::Value(self.times.ledger.system(pid, account) as i64)
    }

    /// Records whether a host still has time to report for `pid`.
    pub fn set_remote(&mut self, pid: Pid, remote: bool) {
        if remote {
            self.open(pid);
        }
        if let Some(account) = self.times.ledger.get_mut(pid) {
            account.awaits_report = remote;
        }
        self.times.sample_faults(pid);
    }

    /// Stops expecting overdue reports, so that no query waits for them again.
    pub fn abandon_reports(&mut self, pid: Pid) {
        for pid in self.times.ledger.exited().into_iter().chain([pid]) {
            self.set_remote(pid, false);
        }
    }

    /// Marks an account as exited, and follows its children to their new parent.
    pub fn on_exit(&mut self, pid: Pid) {
        let ledger = &mut self.times.ledger;
        let orphans: Vec<Pid> = ledger.children_of(pid).map(|(pid, _)| pid).collect();
        if let Some(account) = ledger.get_mut(pid) {
            account.exited = true;
        }
        self.times.reparent(pid);
        for orphan in orphans {
            if let Some(parent) = self.times.reparent(orphan) {
                self.open(parent);
                self.restart_waits(parent);
            }
        }
    }
}
