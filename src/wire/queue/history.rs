//! The record of a home's finished jobs, which mosd writes and local tools read.
//!
//! Each line is one JSON value, appended by one write. Readers skip a line that a crash has damaged.

use std::fmt;
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{JobId, Millis, Ticket};
use crate::config::Paths;

/// At this size, the current file replaces the older one.
const FILE_BYTES: u64 = 32 << 20;
const RECENT_BYTES: u64 = 64 << 10;

/// How a job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum End {
    Exited(i32),
    Killed(i32),
    Aborted,
    TimeLimit,
    OutOfMemory,
    NotStarted,
    /// Its node failed, or its home was rebooted.
    Lost,
    /// It was lost, and queued again.
    Retried,
    Unknown,
}

impl End {
    /// From a status of wait(2).
    pub(crate) fn of(status: i32) -> End {
        match libc::WIFSIGNALED(status) {
            true => End::Killed(libc::WTERMSIG(status)),
            false => End::Exited(libc::WEXITSTATUS(status)),
        }
    }

    pub(crate) fn is_failure(self) -> bool {
        !matches!(self, End::Exited(0) | End::Retried)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            End::Exited(_) => "exited",
            End::Killed(_) => "killed",
            End::Aborted => "aborted",
            End::TimeLimit => "time-limit",
            End::OutOfMemory => "out-of-memory",
            End::NotStarted => "not-started",
            End::Lost => "lost",
            End::Retried => "retried",
            End::Unknown => "unknown",
        }
    }

    /// One word, for tables.
    pub(crate) fn label(self) -> String {
        match self {
            End::Exited(number) | End::Killed(number) => format!("{}:{number}", self.name()),
            _ => self.name().into(),
        }
    }
}

/// Continues the sentence "The job ...".
impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            End::Exited(status) => return write!(f, "exited with status {status}"),
            End::Killed(signal) => return write!(f, "was killed by signal {signal}"),
            End::Aborted => "was aborted",
            End::TimeLimit => "reached its time limit",
            End::OutOfMemory => "ran out of memory",
            End::NotStarted => "ended before its program started",
            End::Lost => "was lost because a node failed or was rebooted",
            End::Retried => "lost its node, and is queued again",
            End::Unknown => "ended with a status that mosd could not observe",
        })
    }
}

/// A value is `None` if it was not measured.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub cpu_ms: Option<u64>,
    pub peak_bytes: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Finished {
    pub ticket: Ticket,
    pub pid: i32,
    pub uid: u32,
    pub id: Option<JobId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub enclosing: Vec<Ticket>,
    pub node: Option<Ipv4Addr>,
    pub submitted: Millis,
    pub started: Option<Millis>,
    pub ended: Millis,
    pub end: End,
    pub usage: Usage,
    pub command: String,
}

/// The jobs that a `mosq wait` covers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub uid: u32,
    pub id: Option<JobId>,
    pub within: Option<Ticket>,
}

impl Scope {
    pub(crate) fn covers(&self, uid: u32, id: Option<JobId>, enclosing: &[Ticket]) -> bool {
        let is_selected = match self.id {
            Some(_) => self.id == id,
            None => self.within.is_none_or(|outer| enclosing.contains(&outer)),
        };
        uid == self.uid && is_selected
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Line {
    Job(Finished),
    /// A `mosq wait` returned.
    Waited(Scope, Millis),
}

pub(crate) struct History {
    current: PathBuf,
    older: PathBuf,
}

impl History {
    pub(crate) fn of(paths: &Paths) -> History {
        History {
            current: paths.var().join("history"),
            older: paths.var().join("history.1"),
        }
    }

    pub(crate) fn append(&self, line: &Line) -> io::Result<()> {
        let mut file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .open(&self.current)?;
        let (size, mut last) = (file.metadata()?.len(), *b"\n");
        match size {
            0 => file.set_permissions(Permissions::from_mode(0o644))?,
            FILE_BYTES.. => {
                fs::rename(&self.current, &self.older)?;
                return self.append(line);
            }
            _ => file.read_exact_at(&mut last, size - 1)?,
        }
        let separator = if last == *b"\n" { "" } else { "\n" };
        file.write_all(format!("{separator}{}\n", serde_json::to_string(line)?).as_bytes())
    }

    /// Visits all lines, oldest first.
    pub(crate) fn read(&self, visit: impl FnMut(Line) -> io::Result<()>) -> io::Result<()> {
        self.read_last(u64::MAX, visit)
    }

    /// The last few hundred jobs, oldest first.
    pub(crate) fn recent(&self) -> io::Result<Vec<Finished>> {
        let mut jobs = Vec::new();
        self.read_last(RECENT_BYTES, |line| {
            if let Line::Job(job) = line {
                jobs.push(job);
            }
            Ok(())
        })?;
        Ok(jobs)
    }

    fn read_last(
        &self,
        mut bytes: u64,
        mut visit: impl FnMut(Line) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut files = Vec::new();
        for path in [&self.current, &self.older] {
            let mut file = match File::open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                result => result?,
            };
            let metadata = file.metadata()?;
            file.seek(SeekFrom::Start(metadata.len().saturating_sub(bytes)))?;
            bytes = bytes.saturating_sub(metadata.len());
            files.push((metadata.ino(), file));
        }
        // The current file may have been renamed between the two opens.
        files.dedup_by_key(|(inode, _)| *inode);
        for (_, file) in files.into_iter().rev() {
            for text in BufReader::new(file).split(b'\n') {
                serde_json::from_slice(&text?).map_or(Ok(()), &mut visit)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Later releases may add fields.
    fn includes(new: &Value, old: &Value) -> bool {
        match old {
            Value::Object(old) => old.iter().all(|(key, it)| includes(&new[key], it)),
            Value::Array(old) => old
                .iter()
                .enumerate()
                .all(|(at, it)| includes(&new[at], it)),
            _ => new == old,
        }
    }

    #[test]
    fn a_stored_history_is_read_without_loss() {
        let history = History {
            current: concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/stored/history").into(),
            older: PathBuf::new(),
        };
        let text = fs::read_to_string(&history.current).unwrap();
        let mut stored = text.lines();
        let check = |line| {
            let old = serde_json::from_str(stored.next().unwrap())?;
            assert!(includes(&serde_json::to_value(line)?, &old), "{old}");
            Ok(())
        };
        history.read(check).unwrap();
        assert_eq!(stored.next(), None);
    }
}
