//! Messages between a host and the warden of its guests. New messages go in `ctl_ext`.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::wire::channel::{INLINE_IN, Token};
use crate::wire::control::{Outcome, Target};
use crate::wire::mail::{Sender, Stream};
use crate::wire::shortcut::Note;

/// The version of a mapped file that a host may copy without a lease.
pub(crate) const UNLEASED: i64 = 1;
/// Behind what a request for all signal actions has there.
pub const SUCCESSOR_AT: u64 = INLINE_IN + 0x2000;

// Published by earlier releases. mos itself uses the table in `wire::warden`.
pub const AWAY_TIME: &str = "awaytime";
pub const ADDRESS_OF: &str = "addressof";
pub const HAS_ALONE: &str = "hasalone";
pub const ONLOOKERS: &str = "onlookers";
pub const DEVICE: &str = "userfaultfd";
pub const USED: &str = "usedaway";
pub const LEGACY: &str = "legacy";
pub const LEGACY_BITS: u32 = 40;
pub const EXECUTES: &str = "executes";
pub const SUCCEEDS: &str = "succeeds";
pub const FETCHES: u32 = 1;
pub const WHOLE: &str = "whole";
pub const DISABLED: &str = "disabled";
pub const VACANT: &str = "vacant";
pub const KEPT: i64 = 1;
pub const NOT_NOW: i64 = 2;
pub const NEVER: i64 = 0;
pub const MOVES_IN: &str = "movesin";
pub const IS_YOUNG: u64 = 1 << 31;
pub const LENDS: &str = "lendsprivate";
pub const LENT: i64 = 1;
pub const STAYS: i64 = 2;
pub const MAIL_PLUG: &str = "mailplug";
pub const MAIL_FILL: &str = "mailfill";
pub const MAIL_PARK: &str = "mailpark";
pub const ENDS: &str = "ends";
pub const OTHER_END: &str = "otherend";
pub const BRIDGE: &str = "bridge";

/// From the host to the warden.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromHost {
    /// Process `pid` runs at this node now, or is stopped there because its home process was when that was last heard of.
    Running {
        pid: i32,
        node: Ipv4Addr,
        nmigs: u32,
        halted: bool,
    },
    /// The guest is no longer here: it called exec (and runs at home), or ended. All that it used away, as in `Cpu`,
    /// and what each of its last threads did.
    Left {
        pid: i32,
        cpu_ns: u64,
        threads: Vec<(i32, u64)>,
    },
    /// The deputy's blocked call must be interrupted so that the process can move.
    Interrupt { pid: i32 },
    /// What became of an order `Move`.
    Moved { pid: i32, id: u64, outcome: Outcome },
    /// CPU time that the process has used at other nodes than home since its start, here included; sent once a second while it grows,
    /// and before the process ends or is home again.
    Cpu { pid: i32, ns: u64 },
    /// Why the process cannot move for now (`None`: it can).
    Stays { pid: i32, why: Option<String> },
    /// Thread `tid` is about to have a shared view of the file behind its descriptor `fd`: does nobody write it?
    View { pid: i32, tid: i32, fd: i32 },
    /// An instruction was none at this node, which has all that the process was to see: it goes home to try it there.
    SawMore { pid: i32 },
    /// It goes home by itself: why, in words.
    Returns { pid: i32, why: String },
    /// Others may have learnt of what it did since it left home, which it no longer goes back to: by what, in words, if it does not just end. It has so many bytes of
    /// memory.
    Seen { pid: i32, why: String, bytes: u64 },
    /// The page at this address, as was asked; empty if there is none.
    Shows { pid: i32, at: u64, page: Vec<u8> },
    /// Its mailbox, if it has one, has this door, and knows the sender of this stream.
    Knows {
        pid: i32,
        stream: Stream,
        door: Option<Token>,
    },
    /// A message has come: who polls its mailbox at home, which is descriptor `fd` there, is to wake, if that was filled last as `turn` says; and
    /// the process gets `SIGIO` if it wants that.
    Mail {
        pid: i32,
        fd: i32,
        turn: u32,
        signal: bool,
    },
    /// For the host of another process of this home.
    Note(Note),
    /// The guest was stopped because the warden was frozen. The warden replies if it may continue.
    Suspended { pid: i32 },
    /// An attempt to migrate it has ended, whoever requested it. For monitors.
    Migrated {
        pid: i32,
        from: Ipv4Addr,
        to: Ipv4Addr,
        outcome: Outcome,
    },
    /// The guest is stopped, and its node is about to go down.
    MustLeave { pid: i32 },
}

impl FromHost {
    /// The process that it is about.
    pub fn pid(&self) -> i32 {
        match self {
            FromHost::Running { pid, .. }
            | FromHost::Left { pid, .. }
            | FromHost::Interrupt { pid }
            | FromHost::Moved { pid, .. }
            | FromHost::Migrated { pid, .. }
            | FromHost::Cpu { pid, .. }
            | FromHost::Stays { pid, .. }
            | FromHost::View { pid, .. }
            | FromHost::SawMore { pid }
            | FromHost::Suspended { pid }
            | FromHost::MustLeave { pid }
            | FromHost::Shows { pid, .. }
            | FromHost::Seen { pid, .. }
            | FromHost::Knows { pid, .. }
            | FromHost::Mail { pid, .. }
            | FromHost::Returns { pid, .. } => *pid,
            FromHost::Note(note) => note.from,
        }
    }
}

/// From the warden to the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToHost {
    Move {
        pid: i32,
        id: u64,
        to: Target,
        /// While another move is under way: obey after it (by this host or the next), or refuse.
        patient: bool,
    },
    /// The home process was stopped (or continued): stop (continue) the guest.
    Stop {
        pid: i32,
    },
    Continue {
        pid: i32,
    },
    /// The interruption that was asked for is over, whether or not it met a call.
    Interrupted {
        pid: i32,
    },
    /// What the program or its user has said about moving it: whether without order, the megabytes it needs, the decay of its
    /// statistics, whether its calls count, and how often the statistics were to be forgotten.
    Settings {
        pid: i32,
        locked: bool,
        needmem: u32,
        decay: u32,
        cpujob: bool,
        cleared: u32,
    },
    /// Whether thread `tid` may have the view that it asked for where it is.
    View {
        pid: i32,
        tid: i32,
        lent: bool,
    },
    /// Home is short of memory: what it still has of the guest's is to be given up.
    FreeCopy {
        pid: i32,
    },
    /// Somebody reads the page at this address while the process is stopped.
    Show {
        pid: i32,
        at: u64,
    },
    /// This sender wants to connect to the mailbox of the process.
    Letters {
        pid: i32,
        stream: Stream,
        from: Sender,
    },
    /// From the host of another process of this home.
    Note(Note),
}
