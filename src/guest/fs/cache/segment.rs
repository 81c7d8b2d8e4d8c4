//! File data in the node's cache segments.
//!
//! A segment holds one extent of one version of a file, after a page with a presence byte for each
//! block. All hosts would write the same data, so the lock only avoids duplicate transfers.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};

use crate::guest::task::Task;
use crate::sys::abi::PAGE;
use crate::wire::control::HomeFile;

pub const BLOCK: u64 = 1 << 20;
const EXTENT: u64 = 16 * BLOCK;
/// The lock's holder may be waiting for a stopped deputy.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_INTERVAL: Duration = Duration::from_micros(500);

pub struct Extents {
    file: HomeFile,
    open: Option<Extent>,
}

struct Extent {
    number: u64,
    segment: File,
    lock_timeout: Duration,
}

pub enum Lookup<'a> {
    Hit,
    Miss(Vacancy<'a>),
}

/// A missing block, for which other hosts wait until this is dropped.
pub struct Vacancy<'a> {
    segment: &'a File,
    index: u64,
}

impl Extents {
    pub fn new(file: HomeFile) -> Extents {
        Extents { file, open: None }
    }

    /// Reads the block at `offset`. Returns `None` if the node has no room for it.
    pub fn read(&mut self, task: &Task, offset: u64, data: &mut [u8]) -> Option<Lookup<'_>> {
        let (number, index) = (offset / EXTENT, offset % EXTENT / BLOCK);
        if self.open.as_ref().is_none_or(|open| open.number != number) {
            let len = PAGE + EXTENT.min(self.file.size - number * EXTENT);
            let name = self.file.segment(number, len as u32)?;
            let segment = task.control().lockable_segment(&name)?;
            self.open = Some(Extent {
                number,
                segment,
                lock_timeout: LOCK_TIMEOUT,
            });
        }
        let Extent {
            segment,
            lock_timeout,
            ..
        } = self.open.as_mut()?;
        let (vacancy, start) = (Vacancy { segment, index }, Instant::now());
        while !vacancy.is_filled()
            && flock(vacancy.segment, FlockOperation::NonBlockingLockExclusive).is_err()
        {
            if start.elapsed() >= *lock_timeout {
                *lock_timeout = Duration::ZERO;
                break;
            }
            std::thread::sleep(LOCK_INTERVAL);
        }
        // An eviction during the read can turn data into zeros.
        let is_hit = vacancy.is_filled()
            && vacancy
                .segment
                .read_exact_at(data, PAGE + index * BLOCK)
                .is_ok()
            && vacancy.is_filled();
        Some(if is_hit {
            Lookup::Hit
        } else {
            Lookup::Miss(vacancy)
        })
    }
}

impl Vacancy<'_> {
    fn is_filled(&self) -> bool {
        let mut present = [0];
        self.segment.read_exact_at(&mut present, self.index).is_ok() && present == [1]
    }

    pub fn fill(self, data: &[u8]) {
        let written = self.segment.write_all_at(data, PAGE + self.index * BLOCK);
        if let Err(error) = written.and_then(|()| self.segment.write_all_at(&[1], self.index)) {
            log::debug!("block not cached: {error}");
        }
    }
}

impl Drop for Vacancy<'_> {
    fn drop(&mut self) {
        // Others stop waiting in any case.
        let _ = flock(self.segment, FlockOperation::Unlock);
    }
}
