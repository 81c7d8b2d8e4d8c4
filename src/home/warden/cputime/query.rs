//! Syscalls and hosts that ask for CPU time.

use std::time::Instant;

use super::waiters::is_wait;
use crate::home::warden::cputime::{Accounting, CpuTimes, FINAL_REPORT_TIMEOUT, TracedCall};
use crate::home::warden::link::RESTART;
use crate::home::warden::tree::caller;
use crate::sys::abi::{self, EFAULT};
use crate::sys::cpu_time::CpuTime;
use crate::sys::ids::Pid;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{mem, stub, tracked};
use crate::syscall::usage::{self, Elsewhere, Whose};
use crate::wire::system_time::Account;
use crate::wire::warden::Subject;

/// Whose time process `pid` asks for.
#[derive(Clone, Copy)]
pub struct Query {
    pub(super) pid: Pid,
    pub(super) whose: Whose,
    pub(super) child: Option<Pid>,
}

/// A syscall that is blocked until a mover has stopped or released its process.
pub struct HeldCall {
    call: Notification,
    pid: Pid,
}

/// A `RemoteTime` request of a host.
#[derive(Clone, Copy)]
pub struct HostQuery {
    pub call: Notification,
    pub query: Query,
    pub deadline: Instant,
}

impl Query {
    pub fn pid(&self) -> Pid {
        self.pid
    }
}

impl HostQuery {
    pub(crate) fn about(call: Notification, pid: Pid, subject: Subject, of: Pid) -> HostQuery {
        let whose = match subject {
            Subject::Process => Whose::Of(of.0),
            Subject::Children => Whose::Children,
            Subject::Child => Whose::Waited,
        };
        let child = Some(of);
        HostQuery {
            call,
            query: Query { pid, whose, child },
            deadline: Instant::now() + FINAL_REPORT_TIMEOUT,
        }
    }
}

impl CpuTimes {
    fn awaits_report(&self, pid: Pid) -> bool {
        self.ledger
            .get(pid)
            .is_some_and(|account| account.awaits_report)
    }

    /// Whether remote time may have to be added.
    pub(super) fn affects(&self, pid: Pid, whose: Whose) -> bool {
        let used = |pid| self.awaits_report(pid) || self.remote_ns(pid) > 0;
        let has_children = || self.ledger.children_of(pid).next().is_some();
        match whose {
            Whose::Own | Whose::Thread(_) => used(pid),
            Whose::Of(other) => used(Pid(other)),
            // Children forked remotely may be unknown yet, and later a mover may prevent a restart.
            Whose::Waited => has_children() || used(pid),
            Whose::Children => self.ledger.children(pid) > 0 || has_children(),
            Whose::Family => used(pid) || self.affects(pid, Whose::Children),
        }
    }

    /// Whether all reports that a query needs have arrived.
    pub fn can_answer(&self, Query { pid, whose, child }: Query) -> bool {
        let ledger = &self.ledger;
        let children = || {
            ledger
                .exited_children(pid)
                .all(|pid| ledger.has_all_reports(pid))
        };
        match whose {
            Whose::Own | Whose::Thread(_) => !self.awaits_report(pid),
            Whose::Of(_) => true,
            Whose::Waited => child.is_none_or(|child| {
                ledger.get(child).is_none_or(|account| !account.exited)
                    || ledger.has_all_reports(child)
            }),
            Whose::Children => children(),
            Whose::Family => !self.awaits_report(pid) && children(),
        }
    }

    pub(super) fn remote_time(&self, Query { pid, whose, child }: Query) -> Elsewhere {
        let ledger = &self.ledger;
        let split = |total, account| CpuTime::new(total, ledger.system(pid, account));
        let own = match (whose, child) {
            (Whose::Of(other), _) => CpuTime::new(ledger.own(Pid(other)), 0),
            (Whose::Thread(tid), _) => split(ledger.of_thread(pid, Pid(tid)), Account::Thread(tid)),
            (Whose::Waited, Some(child)) => {
                split(ledger.of_child(pid, child), Account::Child(child.0))
            }
            (Whose::Waited, None) => CpuTime::default(),
            _ => split(ledger.own(pid), Account::Process),
        };
        let children = match whose {
            Whose::Waited => CpuTime::default(),
            _ => split(ledger.children(pid), Account::Children),
        };
        Elsewhere { own, children }
    }

    /// The peak resident size on remote nodes, in KiB.
    pub(crate) fn remote_peak(&self, Query { pid, whose, child }: Query) -> u64 {
        match (whose, child) {
            (Whose::Waited, Some(child)) => self.ledger.child_usage(pid, child).1,
            (Whose::Waited, None) => 0,
            (Whose::Children, _) => self.ledger.peaks(pid).1,
            _ => self.ledger.peaks(pid).0,
        }
    }

    /// The reply to a host, in nanoseconds.
    pub fn answer(&self, query: Query) -> Response {
        let time = self.remote_time(query);
        Response::Value(match query.whose {
            Whose::Children => time.children.total(),
            _ => time.own.total(),
        } as i64)
    }

    pub fn defer(&mut self, query: HostQuery) {
        self.host_queries.push(query);
    }

    pub fn take_deferred(&mut self) -> Vec<HostQuery> {
        std::mem::take(&mut self.host_queries)
    }

    pub fn deadline(&self) -> Option<Instant> {
        let stopped = self.traced.values().filter_map(TracedCall::deadline);
        let deferred = self.host_queries.iter().map(|query| query.deadline);
        stopped.chain(deferred).min()
    }

    /// Blocks a syscall for a mover. Its thread cannot stop, so it no longer counts as a waiter.
    pub fn hold(&mut self, call: Notification, pid: Pid) {
        self.remove_waiter(Pid(call.pid));
        self.held.push(HeldCall { call, pid });
    }

    pub fn take_held(
        &mut self,
        pid: Pid,
        test: impl Fn(&Notification) -> bool,
    ) -> Vec<Notification> {
        let wanted = |held: &mut HeldCall| held.pid == pid && test(&held.call);
        let taken = self.held.extract_if(.., wanted);
        taken.map(|held| held.call).collect()
    }

    /// Serves clock_gettime(2) for a process clock, which needs no tracing.
    fn read_clock(&self, call: &Notification, pid: Pid) -> Response {
        let Ok(local) = tracked::clock_ns(tracked::process_clock(pid.0)) else {
            return Response::Continue;
        };
        let total = local + self.remote_ns(pid);
        let timespec = [total / 1_000_000_000, total % 1_000_000_000].map(u64::to_le_bytes);
        mem::write_all(call.pid, call.args[1], &timespec.concat())
            .map_or(Response::Error(EFAULT), |()| Response::Value(0))
    }
}

impl Accounting<'_> {
    /// Registers a syscall that reports CPU time. Returns false if it can simply continue.
    pub fn intercepts(&mut self, call: &Notification) -> bool {
        if self.times.is_tracing(Pid(call.pid)) {
            return false;
        }
        if is_wait(call.nr as u64) {
            self.times.waiters.insert(Pid(call.pid));
        }
        if self.times.ledger.is_empty() {
            self.skip_in_future(call);
        }
        !self.times.ledger.is_empty()
    }

    fn skip_in_future(&self, call: &Notification) {
        if usage::is_own(call.nr as u64, &call.args) {
            self.listener.mark_local_thread(call.pid);
        }
    }

    /// Serves an intercepted syscall. Returns `None` if it stays blocked.
    pub fn serve(&mut self, call: &Notification) -> Option<Response> {
        let nr = call.nr as u64;
        let Some(pid) = caller(call) else {
            return Some(Response::Continue);
        };
        let whose = match usage::whose(nr, &call.args, pid.0) {
            Some(Whose::Thread(0)) => Whose::Thread(call.pid),
            Some(whose) => whose,
            None => return Some(Response::Continue),
        };
        // A deputy has already left, even if that has not been reported.
        let leaving = !stub::is_inside(call.ip)
            && self.tree.is(pid, |it| it.is_home() && it.has_request())
            && !self.movers.queued_departures().contains(&pid);
        if !(self.times.affects(pid, whose) || leaving && whose == Whose::Waited) {
            self.skip_in_future(call);
            return Some(Response::Continue);
        }
        if whose == Whose::Own && nr == abi::SYS_CLOCK_GETTIME && !self.times.awaits_report(pid) {
            return Some(self.times.read_clock(call, pid));
        }
        // If a debugger or a change of user prevents tracing, the kernel's result stands.
        if !leaving && (self.times.trace(*call, pid, whose) || !self.movers.has(pid)) {
            return Some(Response::Continue);
        }
        if leaving && self.tree.is(pid, |it| it.is_stopping(call)) {
            return Some(RESTART);
        }
        self.times.hold(*call, pid);
        None
    }
}
