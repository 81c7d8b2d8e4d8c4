//! The memory that host and guest share. Its contents are untrusted.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;

use crate::sys::abi;
use crate::sys::backing::{self, Backing, HUGE};
use crate::sys::ids::Fd;
use crate::sys::lane::{self, Snapshot, Terms};

/// As much of the log as a run of large messages uses.
const HUGE_PAGES: u64 = 2;

#[derive(Debug)]
pub struct ControlBlock {
    file: File,
    stub: u64,
}

impl ControlBlock {
    pub fn new(stub: u64) -> io::Result<ControlBlock> {
        let mut backing = Backing::new()?;
        backing.extend(lane::BOARD_LEN)?;
        backing.seal(true)?;
        let file = backing.file()?;
        Ok(ControlBlock { file, stub })
    }

    /// Sending from huge pages is faster. The guest must not be running.
    pub fn make_huge(&self) -> io::Result<()> {
        for at in (0..HUGE_PAGES).map(|page| page * HUGE) {
            self.write(at, &self.read(at..at + 1)?)?;
        }
        backing::make_huge(&self.file, HUGE_PAGES)
    }

    /// The guest's address of a socket's record.
    pub fn address_of(&self, index: usize) -> u64 {
        self.stub + lane::BOARD + lane::record(index)
    }

    pub fn write_record(
        &self,
        index: usize,
        terms: &Terms,
        fd: Fd,
        file: Option<Fd>,
    ) -> io::Result<()> {
        self.write(
            lane::record(index),
            &terms.record(fd.0, file.map(|file| file.0)),
        )
    }

    /// Has the guest leave a send to the host instead of blocking in it.
    pub fn forbid_blocking_sends(&self, index: usize) -> io::Result<()> {
        let offset = lane::record(index) + lane::SEND_FLAGS as u64;
        self.write(offset, &abi::MSG_DONTWAIT.to_le_bytes())
    }

    /// Describes the poll that the guest may answer itself, and returns its address.
    pub fn write_poll(&self, wait: &[u8]) -> io::Result<u64> {
        self.write(lane::WAIT as u64, wait)?;
        Ok(self.stub + lane::BOARD + lane::WAIT as u64)
    }

    pub fn snapshot(&self, count: usize) -> io::Result<Snapshot> {
        self.read(0..lane::record(count)).map(Snapshot)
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

impl AsFd for ControlBlock {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Allocates up to `wanted` bytes of the send log: the first gap of half that size, which is most
/// likely cached, or else the largest.
pub fn free_log(mut taken: Vec<Range<u64>>, wanted: u64) -> Range<u64> {
    taken.sort_by_key(|range| range.start);
    let starts = [lane::LOG.start].into_iter();
    let starts = starts.chain(taken.iter().map(|range| range.end));
    let ends = taken.iter().map(|range| range.start).chain([lane::LOG.end]);
    let free = starts.zip(ends);
    let free = free.map(|(start, end)| start..end.clamp(start, start + wanted));
    let missing = |range: &Range<u64>| (wanted / 2).saturating_sub(range.end - range.start);
    free.min_by_key(missing).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_avoids_used_ranges() {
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
