//! Creates processes with given pids.

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

use crate::sys::{process, unix};
use crate::wire::again::next_number;

/// How long to wait for a pid that is in use.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The kind of the error after that time.
pub(crate) const UNAVAILABLE: io::ErrorKind = io::ErrorKind::ResourceBusy;

#[derive(Default)]
pub(crate) struct Pids {
    /// The last pid that the kernel had assigned, if its counter has been changed.
    last: Cell<Option<i32>>,
}

impl Pids {
    /// Runs `child` in a new process, which exits with the result.
    pub fn fork(&self, pid: i32, child: impl Fn() -> i32) -> io::Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < TIMEOUT {
            match process::fork_numbered(pid, &child) {
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    if self.fork_by_counter(pid, &child)? {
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
    fn fork_by_counter(&self, pid: i32, child: impl Fn() -> i32) -> io::Result<bool> {
        if self.last.get().is_none() {
            self.last.set(process::last_number().ok());
        }
        next_number(pid)?;
        let created = process::fork(|| if process::pid() == pid { child() } else { 0 })?;
        if created != pid {
            unix::reap(created, true)?;
        }
        Ok(created == pid)
    }

    /// Restores the kernel's counter, so that recent pids are not reused soon.
    pub fn finish(self) -> io::Result<()> {
        self.last.get().map_or(Ok(()), |last| next_number(last + 1))
    }
}
