//! Messages between launcher and target.
//!
//! The launcher sends a [`Setup`] frame; everything after it is multiplexed. A file request is the
//! index of an export and a [`Request`]. The server executes requests in order and replies in order,
//! so they need no IDs, and each one sees the effect of all earlier writes.

use std::ffi::OsString;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Access;
use crate::sys::file_ops::RecordLock;

/// The most data in one read or write, in bytes.
pub const MAX_DATA: u32 = 1 << 20;
/// How much of a file comes with the reply to an open, in bytes.
pub const HEAD: u32 = 64 << 10;
/// The inode number of an export's root, as FUSE requires it.
pub const ROOT: Ino = 1;
/// The kernel sets this flag in an open for execve(2).
pub const O_EXECUTE: i32 = 0x20;
/// How long processes that write to an export may outlive their job.
pub const WRITER_GRACE: Duration = Duration::from_secs(30);

/// Identifies a file within an export. It is the real inode number wherever possible.
pub type Ino = u64;
/// Identifies an open file within an export.
pub type Handle = u64;
/// Seconds and nanoseconds.
pub type Time = (i64, i64);

#[derive(Serialize, Deserialize)]
pub struct Setup {
    /// The mount point of each export. Parents come first.
    pub mounts: Vec<(OsString, Access)>,
    /// Where the directory of one export is also visible in another. Parents come first.
    pub overlaps: Vec<Alias>,
    /// Other paths that exported directories have on the launcher, because of symbolic links.
    pub synonyms: Vec<Alias>,
    pub launcher: Credentials,
    pub use_namespace: bool,
}

/// A bind mount on the target.
#[derive(Serialize, Deserialize)]
pub struct Alias {
    pub original: OsString,
    pub path: OsString,
    pub access: Access,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Credentials {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Attr {
    pub ino: Ino,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// 0 in a directory entry of which only the type is known.
    pub nlink: u32,
    pub size: u64,
    pub blocks: u64,
    pub atime: Time,
    pub mtime: Time,
    pub ctime: Time,
}

/// Changes when a file's contents change: size, mtime and ctime.
pub type Version = (u64, Time, Time);

impl Attr {
    pub fn kind(&self) -> u32 {
        self.mode & libc::S_IFMT
    }

    pub fn version(&self) -> Version {
        (self.size, self.mtime, self.ctime)
    }
}

/// An existing file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum FileRef {
    /// Relative to the export. The request fails with `ESTALE` unless the path leads to this inode.
    Path(OsString, Ino),
    Open(Handle),
}

/// A name in a directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entry(pub FileRef, pub OsString);

#[derive(Debug, Serialize, Deserialize)]
pub enum NewFile {
    /// A directory, FIFO, socket or regular file with this mode.
    Node(u32),
    Symlink(OsString),
    HardLink(FileRef),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Changes {
    pub size: Option<u64>,
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// As for utimensat(2).
    pub times: Option<[Time; 2]>,
}

/// Pages that were changed through a mapping.
#[derive(Debug, Serialize, Deserialize)]
pub struct Patch {
    pub offset: u64,
    #[serde(with = "crate::wire::bytes")]
    pub data: Vec<u8>,
    /// One bit for each byte of `data`, the lowest first. Only bytes whose bit is set are stored.
    #[serde(with = "crate::wire::bytes")]
    pub mask: Vec<u8>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    Lookup(Entry),
    GetAttr(FileRef),
    SetAttr(FileRef, Changes),
    Access(FileRef, i32),
    ReadLink(FileRef),
    /// Returns at most this many entries.
    List(FileRef, usize),
    StatFs(FileRef),
    Make(Entry, NewFile),
    Unlink(Entry),
    RemoveDir(Entry),
    Rename(Entry, Entry, u32),
    Open {
        entry: Entry,
        flags: i32,
        mode: u32,
        /// No data is sent if the file still has this version.
        cached: Option<Version>,
    },
    /// Opens a file that has lost its name, with these flags.
    Reopen(Handle, i32),
    Read {
        handle: Handle,
        offset: u64,
        len: u32,
    },
    Write {
        handle: Handle,
        /// `None` appends.
        offset: Option<u64>,
        #[serde(with = "crate::wire::bytes")]
        data: Vec<u8>,
        /// The job's syscall waits for the reply.
        awaited: bool,
    },
    Patch(Handle, Patch),
    /// Changes to a mapping had to be discarded, because they could not be merged.
    Conflict(Handle),
    Allocate {
        handle: Handle,
        mode: i32,
        offset: u64,
        len: u64,
    },
    Sync(FileRef),
    /// A process has closed an fd. Releases the record locks of this owner.
    Flush(Handle, u64),
    Close(Handle),
    /// No lock request waits.
    Flock(Handle, i32),
    SetLock(Handle, u64, RecordLock),
    TestLock(Handle, u64, RecordLock),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Opened {
    pub handle: Handle,
    pub attr: Attr,
    /// The last change is so old that another one would get a different timestamp.
    pub settled: bool,
    /// The filesystem has so little space that writes should wait for their result.
    pub nearly_full: bool,
    /// The first [`HEAD`] bytes, or nothing.
    #[serde(with = "crate::wire::bytes")]
    pub head: Vec<u8>,
}

pub type Listing = Vec<(OsString, Attr)>;

#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    Failed(i32),
    Done,
    Attr(Attr),
    Data(#[serde(with = "crate::wire::bytes")] Vec<u8>),
    Listing(Listing),
    Opened(Opened),
    Lock(RecordLock),
    /// Total, free and available blocks, total and free inodes, the block size and `NAME_MAX`.
    StatFs([u64; 7]),
}
