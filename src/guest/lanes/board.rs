//! The host's side of the memory that it has in common with a guest ([`crate::sys::lane`]). The guest can put anything there.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;

use crate::sys::backing::{self, Backing, HUGE};
use crate::sys::lane::{self, Snapshot, Terms};

/// So much of the log a stream of long messages uses.
const HUGE_PAGES: u64 = 2;

#[derive(Debug)]
pub struct Board {
    file: File,
    /// Where the host has its code in the guest.
    stub: u64,
}

impl Board {
    pub fn new(stub: u64) -> io::Result<Board> {
        let mut backing = Backing::new()?;
        backing.extend(lane::BOARD_LEN)?;
        backing.seal(true)?;
        let file = backing.file()?;
        Ok(Board { file, stub })
    }

    /// A socket takes long to go through many small pages. Not while the guest runs.
    pub fn make_huge(&self) -> io::Result<()> {
        for at in (0..HUGE_PAGES).map(|page| page * HUGE) {
            self.write(at, &self.read(at..at + 1)?)?;
        }
        backing::make_huge(&self.file, HUGE_PAGES)
    }

    /// Where the guest has the record of a lane.
    pub fn address_of(&self, lane: usize) -> u64 {
        self.stub + lane::BOARD + lane::record(lane)
    }

    /// Begins the record of a lane. `fd` and `file`: as of [`Terms::record`].
    pub fn post(&self, lane: usize, terms: &Terms, fd: i32, file: Option<i32>) -> io::Result<()> {
        self.write(lane::record(lane), &terms.record(fd, file))
    }

    /// Describes the wait that the guest may make ([`lane::wait`]); where it has that.
    pub fn post_wait(&self, wait: &[u8]) -> io::Result<u64> {
        self.write(lane::WAIT as u64, wait)?;
        Ok(self.stub + lane::BOARD + lane::WAIT as u64)
    }

    /// With the records of so many lanes.
    pub fn snapshot(&self, lanes: usize) -> io::Result<Snapshot> {
        self.read(0..lane::record(lanes)).map(Snapshot)
    }

    pub fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.file.read_exact_at(&mut bytes, range.start)?;
        Ok(bytes)
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, at)
    }
}

impl AsFd for Board {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// A part of the log that is not `taken`, and as long as is `wanted` at most: the first that has half of that, as the front is most likely to be in a
/// cache; or else the longest.
pub fn free_log(mut taken: Vec<Range<u64>>, wanted: u64) -> Range<u64> {
    taken.sort_by_key(|range| range.start);
    let starts = [lane::LOG.start].into_iter();
    let starts = starts.chain(taken.iter().map(|range| range.end));
    let ends = taken.iter().map(|range| range.start).chain([lane::LOG.end]);
    let free = starts.zip(ends);
    let free = free.map(|(start, end)| start..end.clamp(start, start + wanted));
    let lacks = |range: &Range<u64>| (wanted / 2).saturating_sub(range.end - range.start);
    free.min_by_key(lacks).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_in_the_log_is_left_alone() {
        let Range { start, end } = lane::LOG;
        assert_eq!(free_log(Vec::new(), 100), start..start + 100);
        let taken = vec![start + 200..start + 300, start + 40..start + 140];
        assert_eq!(free_log(taken.clone(), 80), start..start + 40);
        assert_eq!(free_log(taken.clone(), 100), start + 140..start + 200);
        assert_eq!(free_log(taken, 200), start + 300..start + 500);
        let taken = vec![start + 10..end - 30, end - 10..end];
        assert_eq!(free_log(taken, 100), end - 30..end - 10);
        assert!(free_log(vec![lane::LOG], 100).is_empty());
    }
}
