//! A part of a file that the host has, and that is valid together with the file's [`State`].

use std::io;
use std::ops::Range;

use crate::cache::tally;
use crate::guest::fs::file::{Context, Read, State};
use crate::guest::task::padded;
use crate::sys::abi;
use crate::syscall::GuestMemory;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Origin {
    /// The start of the file came with its open.
    Open,
    #[default]
    Readahead,
    /// Home has confirmed data from the node's cache, or from its own mount.
    NodeCache,
    Mount,
}

/// How the program's first read updates the access time.
pub(super) enum FirstRead {
    /// Home has not updated it, and must read again.
    Repeat,
    /// This status has the new time.
    Reveal(Vec<u8>),
}

#[derive(Default)]
pub(super) struct Window {
    pub origin: Origin,
    /// The file offset of the byte at `skip` in `data`, which may be a whole reply.
    pub start: u64,
    pub skip: usize,
    pub data: Vec<u8>,
    pub reaches_end: bool,
    /// The file offsets from the first read to the end of the last.
    pub used: Range<u64>,
    pub first_read: Option<FirstRead>,
}

impl Window {
    /// Moves it to `offset`. The buffer is kept for the new data.
    pub fn restart(&mut self, origin: Origin, offset: u64) {
        *self = Window {
            origin,
            start: offset,
            data: std::mem::take(&mut self.data),
            used: offset..offset,
            ..Window::default()
        };
    }

    /// The data from `offset` on. Home copied earlier bytes earlier, so a window is read only forwards.
    pub fn rest(&self, offset: u64) -> Option<&[u8]> {
        // The dynamic loader rereads headers, which do not change.
        let may_reread = self.origin == Origin::Open && self.data.starts_with(b"\x7fELF");
        let index = offset.checked_sub(self.start)? as usize + self.skip;
        (offset >= self.used.end || may_reread).then(|| self.data.get(index..))?
    }

    /// The length of a read at `offset`, if this has all of it.
    pub fn count(&self, offset: u64, len: u64) -> Option<u64> {
        let rest = self.rest(offset)?.len() as u64;
        (rest >= len || self.reaches_end).then_some(rest.min(len))
    }

    /// Stores the bytes at `offsets` after the `done` that a read has already.
    pub fn copy(
        &mut self,
        memory: &dyn GuestMemory,
        (read, done): (&Read, u64),
        offsets: Range<u64>,
    ) -> Option<()> {
        let len = (offsets.end - offsets.start) as usize;
        let data = self.rest(offsets.start)?.get(..len)?;
        (read.store(memory, done, data) == len).then(|| {
            if self.origin == Origin::Mount {
                tally::add_direct(len as u64);
            }
            self.used.end = offsets.end;
        })
    }

    /// Call after the program has read from it.
    pub fn update_access_time(&mut self, state: &mut State, cx: &mut Context) -> io::Result<()> {
        match (self.first_read.take(), state.stat()) {
            (Some(FirstRead::Reveal(status)), _) => state.status = Some(status),
            (Some(FirstRead::Repeat), Some(stat)) => {
                state.was_accessed = true;
                cx.cache.batch.forget_inode(stat.inode);
                let (deputy, fd) = (cx.current.deputy(), cx.fd.arg());
                match stat.is_regular() {
                    true => deputy.read_later(fd)?,
                    false => deputy.call_later(abi::SYS_GETDENTS64, padded([fd]))?,
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_and_forward_reads_hit() {
        let mut window = Window {
            data: vec![0; 266],
            ..Window::default()
        };
        window.restart(Origin::Readahead, 1000);
        (window.skip, window.used.end) = (16, 1100);
        let counts =
            |window: &Window| [900, 1099, 1150, 1200, 1250, 1251].map(|at| window.count(at, 100));
        assert_eq!(counts(&window), [None, None, Some(100), None, None, None]);
        // A read is short only at the end of the file.
        window.reaches_end = true;
        let at_end = [None, None, Some(100), Some(50), Some(0), None];
        assert_eq!(counts(&window), at_end);
    }
}
