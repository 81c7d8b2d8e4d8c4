//! File syscalls that a file server needs and the standard library lacks.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use libc::AT_FDCWD;
use serde::{Deserialize, Serialize};

use super::errno::check;
use super::mounts::c_path;
use super::openers::own_path;

fn done(result: impl Into<i64>) -> io::Result<()> {
    check(result.into()).map(drop)
}

/// Opens `path` without leaving `directory` and without following any symbolic link.
pub fn open_beneath(directory: &File, path: &Path, flags: i32, mode: u32) -> io::Result<File> {
    let flags = flags | libc::O_CLOEXEC | libc::O_NOFOLLOW;
    let resolve = libc::RESOLVE_BENEATH | libc::RESOLVE_NO_SYMLINKS;
    let how = [flags as u64, mode.into(), resolve];
    let (at, path, size) = (directory.as_raw_fd(), c_path(path)?, size_of_val(&how));
    // SAFETY: the string is live, and `how` has the layout of `struct open_how`.
    let fd = check(unsafe { libc::syscall(libc::SYS_openat2, at, path.as_ptr(), &how, size) })?;
    // SAFETY: nothing else owns the new fd.
    Ok(unsafe { File::from_raw_fd(fd as i32) })
}

/// A new open file description for the same file.
pub fn reopen(file: &File, flags: i32) -> io::Result<File> {
    let path = c_path(&own_path(file))?;
    // SAFETY: the string is live.
    let fd = check(unsafe { libc::open(path.as_ptr(), flags | libc::O_CLOEXEC, 0) }.into())?;
    // SAFETY: nothing else owns the new fd.
    Ok(unsafe { File::from_raw_fd(fd as i32) })
}

/// Closes a duplicate of the fd, which makes a network filesystem write back and report errors.
pub fn flush(file: &File) -> io::Result<()> {
    let fd = file.try_clone()?.into_raw_fd();
    // SAFETY: nothing else owns the fd.
    done(unsafe { libc::close(fd) })
}

/// Writes as if the file had been opened with `O_APPEND`.
pub fn append(file: &File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let part = libc::iovec {
            iov_base: bytes.as_ptr().cast_mut().cast(),
            iov_len: bytes.len(),
        };
        // SAFETY: the vector describes a live slice, which is only read.
        let len = unsafe { libc::pwritev2(file.as_raw_fd(), &part, 1, 0, libc::RWF_APPEND) };
        match check(len as i64)? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            len => bytes = &bytes[len as usize..],
        }
    }
    Ok(())
}

/// Stores these ranges of `data`, which belongs at the page-aligned `offset`, and no other bytes.
///
/// The kernel copies them into a shared mapping. That takes one syscall for many ranges, and cannot
/// raise `SIGBUS`. After an error, some ranges may have been stored.
pub(crate) fn scatter(
    file: &File,
    offset: u64,
    data: &[u8],
    ranges: &[Range<usize>],
) -> io::Result<()> {
    let mut packed = Vec::with_capacity(data.len());
    for range in ranges {
        packed.extend_from_slice(&data[range.clone()]);
    }
    let mut source = super::unix::memfd(c"scatter")?;
    source.write_all(&packed)?;
    let (null, fd, len) = (std::ptr::null_mut(), file.as_raw_fd(), data.len());
    // SAFETY: the kernel chooses an unused address.
    let start = unsafe {
        libc::mmap(
            null,
            len,
            libc::PROT_WRITE,
            libc::MAP_SHARED,
            fd,
            offset as i64,
        )
    };
    check(start as i64)?;
    let mut position = 0;
    let result = ranges
        .chunks(libc::UIO_MAXIOV as usize)
        .try_for_each(|ranges| {
            let part = |range: &Range<usize>| libc::iovec {
                iov_base: start.wrapping_byte_add(range.start),
                iov_len: range.len(),
            };
            let parts: Vec<_> = ranges.iter().map(part).collect();
            let (fd, count) = (source.as_raw_fd(), parts.len() as i32);
            // SAFETY: each range has indexed `data`, so it is within the mapping, which nothing else uses.
            let copied =
                check(unsafe { libc::preadv(fd, parts.as_ptr(), count, position) } as i64)?;
            position += copied;
            match copied as usize == parts.iter().map(|it| it.iov_len).sum::<usize>() {
                true => Ok(()),
                false => Err(io::ErrorKind::WriteZero.into()),
            }
        });
    // SAFETY: there are no references into the mapping.
    unsafe { libc::munmap(start, len) };
    result
}

/// See fallocate(2).
pub fn allocate(file: &File, mode: i32, offset: u64, len: u64) -> io::Result<()> {
    // SAFETY: takes no pointers.
    done(unsafe { libc::fallocate(file.as_raw_fd(), mode, offset as i64, len as i64) })
}

/// See renameat2(2).
pub fn rename(from: &Path, to: &Path, flags: u32) -> io::Result<()> {
    let (from, to) = (c_path(from)?, c_path(to)?);
    let (from, to) = (from.as_ptr(), to.as_ptr());
    // SAFETY: both strings are live.
    done(unsafe { libc::syscall(libc::SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, flags) })
}

/// Creates a hard link to `file`. If that is a symbolic link, it is not followed.
pub fn link(file: &File, to: &Path) -> io::Result<()> {
    let (from, to) = (c_path(&own_path(file))?, c_path(to)?);
    let (from, to) = (from.as_ptr(), to.as_ptr());
    // SAFETY: both strings are live.
    done(unsafe { libc::linkat(AT_FDCWD, from, AT_FDCWD, to, libc::AT_SYMLINK_FOLLOW) })
}

/// The contents of a symbolic link that was opened with `O_PATH`.
pub fn read_link(link: &File) -> io::Result<OsString> {
    let mut text = vec![0u8; libc::PATH_MAX as usize];
    let (fd, buffer) = (link.as_raw_fd(), text.as_mut_ptr().cast());
    // SAFETY: the string is live, and the buffer has the stated length.
    let len = check(unsafe { libc::readlinkat(fd, c"".as_ptr(), buffer, text.len()) } as i64)?;
    text.truncate(len as usize);
    Ok(OsString::from_vec(text))
}

/// Sets the access and modification times, as seconds and nanoseconds; see utimensat(2).
pub fn set_times(file: &File, times: [(i64, i64); 2]) -> io::Result<()> {
    let times = times.map(|(tv_sec, tv_nsec)| libc::timespec { tv_sec, tv_nsec });
    let path = c_path(&own_path(file))?;
    // SAFETY: the string and both times are live.
    done(unsafe { libc::utimensat(AT_FDCWD, path.as_ptr(), times.as_ptr(), 0) })
}

/// See access(2).
pub fn access(file: &File, mask: i32) -> io::Result<()> {
    let path = c_path(&own_path(file))?;
    // SAFETY: the string is live.
    done(unsafe { libc::access(path.as_ptr(), mask) })
}

/// See fstatfs(2).
pub fn statfs(file: &File) -> io::Result<libc::statfs> {
    // SAFETY: the structure consists of integers.
    let mut stats: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: the structure is live.
    done(unsafe { libc::fstatfs(file.as_raw_fd(), &raw mut stats) })?;
    Ok(stats)
}

/// flock(2) without waiting. `kind` is `F_RDLCK`, `F_WRLCK` or `F_UNLCK`.
pub fn flock(file: &File, kind: i32) -> io::Result<()> {
    let operation = match kind {
        libc::F_RDLCK => libc::LOCK_SH,
        libc::F_WRLCK => libc::LOCK_EX,
        _ => libc::LOCK_UN,
    };
    // SAFETY: takes no pointers.
    done(unsafe { libc::flock(file.as_raw_fd(), operation | libc::LOCK_NB) })
}

/// An open file description lock; see fcntl(2).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RecordLock {
    /// `F_RDLCK`, `F_WRLCK` or `F_UNLCK`.
    pub kind: i32,
    pub start: i64,
    /// 0 means no end.
    pub len: i64,
}

impl RecordLock {
    /// Acquires or releases it without waiting.
    pub fn set(self, file: &File) -> io::Result<()> {
        self.fcntl(file, libc::F_OFD_SETLK).map(drop)
    }

    /// A conflicting lock, or one of kind `F_UNLCK`.
    pub fn test(self, file: &File) -> io::Result<RecordLock> {
        self.fcntl(file, libc::F_OFD_GETLK)
    }

    fn fcntl(self, file: &File, command: i32) -> io::Result<RecordLock> {
        let mut lock = libc::flock {
            l_type: self.kind as i16,
            l_whence: libc::SEEK_SET as i16,
            l_start: self.start,
            l_len: self.len,
            l_pid: 0,
        };
        // SAFETY: both commands take a live `struct flock`.
        done(unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) })?;
        Ok(RecordLock {
            kind: lock.l_type.into(),
            start: lock.l_start,
            len: lock.l_len,
        })
    }
}
