//! Omits the point before an `epoll_wait` that consumes no event.
//!
//! That is so if the epoll instance has only level-triggered entries, and no other process can add one.
//! The host knows this of an instance that the guest has created, and asks the warden about others.
//! A fork makes it ask again. After any other syscall that could change the answer, all waits need points.

use std::io;

use super::{Protection, classify};
use crate::guest::host::Syscall;
use crate::guest::task::{Current, EpollMode, Task, Thread};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::syscall::GuestMemory;
use crate::syscall::epoll::{self, Readiness};
use crate::wire::warden::IsLevelTriggered;

/// The warden reads the fds of all processes, which is worthwhile only for an fd that is used this often.
const WAITS_BEFORE_QUERY: u8 = 16;

/// Whether a syscall is a wait that needs no point. One with a signal mask always does.
pub(super) fn is_plain_wait(task: &Task, call: &Syscall) -> bool {
    is_unmasked_wait(call) && task.fds().get(call.fd()).epoll == EpollMode::LevelTriggered
}

fn is_unmasked_wait(call: &Syscall) -> bool {
    epoll::waits(call.nr) && (call.nr == abi::SYS_EPOLL_WAIT || call.args[4] == 0)
}

/// Whether a thread is in an `epoll_wait` whose reply home does not save.
pub fn is_in_unlogged_wait(thread: &Thread) -> bool {
    (thread.forwarded()).is_some_and(|it| epoll::waits(it.call.nr) && !classify::is_logged(it))
}

/// Whether a syscall may add an entry whose events a wait consumes, or give an epoll fd to another process.
fn may_change_mode(memory: &dyn GuestMemory, call: &Syscall) -> bool {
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
        if !self.allows_plain_waits || !may_change_mode(&current.full_memory(), call) {
            return false;
        }
        self.allows_plain_waits = false;
        current.fds_mut().forget_epoll_modes();
        true
    }

    /// Call before [`is_plain_wait`]. It may ask the warden.
    pub(super) fn examine_epoll(&self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        if !self.allows_plain_waits || !is_unmasked_wait(call) {
            return Ok(());
        }
        let EpollMode::Unknown { waits } = current.fds().get(call.fd()).epoll else {
            return Ok(());
        };
        current.fds_mut().get_mut(call.fd()).epoll = if waits < WAITS_BEFORE_QUERY {
            EpollMode::Unknown { waits: waits + 1 }
        } else if current.deputy().call_warden(IsLevelTriggered(call.fd()))? == Ok(true) {
            EpollMode::LevelTriggered
        } else {
            EpollMode::Other
        };
        Ok(())
    }

    /// Call with the result of each syscall.
    pub(super) fn track_epoll(&self, current: &mut Current, call: &Syscall, result: i64) {
        let creates = matches!(
            call.nr as i64,
            libc::SYS_epoll_create | libc::SYS_epoll_create1
        );
        // Another thread may have forked while the syscall was in flight.
        if creates && result >= 0 && self.allows_plain_waits && current.is_single_threaded() {
            current.fds_mut().get_mut(Fd(result as i32)).epoll = EpollMode::LevelTriggered;
        }
    }
}
