//! Directory streams. Each reads from a snapshot, whose attributes also fill the cache.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::time::Instant;

use fuser::{Errno, FileType, INodeNo, ReplyDirectory};

use super::rpc::Pending;
use super::{Client, Result, convert};
use crate::mrc::protocol::{Ino, ROOT, Request};

/// The number of entries to fetch while it is unknown whether the job will read the directory.
const PREFETCH: usize = 512;

#[derive(Default)]
pub struct Directories {
    open: HashMap<u64, Snapshot>,
    last: u64,
}

#[derive(Clone)]
struct Snapshot {
    reply: Pending,
    requested: Instant,
    complete: bool,
    used: bool,
}

impl Client {
    pub fn open_directory(&self, ino: Ino) -> Result<u64> {
        let _paths = self.hold_paths();
        let snapshot = self.list(ino, PREFETCH)?;
        let directories = &mut self.state().directories;
        directories.last += 1;
        directories.open.insert(directories.last, snapshot);
        Ok(directories.last)
    }

    pub fn close_directory(&self, stream: u64) {
        self.state().directories.open.remove(&stream);
    }

    pub fn read_directory(
        &self,
        ino: Ino,
        stream: u64,
        offset: u64,
        out: &mut ReplyDirectory,
    ) -> Result<()> {
        let snapshot = self.state().directories.open.get(&stream).cloned();
        let mut snapshot = snapshot.ok_or(Errno::EBADF)?;
        let is_fresh = !snapshot.used && self.state().cache.is_valid(ino, snapshot.requested);
        if !snapshot.complete || offset == 0 && !is_fresh {
            let _paths = self.hold_paths();
            snapshot = self.list(ino, usize::MAX)?;
        }
        snapshot.used = true;
        let mut state = self.state();
        let parent = state.inodes.get(ino)?.name().map_or(ROOT, |name| name.0);
        let listing = snapshot.reply.listing()?;
        for index in offset as usize..listing.len() + 2 {
            let (ino, kind, name) = match index {
                0 => (ino, FileType::Directory, OsStr::new(".")),
                1 => (parent, FileType::Directory, OsStr::new("..")),
                _ => {
                    let (name, attr) = &listing[index - 2];
                    (attr.ino, convert::file_type(attr), name.as_os_str())
                }
            };
            if out.add(INodeNo(ino), index as u64 + 1, kind, name) {
                break;
            }
        }
        state.directories.open.insert(stream, snapshot);
        Ok(())
    }

    /// Caches the entries of a directory, if it is readable. The caller holds `paths`.
    pub fn prefetch(&self, ino: Ino) {
        let _ = self.list(ino, PREFETCH);
    }

    fn list(&self, ino: Ino, limit: usize) -> Result<Snapshot> {
        let directory = self.state().inodes.path(ino)?;
        let requested = Instant::now();
        let reply = self.call(Request::List(directory, limit));
        let listing = reply.listing()?;
        let cache = &mut self.state().cache;
        for (name, attr) in listing.iter().filter(|(_, attr)| attr.nlink > 0) {
            cache.insert((ino, name.clone()), *attr, requested);
        }
        Ok(Snapshot {
            complete: listing.len() < limit,
            reply,
            requested,
            used: false,
        })
    }
}
