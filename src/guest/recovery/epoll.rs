//! Omits the point before a short `epoll_wait` that consumes no event.
//!
//! That is so if the epoll instance has only level-triggered entries, and no other process can add one.
//! The host asks the warden, and again after a fork. After any other syscall that could change the
//! answer, all waits on this host need points.

use std::io;
use std::time::{Duration, Instant};

use super::{Protection, classify};
use crate::guest::host::Syscall;
use crate::guest::task::{Current, Task, Thread};
use crate::sys::abi;
use crate::syscall::epoll::{self, Readiness};
use crate::syscall::{self, GuestMemory};
use crate::wire::warden::IsLevelTriggered;

/// A query is not worthwhile for an instance that is used only briefly.
const WAITS_BEFORE_QUERY: u8 = 16;
/// A wait needs a point if it may end later than this after the last one. That bounds the waiting that a
/// recovery repeats, and lets a signal that arrives during an outage end a long wait.
const MAX_WITHOUT_POINT: Duration = Duration::from_secs(1);

/// Whether a syscall is a wait without a signal mask that consumes no event.
pub(super) fn is_plain_wait(task: &Task, call: &Syscall) -> bool {
    is_unmasked_wait(call) && task.fds().get(call.fd()).is_level_triggered
}

fn is_unmasked_wait(call: &Syscall) -> bool {
    epoll::waits(call.nr) && (call.nr == abi::SYS_EPOLL_WAIT || call.args[4] == 0)
}

/// Whether a thread is in an `epoll_wait` whose reply home does not save.
pub fn is_in_unlogged_wait(thread: &Thread) -> bool {
    (thread.forwarded()).is_some_and(|it| epoll::waits(it.call.nr) && !classify::is_logged(it))
}

/// Whether a syscall may add an entry whose events a wait consumes, or give an epoll fd to another process.
fn may_change_instance(memory: &dyn GuestMemory, call: &Syscall) -> bool {
    const CONTROL_LEN: u64 = std::mem::offset_of!(libc::msghdr, msg_controllen) as u64;
    let [_, second, _, event, ..] = call.args;
    match call.nr {
        abi::SYS_EPOLL_CTL if second != epoll::REMOVES => {
            Readiness::at(memory, event).is_some_and(|it| it.events & epoll::CONSUMED != 0)
        }
        abi::SYS_SENDMSG => {
            (memory.read_vec(second.wrapping_add(CONTROL_LEN), 8)).is_ok_and(|it| it != [0; 8])
        }
        nr => nr == abi::SYS_SENDMMSG,
    }
}

impl Protection {
    /// Call before each syscall. Returns whether the waits without a point must now be repeated with one.
    pub fn ends_plain_waits(&mut self, current: &mut Current, call: &Syscall) -> bool {
        if !self.allows_plain_waits || !may_change_instance(&current.full_memory(), call) {
            return false;
        }
        self.allows_plain_waits = false;
        current.fds_mut().forget_level_triggered();
        true
    }

    /// Call before each syscall. It counts a wait, and may ask the warden about its fd.
    pub(super) fn examine_epoll(&self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        if !self.allows_plain_waits || !is_unmasked_wait(call) || is_plain_wait(current, call) {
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
        let is_short = |timeout_ns| {
            let since_point = self.schedule.since_point(Instant::now());
            since_point + Duration::from_nanos(timeout_ns) <= MAX_WITHOUT_POINT
        };
        is_plain_wait(current, call)
            && !self.has_output_without_point
            && syscall::time_out_ns(call.nr, &call.args, &current.memory()).is_some_and(is_short)
    }
}
