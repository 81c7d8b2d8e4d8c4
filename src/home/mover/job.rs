//! What a mover is told to do, and what it tells others of itself.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::home::interface::Settings;
use crate::home::private::directories::Private;
use crate::sys::tracked;
use crate::wire::client::{Client, Welcome};
use crate::wire::control::{After, Frozen, Outcome, ToMosd};
use crate::wire::cpu::Cpu;
use crate::wire::mail::Plug;
use crate::wire::refusal::Refusal;

/// What a mover is to do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Job {
    /// Take process `pid` from home to `node`.
    Out(OutJob),
    /// Receive process `pid` back; the connection is descriptor 4.
    Back { pid: i32, tree: u64 },
    /// Send memory that is still to follow process `pid`, for which its host asks; the connection is descriptor 4.
    Follow { pid: i32 },
    /// Take the memory of a process at home to a file; the node is this one.
    Freeze(OutJob, Freeze),
    /// Bring it back from there.
    Thaw { pid: i32 },
    /// Take a checkpoint of a process at home.
    Save(OutJob, Saving),
    /// Take one of a process with these others.
    SaveTree(OutJob, Saving, Vec<Other>),
    /// Have process `pid`, a mosrun, become what the checkpoint holds that it has open as `file`; it hears by descriptor `answer` why it has not.
    Restart { pid: i32, file: i32, answer: i32 },
}

/// How a checkpoint is to be taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saving {
    /// Its name, as the process would find it.
    pub file: String,
    pub then: After,
    /// The thread that has asked for it by a call, and what that call gives where the process goes on.
    pub asked: Option<(i32, i64)>,
    pub settings: Settings,
    /// Pipes and sockets that the process may have from outside of its tree: it need not have them where it goes on.
    pub inherited: Vec<String>,
    /// The tree's private files.
    #[serde(default)]
    pub private: Option<Private>,
}

/// A process that is saved with another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Other {
    pub pid: i32,
    /// `None`: those that a child of the first one inherits.
    pub settings: Option<Settings>,
}

/// How a process is to be frozen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freeze {
    pub why: Frozen,
    /// When there is no space for it, it is killed if it has at least so many megabytes.
    pub kill: Option<u32>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OutJob {
    pub pid: i32,
    pub node: Ipv4Addr,
    pub tree: u64,
    pub nmigs: u32,
    pub cpu_away_ns: u64,
    /// The same of each of its threads that has been away.
    pub threads_away: Vec<(i32, u64)>,
    pub unsupported: u32,
    /// Seccomp filters that every process of the tree has.
    pub filters: u32,
    /// The program is to start on `node`: the process is mosrun still, or about to be. Whether it may run here if that fails.
    pub start: Option<bool>,
    /// It is in the call that executes the program.
    #[serde(default)]
    pub executes: bool,
    /// The thread that is to execute it, if that has said so itself.
    #[serde(default)]
    pub executor: Option<i32>,
    /// What the process, or the program that starts, requires of a CPU; `None`: all of home's features.
    pub portable: Option<Cpu>,
    /// The process has used more than it was to see.
    pub saw_more: bool,
    /// It is to survive the node that it goes to.
    #[serde(default)]
    pub survives: bool,
    /// Its tree has private files.
    pub private: bool,
    /// Its descriptors that stand for messages, by their inodes.
    #[serde(default)]
    pub plugs: Vec<(u64, Plug)>,
    /// What its last host has left of them is descriptor 4.
    #[serde(default)]
    pub parked: bool,
    /// It has just begun, and is to do its work elsewhere.
    #[serde(default)]
    pub is_young: bool,
    /// Ignored. Only wardens of earlier releases set it.
    #[serde(default)]
    pub has_place: bool,
}

/// From a mover to its warden.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromMover {
    /// mosrun is waited for, and may become its program now.
    Attached,
    /// The process has shared views of these files; `Leases` is the answer.
    Views(Vec<View>),
    /// This process has been told to stop: a notification of it that waits must be answered now.
    Seized(i32),
    /// It, or a part of its threads, runs on from now on, until it is `Seized` again.
    RunsOn(i32),
    /// The process goes on at home right after this: all the CPU time that it and its threads have used away, and how often it has moved.
    Home {
        cpu_ns: u64,
        threads: Vec<(i32, u64)>,
        nmigs: u32,
    },
    /// A process, mosrun or made by it, is right after this a program that was saved with these settings.
    Becomes { pid: i32, settings: Settings },
    /// Process `pid`, a mosrun, waits for the end of `first`, which it has made, and stands for it.
    Attends { pid: i32, first: i32 },
    /// The move is over.
    Result(Outcome),
    /// No longer sent.
    Key,
}

/// A file of which a process has a shared view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    pub path: String,
    pub inode: u64,
}

/// Whether nobody writes the files that a process has shared views of, as long as it is away.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Leases {
    Taken,
    /// Why the process cannot move.
    Refused(String),
}

/// Registers with mosd, which tells of this node.
pub fn register(client: &mut Client) -> std::io::Result<Welcome> {
    client.register(&ToMosd::Mover)
}

/// What became of an order to a process that stays at home; `what` was to be done to it.
pub(in crate::home) fn outcome(pid: i32, done: Result<(), Refusal>, what: &str) -> Outcome {
    match done {
        Ok(()) => Outcome::Done,
        Err(why) if tracked::ends(pid) => {
            log::info!("process {pid} exited before it was {what}: {why}");
            Outcome::Gone
        }
        Err(why) => Outcome::Stayed(why),
    }
}
