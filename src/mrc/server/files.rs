//! The files that the target has open. All are regular files.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};

use super::errno;
use super::program::Program;
use super::tree::Child;
use crate::mrc::protocol::{Attr, HEAD, Handle, MAX_DATA, O_EXECUTE, Patch, Time, Version};
use crate::mrc::{Identity, identity};
use crate::sys::launch::plain;
use crate::sys::openers::own_path;
use crate::sys::{file_ops, process};

/// The target may not supply a program that runs with the launching user's privileges.
pub const SET_ID: u32 = libc::S_ISUID | libc::S_ISGID;
/// The coarsest timestamp resolution of any filesystem, in seconds.
const TIMESTAMP_RESOLUTION: i64 = 2;
/// How often an open with `O_CREAT` is tried while others create and remove the file.
const CREATE_ATTEMPTS: usize = 16;
/// With fewer available bytes, a filesystem counts as nearly full.
const LOW_SPACE: u64 = 16 << 20;
/// Up to this many ranges of a patch are cheaper to write one by one.
const FEW_RANGES: usize = 16;
/// The number of digests above which those of programs that have exited are dropped.
const MAX_PROGRAMS: usize = 1024;

#[derive(Default)]
pub struct Files {
    open: HashMap<Handle, OpenFile>,
    last: Handle,
    failure: Option<String>,
    /// Files that lack data whose write appeared to succeed.
    incomplete: HashSet<Identity>,
    /// Each with the handles through which it is being executed.
    programs: HashMap<Identity, (Program, Vec<Handle>)>,
}

struct OpenFile {
    file: File,
    identity: Identity,
    /// Of the first failed write. Later writes fail too, so that the file gets no gap.
    error: Option<i32>,
}

impl Files {
    pub fn insert(&mut self, file: File, flags: i32) -> io::Result<Handle> {
        let identity = identity(&file)?;
        // All opens of a file share one page cache on the target.
        if self.is_overwritten(identity)? {
            return errno(libc::ETXTBSY);
        }
        self.last += 1;
        if flags & O_EXECUTE != 0 {
            self.note_execution(&file, identity, self.last)?;
        }
        self.open.insert(
            self.last,
            OpenFile {
                file,
                identity,
                error: None,
            },
        );
        Ok(self.last)
    }

    fn note_execution(&mut self, file: &File, id: Identity, handle: Handle) -> io::Result<()> {
        match self.programs.get_mut(&id) {
            Some((_, handles)) if !handles.is_empty() => handles.push(handle),
            _ => {
                let program = Program::new(file, self.programs.remove(&id).map(|it| it.0))?;
                self.programs.insert(id, (program, vec![handle]));
            }
        }
        if self.programs.len() > MAX_PROGRAMS {
            self.programs.retain(|_, (_, handles)| !handles.is_empty());
        }
        Ok(())
    }

    /// Whether the job is executing an earlier version of this file.
    fn is_overwritten(&mut self, id: Identity) -> io::Result<bool> {
        if let Some((program, handles)) = self.programs.get_mut(&id)
            && let Some(open) = handles.first().and_then(|handle| self.open.get(handle))
        {
            return Ok(!program.is_intact(&open.file)?);
        }
        Ok(false)
    }

    pub fn identity(&self, handle: Handle) -> Option<Identity> {
        self.open.get(&handle).map(|open| open.identity)
    }

    pub fn is_open(&self, id: Identity) -> bool {
        self.open.values().any(|open| open.identity == id)
    }

    pub fn get(&self, handle: Handle) -> io::Result<&File> {
        (self.open.get(&handle)).map_or(errno(libc::EBADF), |open| Ok(&open.file))
    }

    pub fn close(&mut self, handle: Handle) {
        if let Some(open) = self.open.remove(&handle)
            && let Some((_, handles)) = self.programs.get_mut(&open.identity)
        {
            handles.retain(|other| *other != handle);
        }
    }

    pub fn read(&mut self, handle: Handle, offset: u64, len: u32) -> io::Result<Vec<u8>> {
        let data = read(self.get(handle)?, offset, len)?;
        if let Some(id) = self.identity(handle)
            && self.is_overwritten(id)?
        {
            let path = fs::read_link(own_path(self.get(handle)?)).unwrap_or_default();
            let text = format!("{path:?} was overwritten while the job was executing it");
            self.failure.get_or_insert(text);
            return errno(libc::EIO);
        }
        Ok(data)
    }

    pub fn write(
        &mut self,
        handle: Handle,
        offset: Option<u64>,
        data: &[u8],
        awaited: bool,
    ) -> io::Result<()> {
        self.store(handle, awaited, &|file| match offset {
            Some(offset) => file.write_all_at(data, offset),
            None => file_ops::append(file, data),
        })
    }

    pub fn patch(&mut self, handle: Handle, patch: &Patch) -> io::Result<()> {
        let Patch { offset, data, mask } = patch;
        if mask.len() != data.len().div_ceil(8) || i64::try_from(*offset).is_err() {
            return errno(libc::EINVAL);
        }
        let ranges = set_bits(mask, data.len());
        self.store(handle, false, &|file| {
            // Plain writes work on any filesystem, and report the cause of a failure.
            if ranges.len() <= FEW_RANGES
                || file_ops::scatter(file, *offset, data, &ranges).is_err()
            {
                for range in &ranges {
                    file.write_all_at(&data[range.clone()], offset + range.start as u64)?;
                }
            }
            Ok(())
        })
    }

    pub fn conflict(&mut self, handle: Handle) -> io::Result<()> {
        let why = "another machine changed the same mapped page; give each writer whole pages";
        self.store(handle, false, &|_| Err(io::Error::other(why)))
    }

    pub fn allocate(&self, handle: Handle, mode: i32, offset: u64, len: u64) -> io::Result<()> {
        file_ops::allocate(self.get(handle)?, mode, offset, len)
    }

    pub fn flush(&mut self, handle: Handle) -> io::Result<()> {
        self.store(handle, true, &file_ops::flush)
    }

    pub fn sync(&mut self, handle: Handle) -> io::Result<()> {
        self.store(handle, true, &|_| Ok(()))?;
        self.get(handle)?.sync_all()
    }

    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub fn has_lost_data(&self) -> bool {
        !self.incomplete.is_empty()
    }

    pub fn is_incomplete(&self, file: &File) -> bool {
        identity(file).is_ok_and(|id| self.incomplete.contains(&id))
    }

    /// Runs an operation whose failure loses data, unless an earlier one has failed.
    fn store(
        &mut self,
        handle: Handle,
        awaited: bool,
        run: &dyn Fn(&File) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(open) = self.open.get_mut(&handle) else {
            return errno(libc::EBADF);
        };
        if open.error.is_none()
            && let Err(error) = run(&open.file)
        {
            open.error = error.raw_os_error().or(Some(libc::EIO));
            let path = fs::read_link(own_path(&open.file)).unwrap_or_default();
            let text = format!("cannot write {path:?}: {}", plain(&error));
            self.failure.get_or_insert(text);
        }
        if open.error.is_some() && !awaited {
            self.incomplete.insert(open.identity);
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

pub fn is_settled(ctime: Time) -> bool {
    ctime.0 < process::realtime_ns() / 1_000_000_000 - TIMESTAMP_RESOLUTION
}

pub fn is_nearly_full(file: &File) -> bool {
    file_ops::statfs(file).is_ok_and(|fs| {
        fs.f_blocks > 0 && fs.f_bavail.saturating_mul(fs.f_frsize as u64) < LOW_SPACE
    })
}

/// The runs of set bits among the first `len` bits of `mask`.
fn set_bits(mask: &[u8], len: usize) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    for at in (0..len).filter(|at| mask[at / 8] & (1 << (at % 8)) != 0) {
        match ranges.last_mut() {
            Some(last) if last.end == at => last.end += 1,
            _ => ranges.push(at..at + 1),
        }
    }
    ranges
}
