//! The protocol between a host and its job's `mos-software`. See `docs/internals/software.md`.
//!
//! ```text
//! host                                   mos-software
//! Opening::Follow, home, Delivery   -->
//!                                   <--  Welcome
//! Request                           -->
//!                                   <--  Update, and its offers (`protocol`)
//! ```
//!
//! Each [`Entry`] holds from the time it was made until a [`Change`] names it.

use std::fs::File;
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

use crate::cache::content::Digest;
use crate::wire::{bytes, codec};

/// The limit for an encoded [`Request`], in bytes.
pub(crate) const REQUEST_LIMIT: usize = 8 << 10;

/// The start of a pack's contents.
pub(crate) const MAGIC: &[u8] = b"mos-pack";

pub(crate) fn is_pack(file: &File) -> bool {
    let mut start = [0; MAGIC.len()];
    file.read_exact_at(&mut start, 0).is_ok() && start == MAGIC
}

/// Directories whose subdirectories are unrelated packages.
const COLLECTIONS: [&[u8]; 8] = [
    b"lib",
    b"lib32",
    b"lib64",
    b"libexec",
    b"site-packages",
    b"dist-packages",
    b"node_modules",
    b"site-library",
];
#[rustfmt::skip]
const EXTENSIONS: [&[u8]; 22] = [
    b"py", b"pyc", b"so", b"h", b"hh", b"hpp", b"hxx", b"tcc", b"ipp", b"inl", b"cuh", b"pm", b"pl",
    b"rb", b"js", b"mjs", b"cjs", b"lua", b"jl", b"tcl", b"php", b"class",
];

fn is_collection(name: &[u8]) -> bool {
    COLLECTIONS.contains(&name) || name.ends_with(b"-linux-gnu")
}

/// Whether the entries of a directory are unrelated packages. A package's own `lib` is part of it.
pub(crate) fn holds_packages(directory: &[u8]) -> bool {
    let mut names = directory.rsplit(|byte| *byte == b'/');
    match names.next() {
        Some(b"lib") => !names.any(|it| it.ends_with(b"-packages") || it == b"node_modules"),
        name => name.is_none_or(|it| it.is_empty() || is_collection(it)),
    }
}

fn has_software_directory(path: &[u8]) -> bool {
    let path = path.strip_prefix(b"/var/lib").unwrap_or(path);
    let mut names = path.split(|byte| *byte == b'/');
    names.any(|name| is_collection(name) || matches!(name, b"include" | b"zoneinfo"))
}

/// Whether a path belongs in the manifest. This affects only speed.
pub(crate) fn is_software(path: &[u8]) -> bool {
    let extension = path.rsplit(|byte| *byte == b'.').next();
    has_software_directory(path)
        || path == b"/etc/ld.so.cache"
        || extension.is_some_and(|it| it != path && EXTENSIONS.contains(&it))
}

/// `Opening::Follow` asks for the service with a negated pid. This function is its own inverse.
pub(crate) fn opening_pid(pid: i32) -> i32 {
    pid.wrapping_neg()
}

/// Numbers the entries of one manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct EntryId(pub u32);

/// An fd of the service. It stays open, so that a deputy can open the same file through `/proc`
/// after it has been replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServiceFd(pub i32);

impl ServiceFd {
    /// For a file on shared storage, which the deputy opens by its path.
    pub(crate) const NONE: ServiceFd = ServiceFd(-1);
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub pid: i32,
    /// Any fd and its inode number, with which a deputy can check that it may open such fds.
    pub probe: (ServiceFd, u64),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    /// The thread's ID at home.
    pub tid: i32,
    /// A path to add to the manifest, with its neighbors; or empty. A NUL and an encoded
    /// `Vec<OpenedFile>` may follow, which an earlier release takes for part of a missing name.
    /// A NUL alone marks a renewal.
    #[serde(with = "bytes")]
    wanted: Vec<u8>,
}

/// A file that a process has opened for reading, and whose contents may therefore leave home.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct OpenedFile {
    #[serde(with = "bytes")]
    pub path: Vec<u8>,
    /// Its size, device, inode number and change time. The path may lead elsewhere by now.
    pub version: [u64; 5],
}

impl Request {
    /// A request for a survey takes as many of the `opened` files as fit.
    pub(crate) fn new(tid: i32, path: &[u8], opened: &mut Vec<OpenedFile>) -> Request {
        /// More than the fixed part of a request or of a file.
        const OVERHEAD: usize = 48;
        let (mut wanted, mut len) = (path.to_vec(), path.len() + OVERHEAD);
        let fits = |file: &&OpenedFile| {
            len += file.path.len() + OVERHEAD;
            len <= REQUEST_LIMIT
        };
        let count = opened.iter().take_while(fits).count();
        if !path.is_empty() && count > 0 {
            wanted.push(0);
            codec::encode_into(&Vec::from_iter(opened.drain(..count)), &mut wanted);
        }
        Request { tid, wanted }
    }

    /// Asks for the changes without any packs, so that the host can read the reply at any time. The
    /// thread's credentials, root and mounts must be those of its previous request.
    pub(crate) fn renewal(tid: i32) -> Request {
        let wanted = vec![0];
        Request { tid, wanted }
    }

    pub(crate) fn is_renewal(&self) -> bool {
        self.wanted == [0]
    }

    /// The path to survey and the opened files, unless it asks only for changes.
    pub(crate) fn survey(&self) -> Option<(&[u8], Vec<OpenedFile>)> {
        let mut parts = self.wanted.splitn(2, |byte| *byte == 0);
        let path = parts.next().filter(|it| !it.is_empty())?;
        let opened = parts.next().and_then(|it| codec::decode(it).ok());
        Some((path, opened.unwrap_or_default()))
    }
}

/// What has happened between the previous update and the arrival of the request.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Update {
    /// Whether the thread has the credentials, root and mounts of the service.
    pub applies: bool,
    pub changes: Vec<Change>,
    pub packs: Vec<Pack>,
    /// The number of offers that follow, with the files of the packs and their libraries.
    pub offers: usize,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Change {
    Revoked(EntryId),
    /// A listing has a new status, and may have gained or lost this name.
    Touched(EntryId, #[serde(with = "bytes")] Vec<u8>),
}

/// The entries that one request has added. Only the table differs between jobs.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Pack {
    /// An encoded `Vec<Entry>`.
    pub table: Digest,
    pub contents: Option<Digest>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    pub id: EntryId,
    /// Absolute, and without symbolic links.
    #[serde(with = "bytes")]
    pub path: Vec<u8>,
    /// A `struct stat`.
    #[serde(with = "bytes")]
    pub stat: Vec<u8>,
    pub kind: EntryKind,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum EntryKind {
    /// It may be read and searched. Only the device and inode number of its status stay valid.
    Directory,
    /// The status of a directory, and all output of getdents64(2).
    Listing(ServiceFd, #[serde(with = "bytes")] Vec<u8>),
    Link(#[serde(with = "bytes")] Vec<u8>),
    /// A regular file that may be read.
    File(Option<Head>),
}

/// The start of a file, or all of it, in the contents of its pack.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Head {
    pub fd: ServiceFd,
    pub offset: u64,
    pub len: u64,
    /// It can be mapped with the protections of a library.
    pub is_mappable: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_files_are_not_software() {
        for path in [
            "/usr/include/c++/12/map",
            "v/lib/R/x.rdb",
            "job.py",
            "a/b.h",
        ] {
            assert!(is_software(path.as_bytes()), "{path}");
        }
        for path in [
            "data/1",
            "/var/lib/db/table",
            "a.py/out.csv",
            "h",
            "/library",
        ] {
            assert!(!is_software(path.as_bytes()), "{path}");
        }
    }
}
