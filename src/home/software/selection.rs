//! Predicts which files of installed packages a job will read, from their access times.
//!
//! Under `relatime`, a file that was read within the last day shows it. That includes all that the
//! parent of a pool has imported. Another read would not change its access time, so neither the
//! survey nor a guest's read of the copy makes a difference there.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::cache::software;
use crate::image::transfer::cached_files;

pub(super) const BYTECODE: &str = "__pycache__";
/// `relatime` allows a day.
const MAX_AGE_S: u64 = 23 * 3600;
/// The directory entries that one search examines.
const MAX_EXAMINED: usize = 16 << 10;
/// Without access times, no further subdirectory is added beyond this size, by one survey and by all.
const MAX_GUESS: u64 = 16 << 20;
const MAX_GUESSES: u64 = 128 << 20;
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn was_read_recently(status: &Metadata) -> bool {
    let read = (status.atime(), status.atime_nsec());
    read > (status.mtime(), status.mtime_nsec())
        && read > (status.ctime(), status.ctime_nsec())
        && (status.atime() as u64).abs_diff(cached_files::now()) < MAX_AGE_S
}

pub(super) fn holds_packages(directory: &Path) -> bool {
    software::holds_packages(directory.as_os_str().as_bytes())
}

/// Python needs only the status of a source file that has been compiled, although installers read it.
pub(super) struct CompiledSources(bool);

impl CompiledSources {
    pub(super) fn of(directory: &Path) -> CompiledSources {
        CompiledSources(directory.join(BYTECODE).symlink_metadata().is_ok())
    }

    pub(super) fn unless(self, are_read: impl FnOnce() -> bool) -> CompiledSources {
        CompiledSources(self.0 && !are_read())
    }

    pub(super) fn contain(&self, name: &[u8]) -> bool {
        self.0 && name.ends_with(b".py")
    }
}

#[derive(Default)]
pub(super) struct Selection {
    /// When each directory was last searched.
    searched: HashMap<PathBuf, Instant>,
    guessed_bytes: u64,
}

impl Selection {
    /// Whether a survey without access times may go on after this many bytes.
    pub(super) fn may_guess(&self, bytes: u64) -> bool {
        bytes < MAX_GUESS && self.guessed_bytes + bytes < MAX_GUESSES
    }

    pub(super) fn on_guessed(&mut self, bytes: u64) {
        self.guessed_bytes += bytes;
    }

    /// The directories below `root` that lead to recently read files of the same package, parents
    /// first. Without access times, all of a package's bytecode counts, except for that of its tests.
    pub(super) fn subdirectories(
        &mut self,
        root: &Path,
        device: u64,
        has_no_times: bool,
    ) -> BTreeSet<PathBuf> {
        let mut found = BTreeSet::new();
        self.searched.retain(|_, at| at.elapsed() < SEARCH_INTERVAL);
        let mut package = root.ancestors().take_while(|it| !holds_packages(it));
        if holds_packages(root) || package.any(|it| self.searched.contains_key(it)) {
            return found;
        }
        let (mut queue, mut budget) = (VecDeque::from([root.to_owned()]), MAX_EXAMINED);
        while let Some(directory) = queue.pop_front().filter(|_| budget > 0) {
            let (sources, mut is_used) = (CompiledSources::of(&directory), false);
            let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
            for entry in entries.take(budget) {
                budget -= 1;
                let Ok(kind) = entry.file_type() else {
                    continue;
                };
                if has_no_times
                    && ["test", "tests"]
                        .map(OsStr::new)
                        .contains(&&*entry.file_name())
                {
                    continue;
                }
                if kind.is_dir() {
                    let is_same_device = entry.metadata().is_ok_and(|it| it.dev() == device);
                    queue.extend(
                        Some(entry.path()).filter(|it| is_same_device && !holds_packages(it)),
                    );
                } else if has_no_times {
                    is_used = directory.ends_with(BYTECODE);
                } else if kind.is_file() && !is_used {
                    is_used = !sources.contain(entry.file_name().as_bytes())
                        && entry.metadata().is_ok_and(|it| was_read_recently(&it));
                }
            }
            let ancestors = directory
                .ancestors()
                .take_while(|it| is_used && *it != root);
            found.extend(ancestors.map(Path::to_owned));
        }
        self.searched.insert(root.to_owned(), Instant::now());
        found
    }
}
