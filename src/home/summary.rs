//! How mosrun asks its warden for a record of the job.

use std::cell::Cell;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::config::Paths;
use crate::sys::launch::interface_tell;
use crate::wire::warden::{BeginSummary, Call};

pub(crate) const SYS_PTRACE: u64 = 101;

/// What the warden prints on standard error.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Format {
    Text,
    Json,
    /// Only what [`Request::terminal`] asks for. An older warden gives a hint if the job stays at home.
    Hint,
    Silent,
}

/// What a terminal can do.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Display {
    Lines,
    /// Its cursor can be moved.
    Screen,
}

/// The CPUs of the cluster as a job sees them, whether or not they are busy.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Cpus {
    pub home: u32,
    /// On the other nodes that respond and can take the job.
    pub remote: u32,
    /// Left out because they lack CPU features, and for lack of memory.
    pub incompatible: u32,
    pub without_memory: u32,
}

impl Cpus {
    pub(crate) fn total(self) -> u32 {
        self.home.saturating_add(self.remote)
    }
}

/// `--report`
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReportFile {
    /// Absolute.
    pub path: Vec<u8>,
    pub is_json: bool,
    pub command: Vec<String>,
}

impl ReportFile {
    /// Longer commands are cut, so that the request stays within [`Request::MAX_LEN`].
    pub(crate) const MAX_COMMAND_CHARS: usize = 4096;

    pub(crate) fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.path))
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    pub format: Format,
    pub cpus: Cpus,
    pub has_workers: bool,
    #[serde(default)]
    pub report: Option<ReportFile>,
    /// Standard error is to show the hosts, their use, and any advice.
    #[serde(default)]
    pub terminal: Option<Display>,
}

thread_local! {
    /// `launch::Options` is public, and cannot gain a field.
    static PENDING: Cell<Option<Request>> = const { Cell::new(None) };
}

impl Request {
    pub(crate) const MAX_LEN: usize = 128 << 10;
    /// The reply to [`BeginSummary`]. A warden that ignores [`Request::report`] returns 0.
    pub(crate) const ACCEPTED: i32 = 1;

    /// Applies to the next job that this process or a child launches.
    pub(crate) fn submit(self) {
        PENDING.set(Some(self));
    }

    pub(super) fn take() -> Option<Request> {
        PENDING.take()
    }

    pub(crate) fn has_summary(&self) -> bool {
        matches!(self.format, Format::Text | Format::Json)
    }

    /// The option with which the user has asked for the record, if any.
    pub(crate) fn option(&self) -> Option<&'static str> {
        let report = self.report.as_ref().map(|_| "--report");
        report.or(self.has_summary().then_some("--summary"))
    }

    pub(super) fn send(self) -> io::Result<()> {
        let text = ron::to_string(&self).map_err(io::Error::other)?;
        let result = interface_tell(BeginSummary::NAME, &text).and_then(|reply| {
            let is_ignored = self.report.is_some() && reply != i64::from(Self::ACCEPTED);
            match is_ignored {
                true => Err(io::ErrorKind::Unsupported.into()),
                false => Ok(()),
            }
        });
        match (result, self.option()) {
            (Err(error), Some(option)) => Err(io::Error::other(format!(
                "cannot apply {option}: {error}; if mos was upgraded, {}",
                Paths::from_env().how_to_upgrade()
            ))),
            _ => Ok(()),
        }
    }
}
