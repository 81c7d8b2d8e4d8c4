//! Forks of a protected process.
//!
//! The fork is a logged request. Its child is then *provisional*: it exits silently when its channel
//! ends, and the parent's recovery repeats the fork. A child of `vfork` stays so until it calls exec or
//! has an effect. Under `--survive`, any other does until its first point, for which the parent waits.
//! Otherwise it starts unprotected.

use std::io;

use super::budget::Budget;
use super::classify::{self, Need};
use crate::guest::host::Syscall;
use crate::guest::rollback;
use crate::guest::task::Current;
use crate::image::store::journal::Mode;
use crate::sys::abi;
use crate::sys::mem::word64;
use crate::sys::stub::stage::journal::{FORKER, Forker};
use crate::syscall::fork::{CLONE_PARENT_SETTID, CLONE_PIDFD, CLONE_THREAD, CLONE_VFORK, Fork};
use crate::syscall::table;
use crate::syscall::traces::{self, Trace};
use crate::wire::warden;

pub(super) fn classify_fork(
    current: &mut Current,
    fork: &Fork,
    budget: &Budget,
) -> io::Result<Need> {
    let has = |flags| fork.flags & flags != 0;
    Ok(if has(CLONE_THREAD) {
        Need::Point((0, 0))
    } else if has(CLONE_PIDFD | CLONE_PARENT_SETTID)
        || budget.has_job != Some(true)
            && (budget.mode() == Mode::Requested && !has(CLONE_VFORK)
                || current.deputy().call_warden(warden::RecoversForks)? != Ok(true))
    {
        Need::Home("forks under --survive")
    } else {
        Need::Log
    })
}

/// Call between the point and the fork. Returns false if the journal cannot be written.
pub fn prepare_fork(current: &mut Current) -> io::Result<bool> {
    let (first, base) = (current.stub(), current.deputy().base);
    let forker = Forker::new(current.home_pid().0, first, base);
    current.set_stub_word(FORKER, forker.0)?;
    // The child must be able to write this even if the disk fills.
    let stored = current.deputy().write_journal(&[0; 4], forker.marker())?;
    Ok(stored.is_ok())
}

/// For a syscall of a provisional child. It must not go home, where its parent would miss its writes.
pub fn classify_in_child(current: &mut Current, call: &Syscall, mode: Mode) -> io::Result<Need> {
    let is_private = match table::find(call.nr).map_or("", |row| row.name) {
        "execve" | "execveat" => return classify::before_exec(current, mode),
        "exit_group" => return cancel(current).map(|()| Need::Exit),
        "chdir" | "close" | "close_range" | "dup" | "dup2" | "dup3" | "fchdir" | "getdents64"
        | "setpgid" | "setresgid" | "setresuid" | "setrlimit" | "setsid" | "umask" => true,
        "fcntl" if matches!(call.args[1], abi::F_SETFD | abi::F_DUPFD_CLOEXEC) => true,
        "open" | "openat" => rollback::is_repeatable_open(current, call)?,
        _ => traces::trace(call.nr, &call.args) == Trace::Nothing,
    };
    Ok(match is_private {
        true => Need::Nothing,
        false => Need::Commit("it has an effect between vfork and exec"),
    })
}

/// Has a recovery repeat the fork of a child that exits instead of calling exec. Its parent would
/// otherwise miss the error that `posix_spawn` leaves in their common memory.
fn cancel(current: &mut Current) -> io::Result<()> {
    let (stub, pid) = (current.stub(), current.home_pid().0);
    let deputy = current.deputy();
    let forker = Forker(word64(&deputy.read_memory(stub + FORKER, 8)?, 0));
    // Without the marker, the fork stands.
    let _ = deputy.write_journal(&pid.to_le_bytes(), forker.marker())?;
    Ok(())
}
