//! Omits the point before an `epoll_wait` that has a timeout of zero and consumes no event.
//!
//! It consumes none if the epoll instance has only level-triggered entries, and no other process can add one.
//! The host asks the warden, and again after a fork. After any other syscall that could change the
//! answer, all waits on this host need points.
//!
//! A wait with another timeout always needs one, since a signal may end it.

use std::io;

use super::{Protection, classify};
use crate::guest::host::Syscall;
use crate::guest::task::{Current, Task, Thread};
use crate::sys::abi;
use crate::syscall::epoll::{self, Readiness};
use crate::syscall::{self, GuestMemory};
use crate::wire::warden::IsLevelTriggered;

/// A query is not worthwhile for an instance that is used only briefly.
const WAITS_BEFORE_QUERY: u8 = 16;

/// Whether a syscall is an `epoll_wait` that a recovery can simply repeat.
pub(super) fn is_repeatable_wait(task: &Task, call: &Syscall) -> bool {
    is_immediate_wait(call) && task.fds().get(call.fd()).is_level_triggered
}

/// Whether a syscall is an `epoll_wait` with a timeout of zero and no signal mask.
fn is_immediate_wait(call: &Syscall) -> bool {
    let [_, _, _, timeout, mask, _] = call.args;
    timeout as i32 == 0
        && (call.nr == abi::SYS_EPOLL_WAIT || call.nr == abi::SYS_EPOLL_PWAIT && mask == 0)
}

/// Whether a thread is in an `epoll_wait` whose reply home does not save.
pub fn is_in_unlogged_wait(thread: &Thread) -> bool {
    (thread.forwarded()).is_some_and(|it| epoll::waits(it.call.nr) && !classify::is_logged(it))
}

/// Whether a syscall may add an entry whose events a wait consumes, or give an epoll fd to another process.
fn may_change_instance(memory: &dyn GuestMemory, call: &Syscall) -> bool {
    let [_, second, _, event, ..] = call.args;
    match call.nr {
        abi::SYS_EPOLL_CTL if second != epoll::REMOVES => {
            Readiness::at(memory, event).is_some_and(|it| it.events & epoll::CONSUMED != 0)
        }
        abi::SYS_SENDMSG => syscall::saved::has_control_data(memory, second),
        nr => nr == abi::SYS_SENDMMSG,
    }
}

impl Protection {
    /// Call before each syscall. Returns whether the waits without a point must first complete.
    pub fn ends_repeatable_waits(&mut self, current: &mut Current, call: &Syscall) -> bool {
        if self.may_consume_events || !may_change_instance(&current.full_memory(), call) {
            return false;
        }
        self.may_consume_events = true;
        current.fds_mut().forget_level_triggered();
        true
    }

    /// Call before each syscall. It counts a wait, and may ask the warden about its fd.
    pub(super) fn examine_epoll(&self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        if self.may_consume_events || !is_immediate_wait(call) || is_repeatable_wait(current, call)
        {
            return Ok(());
        }
        let fd = call.fd();
        let waits = &mut current.fds_mut().get_mut(fd).epoll_waits;
        *waits = (*waits + 1) % WAITS_BEFORE_QUERY;
        if *waits == 0 {
            // A warden of an earlier release returns an error.
            let answer = current.deputy().call_warden(IsLevelTriggered(fd))?;
            current.fds_mut().get_mut(fd).is_level_triggered = answer == Ok(true);
        }
        Ok(())
    }

    /// Output that a recovery would have to undo or repeat gets its point at the next wait.
    pub(super) fn may_wait_without_point(&self, current: &Current, call: &Syscall) -> bool {
        is_repeatable_wait(current, call) && !self.has_output_without_point
    }
}
