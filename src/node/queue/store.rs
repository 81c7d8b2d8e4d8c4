//! One file for each job of this home, from which a restarted mosd recovers it. A job that has
//! executed its program cannot register again. After a reboot, the files tell which jobs were lost.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::sys::procfs;
use crate::wire::queue::command::program;
use crate::wire::queue::ext::Details;
use crate::wire::queue::history::{End, Usage};
use crate::wire::queue::{Job, Millis, Mode};

#[derive(Serialize, Deserialize)]
pub struct Record {
    pub job: Job,
    pub mode: Mode,
    /// Distinguishes the process from a later one with the same pid.
    pub start_time: u64,
    #[serde(default)]
    pub details: Details,
    /// 0 in the records of an earlier version.
    #[serde(default)]
    pub submitted: Millis,
    #[serde(default)]
    pub run: Run,
}

/// What is known of one attempt to run a job.
#[derive(Default, Serialize, Deserialize)]
pub struct Run {
    /// By this node's clock.
    pub started: Option<Millis>,
    /// As reported by the caller of a batch job.
    pub node: Option<Ipv4Addr>,
    /// Takes precedence over the process's exit status.
    pub end: Option<End>,
    pub has_lost_process: bool,
    pub usage: Usage,
}

/// Names the job in the log.
impl std::fmt::Display for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Job {
            pid, uid, command, ..
        } = &self.job;
        write!(f, "job {pid} ({}) of user {uid}", program(command))
    }
}

impl Record {
    pub fn process_exists(&self) -> bool {
        procfs::stat(self.job.pid).is_ok_and(|stat| stat.start_time == self.start_time)
    }
}

pub struct Store {
    dir: PathBuf,
    boot_id: String,
}

impl Store {
    pub fn new(dir: PathBuf) -> Store {
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let boot_id = boot_id.trim().to_owned();
        Store { dir, boot_id }
    }

    /// The records of existing processes. Passes the others to `on_ended`, and removes them.
    pub fn load(&self, mut on_ended: impl FnMut(&Record, End)) -> Vec<Record> {
        let mut records = Vec::new();
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let path = entry.path();
            match read(&path) {
                Some(record) if path != self.path(record.job.pid) => on_ended(&record, End::Lost),
                Some(record) if !record.process_exists() => on_ended(&record, End::Unknown),
                Some(record) => {
                    records.push(record);
                    continue;
                }
                None => {}
            }
            let _ = fs::remove_file(path);
        }
        records
    }

    /// Overwrites the first line in one write, so that a killed mosd leaves no empty file.
    pub fn save(&self, record: &Record) -> Result<(), String> {
        let write = || {
            let line = ron::to_string(record).map_err(io::Error::other)? + "\n";
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.dir)?;
            let path = self.path(record.job.pid);
            let mut file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(path)?;
            file.write_all(line.as_bytes())
        };
        write().map_err(|error| format!("cannot record the job in {}: {error}", self.dir.display()))
    }

    pub fn remove(&self, pid: i32) {
        // The next mosd removes what is left.
        let _ = fs::remove_file(self.path(pid));
    }

    fn path(&self, pid: i32) -> PathBuf {
        self.dir.join(format!("{pid}.{}", self.boot_id))
    }
}

fn read(path: &Path) -> Option<Record> {
    let bytes = fs::read(path).ok()?;
    ron::de::from_bytes(bytes.split(|byte| *byte == b'\n').next()?).ok()
}
