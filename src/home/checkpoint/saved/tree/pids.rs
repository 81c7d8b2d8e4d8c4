//! Creates processes with given pids.

use std::io;
use std::time::{Duration, Instant};

use crate::sys::{process, unix};
use crate::wire::again::next_number;
use crate::wire::pid_counter::PidCounter;

/// How long to wait for a pid that is in use.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The kind of the error after that time.
pub(crate) const UNAVAILABLE: io::ErrorKind = io::ErrorKind::ResourceBusy;

/// Runs `child` in a new process, which exits with the result.
pub(crate) fn fork(pid: i32, child: impl Fn() -> i32) -> io::Result<()> {
    let begun = Instant::now();
    while begun.elapsed() < TIMEOUT {
        match process::fork_numbered(pid, &child) {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                if !process::exists(pid) && fork_by_counter(pid, &child)? {
                    return Ok(());
                }
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        // A lost race is retried at once, a pid that stays in use less and less often.
        std::thread::sleep(begun.elapsed() / 50);
    }
    Err(io::Error::new(
        UNAVAILABLE,
        format!("cannot restore pid {pid}"),
    ))
}

/// Has mosd set the kernel's counter. Returns false if another process took the pid.
fn fork_by_counter(pid: i32, child: impl Fn() -> i32) -> io::Result<bool> {
    let counter = PidCounter::save()?;
    next_number(pid)?;
    let created = process::fork(|| {
        counter.close_in_child();
        if process::pid() == pid { child() } else { 0 }
    })?;
    drop(counter);
    if created != pid {
        unix::reap(created, true)?;
    }
    Ok(created == pid)
}
