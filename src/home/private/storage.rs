//! Where the private files of a tree are: a directory of its user's, which goes when the tree has ended.

use std::collections::HashSet;
use std::ffi::CString;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::config::private::{PrivateDir, Whose};
use crate::home::private::{Directories, Lead};
use crate::home::saved::private::Private;
use crate::sys::{procfs, unix};
use crate::wire::client::Client;

/// Where there is no directory for them, they are in memory, and not more than this.
const MEMORY: &str = "/dev/shm";
const MOST_IN_MEMORY: u64 = 10 << 20;
const MEGABYTE: u64 = 1 << 20;
/// The kernel counts the space of files in these.
pub const BLOCK: u64 = 512;
const PREFIX: &str = "mos-private-";
/// What others write does not have it counted again sooner.
const FRESH: Duration = Duration::from_millis(100);

/// The files of one tree.
pub struct Storage {
    pub names: Directories,
    root: PathBuf,
    /// Locked as long as anybody serves the tree.
    _lock: File,
    /// Most bytes.
    limit: u64,
    /// How many more can be written before it is counted what there is.
    room: AtomicU64,
    /// Whether any has been opened: before that nothing need be counted.
    used: AtomicBool,
    /// When it was counted last.
    counted: Mutex<Option<Instant>>,
}

impl Storage {
    /// An empty one. What trees have left that were killed with all who served them is removed.
    ///
    /// # Errors
    ///
    /// When there is no place for any.
    pub fn create(names: Directories) -> io::Result<Storage> {
        let conf = Client::private_conf(&Paths::from_env())?;
        let place = conf.place(Whose::Own);
        let granted = |place: &PrivateDir| u64::from(place.limit) * MEGABYTE;
        let on_disk = place.map(|place| {
            let (root, lock) = directory(&place.dir)?;
            Ok::<_, io::Error>((root, lock, granted(place)))
        });
        let (root, lock, limit) = match on_disk {
            Some(Ok(made)) => made,
            other => {
                if let Some(Err(error)) = other {
                    log::info!("keeping private files in memory: {error}");
                }
                let (root, lock) = directory(Path::new(MEMORY))?;
                let limit = place.map_or(MOST_IN_MEMORY, granted);
                (root, lock, limit.min(MOST_IN_MEMORY))
            }
        };
        for at in 0..names.names().len() {
            private_dir(&root.join(at.to_string()))?;
        }
        Ok(Storage {
            names,
            root,
            _lock: lock,
            limit,
            room: AtomicU64::new(0),
            used: AtomicBool::new(false),
            counted: Mutex::new(None),
        })
    }

    /// Where the file is that a program calls so, if that goes by way of a private directory.
    pub fn path(&self, name: &[u8]) -> Option<CString> {
        let (at, rest) = match self.names.lead(name)? {
            Lead::Inside(at, rest) => (at, rest),
            Lead::Outside(path) => return CString::new(path).ok(),
        };
        let mut path = self
            .root
            .join(at.to_string())
            .into_os_string()
            .as_bytes()
            .to_vec();
        path.extend(rest);
        CString::new(path).ok()
    }

    /// Whether `/proc` names a private file so.
    pub fn has(&self, path: &str) -> bool {
        Path::new(path).starts_with(&self.root)
    }

    /// What a checkpoint must know of them.
    pub fn to_save(&self) -> Private {
        Private {
            names: self.names.names().to_vec(),
            root: self.root.clone(),
        }
    }

    /// One is opened.
    pub fn begin(&self) {
        self.used.store(true, Ordering::Relaxed);
    }

    /// Whether so many bytes more can be written without a look at what there is.
    pub fn takes(&self, bytes: u64) -> bool {
        let rest = |room: u64| room.checked_sub(bytes);
        !self.used.load(Ordering::Relaxed)
            || self
                .room
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, rest)
                .is_ok()
    }

    /// Whether it was not counted lately.
    pub fn is_stale(&self) -> bool {
        let counted = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        counted.is_none_or(|at| at.elapsed() > FRESH)
    }

    /// Counts what there is, for the processes `pids` of the tree.
    pub fn count(&self, pids: impl Iterator<Item = i32>) {
        let mut counted = HashSet::new();
        let mut sum = 0;
        let mut count = |facts: &Metadata| {
            if counted.insert(facts.ino()) {
                sum += contents(facts.blocks() * BLOCK, facts.len());
            }
        };
        count_below(&self.root, &mut count);
        for pid in pids {
            // Those without a name.
            for (fd, path) in procfs::fds(pid).unwrap_or_default() {
                if self.has(&path)
                    && let Ok(facts) = fs::metadata(format!("/proc/{pid}/fd/{fd}"))
                {
                    count(&facts);
                }
            }
        }
        let room = self.limit.saturating_sub(sum);
        self.room.store(room, Ordering::Relaxed);
        *self.counted.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.root) {
            log::warn!("{}: {error}", self.root.display());
        }
    }
}

/// How much of the space of a file of this length its contents take. File systems count what they need to find them, and what they hold ready for more:
/// that depends on how it was written. But what lies behind its end can be wanted, and has no bounds.
fn contents(space: u64, len: u64) -> u64 {
    const PAGE: u64 = 4096;
    let whole = len.next_multiple_of(PAGE);
    match (whole..=2 * whole + 4 * PAGE).contains(&space) {
        true => whole,
        false => space,
    }
}

fn count_below(dir: &Path, count: &mut impl FnMut(&Metadata)) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        // It may have been removed just now.
        if let Ok(facts) = entry.metadata() {
            // Space of directories is no contents.
            match facts.is_dir() {
                true => count_below(&entry.path(), count),
                false => count(&facts),
            }
        }
    }
}

fn private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// A new directory in `place`, and its lock.
fn directory(place: &Path) -> io::Result<(PathBuf, File)> {
    sweep(place);
    let root = place.join(format!("{PREFIX}{:016x}", unix::random_u64()));
    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", place.display()));
    private_dir(&root).map_err(named)?;
    let lock = File::open(&root)?;
    unix::try_lock(&lock)?;
    Ok((root, lock))
}

/// Removes what nobody serves any more. One that is empty may be about to be locked.
fn sweep(place: &Path) {
    for entry in fs::read_dir(place).into_iter().flatten().flatten() {
        let path = entry.path();
        let ours = entry.file_name().as_bytes().starts_with(PREFIX.as_bytes())
            && entry
                .metadata()
                .is_ok_and(|facts| facts.uid() == unix::euid());
        let empty = || fs::read_dir(&path).is_ok_and(|mut inside| inside.next().is_none());
        if ours
            && !empty()
            && File::open(&path)
                .and_then(|dir| unix::try_lock(&dir))
                .unwrap_or(false)
        {
            log::info!("removing stale directory {}", path.display());
            // Somebody else may be at it.
            let _ = fs::remove_dir_all(&path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_contents_count() {
        const MANY: u64 = 3 << 20;
        assert_eq!(
            contents(MANY + 4096, MANY),
            MANY,
            "with a list of its parts"
        );
        assert_eq!(contents(MANY + MANY / 2, MANY - 1), MANY, "more is ready");
        assert_eq!(contents(8192, MANY), 8192, "holes take none");
        assert_eq!(contents(MANY, 10), MANY, "kept behind its end");
    }
}
