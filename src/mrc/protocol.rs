//! Messages between launcher and target.
//!
//! The launcher sends a [`Setup`] frame; everything after it is multiplexed. A file request is the
//! index of an export and a [`Request`]. The server executes requests in order and replies in order,
//! so they need no IDs, and each one sees the effect of all earlier writes.

use std::ffi::OsString;

use serde::{Deserialize, Serialize};

use super::Access;
use crate::sys::file_ops::RecordLock;

/// The most data in one read or write, in bytes.
pub const MAX_DATA: u32 = 1 << 20;
/// How much of a file comes with the reply to an open, in bytes.
pub const HEAD: u32 = 64 << 10;
/// The inode number of an export's root, as FUSE requires it.
pub const ROOT: Ino = 1;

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
    pub use_namespace: bool,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Attr {
    pub ino: Ino,
    pub mode: u32,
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
    /// As for utimensat(2).
    pub times: Option<[Time; 2]>,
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
    StatFs,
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
    },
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
    /// Total, free and available blocks, total and free inodes, and the block size.
    StatFs([u64; 6]),
}
