//! What a process has open, as a checkpoint keeps it, and the same opened again.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::identity::{self, DELETED};
use crate::sys::locks::{self, Lock};
use crate::sys::{backing, numbers, process, procfs, unix};

/// Flags that were for the call by which a file was opened first: to make it, to cut it, to follow no link, to give it no name.
const CREATE: u32 = 0o100 | 0o200 | 0o1000 | 0o40_0000 | 0o2000_0000;
pub(super) const CLOSE_ON_EXEC: u32 = 0o200_0000;
const ACCESS: u32 = 3;
/// Standard input, output and error.
const STANDARD: std::ops::Range<i32> = 0..3;

/// What a descriptor stands for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum What {
    #[default]
    File,
    Directory,
    /// A file that has no name any more: its contents are in the checkpoint.
    Unlinked {
        bytes: u64,
    },
    /// A device that any process can open.
    Device,
    /// A terminal, a pipe…: whatever mosrun has there, or nothing.
    Special,
    /// A private file (`mosrun -X`) or directory that need not be open: its contents are in the checkpoint.
    Private {
        bytes: u64,
        mode: u32,
    },
}

impl What {
    /// How long the file is whose contents are in the checkpoint.
    pub fn length(self) -> Option<u64> {
        match self {
            What::Unlinked { bytes } | What::Private { bytes, .. } => Some(bytes),
            _ => None,
        }
    }
}

/// One descriptor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OpenFile {
    pub fd: i32,
    pub path: String,
    pub what: What,
    /// As `open` takes them.
    pub flags: u32,
    pub position: u64,
    /// A lower descriptor that stands for the same open file.
    pub same_as: Option<i32>,
    /// A lower descriptor that has the contents of the same unlinked file.
    pub contents_of: Option<i32>,
    pub locks: Vec<Lock>,
    /// Which of its contents are in the checkpoint, by offset and length; the rest is zeros. `None`: all.
    pub parts: Option<Vec<(u64, u64)>>,
    /// When a private file was changed last.
    pub modified: Option<SystemTime>,
    /// The private file that this is another name of.
    pub link_of: Option<i32>,
    /// The target of a private symbolic link.
    pub target: Option<PathBuf>,
    /// Where the contents are that are to be saved, if not behind the descriptor.
    #[serde(skip)]
    pub source: Option<PathBuf>,
}

impl OpenFile {
    fn closes_on_exec(&self) -> bool {
        self.flags & CLOSE_ON_EXEC != 0
    }

    /// The parts of its contents that are in the checkpoint, by offset and length.
    pub fn parts(&self) -> Vec<(u64, u64)> {
        let all = || self.what.length().map(|bytes| (0, bytes));
        let parts = self.parts.clone();
        parts.unwrap_or_else(|| all().into_iter().collect())
    }

    /// Opens it again, or another file in its place.
    fn open(&self, path: &str, another: bool) -> io::Result<File> {
        let mut file = open_as(path, self.flags, another)?;
        if self.position > 0 && self.what != What::Device {
            file.seek(SeekFrom::Start(self.position))?;
        }
        Ok(file)
    }

    /// The same of a file without a name.
    fn open_unlinked(&self, contents: &File) -> io::Result<File> {
        let flags = for_a_copy(self.flags);
        if self.contents_of.is_none() && is_writable_memfd(&self.path, flags) {
            return duplicate_memfd(contents, flags, self.position).map(File::from);
        }
        let path = format!("/proc/self/fd/{}", contents.as_raw_fd());
        OpenFile {
            flags,
            ..self.clone()
        }
        .open(&path, false)
    }
}

/// Opens a file as one was open with these flags; `makes`: it need not be there if it is to be written.
pub(super) fn open_as(path: &str, flags: u32, makes: bool) -> io::Result<File> {
    /// What is opened does not become the terminal of this session.
    const NO_TERMINAL: u32 = 0o400;
    let access = flags & ACCESS;
    OpenOptions::new()
        .read(access != 1)
        .write(access != 0)
        .create(makes && access != 0)
        .custom_flags((flags & !(ACCESS | CREATE | CLOSE_ON_EXEC) | NO_TERMINAL) as i32)
        .open(path)
}

/// Whether an open file has the name and access mode that memfd_create(2) gives it.
pub(super) fn is_writable_memfd(path: &str, flags: u32) -> bool {
    const O_RDWR: u32 = 2;
    path.starts_with("/memfd:") && flags & ACCESS == O_RDWR
}

/// Reuses the open file description from memfd_create(2). Any other writable one would make
/// execve(2) of the file fail with `ETXTBSY`.
pub(super) fn duplicate_memfd(
    memfd: &impl AsRawFd,
    flags: u32,
    offset: u64,
) -> io::Result<OwnedFd> {
    let file = numbers::above(memfd, memfd.as_raw_fd())?;
    numbers::set_flags(file.as_raw_fd(), flags)?;
    numbers::seek(file.as_raw_fd(), offset)?;
    Ok(file)
}

/// The flags for the copy that a checkpoint has of a file.
pub(super) fn for_a_copy(flags: u32) -> u32 {
    // The first is of files that never had a name. The other says how a disk is used, and not all kernels take it for files in memory.
    const DIRECTORY: u32 = 0o20_0000;
    const DIRECT: u32 = 0o4_0000;
    flags & !(DIRECTORY | DIRECT)
}

/// The parts of a file of which there is something, but for small holes; `None`: that is all, or the file system does not know.
pub(super) fn parts(path: &Path, bytes: u64) -> Option<Vec<(u64, u64)>> {
    /// A list of smaller ones could be longer than their zeros when those are packed.
    const SMALL: u64 = 64 << 10;
    let data = backing::data(&File::open(path).ok()?, 0, bytes).ok()?;
    let mut parts: Vec<(u64, u64)> = Vec::new();
    for (from, to) in data {
        match parts.last_mut() {
            Some((start, len)) if from - (*start + *len) < SMALL => *len = to - *start,
            _ => parts.push((from, to - from)),
        }
    }
    Some(parts).filter(|parts| parts[..] != [(0, bytes)])
}

/// The open files of a process, but for the descriptors that are `ours`. What is `inherited` from outside can be done without.
///
/// # Errors
///
/// Which one cannot be kept, in words.
pub fn of(pid: i32, ours: &[i32], inherited: &[String]) -> io::Result<Vec<OpenFile>> {
    let mut fds = procfs::fds(pid)?;
    fds.retain(|(fd, _)| !ours.contains(fd));
    fds.sort_unstable();
    let mut files: Vec<OpenFile> = Vec::with_capacity(fds.len());
    for (fd, path) in fds {
        let read = || -> io::Result<_> {
            let what = match inherited.contains(&path) {
                true => What::Special,
                false => what(pid, fd, &path)?,
            };
            let facts = procfs::facts(pid, fd)?;
            Ok((procfs::how_open(&facts)?, what, locks::parse(&facts)))
        };
        let ((flags, position), what, locks) = match read() {
            // Without descriptors of ours it still runs, and has closed this one since.
            Err(error) if ours.is_empty() && error.kind() == io::ErrorKind::NotFound => continue,
            read => read?,
        };
        let same = |other: &&OpenFile| {
            other.path == path && process::same_open_file((pid, other.fd), (pid, fd)) == Some(true)
        };
        let same_as = files.iter().find(same).map(|other| other.fd);
        let behind = PathBuf::from(procfs::fd_path(pid, fd));
        let (what, contents_of) = once(pid, fd, what, &files);
        files.push(OpenFile {
            parts: what.length().and_then(|bytes| parts(&behind, bytes)),
            fd,
            what,
            path,
            flags,
            position,
            same_as,
            contents_of,
            locks,
            ..OpenFile::default()
        });
    }
    for file in &mut files {
        // Who reads of itself reads of who it is then.
        if let Some(own) = file.path.strip_prefix(&format!("/proc/{pid}/")) {
            file.path = format!("/proc/self/{own}");
        }
    }
    Ok(files)
}

/// An unlinked file is kept once, whatever number of descriptors it has: what it is, and which of `others` has its contents.
fn once(pid: i32, fd: i32, what: What, others: &[OpenFile]) -> (What, Option<i32>) {
    if !matches!(what, What::Unlinked { .. }) {
        return (what, None);
    }
    let file = |fd: i32| {
        let facts = std::fs::metadata(procfs::fd_path(pid, fd)).ok()?;
        Some((facts.dev(), facts.ino()))
    };
    let own = file(fd);
    let mut first = others
        .iter()
        .filter(|other| matches!(other.what, What::Unlinked { .. }) && other.contents_of.is_none());
    match first.find(|other| own.is_some() && file(other.fd) == own) {
        Some(other) => (What::Unlinked { bytes: 0 }, Some(other.fd)),
        None => (what, None),
    }
}

fn what(pid: i32, fd: i32, path: &str) -> io::Result<What> {
    let facts = std::fs::metadata(procfs::fd_path(pid, fd))?;
    let kind = facts.file_type();
    let names_a_pid =
        identity::proc_owner(path).is_some_and(|it| it != pid || path.contains("/task/"));
    if names_a_pid || kind.is_char_device() && path.ends_with("/ptmx") {
        return Err(io::Error::other(format!(
            "descriptor {fd} is {path}, which cannot be checkpointed"
        )));
    }
    Ok(
        if kind.is_file() && identity::is_replaceable((pid, fd), path, facts.nlink()) {
            What::Unlinked { bytes: facts.len() }
        } else if kind.is_file() {
            What::File
        } else if kind.is_dir() {
            What::Directory
        } else if kind.is_char_device() && !is_terminal(path) {
            What::Device
        } else if kind.is_char_device()
            || STANDARD.contains(&fd) && kind.is_fifo() && path.starts_with('/')
        {
            What::Special
        } else {
            let what = match () {
                () if kind.is_fifo() => "a pipe",
                () if kind.is_socket() => "a socket",
                () => path,
            };
            let why = format!("descriptor {fd} is {what}, which cannot be checkpointed");
            return Err(io::Error::other(why));
        },
    )
}

pub(super) fn is_terminal(path: &str) -> bool {
    let path = path.strip_suffix(DELETED).unwrap_or(path);
    ["/dev/pts/", "/dev/tty", "/dev/console"]
        .iter()
        .any(|terminal| path.starts_with(terminal))
}

/// Takes a piece of a file: its descriptor's number, the offset there, and the contents.
pub type Take<'a> = dyn FnMut(i32, u64, &[u8]) -> io::Result<()> + 'a;

/// Has this process have the files of a checkpoint, by their numbers, with `others` in place of some. `contents` gives those of unlinked
/// files, in pieces.
///
/// # Errors
///
/// Which one could not be opened, and why.
pub fn reopen(
    files: &[OpenFile],
    contents: impl FnOnce(&mut Take<'_>) -> io::Result<()>,
    others: &BTreeMap<i32, String>,
) -> io::Result<()> {
    let highest = files.iter().map(|file| file.fd).max();
    let mut unlinked = BTreeMap::new();
    for file in files {
        if let (What::Unlinked { bytes }, None) = (file.what, file.contents_of) {
            // Out of the way of those that get their numbers before.
            let contents = numbers::above(&unix::memfd(c"unlinked")?, highest.unwrap_or(0) + 1)?;
            let contents = File::from(contents);
            contents.set_len(bytes)?;
            unlinked.insert(file.fd, contents);
        }
    }
    contents(&mut |fd, at, part| match unlinked.get(&fd) {
        Some(file) => file.write_all_at(part, at),
        None => Ok(()),
    })?;
    for file in files {
        let contents = unlinked.get(&file.contents_of.unwrap_or(file.fd));
        if let Some(other) = others.get(&file.fd) {
            place(file, Some(other))?;
        } else if let Some(other) = file.same_as {
            numbers::copy(other, file.fd, file.closes_on_exec())?;
        } else if let Some(contents) = contents {
            let opened = file.open_unlinked(contents)?;
            numbers::put(opened.into(), file.fd, file.closes_on_exec())?;
        } else {
            place(file, None)?;
        }
    }
    Ok(())
}

fn place(file: &OpenFile, other: Option<&String>) -> io::Result<()> {
    let path = other.unwrap_or(&file.path);
    let there = format!("/proc/self/fd/{}", file.fd);
    let has_it = || std::fs::read_link(&there).is_ok_and(|there| there == Path::new(path));
    let opened: OwnedFd = match (other, file.what) {
        (None, What::Special) if numbers::is_open(file.fd) => return Ok(()),
        (None, What::Special) => file.open("/dev/null", false)?.into(),
        _ => {
            let opened = match file.open(path, other.is_some()) {
                // Whoever has started mosrun could open it.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied && has_it() => {
                    return numbers::seek(file.fd, file.position);
                }
                opened => opened,
            };
            let cannot = |error: io::Error| {
                let fd = file.fd;
                let why = format!("could not restore descriptor {fd} with {path:?}: {error}");
                io::Error::new(error.kind(), why)
            };
            opened.map_err(cannot)?.into()
        }
    };
    numbers::put(opened, file.fd, file.closes_on_exec())
}
