//! Finds this node's own file with the path and size of one at home.

use std::fs::File;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};

use crate::cache::content::loadable_len;
use crate::image::transfer::cached_files::LEAST;
use crate::sys::openers::own_path;
use crate::sys::{filesystems, unseen};

/// For tests and benchmarks, whose nodes share one filesystem.
const DISABLE_VARIABLE: &str = "MOS_NO_LOCAL_FILES";

pub(crate) struct LocalFiles {
    /// Each mount point, and whether it is on a local disk.
    mounts: Vec<(PathBuf, bool)>,
}

impl LocalFiles {
    pub(crate) fn new() -> LocalFiles {
        let mounts = match std::env::var_os(DISABLE_VARIABLE) {
            Some(value) if value == "1" => Vec::new(),
            _ => filesystems::disk_mounts(),
        };
        LocalFiles { mounts }
    }

    /// Touches no network filesystem, automount point, device or FIFO, any of which could block.
    pub(crate) fn open(&self, path: &str, size: u64) -> Option<File> {
        let path = Path::new(path);
        let mut crossed = self
            .mounts
            .iter()
            .filter(|it| path.starts_with(&it.0))
            .peekable();
        crossed.peek()?;
        if !crossed.all(|it| it.1) || path.components().any(|it| it == Component::ParentDir) {
            return None;
        }
        let (flags, resolve) = (OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::NO_SYMLINKS);
        let found = File::from(openat2(CWD, path, flags, Mode::empty(), resolve).ok()?);
        found
            .metadata()
            .ok()
            .filter(|it| it.is_file() && it.len() == size)?;
        unseen::open_plainly(&own_path(&found)).ok()
    }
}

/// Whether a remote user may learn if the first `len` bytes of `file` have a certain digest. Small
/// files and arbitrary lengths would let them guess the contents step by step.
pub(super) fn may_compare(file: &File, size: u64, len: u64) -> bool {
    match loadable_len(file) {
        Some(loadable) => len == size || len == loadable,
        None => len == size && size >= LEAST,
    }
}
