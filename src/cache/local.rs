//! Finds this node's own file with the path and size of one at home, on a disk or on shared storage.

use std::fs::File;
use std::io;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};

use crate::cache::content::{self, loadable_len};
use crate::cache::mounted::MountedFile;
use crate::config::Feature;
use crate::image::transfer::cached_files::LEAST;
use crate::sys::mount_table::{self, MountEntry};
use crate::sys::openers::own_path;
use crate::sys::unseen;

/// For tests and benchmarks, whose nodes share one disk.
const DISABLE_VARIABLE: &str = "MOS_NO_LOCAL_FILES";

pub(crate) struct LocalFiles {
    mounts: Vec<MountEntry>,
    uses_disks: bool,
}

pub(crate) struct LocalFile {
    source: Source,
    size: u64,
    /// See [`loadable_len`].
    loadable: Option<u64>,
}

enum Source {
    Disk(File),
    Shared(MountedFile),
}

impl LocalFiles {
    pub(crate) fn new() -> LocalFiles {
        LocalFiles {
            mounts: mount_table::own(),
            uses_disks: std::env::var_os(DISABLE_VARIABLE).is_none_or(|it| it != "1"),
        }
    }

    pub(crate) fn open(&self, path: &str, size: u64) -> Option<LocalFile> {
        let path = Path::new(path);
        let crossed = Vec::from_iter(self.mounts.iter().filter(|it| path.starts_with(&it.point)));
        if crossed.is_empty() || path.components().any(|it| it == Component::ParentDir) {
            return None;
        }
        let (source, loadable) = if crossed.iter().any(|it| it.may_be_shared()) {
            open_shared(path.to_owned(), size)?
        } else if self.uses_disks && crossed.iter().all(|it| it.is_disk()) {
            open_on_disk(path, size)?
        } else {
            return None;
        };
        Some(LocalFile {
            source,
            size,
            loadable,
        })
    }
}

fn open_shared(path: PathBuf, size: u64) -> Option<(Source, Option<u64>)> {
    let paths = Vec::from_iter(Feature::SharedReads.is_enabled().then_some(path));
    let (file, loadable) = MountedFile::open(paths, move |file, status| {
        (status.len() == size).then(|| loadable_len(file))
    })?;
    Some((Source::Shared(file), loadable))
}

/// Touches no other mount, device or FIFO, any of which could block.
fn open_on_disk(path: &Path, size: u64) -> Option<(Source, Option<u64>)> {
    let (flags, resolve) = (OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::NO_SYMLINKS);
    let found = File::from(openat2(CWD, path, flags, Mode::empty(), resolve).ok()?);
    found
        .metadata()
        .ok()
        .filter(|it| it.is_file() && it.len() == size)?;
    let file = unseen::open_plainly(&own_path(&found)).ok()?;
    let loadable = loadable_len(&file);
    Some((Source::Disk(file), loadable))
}

impl LocalFile {
    /// Whether a remote user may learn if its first `len` bytes have a certain digest. Small files
    /// and arbitrary lengths would let them guess the contents step by step.
    pub(super) fn may_compare(&self, len: u64) -> bool {
        match self.loadable {
            Some(loadable) => len == self.size || len == loadable,
            None => len == self.size && self.size >= LEAST,
        }
    }

    /// See [`content::read_chunks`].
    pub(super) fn read_chunks(
        self,
        len: u64,
        mut consume: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut file, mut buffer) = match self.source {
            Source::Disk(file) => return content::read_chunks(&file, len, consume),
            Source::Shared(file) => (file, Vec::new()),
        };
        for (offset, len) in content::chunks(len) {
            buffer.resize(len, 0);
            buffer = file.read(offset, buffer).ok_or(io::ErrorKind::TimedOut)?;
            consume(&buffer)?;
        }
        Ok(())
    }
}
