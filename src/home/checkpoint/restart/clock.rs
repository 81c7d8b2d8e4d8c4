//! Keeps `CLOCK_MONOTONIC` from going backward when a job restarts after a reboot or on another node.

use std::io::{self, Read, Write};

use super::preflight::warn;
use crate::home::checkpoint::saved::Checkpoint;
use crate::sys::launch::interface_open;
use crate::sys::{namespace, process, unix};

/// Enters a time namespace if the clock is behind that of `checkpoint`, or warns if it cannot.
/// Call this before starting any thread, and before the warden, which must share the namespace.
///
/// # Errors
///
/// If a process or pipe cannot be created.
pub fn keep_monotonic(checkpoint: &Checkpoint) -> io::Result<()> {
    let times = checkpoint.programs().into_iter().map(|it| it.sent.home_ns);
    let saved_ns = times.max().unwrap_or(0);
    let behind_ns = saved_ns.saturating_sub(process::monotonic_ns());
    if behind_ns <= 0 {
        return Ok(());
    }
    let reason = if interface_open("whereami", 0, 0).is_ok() {
        "under another mosrun"
    } else if can_advance(behind_ns)? {
        return advance(behind_ns);
    } else {
        "without permission to create a time namespace"
    };
    let seconds = behind_ns / 1_000_000_000 + 1;
    warn(&format!(
        "the monotonic clock is {seconds} s behind the checkpoint and cannot be advanced \
         {reason}; sleeps and timeouts may last that much longer"
    ));
    Ok(())
}

/// Tries it in a child, because a process cannot leave a user namespace that proves useless.
pub(super) fn can_advance(ns: i64) -> io::Result<bool> {
    // The exit status would be lost if SIGCHLD is ignored.
    let (mut reader, mut writer) = io::pipe()?;
    let child =
        process::fork(|| i32::from(advance(ns).and_then(|()| writer.write_all(&[0])).is_err()))?;
    drop(writer);
    let _ = unix::reap(child, true);
    Ok(reader.read_exact(&mut [0]).is_ok())
}

fn advance(ns: i64) -> io::Result<()> {
    if namespace::is_root() {
        return namespace::advance_clocks(ns);
    }
    namespace::unshare_user()?;
    namespace::advance_clocks(ns)?;
    namespace::keep_choice_of_numbers()
}
