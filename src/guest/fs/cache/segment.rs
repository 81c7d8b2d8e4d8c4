//! File data in the node's cache segments.
//!
//! A segment holds one extent of a file, after a page with a presence byte for each
//! block. Home confirms the data before it is used, so the lock only avoids duplicate transfers.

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
    Hit(&'a File),
    Miss(Vacancy<'a>),
}

/// A missing block, for which other hosts wait until this is dropped.
pub struct Vacancy<'a> {
    segment: &'a File,
    index: u64,
}

impl Extents {
    pub fn new(file: HomeFile) -> Extents {
        // Most of a changed file may still be the same. Hosts of earlier releases would also use a
        // segment with a change time unconfirmed.
        let file = HomeFile {
            changed: [0; 2],
            ..file
        };
        Extents { file, open: None }
    }

    /// Reads up to `len` bytes into `data`, until a block is missing. Returns `None` if the node has
    /// no room for the extent.
    pub fn read(
        &mut self,
        task: &Task,
        offset: u64,
        len: usize,
        data: &mut Vec<u8>,
    ) -> Option<Lookup<'_>> {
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
        while vacancy.present() == 0
            && flock(vacancy.segment, FlockOperation::NonBlockingLockExclusive).is_err()
        {
            if start.elapsed() >= *lock_timeout {
                *lock_timeout = Duration::ZERO;
                break;
            }
            std::thread::sleep(LOCK_INTERVAL);
        }
        let present = (vacancy.present() * BLOCK).saturating_sub(offset % BLOCK);
        if present > 0 {
            data.resize(len.min(present as usize), 0);
            if vacancy
                .segment
                .read_exact_at(data, PAGE + offset % EXTENT)
                .is_ok()
            {
                return Some(Lookup::Hit(vacancy.segment));
            }
        }
        Some(Lookup::Miss(vacancy))
    }
}

impl Lookup<'_> {
    /// Stores data that home has sent for the file offset `offset`.
    pub fn write(&self, offset: u64, data: &[u8]) {
        let (Lookup::Hit(segment) | Lookup::Miss(Vacancy { segment, .. })) = self;
        write(segment, PAGE + offset % EXTENT, data);
    }

    /// Marks a missing block as present.
    pub fn finish(self) {
        if let Lookup::Miss(vacancy) = self {
            write(vacancy.segment, vacancy.index, &[1]);
        }
    }
}

fn write(segment: &File, position: u64, data: &[u8]) {
    if let Err(error) = segment.write_all_at(data, position) {
        log::debug!("block not cached: {error}");
    }
}

impl Vacancy<'_> {
    /// The number of consecutive blocks that are present, starting with this one.
    fn present(&self) -> u64 {
        let mut flags = [0; (EXTENT / BLOCK) as usize];
        let len = self.segment.read_at(&mut flags, self.index).unwrap_or(0);
        flags[..len].iter().take_while(|flag| **flag == 1).count() as u64
    }
}

impl Drop for Vacancy<'_> {
    fn drop(&mut self) {
        // Others stop waiting in any case.
        let _ = flock(self.segment, FlockOperation::Unlock);
    }
}
