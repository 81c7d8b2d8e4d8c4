//! What the manager asks of Slurm, and what it learns.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub enum Call {
    Submit,
    /// Lists the cluster's jobs, and then cancels those with these IDs.
    List {
        cancel: Vec<String>,
    },
}

#[derive(Serialize, Deserialize)]
pub enum Reply {
    Submitted(Submission),
    Listed(Result<Listing, String>),
}

#[derive(Serialize, Deserialize)]
pub enum Submission {
    Accepted {
        /// `None` if sbatch has printed none.
        id: Option<String>,
        warnings: Vec<String>,
    },
    /// The job may exist nevertheless.
    Failed {
        why: String,
        /// The controller is busy, and has not judged the request.
        is_busy: bool,
    },
}

/// The maps are indexed by job ID.
#[derive(Default, Serialize, Deserialize)]
pub struct Listing {
    /// Slurm forgets a job some minutes after its end.
    pub jobs: BTreeMap<String, Listed>,
    /// The last lines that the jobs which have ended wrote.
    pub outputs: BTreeMap<String, String>,
    pub cancel_error: Option<String>,
}

/// A line of squeue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Listed {
    pub state: State,
    /// Only the minimum while it is pending.
    pub cpus: u32,
    /// It is an array, or has several nodes.
    pub is_multiple: bool,
    /// Why it is pending, and when it may start.
    pub reason: String,
    pub start: Option<String>,
    /// `None` without a time limit.
    pub time_left_s: Option<f64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    Pending,
    /// It has been requeued after a failure, and stays pending until it is released.
    Stuck,
    /// It has its node, which is being booted or prepared.
    Configuring,
    Running,
    Suspended,
    /// Its processes are being ended. It may be requeued afterwards.
    Completing,
    /// Pre-emption or the failure of its node has ended it.
    Interrupted,
    Ended,
}

impl State {
    pub fn is_over(&self) -> bool {
        matches!(self, State::Interrupted | State::Ended)
    }
}
