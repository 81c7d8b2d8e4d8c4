//! The storage of a tree's private files, and the accounting of its size.

use std::collections::HashSet;
use std::ffi::CString;
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::config::Paths;
use crate::config::private::Whose;
use crate::home::private::directories::{Private, StorageRoot};
use crate::home::private::{Directories, Lead, MAX_FRAME, Mounted};
use crate::sys::{mounts, procfs, unix};
use crate::wire::client::Client;
use crate::wire::frame::{read_frame, write_frame};

/// The size limit if no directory is available.
const MOST_IN_MEMORY: u64 = 10 << 20;
const MEGABYTE: u64 = 1 << 20;
/// The kernel counts the space of files in these.
pub const BLOCK: u64 = 512;
const PREFIX: &str = "mos-private-";
/// What others write does not have it counted again sooner.
const FRESH: Duration = Duration::from_millis(100);

/// What mosrun mounts on the private directories.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Backing {
    /// A tmpfs, which the kernel limits and frees.
    Memory { bytes: u64 },
    /// Subdirectories of `root`. The warden must check writes against the `metered` limit, if any.
    Disk { root: PathBuf, metered: Option<u64> },
}

/// The files of one tree.
pub struct Storage {
    pub names: Directories,
    mounted: Mounted,
    /// The directory on disk, and a lock that is held for as long as the tree is served.
    disk: OnceLock<(PathBuf, File)>,
    /// Most bytes.
    limit: u64,
    /// How many more can be written before it is counted what there is.
    room: AtomicU64,
    /// When it was counted last.
    counted: Mutex<Option<Instant>>,
}

impl Storage {
    /// An empty one. What trees have left that were killed with all who served them is removed.
    ///
    /// # Errors
    ///
    /// If `private.conf` is invalid.
    pub fn create(names: Directories) -> io::Result<Storage> {
        let conf = Client::private_conf(&Paths::from_env())?;
        let place = conf.place(Whose::Own);
        let disk = place.and_then(|place| {
            directory(&place.dir)
                .inspect_err(|error| log::info!("keeping private files in memory: {error}"))
                .ok()
        });
        Ok(Storage {
            names,
            mounted: Mounted::default(),
            disk: disk.map(OnceLock::from).unwrap_or_default(),
            limit: place.map_or(MOST_IN_MEMORY, |place| u64::from(place.limit) * MEGABYTE),
            room: AtomicU64::new(0),
            counted: Mutex::new(None),
        })
    }

    /// Tells mosrun what to mount, and waits until it has done so.
    ///
    /// # Errors
    ///
    /// If mosrun has failed.
    pub fn share(mut self, mosrun: &mut UnixStream) -> io::Result<Storage> {
        let backing = match self.disk.get() {
            Some((root, lock)) => Backing::Disk {
                root: root.clone(),
                // A filesystem of unknown size reports 0.
                metered: match mounts::capacity(lock) {
                    Ok(size) if (1..=self.limit).contains(&size) => None,
                    _ => Some(self.limit),
                },
            },
            None => Backing::Memory {
                bytes: self.limit.min(MOST_IN_MEMORY),
            },
        };
        write_frame(mosrun, &backing)?;
        self.mounted = read_frame(mosrun, MAX_FRAME)?;
        for path in self.mounted.paths() {
            if !self.names.0.contains(path) {
                self.names.0.push(path.clone());
            }
        }
        Ok(self)
    }

    /// Whether `fd` of process `pid` refers to a private file.
    pub fn has(&self, pid: i32, fd: i32) -> bool {
        self.mounted.contains_fd(pid, fd)
    }

    /// What a checkpoint must know of them.
    pub fn to_save(&self) -> Private {
        let root = self.directory().cloned().unwrap_or_default();
        Private {
            names: self.names.names().to_vec(),
            mounted: Mounted(self.mounted.0.clone(), StorageRoot { root }),
        }
    }

    /// Whether so many bytes more can be written without a look at what there is.
    pub fn takes(&self, bytes: u64) -> bool {
        let rest = |room: u64| room.checked_sub(bytes);
        self.room
            .try_update(Ordering::Relaxed, Ordering::Relaxed, rest)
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
        if let Some((root, _)) = self.disk.get() {
            count_below(root, &mut count);
        }
        for pid in pids {
            // Those without a name.
            for (fd, path) in procfs::fds(pid).unwrap_or_default() {
                if self.names.cover(Path::new(&path))
                    && self.has(pid, fd)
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

/// Access by pathname, for library users who do not mount the storage with [`Storage::share`].
impl Storage {
    /// Creates a subdirectory for each private directory, in `/dev/shm` if there is no other place.
    /// A failure is logged.
    pub fn begin(&self) {
        if let Err(error) = self.create_subdirectories() {
            log::warn!("cannot create the private directories: {error}");
        }
    }

    /// The real pathname of `name`, if it passes through a private directory and storage exists.
    pub fn path(&self, name: &[u8]) -> Option<CString> {
        let path = match self.names.lead(name)? {
            Lead::Outside(path) => path,
            Lead::Inside(index, rest) => {
                self.begin();
                let directory = self.directory()?.join(index.to_string());
                [directory.as_os_str().as_bytes(), &rest[..]].concat()
            }
        };
        CString::new(path).ok()
    }

    fn create_subdirectories(&self) -> io::Result<()> {
        let (root, _) = match self.disk.get() {
            Some(disk) => disk,
            None => {
                let new = directory(Path::new("/dev/shm"))?;
                self.disk.get_or_init(|| new)
            }
        };
        let paths = (0..self.names.names().len()).map(|index| root.join(index.to_string()));
        paths
            .filter(|path| !path.exists())
            .try_for_each(|path| private_dir(&path))
    }

    fn directory(&self) -> Option<&PathBuf> {
        self.disk.get().map(|(root, _)| root)
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        if let Some((root, _)) = self.disk.get()
            && let Err(error) = remove(root)
        {
            log::warn!("{}: {error}", root.display());
        }
    }
}

/// Removes a directory tree, even if the job has write-protected parts of it.
fn remove(root: &Path) -> io::Result<()> {
    match fs::remove_dir_all(root) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        result => return result,
    }
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        fs::set_permissions(&directory, Permissions::from_mode(0o700))?;
        for entry in fs::read_dir(directory)?.flatten() {
            if entry.file_type()?.is_dir() {
                pending.push(entry.path());
            }
        }
    }
    fs::remove_dir_all(root)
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
            let _ = remove(&path);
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
