//! The batch jobs that run on this node or were started from it.
//!
//! They have no connection to mosd, and outlive it. mosd therefore keeps a file for each in
//! `var/batch`, which local tools read too. A record is valid while its process exists.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::control::{Frozen, Place, ProcInfo};
use super::events::BatchCounts;
use crate::config::Paths;
use crate::sys::procfs;

/// The reason why a batch job does not migrate, in listings.
const BATCH_JOB: &str = "batch job";

/// Adds to a batch job's row that its node does not respond, if `responds` says so.
pub(crate) fn note_outage(info: &mut ProcInfo, responds: impl FnOnce(Ipv4Addr) -> bool) {
    if matches!(info.place, Place::Away(node) if !responds(node)) {
        info.stays = Some(format!("{BATCH_JOB}; its node does not respond"));
    }
}

pub(crate) fn is_batch_job(info: &ProcInfo) -> bool {
    info.stays
        .as_ref()
        .is_some_and(|why| why.starts_with(BATCH_JOB))
}

/// What the recorded process is.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Part {
    Caller {
        node: Ipv4Addr,
    },
    Relay {
        from: Ipv4Addr,
    },
    /// The job itself, which has replaced its caller.
    Local,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    pub pid: i32,
    start_time: u64,
    pub uid: u32,
    pub part: Part,
    /// The program's name. Empty for a relay.
    pub command: String,
}

fn directory(paths: &Paths) -> PathBuf {
    paths.var().join("batch")
}

/// All records, including those of processes that have exited.
pub(crate) fn read(paths: &Paths) -> impl Iterator<Item = Record> {
    let files = fs::read_dir(directory(paths))
        .into_iter()
        .flatten()
        .flatten();
    files.filter_map(|file| serde_json::from_slice(&fs::read(file.path()).ok()?).ok())
}

pub(crate) fn live(paths: &Paths) -> Vec<Record> {
    read(paths).filter(Record::is_alive).collect()
}

pub(crate) fn count<'a>(records: impl IntoIterator<Item = &'a Record>) -> BatchCounts {
    let mut counts = BatchCounts::default();
    for record in records {
        counts.running += u32::from(!matches!(record.part, Part::Caller { .. }));
        counts.started += u32::from(!record.is_relay());
    }
    counts
}

impl Record {
    pub(crate) fn new(pid: i32, uid: u32, part: Part, command: String) -> Record {
        let start_time = procfs::stat(pid).map_or(0, |stat| stat.start_time);
        Record {
            pid,
            start_time,
            uid,
            part,
            command,
        }
    }

    pub(crate) fn save(&self, paths: &Paths) -> io::Result<()> {
        fs::create_dir_all(directory(paths))?;
        fs::write(self.file(paths), serde_json::to_vec(self)?)
    }

    pub(crate) fn file(&self, paths: &Paths) -> PathBuf {
        directory(paths).join(self.pid.to_string())
    }

    pub(crate) fn is_relay(&self) -> bool {
        matches!(self.part, Part::Relay { .. })
    }

    pub(crate) fn is_alive(&self) -> bool {
        crate::sys::tracked::exists_with(self.pid, |it| {
            it.start_time == self.start_time && !it.is_over()
        })
    }

    /// The job's row in a listing. `None` for a relay that has no child at present.
    pub(crate) fn info(&self) -> Option<ProcInfo> {
        let (pid, place, from) = match self.part {
            Part::Caller { node } => (self.pid, Place::Away(node), None),
            Part::Local => (self.pid, Place::Home, None),
            Part::Relay { from } => (
                *procfs::children(self.pid).ok()?.first()?,
                Place::Home,
                Some(from),
            ),
        };
        Some(ProcInfo {
            pid,
            uid: self.uid,
            place,
            from,
            origpid: None,
            frozen: Frozen::NotApplicable,
            nmigs: 0,
            stays: Some(BATCH_JOB.into()),
            locked: false,
            cpu_away_ns: 0,
            returns: None,
            expected: None,
            unsaved: None,
        })
    }
}
