//! The output of stat(2) and getdents64(2), and two checks on open files.

use std::fs::{File, Metadata};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{FileType, RawDir};

use super::mem::word64;

/// The offset of `d_name` in a `struct linux_dirent64`.
const NAME: usize = 19;

/// The `struct stat` with these values.
pub(crate) fn encode_stat(status: &Metadata) -> Vec<u8> {
    let words = [
        status.dev(),
        status.ino(),
        status.nlink(),
        u64::from(status.mode()) | u64::from(status.uid()) << 32,
        status.gid().into(),
        status.rdev(),
        status.size(),
        status.blksize(),
        status.blocks(),
        status.atime() as u64,
        status.atime_nsec() as u64,
        status.mtime() as u64,
        status.mtime_nsec() as u64,
        status.ctime() as u64,
        status.ctime_nsec() as u64,
        0,
        0,
        0,
    ];
    words.map(u64::to_le_bytes).concat()
}

/// The output of getdents64(2) for a newly opened directory. Fails if it exceeds `limit` bytes.
pub(crate) fn read_dirents(directory: &File, limit: usize) -> io::Result<Vec<u8>> {
    let (mut buffer, mut bytes) = (vec![MaybeUninit::uninit(); 32 << 10], Vec::new());
    let mut entries = RawDir::new(directory, &mut buffer);
    while let Some(entry) = entries.next().transpose()? {
        let name = entry.file_name().to_bytes_with_nul();
        let (start, len) = (bytes.len(), (NAME + name.len()).next_multiple_of(8));
        if start + len > limit {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        bytes.extend(entry.ino().to_le_bytes());
        bytes.extend(entry.next_entry_cookie().to_le_bytes());
        bytes.extend((len as u16).to_le_bytes());
        bytes.push(match entry.file_type() {
            FileType::Unknown => libc::DT_UNKNOWN,
            known => (known.as_raw_mode() >> 12) as u8,
        });
        bytes.extend_from_slice(name);
        bytes.resize(start + len, 0);
    }
    Ok(bytes)
}

pub(crate) struct Dirent<'a> {
    pub name: &'a [u8],
    pub is_regular: bool,
    /// The file offset after this entry.
    pub next_offset: u64,
    /// The size of the record.
    pub len: usize,
}

/// Parses the output of getdents64(2), up to the first invalid record.
pub(crate) fn dirents(mut bytes: &[u8]) -> impl Iterator<Item = Dirent<'_>> {
    std::iter::from_fn(move || {
        let len = usize::from(u16::from_le_bytes(*bytes.get(16..)?.first_chunk()?));
        let (record, rest) = bytes.split_at_checked(len)?;
        let name = record.get(NAME..)?.split(|byte| *byte == 0).next()?;
        bytes = rest;
        Some(Dirent {
            name,
            is_regular: record[NAME - 1] == libc::DT_REG,
            next_offset: word64(record, 8),
            len,
        })
    })
}

/// Whether a private mapping with this protection succeeds.
pub(crate) fn can_map(file: &File, prot: u64) -> bool {
    let (null, fd) = (std::ptr::null_mut(), file.as_raw_fd());
    // SAFETY: the kernel chooses an unused address, and nothing accesses the mapping.
    let start = unsafe { libc::mmap(null, 1, prot as i32, libc::MAP_PRIVATE, fd, 0) };
    // SAFETY: removes only the mapping made above.
    start != libc::MAP_FAILED && unsafe { libc::munmap(start, 1) } == 0
}

/// Whether the mounts may have changed since `mountinfo` was opened, or since the last call.
pub(crate) fn have_mounts_changed(mountinfo: &File) -> bool {
    let mut entry = libc::pollfd {
        fd: mountinfo.as_raw_fd(),
        events: libc::POLLPRI,
        revents: 0,
    };
    // SAFETY: `entry` is the one element.
    unsafe { libc::poll(&raw mut entry, 1, 0) != 0 }
}
