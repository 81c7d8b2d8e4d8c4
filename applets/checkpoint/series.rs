//! The checkpoints of one name, and the choice of one for a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::applets::common::named;
use crate::home::checkpoint::restart::examine::{self, Verified};
use crate::home::saved::series::Series;
use crate::home::saved::{Age, Checkpoint, is_damaged, messages, with_path};
use crate::sys::{nameless, unix};
use crate::wire::units::bytes;

pub(crate) use crate::home::checkpoint::restart::examine::Mosd;
pub(crate) use crate::home::saved::job::UNFINISHED;

/// Less is too little for an interpreter and its libraries.
const MIN_SPACE: u64 = 16 << 20;

/// The files `NAME.1`, `NAME.2` and so on. If the name ends with a number, they begin with that one,
/// so that `job.100` and `job.200` are two series.
#[derive(Clone, PartialEq, Eq)]
pub struct SeriesFiles {
    /// Canonical, if it exists.
    directory: PathBuf,
    /// As given to `-C`, with any number.
    name: String,
}

/// One version of a file. Its name may be used again.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    modified: SystemTime,
    inode: u64,
    path: PathBuf,
    number: u32,
}

impl SeriesFiles {
    /// `name` is as for `-C`.
    pub fn named(name: &str) -> io::Result<SeriesFiles> {
        let (directory, name) = match name.rsplit_once('/') {
            Some((directory, name)) => (format!("{directory}/"), name),
            None => (".".into(), name),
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

    /// Exists if the job has finished.
    pub fn done_file(&self) -> PathBuf {
        self.directory.join(format!(".{}.done", self.name))
    }

    /// Describes the standard error of `mos up` as it was when that had stopped the job.
    pub fn stopped_file(&self) -> PathBuf {
        messages::record_file(&self.directory, &self.name)
    }

    /// Call when the job has exited after `checkpoint`, and the last message has been printed.
    pub fn record_messages(&self, checkpoint: &Path) -> io::Result<()> {
        let _ = fs::remove_file(self.stopped_file());
        match messages::state(&Checkpoint::open(File::open(checkpoint)?)?) {
            Some(state) => File::create_new(self.stopped_file())?.write_all(state.as_bytes()),
            None => Ok(()),
        }
    }

    fn first_number(&self) -> u32 {
        Series::named(&self.name).number(0, 0)
    }

    /// Whether a checkpoint was saved under this name, in any directory.
    fn is_own(&self, age: &Age) -> bool {
        (age.name.as_deref()).and_then(|it| it.rsplit('/').next()) == Some(self.name.as_str())
    }

    fn has(&self, entry: &Entry) -> bool {
        let age = File::open(&entry.path).and_then(Checkpoint::age);
        age.is_ok_and(|it| self.is_own(&it))
    }

    /// The files that the job may write. Some may belong to a series that begins with another number.
    pub fn list(&self) -> BTreeSet<Entry> {
        let series = Series::named(&self.name);
        let describe = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let digits = name.strip_prefix(series.name())?.strip_prefix('.')?;
            let is_plain = digits.bytes().all(|it| it.is_ascii_digit());
            let number: u32 = digits.parse().ok().filter(|_| is_plain)?;
            let metadata = fs::metadata(entry.path()).ok()?;
            (metadata.is_file() && number >= self.first_number()).then_some(Entry {
                modified: metadata.modified().ok()?,
                inode: metadata.ino(),
                path: entry.path(),
                number,
            })
        };
        let entries = fs::read_dir(&self.directory).into_iter().flatten();
        entries.flatten().filter_map(describe).collect()
    }

    /// Whether it has a checkpoint, or its first one would replace a file.
    pub fn is_used(&self) -> bool {
        (self.list().iter()).any(|it| it.number == self.first_number() || self.has(it))
    }

    /// The checkpoint after which the job was to exit with `status`, if it is newer than the listing `before`.
    pub fn final_since(&self, before: &BTreeSet<Entry>, status: u8) -> Option<PathBuf> {
        let now = self.list();
        let entry = (now.iter()).rfind(|it| !before.contains(it) && self.has(it))?;
        let checkpoint = Checkpoint::open(File::open(&entry.path).ok()?).ok()?;
        let job = checkpoint.job();
        (job.has_exited && job.exit_status == status).then(|| entry.path.clone())
    }

    /// Fails if another job has written a file that may have been the newest checkpoint of this one.
    fn check_others(&self, own: &BTreeSet<(Age, Entry)>, others: &[Entry]) -> io::Result<()> {
        let last = own.iter().map(|it| it.1.number).max();
        let next = last.map_or(u32::MAX, |it| it.saturating_add(1));
        match others.iter().find(|it| it.number <= next) {
            Some(other) => Err(saved_under_another_name(&other.path)),
            None => Ok(()),
        }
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
        let (mut ordered, mut others) = (BTreeSet::new(), Vec::new());
        for entry in self.list() {
            match File::open(&entry.path).and_then(Checkpoint::age) {
                Ok(age) if self.is_own(&age) => drop(ordered.insert((age, entry))),
                Ok(_) => others.push(entry),
                Err(error) => skip(&entry.path, error)?,
            }
        }
        self.check_others(&ordered, &others)?;
        for (_, Entry { path, .. }) in ordered.into_iter().rev() {
            match Verified::open(&path) {
                Ok(checkpoint) => {
                    let restart = Restart { path, checkpoint };
                    // Otherwise the next restart would select this file again, and repeat the work since.
                    return match restart.series()?.as_ref() == Some(self) {
                        true => Ok(restart),
                        false => Err(saved_under_another_name(&restart.path)),
                    };
                }
                Err(error) => skip(&path, error)?,
            }
        }
        Err(io::Error::other(format!(
            "there is no complete checkpoint of {}",
            self.path().display()
        )))
    }

    /// What would keep a job of at least `size` bytes from being saved here, or restarted.
    pub fn obstacles(&self, size: u64, mosd: Mosd) -> Vec<String> {
        let (mut found, directory) = (Vec::new(), self.directory.display());
        let free = nameless::available(&self.directory);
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

fn saved_under_another_name(path: &Path) -> io::Error {
    io::Error::other(format!(
        "{} was saved under another name, which its job keeps; give the name that -C had, or select a file with -R",
        path.display()
    ))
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

    /// Whether the caller's standard error is a file of the job that has since grown only by messages of `mos up`.
    pub fn has_only_messages(&self, series: &SeriesFiles) -> bool {
        let recorded = fs::read_to_string(series.stopped_file());
        recorded.is_ok_and(|it| Some(it) == self.checkpoint.messages_state())
    }

    pub fn had_piped_input(&self) -> bool {
        self.checkpoint.had_piped_input()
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
