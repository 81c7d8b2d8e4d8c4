//! Temporary changes to the kernel's pid counter, which all processes of a pid namespace share.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};

use super::again::next_number;
use crate::sys::process;

/// Any user can hold the lock, so it is not awaited for longer.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Sets the counter back when it is dropped. Otherwise the pids of processes that have just exited
/// would be reused at once.
pub(crate) struct PidCounter {
    /// Locked, so that another restart does not save a temporary value.
    file: File,
    last: i32,
}

impl PidCounter {
    pub(crate) fn save() -> io::Result<PidCounter> {
        let (file, start) = (File::open("/proc/sys/kernel/ns_last_pid")?, Instant::now());
        while flock(&file, FlockOperation::NonBlockingLockExclusive).is_err()
            && start.elapsed() < LOCK_TIMEOUT
        {
            std::thread::sleep(Duration::from_millis(1));
        }
        let last = process::last_number()?;
        Ok(PidCounter { file, last })
    }

    /// The child must not drop it.
    pub(crate) fn close_in_child(&self) {
        let fd = self.file.as_raw_fd() as u32;
        let _ = process::close_range(fd, fd);
    }

    /// Fails if neither this process nor mosd may write the counter.
    pub(crate) fn restore(&self) -> io::Result<()> {
        next_number(self.last + 1)
    }
}

impl Drop for PidCounter {
    fn drop(&mut self) {
        let _ = self.restore();
        // Closing is not enough: a child may still have the fd.
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}
