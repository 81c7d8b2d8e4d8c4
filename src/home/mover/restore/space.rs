//! Whether home has the memory for a process that comes back. Its kernel would kill the process for the lack of it, which runs elsewhere and
//! can stay there.

use std::io;
use std::time::{Duration, Instant};

use crate::image::format::error::ImageError;
use crate::image::format::ranges;
use crate::sys::pagemap::{Pagemap, Want};
use crate::sys::{room, unix};

/// Most bytes that are taken without another look: many may come home at the same time, as when another cluster sends them away.
const MOST: u64 = 16 << 20;
/// Of what is left, no more than this part is taken without another look.
const PART: u64 = 16;

/// How long memory is waited for at most. Of several that have a part of what they need, those that wait less give theirs up for the others.
const PATIENCE: Duration = Duration::from_secs(3);
const AGAIN: Duration = Duration::from_millis(10);

/// The memory of one process here.
pub struct Space {
    pid: i32,
    /// So many bytes it may get without another look.
    sure: u64,
    /// Bytes that it has got.
    taken: u64,
    /// Until then it waits for more, since there was not enough.
    until: Option<Instant>,
}

impl Space {
    pub fn new(pid: i32) -> Space {
        Space {
            pid,
            sure: 0,
            taken: 0,
            until: None,
        }
    }

    /// Contents are about to be written to these addresses, which map a `file` or nothing.
    ///
    /// # Errors
    ///
    /// `OutOfMemory`, when there is not enough.
    pub fn write(&mut self, (start, end): (u64, u64), file: bool) -> io::Result<()> {
        if self.spend(end - start) {
            return Ok(());
        }
        // Only missing and copy-on-write pages take more.
        let want = if file { Want::Own } else { Want::Contents };
        let map = Pagemap::open(self.pid)?;
        if map.has_inherited(start, end)? {
            return self.take(end - start);
        }
        let there = map.ranges(start, end, want)?;
        self.take((end - start).saturating_sub(ranges::total(&there)))
    }

    /// So many more bytes will be held.
    ///
    /// # Errors
    ///
    /// As for `write`.
    pub fn hold(&mut self, bytes: usize) -> io::Result<()> {
        self.take(bytes as u64)
    }

    fn take(&mut self, bytes: u64) -> io::Result<()> {
        if self.spend(bytes) {
            return Ok(());
        }
        // The warden has admitted it with the whole reserve, a part of which this mover now uses.
        let others = room::reserve_for(self.taken) / 2;
        let wanted = bytes.saturating_add(others);
        loop {
            // Where the kernel does not tell, it is as before.
            let Ok(left) = room::left(self.pid) else {
                return Ok(());
            };
            if let Some(more) = left.checked_sub(wanted) {
                self.sure = (more / PART).min(MOST);
                self.taken = self.taken.saturating_add(bytes + self.sure);
                return Ok(());
            }
            let until = *self.until.get_or_insert_with(|| {
                let patience = PATIENCE.mul_f64(unix::chance());
                Instant::now() + patience
            });
            if until <= Instant::now() {
                return Err(ImageError::HomeOutOfMemory.into());
            }
            std::thread::sleep(AGAIN);
        }
    }

    fn spend(&mut self, bytes: u64) -> bool {
        let left = self.sure.checked_sub(bytes);
        self.sure = left.unwrap_or(self.sure);
        left.is_some()
    }
}
