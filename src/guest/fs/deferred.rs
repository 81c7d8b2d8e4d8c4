//! Fd syscalls with a [known result](crate::syscall::foregone) return at once, and run at home with
//! the next request or shortly afterwards.
//!
//! Other processes can observe the program only through such requests, so to them the syscall
//! merely happens later.

use std::io;

use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, may_open_interface};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::sys::mem::word32;
use crate::syscall::foregone::{self, Foregone, Shown};
use crate::syscall::{Change, GuestMemory};

pub(super) fn try_defer(current: &mut Current, call: &Syscall) -> io::Result<Option<Action>> {
    let table = current.fds();
    let Some(known) = table.predict(call) else {
        return Ok(None);
    };
    if call.nr == abi::SYS_DUP2 && !table.is_plain(Fd::from_arg(call.args[1]))
        || !current.may_defer()
    {
        return Ok(None);
    }
    Ok(Some(Action::Reply(match known {
        Foregone::Tells(result) => result,
        Foregone::Gives(result) => {
            current.deputy().call_soon(call.nr, call.args)?;
            current.invalidate_caches();
            record_success(current, call, result);
            result
        }
    })))
}

/// Updates the fd table with what a syscall has changed and proved.
pub(super) fn record_success(current: &mut Current, call: &Syscall, result: i64) -> Option<Change> {
    let Syscall { nr, args, .. } = *call;
    let table = current.fds_mut();
    let (before, change) = (table.get(call.fd()), table.change_by(call, result));
    table.on_success(change.as_ref());
    let opened = match change {
        Some(Change::Opened(fd)) if may_open_interface(call) => {
            table.get_mut(Fd(fd)).is_exclusive = false;
            None
        }
        Some(Change::Opened(fd)) => Some(Fd(fd)),
        _ => None,
    };
    match nr {
        abi::SYS_CLOSE_RANGE if args[2] != 0 => table.forget_proven(),
        abi::SYS_CLOSE_RANGE => table.prove_close_range(),
        abi::SYS_SETRLIMIT => current.on_rlimit_changed(),
        abi::SYS_PRLIMIT64 if args[2] != 0 => current.on_rlimit_changed(),
        _ => {}
    }
    // Replies to several threads can arrive out of order, so they prove nothing.
    if !current.is_single_threaded() {
        return change;
    }
    let proven = foregone::shows(nr, &args, result, before.proven);
    if proven.is_some() && proven != before.proven {
        current.fds_mut().get_mut(call.fd()).proven = proven;
    }
    if let Some(Change::Copied { to, .. }) = change {
        current
            .fds_mut()
            .prove_new(Fd(to), foregone::copy(nr, &args, proven));
    } else if let Some(fd) = opened {
        current.fds_mut().prove_new(fd, Shown::default());
    } else if let Some((flags, ends)) = new_pipe(current, call) {
        for fd in ends {
            let proven = foregone::pipe(flags & abi::O_CLOEXEC != 0);
            current.fds_mut().prove_new(fd, proven);
        }
    }
    change
}

/// The flags and the fds of a successful `pipe` or `pipe2`.
pub(super) fn new_pipe(current: &Current, call: &Syscall) -> Option<(u64, [Fd; 2])> {
    let flags = match call.nr {
        abi::SYS_PIPE => 0,
        abi::SYS_PIPE2 => call.args[1],
        _ => return None,
    };
    let output = current.memory().read_vec(call.args[0], 8).ok()?;
    Some((flags, pipe_ends(&output)))
}

pub(super) fn pipe_ends(output: &[u8]) -> [Fd; 2] {
    [0, 4].map(|offset| Fd(word32(output, offset) as i32))
}
