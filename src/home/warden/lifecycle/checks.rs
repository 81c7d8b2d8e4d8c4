//! The periodic check of one remote process, and the limit on their number.

use std::time::Instant;

use crate::home::mover::recovery;
use crate::home::warden::Warden;
use crate::home::warden::lifecycle::location::is_blocked_without_owner;
use crate::home::warden::outage::{Finding, tell_user};
use crate::home::warden::polling::Check;
use crate::home::warden::tree::{Process, is_stopped};
use crate::migrate::fault;
use crate::sys::ids::Pid;
use crate::sys::{limits, tracked};
use crate::wire::events::{Change, Event};

/// The fds that a warden needs whatever the size of its job.
const RESERVED_FDS: usize = 32;
/// Those include the fds for this many remote processes, such as a shell and its command.
const MIN_REMOTE: usize = 2;
/// Sixteenths of the fd limit up to which processes may be remote, and up to which the hosts of
/// further ones are accepted in order to recall them. The rest is for pidfds and idle hosts.
const REMOTE_SHARE: usize = 10;
const CONNECTED_SHARE: usize = 11;

impl Warden {
    pub(crate) fn check(&mut self, pid: Pid, now: Instant) {
        let check = self.polling.begin(pid, tracked::cpu_ns(pid), now);
        if matches!(check, Check::State | Check::Full) {
            self.check_state(pid, now);
        }
        if check == Check::Full {
            self.home_copies.measure(&self.tree, pid);
            if let Some(host) = self.tree.get(pid).and_then(Process::host)
                && fault::point(fault::CONTROL_POINT).is_err()
            {
                self.on_host_closed(host);
            }
        }
        if matches!(check, Check::Idle | Check::Full) {
            let finding = self
                .outages
                .check(&self.tree, &self.hosts, pid, check == Check::Idle);
            if finding != Finding::Healthy {
                self.polling.activate(pid, now);
            }
            if finding == Finding::Lost {
                self.wake_deputy(pid);
            }
            self.check_response(pid, now);
        }
        if !self.tree.is(pid, |it| !it.is_home())
            && !self.leases.has(pid)
            && !recovery::has_point(pid.0)
        {
            self.stop_checking(pid);
        }
    }

    fn check_state(&mut self, pid: Pid, now: Instant) {
        self.mosd.set_active();
        self.detect_rollback(pid);
        let may_be_lost = |it: &Process| {
            it.host().is_none()
                && (recovery::has_point(pid.0) || is_blocked_without_owner(pid).unwrap_or(false))
        };
        if self.tree.is(pid, may_be_lost) && !self.recoveries.is_pending(pid) && !is_stopped(pid) {
            // The deputy may have blocked, or its channel may have ended, after the control connection closed.
            self.wake_deputy(pid);
        }
        self.sync_stop(pid);
        self.serve_readers(pid);
        self.leases.sweep(&self.tree, &self.movers, pid);
        self.recall_for_writer(pid);
        let is_settled = |it: &Process| it.host().is_some() && !it.has_request();
        if !self.tree.is(pid, is_settled) || self.readers.are_blocked(pid) {
            self.polling.invalidate(pid, now);
        } else if self.tree.is(pid, Process::is_guest_stopped) {
            // No report of its host will show that it should continue.
            self.polling.activate(pid, now);
        }
    }

    pub(crate) fn check_soon(&mut self, pid: Pid) {
        self.polling.invalidate(pid, Instant::now());
    }

    /// A new warden takes every process to be at home until its host reports, which a dead one never does.
    pub(crate) fn check_protected(&mut self) {
        for pid in self.tree.pids() {
            if recovery::has_point(pid.0) {
                self.check_soon(pid);
            }
        }
    }

    pub(super) fn stop_checking(&mut self, pid: Pid) {
        self.polling.forget(pid);
        self.outages.forget(pid);
        self.probes.forget(pid);
        self.home_copies.forget(pid);
    }

    /// Each remote process needs a control connection and a userfaultfd.
    fn needed_fds(&self, remote: usize) -> usize {
        RESERVED_FDS + 2 * remote + 3 * self.movers.iter().count() + 2 * self.execs.fds().count()
    }

    fn exceeds(&self, remote: usize, sixteenths: usize) -> bool {
        self.needed_fds(remote) + self.leases.count() > limits::max_fds() * sixteenths / 16
    }

    pub(crate) fn max_leases(&self) -> usize {
        let fds = limits::max_fds() * REMOTE_SHARE / 16;
        fds.saturating_sub(self.needed_fds(self.polling.count()))
            .max(MIN_REMOTE)
    }

    /// Why the job can have no further remote process besides `pid`.
    pub(super) fn fd_shortage(&mut self, pid: Pid) -> Option<String> {
        // The first test is cheaper, but includes processes that have just returned or exited.
        if !self.exceeds(self.polling.count(), REMOTE_SHARE) {
            return None;
        }
        let is_remote = |it: &&Process| !it.is_home() && it.pid() != pid;
        let remote = self.tree.iter().filter(is_remote).count();
        let leaving = self.movers.iter().filter(|(_, it)| {
            it.departure().is_some() && it.pid() != pid && self.tree.is(it.pid(), Process::is_home)
        });
        if remote + leaving.count() < MIN_REMOTE || !self.exceeds(remote, REMOTE_SHARE) {
            return None;
        }
        let why = format!(
            "the job's hard limit of {} open files (ulimit -Hn) allows no more remote processes",
            limits::max_fds()
        );
        self.report_limit(pid, &why);
        Some(why)
    }

    /// The host of a process that was forked remotely can wait: it connects again later.
    pub(crate) fn may_accept_host(&self, pid: Pid) -> bool {
        !self.exceeds(self.hosts.count(), CONNECTED_SHARE)
            || self.movers.is_empty() && !self.exceeds(self.hosts.count(), CONNECTED_SHARE + 1)
            || self.hosts.count() < MIN_REMOTE
            || self
                .tree
                .is(pid, |it| it.has_request() || it.settings().nmigs > 0)
    }

    /// Tells the user and mosd's log, once for the job.
    pub(super) fn report_limit(&mut self, pid: Pid, why: &str) {
        if !std::mem::replace(&mut self.has_reported_limit, true) {
            tell_user(
                &self.tree,
                pid,
                &format!("{why}; further processes run at home"),
            );
            Event::of(pid, Change::Warning(format!("runs at home: {why}"))).report();
        }
    }
}
