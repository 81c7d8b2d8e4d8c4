//! The files that the target has open. All are regular files.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};

use super::errno;
use super::tree::Child;
use crate::mrc::protocol::{Attr, HEAD, Handle, MAX_DATA, Version};
use crate::sys::launch::plain;
use crate::sys::openers::own_path;
use crate::sys::{file_ops, process};

/// The target may not supply a program that runs with the launching user's privileges.
pub const SET_ID: u32 = libc::S_ISUID | libc::S_ISGID;
/// The coarsest timestamp resolution of any filesystem, in seconds.
const TIMESTAMP_RESOLUTION: i64 = 2;
/// How often an open with `O_CREAT` is tried while others create and remove the file.
const CREATE_ATTEMPTS: usize = 16;

#[derive(Default)]
pub struct Files {
    open: HashMap<Handle, OpenFile>,
    last: Handle,
    failed_write: Option<String>,
}

struct OpenFile {
    file: File,
    /// Of the first failed write. Later writes fail too, so that the file gets no gap.
    error: Option<i32>,
}

impl Files {
    pub fn insert(&mut self, file: File) -> Handle {
        self.last += 1;
        self.open.insert(self.last, OpenFile { file, error: None });
        self.last
    }

    pub fn get(&self, handle: Handle) -> io::Result<&File> {
        (self.open.get(&handle)).map_or(errno(libc::EBADF), |open| Ok(&open.file))
    }

    pub fn close(&mut self, handle: Handle) {
        self.open.remove(&handle);
    }

    pub fn write(&mut self, handle: Handle, offset: Option<u64>, data: &[u8]) -> io::Result<()> {
        self.store(handle, &|file| match offset {
            Some(offset) => file.write_all_at(data, offset),
            None => file_ops::append(file, data),
        })
    }

    pub fn flush(&mut self, handle: Handle) -> io::Result<()> {
        self.store(handle, &file_ops::flush)
    }

    pub fn sync(&mut self, handle: Handle) -> io::Result<()> {
        self.store(handle, &|_| Ok(()))?;
        self.get(handle)?.sync_all()
    }

    pub fn failed_write(&self) -> Option<&str> {
        self.failed_write.as_deref()
    }

    /// Runs an operation whose failure loses data, unless an earlier one has failed.
    fn store(&mut self, handle: Handle, run: &dyn Fn(&File) -> io::Result<()>) -> io::Result<()> {
        let Some(open) = self.open.get_mut(&handle) else {
            return errno(libc::EBADF);
        };
        if open.error.is_none()
            && let Err(error) = run(&open.file)
        {
            open.error = error.raw_os_error().or(Some(libc::EIO));
            let path = fs::read_link(own_path(&open.file)).unwrap_or_default();
            let text = format!("cannot write {path:?}: {}", plain(&error));
            self.failed_write.get_or_insert(text);
        }
        open.error.map_or(Ok(()), errno)
    }
}

/// Uses only the access mode, `O_CREAT` and `O_EXCL` of `flags`.
pub fn open(child: &Child, flags: i32, mode: u32) -> io::Result<File> {
    let access = flags & libc::O_ACCMODE;
    if flags & libc::O_CREAT == 0 {
        return open_existing(child, access);
    }
    if mode & SET_ID != 0 {
        return errno(libc::EPERM);
    }
    for _ in 0..CREATE_ATTEMPTS {
        match child.open(access | libc::O_CREAT | libc::O_EXCL, mode & !libc::S_IFMT) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && flags & libc::O_EXCL == 0 => {
            }
            result => return result,
        }
        match open_existing(child, access) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => return result,
        }
    }
    errno(libc::ESTALE)
}

fn open_existing(child: &Child, access: i32) -> io::Result<File> {
    // Merely opening a device or FIFO has effects.
    let reference = child.open(libc::O_PATH, 0)?;
    check_openable(&reference, access)?;
    // If the export is itself a network filesystem, only an open by name revalidates the name.
    match child.open(access | libc::O_NONBLOCK | libc::O_NOCTTY, 0) {
        Ok(file) => check_openable(&file, access).map(|()| file),
        // Wait for the holder of a lease.
        Err(error) if error.kind() == ErrorKind::WouldBlock => reopen(&reference, access),
        Err(error) => Err(error),
    }
}

pub fn reopen(file: &File, flags: i32) -> io::Result<File> {
    let access = flags & libc::O_ACCMODE;
    check_openable(file, access)?;
    file_ops::reopen(file, access)
}

fn check_openable(file: &File, access: i32) -> io::Result<()> {
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        // The target's kernel opens all other types itself, so its lookup is out of date.
        return errno(libc::ESTALE);
    }
    // A write by root would not clear these bits.
    if access != libc::O_RDONLY && metadata.mode() & SET_ID != 0 {
        return errno(libc::EPERM);
    }
    // `/proc` would give access to the memory of processes. Its files have no blocks.
    if metadata.blocks() == 0 && file_ops::statfs(file)?.f_type == libc::PROC_SUPER_MAGIC {
        return errno(libc::EACCES);
    }
    Ok(())
}

/// Returns less than `len` bytes only at the end of the file.
pub fn read(file: &File, offset: u64, len: u32) -> io::Result<Vec<u8>> {
    if len > MAX_DATA {
        return errno(libc::EINVAL);
    }
    let mut data = vec![0; len as usize];
    let mut filled = 0;
    while filled < data.len()
        && let count @ 1.. = file.read_at(&mut data[filled..], offset + filled as u64)?
    {
        filled += count;
    }
    data.truncate(filled);
    Ok(data)
}

/// The data to send with the reply to an open. An error recurs if the job reads the file.
pub fn head(file: &File, attr: &Attr, cached: Option<Version>) -> Vec<u8> {
    if attr.size == 0 || cached == Some(attr.version()) {
        return Vec::new();
    }
    read(file, 0, HEAD).unwrap_or_default()
}

pub fn is_settled(attr: &Attr) -> bool {
    attr.ctime.0 < process::realtime_ns() / 1_000_000_000 - TIMESTAMP_RESOLUTION
}
