//! How mosrun asks its warden for a summary of the job.

use std::cell::Cell;
use std::io;

use serde::{Deserialize, Serialize};

use crate::sys::launch::interface_tell;

pub(crate) const SYS_PTRACE: u64 = 101;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Format {
    Text,
    Json,
    /// Only the obstacle, if the job stays at home for long.
    Hint,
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

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Request {
    pub format: Format,
    pub cpus: Cpus,
    pub has_workers: bool,
}

thread_local! {
    /// `launch::Options` is public, and cannot gain a field.
    static PENDING: Cell<Option<Request>> = const { Cell::new(None) };
}

impl Request {
    /// The name in `/proc/self` that is opened with the address of the request's text.
    pub(crate) const NAME: &str = "mossummary";

    /// Applies to the next job that this process or a child launches.
    pub(crate) fn submit(self) {
        PENDING.set(Some(self));
    }

    pub(super) fn take() -> Option<Request> {
        PENDING.take()
    }

    /// Whether the user has given `--summary`.
    pub(crate) fn is_explicit(self) -> bool {
        self.format != Format::Hint
    }

    pub(super) fn send(self) -> io::Result<()> {
        let text = ron::to_string(&self).map_err(io::Error::other)?;
        match interface_tell(Self::NAME, &text) {
            Err(error) if self.is_explicit() => Err(io::Error::other(format!(
                "cannot apply --summary: {error}; restart mosd if it was upgraded"
            ))),
            _ => Ok(()),
        }
    }
}
