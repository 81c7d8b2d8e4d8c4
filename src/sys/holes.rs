//! Holes of a file in memory get contents while processes map it.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;

use super::errno::check;
use super::missing::{Device, Filled};
use super::pagemap::PAGE;
use super::writes::WriteWatch;

const LARGE_PAGES: &str = "/sys/kernel/mm/transparent_hugepage/shmem_enabled";

/// Whether holes stay where something is written next to them: not where the kernel is told to take large pages for files in memory.
pub fn stay() -> bool {
    let set = fs::read_to_string(LARGE_PAGES).unwrap_or_default();
    !["[always]", "[within_size]", "[force]"]
        .iter()
        .any(|large| set.contains(large))
}

/// Fills holes page by page: who touches one meanwhile finds all of it or nothing. A write promises neither that, nor that it leaves no
/// zeros around what it writes, as the kernel may take a large page for it.
#[derive(Debug)]
pub struct Filler(WriteWatch);

impl Filler {
    /// # Errors
    ///
    /// Those of the kernel.
    pub fn new(device: &Device) -> io::Result<Filler> {
        WriteWatch::new(device.descriptor()?).map(Filler)
    }

    /// Gives the file `data`, which is whole pages, at an offset. Pages that it has already stay as they are.
    ///
    /// # Errors
    ///
    /// Those of the kernel, of which a lack of memory is one.
    pub fn fill(&self, file: &File, offset: u64, data: &[u8]) -> io::Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        let map = Mapping::new(file, offset, data.len())?;
        self.0.add_missing(map.start, map.start + map.len as u64)?;
        let mut done = 0;
        while done < data.len() {
            done += match self.0.fill(map.start + done as u64, &data[done..])? {
                Filled::Bytes(count) => count as usize,
                Filled::There => PAGE as usize,
                other => return Err(io::Error::other(format!("{other:?}"))),
            };
        }
        Ok(())
    }
}

/// A part of a file in this process's memory.
struct Mapping {
    start: u64,
    len: usize,
}

impl Mapping {
    fn new(file: &File, offset: u64, len: usize) -> io::Result<Mapping> {
        let prot = libc::PROT_READ | libc::PROT_WRITE;
        let (none, fd) = (std::ptr::null_mut(), file.as_raw_fd());
        // SAFETY: the kernel chooses a place that is free, and nobody here gets a reference to it.
        let start = unsafe { libc::mmap(none, len, prot, libc::MAP_SHARED, fd, offset as i64) };
        match start {
            libc::MAP_FAILED => Err(io::Error::last_os_error()),
            start => Ok(Mapping {
                start: start as u64,
                len,
            }),
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: it was mapped by `new`, and nobody has a reference to it.
        let result = unsafe { libc::munmap(self.start as *mut _, self.len) };
        debug_assert!(check(i64::from(result)).is_ok());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::backing::{Backing, data};
    use std::os::unix::fs::FileExt;

    #[test]
    fn holes_are_filled_and_what_is_there_stays() {
        let Some(device) = crate::sys::trial::userfaultfd() else {
            return;
        };
        let filler = Filler::new(&device).unwrap();
        let mut backing = Backing::new().unwrap();
        backing.extend(9 * PAGE).unwrap();
        backing.write(4 * PAGE, &[7; PAGE as usize]).unwrap();
        backing.seal(true).unwrap();
        let file = backing.file().unwrap();
        filler
            .fill(&file, 3 * PAGE, &[5; 3 * PAGE as usize])
            .unwrap();
        filler.fill(&file, 7 * PAGE, &[]).unwrap();
        let parts = [(3 * PAGE, 6 * PAGE)];
        assert_eq!(data(&file, 0, 9 * PAGE).unwrap(), parts);
        let mut there = [0; 3 * PAGE as usize];
        file.read_exact_at(&mut there, 3 * PAGE).unwrap();
        let firsts: Vec<u8> = there.iter().step_by(PAGE as usize).copied().collect();
        assert_eq!(firsts, [5, 7, 5]);
    }
}
