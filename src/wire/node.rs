//! The first frame of an authenticated node connection, and the frames of a migration.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::bridge::Invitation;
use super::cpu::Cpu;
use super::mail::{Sender, Stream};

/// Version of everything below; nodes of different versions refuse each other, naming both.
pub const VERSION: u32 = 28;

/// The group of a host that has dropped root for its user.
pub(crate) const HOST_GID: u32 = 65534;

/// What a node connection is for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Opening {
    /// Take this process: mosd starts a host and gives it the connection. Then `Verdict` comes back, then the image goes.
    Migrate(Offer),
    /// From a host to the warden of `tree`: the control connection of its guests. Then frames of `wire::ctl`.
    Ctl { tree: u64, pid: i32 },
    /// From a host to the warden of `tree`: process `pid` comes home. The warden starts a mover with this connection.
    Return { tree: u64, pid: i32, offer: Offer },
    /// How are you? mosd answers with a `wire::report::Report`.
    Ask,
    /// Take this map and these numbers (`mos_autoconf`); mosd answers with a `Verdict`.
    Configure { map: String, view: Option<String> },
    /// As `Return`, of a process that the node sends away; its home may freeze it.
    Evacuated { tree: u64, pid: i32, offer: Offer },
    /// From a host to the warden of `tree`: memory that is to follow process `pid` from home has lost its source. Then a list of what is
    /// still to come, and the warden starts a mover with this connection that sends it. After an empty list, that gives contents of files
    /// as they are asked for (`image::fetch`).
    Follow { tree: u64, pid: i32 },
    /// From a host: where is the mailbox of process `pid`? The answer is a `wire::mail::Lead`, and comes when the process has a host.
    Letters {
        pid: i32,
        stream: Stream,
        from: Sender,
    },
    /// From a warden to the one whose process has the other end of a connection. Then frames of `wire::bridge`.
    Bridge(Invitation),
    /// Run a batch job as the connection's user. A `Verdict` comes back, then `batch::protocol` applies.
    Batch,
    /// For the cluster-wide queue.
    Queue(super::queue::Purpose),
    /// Check your configuration. mosd answers with a `wire::diagnosis::Diagnosis`.
    Diagnose,
    /// Answered by a `wire::monitor::Activity`, within one cluster only.
    Monitor,
}

/// What the receiver must know to accept or refuse a process before anything is frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// What its home calls itself.
    pub home: Ipv4Addr,
    pub home_pid: i32,
    pub tree: u64,
    pub uid: u32,
    pub gid: u32,
    /// Bytes of memory that will come, about.
    pub bytes: u64,
    /// What it may have come to depend on.
    pub needs: Cpu,
    /// It begins there, and depends on what it sees there.
    pub begins: bool,
    /// Migrations so far.
    pub nmigs: u32,
}

/// The receiver's word on an offer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    Accept,
    /// Why not, in words.
    Refuse(String),
    /// As `Accept`; and memory may come late, with `files` also what the process has not used yet of its files.
    AcceptLate {
        files: bool,
    },
}

/// After the image: the receiver has built the process and it can start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Built {
    /// Switch the deputies' channels to this port, each with its `migrate::ticket`, in the order of the threads.
    Ready { port: u16, tokens: Vec<String> },
    /// It could not be built; the sender keeps the process.
    Failed(String),
}

/// After the channel was switched: the process runs there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Started {
    Yes,
    No(String),
}

/// From the sender, just before it switches the channel: the descriptor in the deputy that the channel is made from, which the
/// receiver closes when it has taken over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switching {
    /// One for each thread.
    pub fds: Vec<u64>,
    /// The descriptors of the sender's own channels that the deputies keep: when a new one ends, its deputy is the sender's again.
    /// The receiver has them closed when the process is its own for good.
    pub spares: Vec<u64>,
    /// What the move has taken until now.
    pub figures: Figures,
}

/// What a move took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// Bytes of memory that were sent.
    pub bytes: u64,
    /// Rounds in which they went while the process ran on.
    pub rounds: u32,
    /// How long the process was stopped, in nanoseconds.
    pub stopped_ns: u64,
    /// Bytes of those sent that come when it runs there already.
    pub late: u64,
}
