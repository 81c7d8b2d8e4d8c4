//! Threads in native waits for children: one of which a child uses time elsewhere from now on has to be observed.

use std::io;
use std::time::{Duration, Instant};

use crate::home::mover::stubs;
use crate::home::warden::received::Received;
use crate::home::warden::state::Warden;
use crate::sys::abi::{self, EINTR, ERESTARTNOINTR};
use crate::sys::ptrace::Running;
use crate::sys::{procfs, tracked};
use crate::syscall::usage::Whose;

/// How long a thread may take to stop: all of its tree waits meanwhile.
const TO_STOP: Duration = Duration::from_millis(500);

impl Warden {
    /// A child of `parent` uses time elsewhere from now on: a native wait for children is begun anew, and is then observed (or held
    /// for the mover).
    pub fn wake_waiter(&mut self, parent: i32) {
        // Where no child has used any it would only wait natively again, and be kept from what it waits for by each move that is refused.
        if self.waiters.is_empty() || !self.matters(parent, Whose::Waited) {
            return;
        }
        // Only one can trace it: it is woken when that has ended, and no child leaves before.
        if self.is_traced(parent) || is_deputy(parent) {
            return;
        }
        for tid in procfs::threads(parent).unwrap_or_default() {
            let waits =
                self.waiters.remove(&tid) && !self.observed.contains_key(&tid) && may_wait(tid);
            if waits
                && !tracked::dumps_core(tid)
                && let Err(error) = wake(tid, &self.listener)
            {
                log::debug!("waking {tid}: {error}");
                if error.kind() == io::ErrorKind::TimedOut {
                    self.waiters.insert(tid);
                }
            }
        }
    }

    /// Whether a native wait of a parent or ancestor of `pid` cannot be begun anew now. Its mover may not have stopped it before `pid` has
    /// left, has used time there and has ended: nobody would add that.
    pub fn is_waited_for_unseen(&self, pid: i32) -> bool {
        if self.waiters.is_empty() {
            return false;
        }
        let parent = |pid: &i32| procfs::stat(*pid).ok().map(|stat| stat.ppid);
        let ancestors = std::iter::successors(parent(&pid), parent);
        let mut ancestors = ancestors.take_while(|pid| *pid > 1);
        ancestors.any(|pid| self.is_traced(pid) && self.waits_natively(pid))
    }

    fn waits_natively(&self, pid: i32) -> bool {
        let mut threads = procfs::threads(pid).unwrap_or_default().into_iter();
        threads.any(|tid| self.waiters.contains(&tid) && may_wait(tid)) && !is_deputy(pid)
    }

    /// Forgets those that wait no longer.
    pub fn forget_waiters(&mut self) {
        self.waiters.retain(|tid| may_wait(*tid));
    }

    /// Those that wait natively for children, of whom this warden has not heard.
    pub fn find_waiters(&mut self) {
        let here = |pid: &i32| !is_deputy(*pid);
        let threads = |pid: i32| procfs::threads(pid).unwrap_or_default();
        let waiting = self.procs.keys().copied().filter(here);
        let waiting = waiting.flat_map(threads).filter(|tid| may_wait(*tid));
        self.waiters.extend(waiting);
    }
}

/// Whether it waits for a guest; one that has ended waits for nobody either.
fn is_deputy(pid: i32) -> bool {
    stubs::is_deputy(pid).unwrap_or(true)
}

fn is_wait(nr: u64) -> bool {
    matches!(nr, abi::SYS_WAIT4 | abi::SYS_WAITID)
}

/// Whether the thread waits for children, or does not wait (it may be about to).
fn may_wait(tid: i32) -> bool {
    tracked::current_call(tid).is_ok_and(|call| call.is_none_or(is_wait))
}

/// Has a thread repeat its wait. Who does it has a thread of its own, as the end of that lets go also of one that does not stop.
fn wake(tid: i32, calls: &Received) -> io::Result<()> {
    std::thread::scope(|scope| scope.spawn(|| repeat_wait(tid, calls)).join())
        .unwrap_or_else(|_| Err(io::Error::other("cannot wake the process")))
}

/// A stop is enough to have the wait repeated. A thread that has gone on to another call meanwhile repeats that.
fn repeat_wait(tid: i32, calls: &Received) -> io::Result<()> {
    let deadline = Instant::now() + TO_STOP;
    let thread = Running::seize(tid, 0)?;
    let Some(task) = thread.stop_past_signals_by(|thread| calls.stop(thread, deadline))? else {
        return Ok(());
    };
    let mut regs = task.regs()?;
    if (regs.orig_rax as i64) >= 0 && regs.rax as i64 == -i64::from(EINTR) {
        regs.rax = (-ERESTARTNOINTR) as u64;
        task.set_regs(&regs)?;
    }
    task.detach(0)
}
