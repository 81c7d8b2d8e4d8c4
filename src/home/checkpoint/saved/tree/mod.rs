//! Processes that were saved together (`mosrun --tree`): who they are, what they have open, and what memory they share.

pub mod anonymous;
pub mod catalogue;
pub mod contents;
pub(crate) mod memory_files;
mod peers;
pub(crate) mod pids;
pub mod record;
pub mod reopen;
pub mod restorable;
pub mod sockets;
pub mod under_way;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::home::checkpoint::saved::omissions::Omissions;
use crate::home::checkpoint::saved::stamp::Stamps;
use crate::home::interface::Settings;
use crate::image::format::alarms::Alarms;
use crate::image::format::home_attributes::Standing;
use crate::image::restore::replace::Besides;
use crate::sys::connections::{Choice, Tuning};
use crate::sys::locks::Lock;
use crate::sys::pty::Modes;

/// All of them. The first one is that of which a checkpoint was ordered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tree {
    /// When it was taken, in seconds since 1970.
    pub taken: u64,
    /// The file beside it that has the rest of their memory, if it needs one.
    pub earlier: Option<String>,
    /// Parents come before their children.
    pub members: Vec<Member>,
    /// What is open or mapped, each once.
    pub things: Vec<Thing>,
    /// Open files: several descriptors can stand for one, with one position.
    pub opened: Vec<Opened>,
    /// The state of the regular files that a restart reopens.
    pub stamps: Stamps,
    pub omissions: Omissions,
}

/// One process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    pub pid: i32,
    /// 0: it is none of them.
    pub parent: i32,
    pub group: i32,
    pub session: i32,
    /// The master of its session's terminal, if one of them has that; and the group in its foreground.
    pub terminal: Option<usize>,
    pub foreground: i32,
    /// Its session has a terminal that none of them is the master of.
    pub has_outer_terminal: bool,
    /// It has ended, and its parent is still to be told of that: with this status, as `wait` has it.
    pub ended: Option<i32>,
    /// In the order of the image.
    pub threads: Vec<Besides>,
    /// The command line as it was then.
    pub command: String,
    pub directory: String,
    pub umask: u32,
    pub settings: Settings,
    pub alarms: Alarms,
    pub standing: Standing,
    pub descriptors: Vec<Descriptor>,
    pub views: Vec<View>,
}

/// A descriptor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Descriptor {
    pub fd: i32,
    /// Which of the open files.
    pub opened: usize,
    pub closes_on_exec: bool,
    pub locks: Vec<Lock>,
    /// Of a list for `epoll`: the numbers in it by which this process does not have what is watched. Another one that shares the list has.
    pub foreign: Vec<i32>,
}

/// Memory that is shared with whoever maps the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct View {
    pub start: u64,
    pub end: u64,
    pub prot: u32,
    pub thing: usize,
    pub offset: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Opened {
    pub thing: usize,
    /// As `open` takes them.
    pub flags: u32,
    pub position: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Thing {
    /// As `/proc` has it.
    pub name: String,
    pub what: What,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum What {
    /// A file, directory or device that is opened by its name.
    #[default]
    Named,
    /// A pipe that has a name.
    NamedPipe {
        bytes: u64,
    },
    /// A file in memory, or without a name: these parts of it, by offset and length, are in the checkpoint, and the rest is zeros. `mode`: it is to
    /// have its name again.
    Held {
        bytes: u64,
        parts: Vec<(u64, u64)>,
        mode: Option<u32>,
        /// If there is one of its name by then, that is taken.
        #[serde(default)]
        passing: bool,
    },
    /// A pipe with what was on its way, and room for so much.
    Pipe {
        bytes: u64,
        room: u64,
    },
    Socket(Box<Socket>),
    /// The master of a pseudo-terminal, with what that is set to, and so many bytes that were written there.
    Master {
        modes: Modes,
        bytes: u64,
    },
    /// The terminal of this one.
    Terminal(usize),
    /// An `eventfd`.
    Counter {
        count: u64,
        semaphore: bool,
    },
    /// A `timerfd`, and the time until it is due; zero: it is not set.
    Clock {
        clock: i32,
        left: Duration,
        interval: Duration,
    },
    /// A `signalfd`.
    Signals(u64),
    /// A list for `epoll`.
    List(Vec<Watched>),
    /// A `pidfd`; -1: its process is gone.
    Process(i32),
    /// A terminal, or a pipe to somebody else…: whatever mosrun has as this descriptor, or nothing.
    Outside {
        fd: i32,
    },
}

/// A socket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Socket {
    /// Domain, type and protocol, as `socket` takes them.
    pub kind: (i32, i32, i32),
    /// Its own address, and that of the other end, as `bind` and `connect` take them.
    pub address: Vec<u8>,
    pub other: Vec<u8>,
    pub options: Vec<Choice>,
    pub tuning: Tuning,
    pub state: State,
    /// By which the two ends of a connection find each other: the name of this one, and that of the other.
    pub names: (String, String),
    /// Ways that are shut: 1: to it, 2: from it.
    pub shut: u8,
    /// What has come and not been read: the length of each message, or of all.
    pub waiting: Vec<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    #[default]
    Idle,
    Listens,
    Connected,
    /// The other end sends no more; it may be gone.
    Ended,
}

/// What is waited for by a list for `epoll`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Watched {
    pub fd: i32,
    pub events: u32,
    pub data: u64,
}

/// Whether a file of this name is likely to be removed by those who have it open: programs keep such there as they need for a while.
fn is_passing(name: &str) -> bool {
    ["/tmp/", "/var/tmp/"]
        .iter()
        .any(|dir| name.starts_with(dir))
}

impl What {
    /// The parts of it that are in the checkpoint, by offset and length.
    pub fn parts(&self) -> Vec<(u64, u64)> {
        match self {
            What::Held { parts, .. } => parts.clone(),
            What::Pipe { bytes, .. } | What::NamedPipe { bytes } | What::Master { bytes, .. } => {
                vec![(0, *bytes)]
            }
            What::Socket(socket) => socket.waiting.iter().map(|len| (0, *len)).collect(),
            _ => Vec::new(),
        }
    }
}

impl Tree {
    /// Those that live, in the order of their images.
    pub fn living(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.ended.is_none())
    }

    /// The first number behind those of all their descriptors: from there on each has what is open, by the numbers that [`Tree::thing_at`] and
    /// [`Tree::opened_at`] give, until it goes on.
    pub fn aside(&self) -> i32 {
        let all = self.members.iter().flat_map(|member| &member.descriptors);
        let highest = all.map(|descriptor| descriptor.fd).max();
        highest.unwrap_or(0).max(STANDARD_ERROR) + 1
    }

    pub fn thing_at(&self, thing: usize) -> i32 {
        self.aside() + thing as i32
    }

    pub fn opened_at(&self, opened: usize) -> i32 {
        self.thing_at(self.things.len() + opened)
    }
}

const STANDARD_ERROR: i32 = 2;
