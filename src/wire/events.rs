//! What local processes report for mosd's log and counters, and the summary that mosd publishes.
//!
//! Each event is an extension on a connection of its own. An older mosd closes that connection,
//! which affects nothing else, so no features are exchanged.

use std::io::{self, Write};
use std::net::Ipv4Addr;

use mio::net::UnixStream;
use serde::{Deserialize, Serialize};

use super::client::{Client, with_short_path};
use super::control::{FromMosd, Nodes, Outcome, Target, ToMosd};
use super::cpu::Cpu;
use super::cpu::needs::Needs;
use super::extension::{Features, Message};
use super::frame::to_frame;
use super::monitor::Process;
use super::node::VERSION;
use super::refuge;
use crate::config::Paths;
use crate::sys::ids::Pid;
use crate::sys::procfs;

/// Variants of this enum and of [`Change`] are append-only.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    Process {
        /// In the sender's pid namespace.
        pid: i32,
        command: String,
        change: Change,
    },
    /// The sender is the caller of a batch job on `node`. Without a node, it becomes the job.
    BatchStarted {
        node: Option<Ipv4Addr>,
        command: String,
    },
    /// The sender's batch job has ended. `how` continues the sentence "The job ...".
    BatchEnded { lost: bool, how: String },
    /// Asks which nodes lack CPU features of this one. They are `own` in a `FromMosd::World`.
    IncompatibleNodes,
    /// The same for a process with these `cpu::needs::Needs`.
    NodesLacking(Cpu),
    /// Asks for a `FromMosd::Common` for each distinct CPU of the live nodes. This node's is the last.
    CpuModels,
    /// The requirements of the process in a warden's next `ToMosd::Starts`. It has them only if
    /// mosd has answered `CpuModels`, and sends them on its own connection.
    NextStartNeeds(Cpu),
    /// From the node's owner: sends the guests to other servers, as far as they fit. The answer is
    /// a `FromMosd::Lasts` that tells whether any is migrating.
    Disperse,
    /// Asks for the links that mosd has measured. The answer is a `Vec<(Ipv4Addr, Link)>`, and no `FromMosd`.
    /// Only the wardens of earlier releases ask, which choose nodes themselves.
    Links,
    /// The answer is an `Option<Ipv4Addr>`, and no `FromMosd`.
    Refuge(refuge::Request),
    /// From the node's owner, every second: moves the busy guests to these nodes, if all fit. Not answered.
    Pack(Vec<Ipv4Addr>),
    /// This process, in the sender's pid namespace, has resumed at home, which no `ToMosd::Migrated`
    /// reports. Not answered.
    RecoveredAtHome(i32),
}

/// The path from this node to another.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Link {
    pub round_trip_s: f64,
    pub mb_per_s: f64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    /// It is killed because its memory, on this node or in a freeze file, is gone.
    Lost(Option<Ipv4Addr>),
    /// A request to freeze, unfreeze or checkpoint it has ended.
    Request(Target, Outcome),
    /// Anything else. The text continues the sentence "The process ...".
    Warning(String),
    /// Like `Lost`, with a known cause.
    LostOn(Ipv4Addr, String),
}

impl Message for Event {
    fn requires(&self) -> Option<Features> {
        Some(Features::EXTENSIONS)
    }
}

impl Client {
    /// The nodes whose CPUs are known not to meet `needs`.
    pub(crate) fn nodes_lacking(&mut self, needs: Needs) -> io::Result<Vec<Nodes>> {
        self.send_event(&Event::NodesLacking(needs.into()))?;
        match self.answer()? {
            FromMosd::World { own, .. } => Ok(own),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    pub(crate) fn send_event(&mut self, event: &Event) -> io::Result<()> {
        self.send_frame(Features::EXTENSIONS.frame(event).unwrap_or_default())
    }
}

impl Event {
    pub(crate) fn of(Pid(pid): Pid, change: Change) -> Event {
        let command = procfs::comm(pid).unwrap_or_default();
        Event::Process {
            pid,
            command,
            change,
        }
    }

    /// Never blocks. The event is discarded if mosd is not running.
    pub(crate) fn report(&self) {
        let mut frames = to_frame(&ToMosd::Speaks { version: VERSION });
        frames.extend(Features::EXTENSIONS.frame(self).unwrap_or_default());
        let stream = with_short_path(&Paths::from_env().socket(), |path| {
            UnixStream::connect(path)
        });
        if let Err(error) = stream.and_then(|mut stream| stream.write_all(&frames)) {
            log::info!("cannot report {self:?} to mosd: {error}");
        }
    }
}

/// Losses among the jobs started on a node, since its mosd started.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Losses {
    pub processes: u64,
    pub batch_jobs: u64,
}

/// Follows the reply to `Opening::Ask`. An older mosd closes the connection instead.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct BatchCounts {
    /// Jobs that run on the node.
    pub running: u32,
    /// Jobs whose caller is on the node.
    pub started: u32,
}

/// Follows the reply to `Opening::Monitor`, if the node announces `Load::SENDS_SUMMARY`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Summary {
    pub losses: Losses,
    pub batch: BatchCounts,
    /// The jobs counted in `batch.started`, unless there are too many.
    pub batch_jobs: Vec<Process>,
}
