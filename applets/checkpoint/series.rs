//! The checkpoints of one name, and the choice of one for a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::applets::common::named;
use crate::home::checkpoint::restart::examine::{self, Verified};
use crate::home::saved::series::Series;
use crate::home::saved::{Checkpoint, is_damaged, with_path};
use crate::sys::{nameless, unix};
use crate::wire::units::bytes;

pub(crate) use crate::home::checkpoint::restart::examine::Mosd;

/// Less is too little for an interpreter and its libraries.
const MIN_SPACE: u64 = 16 << 20;

/// The files `NAME.1`, `NAME.2` and so on.
#[derive(Clone, PartialEq, Eq)]
pub struct SeriesFiles {
    /// Canonical, if it exists.
    directory: PathBuf,
    name: String,
}

/// One version of a file. Its name may be used again.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    modified: SystemTime,
    inode: u64,
    path: PathBuf,
}

impl SeriesFiles {
    /// `name` is as for `-C`.
    pub fn named(name: &str) -> io::Result<SeriesFiles> {
        let series = Series::named(name);
        let (directory, name) = match series.name().rsplit_once('/') {
            Some((directory, name)) => (format!("{directory}/"), name),
            None => (".".into(), series.name()),
        };
        Ok(SeriesFiles {
            directory: fs::canonicalize(&directory).or_else(|_| std::path::absolute(&directory))?,
            name: name.to_owned(),
        })
    }

    /// The absolute form of the name.
    pub fn path(&self) -> PathBuf {
        self.directory.join(&self.name)
    }

    /// It is hidden, so that `NAME.*` does not match it.
    pub fn lock_file(&self) -> PathBuf {
        self.directory.join(format!(".{}.lock", self.name))
    }

    pub fn list(&self) -> BTreeSet<Entry> {
        let describe = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let number = name.strip_prefix(&self.name)?.strip_prefix('.')?;
            let is_number = !number.is_empty() && number.bytes().all(|it| it.is_ascii_digit());
            let metadata = is_number.then(|| fs::metadata(entry.path()))?.ok()?;
            metadata.is_file().then_some(Entry {
                modified: metadata.modified().ok()?,
                inode: metadata.ino(),
                path: entry.path(),
            })
        };
        let entries = fs::read_dir(&self.directory).into_iter().flatten();
        entries.flatten().filter_map(describe).collect()
    }

    /// The checkpoint with which the job has exited, if it is newer than the listing `before`.
    pub fn final_since(&self, before: &BTreeSet<Entry>) -> Option<PathBuf> {
        let path = self.list().difference(before).last()?.path.clone();
        let checkpoint = Checkpoint::open(File::open(&path).ok()?).ok()?;
        checkpoint.job().has_exited.then_some(path)
    }

    /// Selects by the times in the files, since a copy may have any modification time. `on_damage`
    /// gets a description of each file that is passed over.
    pub fn newest(&self, mut on_damage: impl FnMut(String)) -> io::Result<Restart> {
        let mut skip = |path: &Path, error: io::Error| {
            if error.kind() != io::ErrorKind::InvalidData {
                return Err(named(path, error));
            }
            on_damage(match is_damaged(&error) {
                true => format!("{} is damaged", path.display()),
                false => named(path, error).to_string(),
            });
            Ok(())
        };
        let mut ordered = BTreeSet::new();
        for entry in self.list() {
            match File::open(&entry.path).and_then(Checkpoint::age) {
                Ok(age) => drop(ordered.insert((age, entry))),
                Err(error) => skip(&entry.path, error)?,
            }
        }
        for (_, Entry { path, .. }) in ordered.into_iter().rev() {
            match Verified::open(&path) {
                Ok(checkpoint) => return Ok(Restart { path, checkpoint }),
                Err(error) => skip(&path, error)?,
            }
        }
        Err(io::Error::other(format!(
            "there is no complete checkpoint {}.NUMBER",
            self.path().display()
        )))
    }

    /// What would keep a job of at least `size` bytes from being saved here, or restarted.
    pub fn obstacles(&self, size: u64, mosd: Mosd) -> Vec<String> {
        let (mut found, directory) = (Vec::new(), self.directory.display());
        let status = rustix::fs::statvfs(&self.directory).ok();
        let free = status.filter(|it| it.f_blocks > 0);
        let free = free.map(|it| it.f_bavail.saturating_mul(it.f_frsize));
        if !unix::may_write(&self.directory.to_string_lossy()) {
            found.push(format!("checkpoints cannot be written to {directory}"));
        } else if let Some(free) = free.filter(|it| *it < size.max(MIN_SPACE)) {
            let free = bytes(free as f64);
            found.push(format!(
                "{directory} has only {free} free, which is too little for a checkpoint"
            ));
        } else if nameless::is_in_memory(&self.directory).unwrap_or(false) {
            found.push(format!(
                "{directory} is in memory, so a reboot removes the checkpoints"
            ));
        }
        if let Some(limit) = rustix::process::getrlimit(rustix::process::Resource::Fsize).current {
            let limit = bytes(limit as f64);
            found.push(format!("a checkpoint cannot exceed {limit} (ulimit -f)"));
        }
        if !examine::can_restore_pids(mosd) {
            found.push(
                "this machine forbids user or PID namespaces, so a job with several processes \
                 can be saved but not restarted here: see \"mos check\""
                    .into(),
            );
        } else if !examine::can_continue_clock() {
            found.push(
                "this machine forbids time namespaces, so sleeps and timeouts may last much \
                 longer in a job that is restarted after a reboot"
                    .into(),
            );
        }
        found
    }
}

/// A checkpoint that is to be restarted.
pub struct Restart {
    pub path: PathBuf,
    checkpoint: Verified,
}

impl Restart {
    pub fn open(path: &Path) -> io::Result<Restart> {
        let checkpoint = Verified::open(path).map_err(|error| match is_damaged(&error) {
            true => with_path(error, path),
            false => named(path, error),
        })?;
        let path = path.to_owned();
        Ok(Restart { path, checkpoint })
    }

    /// Where the job will save its further checkpoints, if it was given a name.
    pub fn series(&self) -> io::Result<Option<SeriesFiles>> {
        let name = self.checkpoint.series();
        name.as_deref().map(SeriesFiles::named).transpose()
    }

    pub fn is_portable(&self) -> bool {
        self.checkpoint.is_portable()
    }

    /// Fails if the saved job is still running here, or a restart would fail. `others` are those of `-O`.
    pub fn check(&self, others: &BTreeMap<i32, String>, mosd: Mosd) -> io::Result<()> {
        let checked = match self.checkpoint.running_original() {
            Some(pid) => Err(io::Error::other(format!(
                "its job is still running, as process {pid}"
            ))),
            None => self.checkpoint.check(others, mosd),
        };
        let path = self.path.display();
        checked.map_err(|why| io::Error::other(format!("cannot restart {path}: {why}")))
    }
}
