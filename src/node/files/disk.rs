//! Keeps executables and shared libraries across restarts, in files named by uid and digest.
//!
//! Only mosd can enter the directory. Readers verify the digest, so nothing is synced.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::PathBuf;
use std::sync::{Mutex, Weak};
use std::time::SystemTime;

use rustix::process::{Resource, getrlimit};

use crate::cache::content::{self, Content, Digest};
use crate::sys::{filesystems, unseen};

const MAX_BYTES: u64 = 4 << 30;
const MAX_FILES: usize = 8192;
/// The cache takes at most this fraction of the space that would be free without it.
const FREE_SPACE_DIVISOR: u64 = 10;

pub(super) struct Disk {
    directory: PathBuf,
    writer: Mutex<()>,
}

impl Disk {
    pub(super) fn new(directory: PathBuf) -> Disk {
        Disk {
            directory,
            writer: Mutex::default(),
        }
    }

    fn path(&self, uid: u32, digest: Digest) -> PathBuf {
        self.directory
            .join(format!("{uid}-{}", blake3::Hash::from(digest)))
    }

    pub(super) fn open(&self, uid: u32, digest: Digest) -> Option<File> {
        let file = unseen::open_plainly(&self.path(uid, digest)).ok()?;
        // Only the order of eviction depends on it.
        let _ = file.set_modified(SystemTime::now());
        Some(file)
    }

    /// Saves as many files as fit. Does nothing if the directory is in memory or on the network.
    pub(super) fn save(&self, uid: u32, files: &[(Content, Weak<File>)]) -> io::Result<()> {
        if files.is_empty() || !self.is_on_disk()? {
            return Ok(());
        }
        let _writer = self.writer.lock();
        match DirBuilder::new().mode(0o700).create(&self.directory) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let mut room = self.make_room(files)?;
        // SIGXFSZ would end mosd.
        let max_len = getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX);
        let temporary = self.directory.join("new");
        for (content, copy) in files {
            if content.len <= room.min(max_len)
                && let Some(copy) = copy.upgrade()
            {
                room -= content.len;
                let mut out = File::create(&temporary)?;
                content::read_chunks(&copy, content.len, |chunk| out.write_all(chunk))
                    .and_then(|()| fs::rename(&temporary, self.path(uid, content.digest)))
                    .inspect_err(|_| drop(fs::remove_file(&temporary)))?;
            }
        }
        Ok(())
    }

    fn is_on_disk(&self) -> io::Result<bool> {
        let parent = |_| fs::canonicalize(self.directory.with_file_name(""));
        let path = fs::canonicalize(&self.directory).or_else(parent)?;
        let mounts = filesystems::disk_mounts().into_iter();
        let innermost = mounts
            .filter(|it| path.starts_with(&it.0))
            .max_by_key(|it| it.0.clone());
        Ok(innermost.is_some_and(|it| it.1))
    }

    /// Removes the least recently used files. Returns the bytes that may be added.
    fn make_room(&self, new: &[(Content, Weak<File>)]) -> io::Result<u64> {
        let mut old = Vec::new();
        for entry in fs::read_dir(&self.directory)?.flatten() {
            let status = entry.metadata().ok().filter(|it| it.is_file());
            old.extend(status.map(|it| (it.mtime(), it.len(), entry.path())));
        }
        old.sort_by_key(|it| std::cmp::Reverse(it.0));
        let mut used: u64 = old.iter().map(|it| it.1).sum();
        let space = rustix::fs::statvfs(&self.directory)?;
        let limit = MAX_BYTES.min((space.f_bavail * space.f_frsize + used) / FREE_SPACE_DIVISOR);
        let needed: u64 = new
            .iter()
            .map(|it| it.0.len)
            .filter(|it| *it <= limit)
            .sum();
        while (used + needed > limit || old.len() + new.len() > MAX_FILES)
            && let Some((_, len, path)) = old.pop()
        {
            fs::remove_file(path)?;
            used -= len;
        }
        Ok(limit.saturating_sub(used))
    }
}
