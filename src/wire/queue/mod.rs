//! Messages of the cluster-wide queue: between commands and their mosd ([`Request`], [`Reply`]),
//! and between a home node and the manager ([`ToManager`], [`ToHome`]).
//!
//! Nodes are identified by their own address (`NodeInfo::name`), which is valid on every node.

pub mod client;
pub(crate) mod command;
pub(crate) mod ext;
pub(crate) mod history;

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// Lower priorities start first, and need permission.
pub const DEFAULT_PRIORITY: u16 = 50;
/// The priority of urgent jobs.
pub const URGENT_PRIORITY: u16 = 0;
/// Characters of a command line that are kept for listings.
pub const MAX_COMMAND: usize = 256;
/// Enclosing jobs that are recorded for a nested job.
pub const MAX_NESTING: usize = 16;
/// Maximum bytes of a message from a mosd, which may list every job.
pub const MAX_MESSAGE: usize = 256 << 20;

/// Milliseconds since the epoch, or since the start of a simulation.
pub type Millis = u64;

/// A random number that identifies one submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ticket(pub u64);

/// A number that a user gives to any number of jobs (`mosrun -J`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JobId(pub u32);

impl std::str::FromStr for JobId {
    type Err = String;

    fn from_str(text: &str) -> Result<JobId, String> {
        let invalid = |_| format!("a job ID is a number from 0 to {}", u32::MAX);
        text.parse().map(JobId).map_err(invalid)
    }
}

/// The nodes that may be reserved for a job.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Allowed {
    /// Includes partner clusters.
    Anywhere,
    /// The nodes of this cluster that accept the user's batch jobs.
    BatchNodes,
    Home,
    Nodes(Vec<Ipv4Addr>),
    /// Those of `BatchNodes` that are listed.
    BatchNodesOf(Vec<Ipv4Addr>),
}

/// The resources that a job asks for.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Needs {
    /// Each process needs one CPU.
    pub processes: u16,
    /// For each process.
    pub memory_mb: u32,
    pub expected_seconds: Option<u32>,
    pub allowed: Allowed,
    /// The processes cannot migrate, so all CPUs must be on one node.
    pub single_node: bool,
}

impl Default for Needs {
    fn default() -> Needs {
        Needs {
            processes: 1,
            memory_mb: 0,
            expected_seconds: None,
            allowed: Allowed::Anywhere,
            single_node: false,
        }
    }
}

/// The resources reserved for a running job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// CPUs by node. The job starts on the first node.
    pub cpus: Vec<(Ipv4Addr, u16)>,
    pub since: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    Waiting,
    Running(Reservation),
    /// Runs without a reservation. Only its home node knows it.
    Unqueued,
}

/// A `mosrun` process, or the program that it has executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub ticket: Ticket,
    pub home: Ipv4Addr,
    pub pid: i32,
    pub uid: u32,
    pub id: Option<JobId>,
    pub priority: u16,
    /// Nanoseconds since the epoch. Orders jobs of equal priority; `mosq advance` exchanges it.
    pub arrival_ns: u64,
    pub needs: Needs,
    /// The jobs from within which it was submitted, innermost first.
    pub enclosing: Vec<Ticket>,
    pub command: String,
    pub state: State,
}

impl Job {
    pub fn reservation(&self) -> Option<&Reservation> {
        match &self.state {
            State::Running(reservation) => Some(reservation),
            State::Waiting | State::Unqueued => None,
        }
    }

    /// The node on which a running job was to start.
    pub fn node(&self) -> Option<Ipv4Addr> {
        Some(self.reservation()?.cpus.first()?.0)
    }

    pub fn reserved_cpus(&self) -> u32 {
        let cpus = self.reservation().into_iter().flat_map(|it| &it.cpus);
        cpus.fold(0, |sum, (_, count)| sum.saturating_add((*count).into()))
    }
}

/// Why a job waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    Cpus,
    Memory,
    EarlierJob,
    JobLimit,
    TooLarge,
    NoNode,
    HomeUnreachable,
    Recovering,
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Reason::Cpus => "not enough free CPUs",
            Reason::Memory => "not enough free memory",
            Reason::EarlierJob => "the free resources are held for an earlier job",
            Reason::JobLimit => "the limit on running jobs is reached",
            Reason::TooLarge => "it needs more memory than the available nodes have",
            Reason::NoNode => "the nodes that it may use are down or refuse it, or lack free GPUs",
            Reason::HomeUnreachable => "its home node does not respond",
            Reason::Recovering => "the manager is waiting for a node to recover",
        })
    }
}

/// A user's part of the queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Share {
    pub uid: u32,
    pub weight: u32,
    pub running: u32,
    pub waiting: u32,
    pub cpus: u32,
    /// Reserved CPU time, decayed with a half-life of one hour.
    pub recent_cpu_seconds: f64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    pub job: Job,
    /// `None` for a running job.
    pub reason: Option<Reason>,
}

/// The whole queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Listing {
    pub manager: Ipv4Addr,
    /// Running jobs, then waiting jobs in the order in which they are considered.
    pub jobs: Vec<Entry>,
    /// One for each user who has jobs.
    pub shares: Vec<Share>,
    /// Errors in the manager's `queue.conf`.
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Run,
    Abort,
    SetPriority(u16),
    Advance,
    Retard,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    Process {
        home: Ipv4Addr,
        pid: i32,
    },
    /// The caller's own jobs with this ID.
    Id(JobId),
}

/// A request that the manager answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    List,
    Control(Action, Selection),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    pub uid: u32,
    /// Root, or the user who runs mosd.
    pub is_admin: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Only record the process and its job ID.
    #[default]
    Unqueued,
    /// `mosrun -q`.
    Required,
    /// `mosrun -Q`: start anyway if the queue is unavailable.
    Optional,
}

/// Submits the connecting process. Repeating a submission keeps the job's position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    pub ticket: Ticket,
    pub mode: Mode,
    pub id: Option<JobId>,
    pub priority: u16,
    pub needs: Needs,
    pub enclosing: Vec<Ticket>,
    pub command: String,
    /// The reserved node, if it turned out to be unusable. The job then waits again.
    pub declined: Option<Ipv4Addr>,
}

/// The only message that a command sends on a connection to the queue socket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Submit(Submission),
    Query(Query),
    /// The jobs whose home is this node.
    LocalJobs,
    /// Answered when the caller has no jobs on this node that have this ID or, without an ID, that
    /// were submitted from within the first of the `enclosing` jobs.
    Wait {
        id: Option<JobId>,
        enclosing: Vec<Ticket>,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Failed(String),
    /// The queue cannot take the job at present.
    Unavailable(String),
    Start {
        node: Ipv4Addr,
        home: Ipv4Addr,
    },
    Listing(Listing),
    LocalJobs(Vec<Job>),
}

/// The purpose of a node connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// From a home's mosd to the manager. [`ToManager::Jobs`] follows.
    Join { home: Ipv4Addr },
    /// Asks whether the node accepts the sender's processes. Answered by a `Verdict`.
    Probe,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ToManager {
    /// Replaces all jobs of the home.
    Jobs(Vec<Job>),
    Put(Job),
    Remove(Ticket),
    /// The reserved node is unusable, and the job waits again.
    Declined(Ticket),
    Query(u64, Caller, Query),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ToHome {
    /// The manager has the jobs of all homes, and takes queries.
    Ready,
    /// A waiting job has a new position, or a reservation.
    Update(Job),
    Abort(Ticket),
    Reply(u64, Reply),
}
