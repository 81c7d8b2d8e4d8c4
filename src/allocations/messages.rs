//! A node sends a [`Report`] every second, and the manager answers with [`Orders`]. Both carry the
//! whole state, so a new connection continues where a broken one has ended. Only the list of nodes
//! is not repeated.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(super) use crate::wire::load::IDLE_LOAD;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Report {
    /// A random number that identifies this run of `mos up --join`.
    pub instance: u64,
    pub name: String,
    /// The Slurm job, if the manager has submitted it.
    pub job: Option<String>,
    pub cpus: u16,
    /// Once the manager has assigned it.
    pub number: Option<u32>,
    pub state: State,
    /// The time since the allocation began, and until it ends.
    pub elapsed: Duration,
    pub time_left: Option<Duration>,
    pub usage: Usage,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Usage {
    /// The CPUs that its processes use or wait for, in hundredths.
    pub running: u32,
    pub room_mb: u32,
    /// The guests' memory. Pages that they share count for each.
    pub guests_mb: u32,
    /// How long the guests may need to leave, if no other node uses the link.
    pub transfer: Duration,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    #[default]
    Starting,
    Running,
    Draining(Cause),
    Left(Cause),
    Failed(String),
}

/// Why a node leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    TimeLimit,
    Replaced,
    Idle,
    CpuHours,
    Signal,
    ClusterEnds,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Cause::TimeLimit => "its time limit is near",
            Cause::Replaced => "its successor has started",
            Cause::Idle => "it is idle",
            Cause::CpuHours => "the CPU hours are used up",
            Cause::Signal => "it has received a signal",
            Cause::ClusterEnds => "the cluster is ending",
        })
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Orders {
    pub number: u32,
    /// Indexed by the node number, less one. Empty if they equal the previous ones on this connection.
    pub slots: Vec<Slot>,
    pub action: Action,
    /// Unless empty, the numbers of the nodes to which the busy guests are to move if they all fit.
    pub packs_to: Vec<u32>,
    /// Another node takes guests, or soon will.
    pub has_others: bool,
    /// What Slurm says of a submitted job. It replaces the time that the node has reported.
    pub time_left: Option<Duration>,
}

impl Orders {
    pub fn exit(error: Option<String>) -> Orders {
        Orders {
            number: 0,
            slots: Vec::new(),
            action: Action::Exit(error),
            packs_to: Vec::new(),
            has_others: false,
            time_left: None,
        }
    }
}

/// A node number. It stays in the maps when its node has left, because gossip restarts whenever
/// they change.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    pub name: String,
    pub is_free: bool,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Stay,
    /// Leave if the guests fit at home.
    Release,
    Drain(Cause),
    /// Exit at once, because of this error if there is one.
    Exit(Option<String>),
}
