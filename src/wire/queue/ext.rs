//! The queue's extensions; see `wire::extension`.
//!
//! An older mosd answers a [`RequestExt`] with `Reply::Failed`. A [`ToManagerExt`] is sent only to
//! a manager whose load report has [`SUPPORTS_EXTENSIONS`].

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::history::{End, Usage};
use super::{Allowed, Job, Request, Submission, Ticket, ToManager};
use crate::wire::extension::{Features, Message};

/// The environment variable with the tickets of the enclosing queued jobs, innermost first.
pub(crate) const TICKETS: &str = "MOS_QUEUE_TICKETS";
/// A bit of `Load::flags`.
pub(crate) const SUPPORTS_EXTENSIONS: u16 = 0x800;

/// A node's number of GPUs, in bits 5 to 7 and 10 of `Load::flags`. The code 15 means 16.
pub(crate) fn gpu_flags(count: usize) -> u16 {
    let code = if count >= 16 {
        15
    } else {
        count.min(14) as u16
    };
    ((code & 7) << 5) | ((code & 8) << 7)
}

pub(crate) fn gpu_count(flags: u16) -> u16 {
    let code = ((flags >> 5) & 7) | ((flags >> 7) & 8);
    code + u16::from(code == 15)
}

/// What a job asks for in addition to its `Needs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Terms {
    pub gpus: u16,
    /// `Needs::processes` counts the threads of one process, which has `Needs::memory_mb` in all.
    pub is_threaded: bool,
    pub limit_seconds: Option<u32>,
}

/// Whether a job may need its memory on its home node, wherever it starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Mobility {
    /// No, as far as is known.
    #[default]
    Free,
    /// It has not run for long enough to tell.
    Untested,
    /// One of its processes cannot leave the home node.
    Bound,
}

/// What the manager knows of a job in addition to its `Job`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Details {
    pub terms: Terms,
    pub mobility: Mobility,
    /// The running jobs to which this waiting job is connected by pipes.
    pub piped_to: Vec<Ticket>,
    /// CPUs that were reserved for this running job on nodes that it has left for its home.
    pub vacated: Vec<(Ipv4Addr, u16)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RequestExt {
    Submit(Submission, Terms),
    /// Answered by `Done` if the job is in the queue, or has just left it.
    IsKnown(Ticket),
    /// The result of a batch job on a node.
    Ended(Ticket, Ipv4Addr, End, Usage),
    /// The node could not start a batch job that another node can.
    Unfit(Ipv4Addr, String),
    /// Answered by `Done` if the job's node was lost. The job may then decline that node.
    Retry(Ticket),
}

/// A message and the details of its jobs, which take effect together.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToManagerExt {
    Detailed(Option<ToManager>, Vec<(Ticket, Details)>),
}

impl Message for Request {
    fn requires(&self) -> Option<Features> {
        None
    }
}

impl Message for RequestExt {
    fn requires(&self) -> Option<Features> {
        Some(Features::EXTENSIONS)
    }
}

impl Message for ToManagerExt {
    fn requires(&self) -> Option<Features> {
        Some(Features::EXTENSIONS)
    }
}

impl Job {
    /// Whether the process is the caller of a batch job, which runs under a relay.
    pub(crate) fn is_relayed(&self) -> bool {
        matches!(
            self.needs.allowed,
            Allowed::BatchNodes | Allowed::BatchNodesOf(_)
        )
    }
}
