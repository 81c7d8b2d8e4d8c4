//! A file in memory that stands for a file of another node.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, RawFd};
use std::os::unix::fs::{FileExt, MetadataExt};

use super::errno::check;
use super::pagemap::PAGE;

/// With these seals, a file in memory stays as it is.
const FINAL: i32 = libc::F_SEAL_WRITE | libc::F_SEAL_SHRINK | libc::F_SEAL_GROW | libc::F_SEAL_SEAL;

/// Bytes of a huge page.
pub const HUGE: u64 = 2 << 20;
/// Linux 6.1.
const MADV_COLLAPSE: i32 = 25;

/// Its size is that of the file it stands for, up to a whole page.
#[derive(Debug)]
pub struct Backing {
    file: File,
    size: u64,
}

impl Backing {
    /// An empty one.
    ///
    /// # Errors
    ///
    /// When memory or descriptors have run out.
    pub fn new() -> io::Result<Backing> {
        // Systems may want it said that no program is executed from it; kernels before 6.3 do not know how.
        let sealable = libc::MFD_CLOEXEC | libc::MFD_ALLOW_SEALING;
        let raw = create(sealable | libc::MFD_NOEXEC_SEAL).or_else(|_| create(sealable))?;
        // SAFETY: a new descriptor that nobody else owns.
        let file = unsafe { File::from_raw_fd(raw) };
        Ok(Backing { file, size: 0 })
    }

    /// One that is there already.
    ///
    /// # Errors
    ///
    /// Those of the kernel.
    pub fn of(file: File) -> io::Result<Backing> {
        let size = file.metadata()?.len();
        Ok(Backing { file, size })
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    /// Whether it is at least so long, in whole pages.
    pub fn reaches(&self, end: u64) -> bool {
        self.size / PAGE >= end.div_ceil(PAGE)
    }

    /// Whether its contents begin so.
    pub fn begins_with(&self, bytes: &[u8]) -> bool {
        let mut first = vec![0; bytes.len()];
        self.file.read_exact_at(&mut first, 0).is_ok() && first == bytes
    }

    /// Contents at an offset in bytes.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_all_at(data, offset)?;
        self.extend(offset + data.len() as u64)
    }

    /// Zeros take the place of what is there, and no memory.
    pub fn clear(&mut self, offset: u64, len: u64) -> io::Result<()> {
        let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        let (fd, at, bytes) = (self.file.as_raw_fd(), offset as i64, len as i64);
        // SAFETY: takes no pointers.
        check(i64::from(unsafe { libc::fallocate(fd, mode, at, bytes) }))?;
        self.extend(offset + len)
    }

    /// Makes it at least so long.
    pub fn extend(&mut self, end: u64) -> io::Result<()> {
        let end = end.next_multiple_of(PAGE);
        if end > self.size {
            self.file.set_len(end)?;
            self.size = end;
        }
        Ok(())
    }

    /// Makes it at most so long.
    pub fn cut(&mut self, end: u64) -> io::Result<()> {
        let end = end.next_multiple_of(PAGE);
        if end < self.size {
            self.file.set_len(end)?;
            self.size = end;
        }
        Ok(())
    }

    /// Nobody can write it from now on, nor map it shared for writing; but `by_us`, contents may still come.
    pub fn seal(&self, by_us: bool) -> io::Result<()> {
        let write = if by_us { 0 } else { libc::F_SEAL_FUTURE_WRITE };
        let seals = write | libc::F_SEAL_SHRINK | libc::F_SEAL_GROW;
        // SAFETY: takes no pointers.
        let result = unsafe { libc::fcntl(self.file.as_raw_fd(), libc::F_ADD_SEALS, seals) };
        check(i64::from(result)).map(drop)
    }

    pub fn is_final(&self) -> bool {
        is_final(&self.file)
    }

    /// Nobody can change it any more: see [`is_final`].
    ///
    /// # Errors
    ///
    /// Where it is mapped shared for writing.
    pub fn close(&self) -> io::Result<()> {
        // SAFETY: takes no pointers.
        let result = unsafe { libc::fcntl(self.file.as_raw_fd(), libc::F_ADD_SEALS, FINAL) };
        check(i64::from(result)).map(drop)
    }

    /// The same file once more.
    pub fn file(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// By which the kernel names it in `/proc/PID/maps`; no other file in memory has it as long as this one is mapped.
    pub fn inode(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.ino())
    }

    /// The device of all files in memory that `memfd_create` makes, but for those of huge pages.
    pub fn device(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.dev())
    }
}

/// Whether a file is in memory, and nobody can change it any more.
pub fn is_final(file: &File) -> bool {
    // SAFETY: takes no pointers.
    let seals = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GET_SEALS) };
    seals >= 0 && seals & FINAL == FINAL
}

/// Has the kernel keep the first so many huge pages of a file in memory as such, whatever it does by itself. Each must have some contents.
///
/// # Errors
///
/// When it cannot, or has none.
pub fn make_huge(file: &File, pages: u64) -> io::Result<()> {
    let (len, fd) = ((pages * HUGE) as usize, file.as_raw_fd());
    let (room, none) = (len + HUGE as usize, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: a new mapping where the kernel has room, a part of which is replaced; nobody touches it, and it is gone at the end.
    unsafe {
        let start = libc::mmap(std::ptr::null_mut(), room, libc::PROT_NONE, none, -1, 0);
        check(start as i64)?;
        let at = start.byte_add(start.align_offset(HUGE as usize));
        let shared = libc::MAP_SHARED | libc::MAP_FIXED;
        let made = check(libc::mmap(at, len, libc::PROT_READ, shared, fd, 0) as i64)
            .and_then(|_| check(i64::from(libc::madvise(at, len, MADV_COLLAPSE))));
        libc::munmap(start, room);
        made.map(drop)
    }
}

/// The parts of a file between two offsets that are no holes, in the order of their offsets.
///
/// # Errors
///
/// Those of the file system, which may not know.
pub fn data(file: &File, start: u64, end: u64) -> io::Result<Vec<(u64, u64)>> {
    let seek = |at: u64, whence: i32| {
        // SAFETY: takes no pointers.
        let found = unsafe { libc::lseek(file.as_raw_fd(), at as i64, whence) };
        check(found).map(|offset| offset as u64)
    };
    let mut found = Vec::new();
    let mut at = start;
    while at < end {
        let from = match seek(at, libc::SEEK_DATA) {
            Ok(from) if from < end => from,
            // There is no more up to the file's end.
            Err(error) if error.raw_os_error() != Some(libc::ENXIO) => return Err(error),
            _ => break,
        };
        at = seek(from, libc::SEEK_HOLE)?.min(end);
        found.push((from, at));
    }
    Ok(found)
}

fn create(flags: u32) -> io::Result<RawFd> {
    // SAFETY: the name is a C string.
    let raw = unsafe { libc::memfd_create(c"mos-file".as_ptr(), flags) };
    check(i64::from(raw)).map(|fd| fd as RawFd)
}

impl AsRawFd for Backing {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

impl AsFd for Backing {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ends_where_its_file_ends_and_can_be_closed_to_writers() {
        let mut backing = Backing::new().unwrap();
        backing.write(8192, b"text").unwrap();
        backing.extend(5000).unwrap();
        assert_eq!(backing.file.metadata().unwrap().len(), 3 * PAGE);
        let mut there = [1; 8];
        backing.file.read_exact_at(&mut there, 8190).unwrap();
        assert_eq!(&there, b"\0\0text\0\0");
        assert!(backing.inode().unwrap() > 0);
        backing.extend(9 * PAGE).unwrap();
        backing.write(7 * PAGE, b"more").unwrap();
        let parts = [(2 * PAGE, 3 * PAGE), (7 * PAGE, 8 * PAGE)];
        assert_eq!(data(&backing.file, 0, 20 * PAGE).unwrap(), parts);
        assert_eq!(data(&backing.file, 3 * PAGE, 7 * PAGE).unwrap(), []);
        backing.clear(2 * PAGE, 10 * PAGE).unwrap();
        assert_eq!(data(&backing.file, 0, 20 * PAGE).unwrap(), []);
        assert_eq!(backing.file.metadata().unwrap().len(), 12 * PAGE);
        for end in [3 * PAGE - 5, 5 * PAGE] {
            backing.cut(end).unwrap();
            assert_eq!(backing.file.metadata().unwrap().len(), 3 * PAGE);
        }
        backing.seal(false).unwrap();
        assert!(backing.write(0, b"x").is_err());
        assert!(!is_final(&backing.file));
        backing.close().unwrap();
        let mut same = Backing::of(backing.file().unwrap()).unwrap();
        assert!(is_final(&same.file) && same.write(0, b"x").is_err());
        assert!(same.reaches(2 * PAGE + 1) && !same.reaches(3 * PAGE + 1));
        assert!(same.begins_with(b"\0\0") && !same.begins_with(b"text"));
    }
}
