//! A private anonymous mapping in the calling process, for its children to inherit.

use std::io;

use crate::sys::errno::check;

#[derive(Clone, Copy)]
#[repr(i32)]
pub(crate) enum Advice {
    HugePages = libc::MADV_HUGEPAGE,
    Populate = libc::MADV_POPULATE_WRITE,
    Discard = libc::MADV_DONTNEED,
    DontFork = libc::MADV_DONTFORK,
    DoFork = libc::MADV_DOFORK,
}

/// Initially zero, and unmapped on drop. Its methods take absolute addresses, and fail for those
/// outside it.
pub(crate) struct Arena {
    start: u64,
    end: u64,
}

impl Arena {
    /// Maps `len` bytes, at `hint` if that range is free.
    pub(crate) fn new(hint: u64, len: u64) -> io::Result<Arena> {
        let prot = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: without MAP_FIXED, no existing mapping is affected.
        let start = unsafe { libc::mmap(hint as *mut _, len as usize, prot, flags, -1, 0) };
        let start = check(start as i64)? as u64;
        let end = start + len;
        Ok(Arena { start, end })
    }

    pub(crate) fn range(&self) -> (u64, u64) {
        (self.start, self.end)
    }

    fn check_range(&self, start: u64, end: u64) -> io::Result<()> {
        match self.start <= start && start <= end && end <= self.end {
            true => Ok(()),
            false => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    pub(crate) fn write(&mut self, start: u64, data: &[u8]) -> io::Result<()> {
        self.check_range(start, start.saturating_add(data.len() as u64))?;
        // SAFETY: the range is in the mapping, into which no reference exists.
        unsafe { std::ptr::copy_nonoverlapping(data.as_ptr(), start as *mut u8, data.len()) };
        Ok(())
    }

    pub(crate) fn read(&self, start: u64, data: &mut [u8]) -> io::Result<()> {
        self.check_range(start, start.saturating_add(data.len() as u64))?;
        // SAFETY: the range is in the mapping, into which no reference exists.
        unsafe { std::ptr::copy_nonoverlapping(start as *const u8, data.as_mut_ptr(), data.len()) };
        Ok(())
    }

    /// A child that is forked under [`Advice::DontFork`] must neither use nor drop the arena.
    pub(crate) fn advise(&self, (start, end): (u64, u64), advice: Advice) -> io::Result<()> {
        self.check_range(start, end)?;
        // SAFETY: the range is in the mapping, into which no reference exists.
        let result =
            unsafe { libc::madvise(start as *mut _, (end - start) as usize, advice as i32) };
        check(result.into()).map(drop)
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        // SAFETY: the mapping belongs to this value.
        unsafe { libc::munmap(self.start as *mut _, (self.end - self.start) as usize) };
    }
}
