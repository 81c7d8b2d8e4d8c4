//! Untraced waits for children. They are restarted, and then traced, once a child uses remote time.

use std::io::{self, ErrorKind};

use crate::home::mover::inject::stubs;
use crate::home::warden::cputime::{Accounting, CpuTimes};
use crate::home::warden::link::Notifications;
use crate::home::warden::migration::Movers;
use crate::home::warden::tree::{Tree, lineage};
use crate::sys::abi::{self, EINTR, ERESTARTNOINTR};
use crate::sys::ids::Pid;
use crate::sys::ptrace::Running;
use crate::sys::{procfs, tracked};
use crate::syscall::usage::Whose;

impl Accounting<'_> {
    pub fn restart_waits(&mut self, parent: Pid) {
        let times = &mut *self.times;
        // A traced parent is handled when its mover ends. No child leaves before that.
        if times.waiters.is_empty()
            || !times.affects(parent, Whose::Waited)
            || self.movers.may_trace(parent)
            || is_deputy(parent)
        {
            return;
        }
        for tid in threads(parent) {
            if times.waiters.remove(&tid)
                && !times.is_tracing(tid)
                && may_wait(tid)
                && !tracked::dumps_core(tid.0)
                && let Err(error) = wake(tid, self.listener)
            {
                log::debug!("waking {tid}: {error}");
                if error.kind() == ErrorKind::TimedOut {
                    times.waiters.insert(tid);
                }
            }
        }
    }
}

impl CpuTimes {
    /// Whether an ancestor is in a wait that cannot be restarted now. If `pid` left and exited
    /// meanwhile, its remote time would be missing from the result.
    pub fn blocks_departure(&self, pid: Pid, movers: &Movers) -> bool {
        let is_waiting = |tid| self.waiters.contains(&tid) && may_wait(tid);
        !self.waiters.is_empty()
            && lineage(pid)
                .skip(1)
                .take_while(|pid| *pid > Pid(1))
                .any(|pid| movers.may_trace(pid) && threads(pid).any(is_waiting) && !is_deputy(pid))
    }

    pub fn remove_waiter(&mut self, tid: Pid) {
        self.waiters.remove(&tid);
    }

    pub fn prune_waiters(&mut self) {
        self.waiters.retain(|tid| may_wait(*tid));
    }

    /// Finds the waits that began under a previous warden.
    pub fn find_waiters(&mut self, tree: &Tree) {
        let local = tree.pids().into_iter().filter(|pid| !is_deputy(*pid));
        self.waiters
            .extend(local.flat_map(threads).filter(|tid| may_wait(*tid)));
    }
}

fn threads(pid: Pid) -> impl Iterator<Item = Pid> {
    procfs::threads(pid.0).into_iter().flatten().map(Pid)
}

/// Also true for a process that has exited.
fn is_deputy(pid: Pid) -> bool {
    stubs::is_deputy(pid.0).unwrap_or(true)
}

pub(super) fn is_wait(nr: u64) -> bool {
    matches!(nr, abi::SYS_WAIT4 | abi::SYS_WAITID)
}

/// Whether the thread waits for children, or is running and may be about to.
fn may_wait(tid: Pid) -> bool {
    tracked::current_call(tid.0).is_ok_and(|call| call.is_none_or(is_wait))
}

/// Traces from a new thread, whose exit also releases a tracee that does not stop.
fn wake(tid: Pid, calls: &Notifications) -> io::Result<()> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || repeat_wait(tid, calls))?;
        (thread.join()).unwrap_or_else(|_| Err(io::Error::other("cannot wake the process")))
    })
}

/// A stop restarts the wait, or whichever syscall the thread has entered since.
fn repeat_wait(tid: Pid, calls: &Notifications) -> io::Result<()> {
    let Some(task) = calls.stop_past_signals(Running::seize(tid.0, 0)?)? else {
        return Ok(());
    };
    let mut regs = task.regs()?;
    if (regs.orig_rax as i64) >= 0 && regs.rax as i64 == -i64::from(EINTR) {
        regs.rax = (-ERESTARTNOINTR) as u64;
        task.set_regs(&regs)?;
    }
    task.detach(0)
}
