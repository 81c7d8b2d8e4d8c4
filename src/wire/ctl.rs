//! Messages between a host and the warden of its guests. New messages go in `ctl_ext`.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::wire::channel::{INLINE_IN, Token};
use crate::wire::control::{Outcome, Target};
use crate::wire::mail::{Sender, Stream};
use crate::wire::shortcut::Note;

/// Name in the program interface by which a host asks the warden, through its deputy, for CPU time used elsewhere by other processes
/// than its guest: an open whose access mode says by whom, whose third argument is a pid, and whose value is nanoseconds.
pub const AWAY_TIME: &str = "awaytime";

/// Name in the program interface by which a host asks, through its deputy, where another node is reached from home: an open whose third
/// argument is what that node calls itself, and whose value is the address.
pub const ADDRESS_OF: &str = "addressof";

/// Name in the program interface by which a host asks, through its deputy, whether no other process has the open file behind a descriptor
/// of its guest, which is the open's third argument: the value is 1 then, otherwise 0.
pub const HAS_ALONE: &str = "hasalone";
/// 1 if the process holds no record lock and no lease.
pub(crate) const UNLOCKED: &str = "unlocked";

/// Whether the host may copy the file of an fd for a mapping. The reply is 0 if not, [`UNLEASED`],
/// or a greater version number. Two leases have the same version only if no writer came between.
pub(crate) const COPY_SHARED: &str = "copyshared";
pub(crate) const COPY_PRIVATE: &str = "copyprivate";
pub(crate) const UNLEASED: i64 = 1;
/// Release leases. The reply is 1 if the process still has any, and otherwise 0.
pub(crate) const RELEASE_UNMAPPED: &str = "releaseunmapped";
pub(crate) const RELEASE_ALL: &str = "releaseall";

/// Name in the program interface by which a host has the warden watch who touches the home process's memory, by a `userfaultfd` of that process whose
/// number is the open's third argument. The warden writes a list for `channel::LIST` to where `channel::ASIDE` says, which puts the memory aside; before, that
/// place begins with the count of ranges that are to stay where they are, and those (64-bit numbers). The value is the length of the list, or 0.
pub const ONLOOKERS: &str = "onlookers";

/// Name in the program interface by which a host has the warden give `/dev/userfaultfd` to its deputy, which may not open it: the value is the
/// descriptor. It is for the `userfaultfd` of [`ONLOOKERS`] only, and is closed at once.
pub const DEVICE: &str = "userfaultfd";

/// Name in the program interface by which a host tells the warden how much CPU time a guest has used that was made away, and ends so soon that nobody
/// has heard of it: nanoseconds are the open's third argument.
pub const USED: &str = "usedaway";

/// The same for what such a child has left to its parent, whose deputy asks: the child's number, or 0 for all that it has waited for, and below that so many
/// bits of nanoseconds. A warden that must hear of each child from itself does not answer 0.
pub const LEGACY: &str = "legacy";
pub const LEGACY_BITS: u32 = 40;

/// Name in the program interface by which a host has the warden take the program that its guest is about to execute to the node whose address is the
/// open's third argument: it may be executed when the call returns. With 0 it is not to be taken, as nothing was executed.
pub const EXECUTES: &str = "executes";

/// Name in the program interface by which a host has the warden keep the deputy's channel, whose descriptor is the open's third argument, for the
/// program that the deputy is about to execute: that is to go on where its guest is. The value is 0 if it does. With 0 nothing was executed.
///
/// The answer to the call is the length then of an `image::successor::Successor` (a frame) at [`SUCCESSOR_AT`] in the range of the stub.
pub const SUCCEEDS: &str = "succeeds";
/// The mode of that open, and of [`VACANT`], by a host that fetches pages from the deputy. Programs may come to it with their libraries mapped, and a frame of
/// `image::successor::Fetched` behind the first.
pub const FETCHES: u32 = 1;
/// Replaces [`FETCHES`] for [`VACANT`], after which an older warden would also send forked workers.
pub(crate) const FETCHES_PROGRAMS: u32 = 2;
/// Behind what a request for all signal actions has there.
pub const SUCCESSOR_AT: u64 = INLINE_IN + 0x2000;

/// Name in the program interface by which a host asks whether its guest is a script that has come with its commands, which then start there, too: 1 if it is.
pub const WHOLE: &str = "whole";

/// Name in the program interface by which a host asks for the tree's `config::Disabled`. Older wardens return an error.
pub const DISABLED: &str = "disabled";

/// Name in the program interface by which a host whose guest is about to end offers its place to the next program that starts on this node: the open's third
/// argument has the node's address and, in its lower half, the descriptor of the deputy's channel. By that the host hears of the program, as it does where a
/// guest executes one; the upper half of that answer is the process. The value is one of these.
pub const VACANT: &str = "vacant";
/// The warden keeps the channel; it does not now; it has no programs start elsewhere.
pub const KEPT: i64 = 1;
pub const NOT_NOW: i64 = 2;
pub const NEVER: i64 = 0;

/// Earlier releases used these two to send a forked worker to an idle host.
pub const MOVES_IN: &str = "movesin";
pub const IS_YOUNG: u64 = 1 << 31;

/// Name in the program interface by which a host asks, through its deputy, whether its guest may have the contents of the private file behind a
/// descriptor (`mosrun -X`), which is the open's third argument: the value is [`LENT`], [`STAYS`], or 0 if that is no private file.
pub const LENDS: &str = "lendsprivate";
/// It may: nobody else can see the file as long as the guest makes no other process.
pub const LENT: i64 = 1;
/// Others may see it.
pub const STAYS: i64 = 2;

/// Name in the program interface by which a host has the warden give its deputy a descriptor that stands for an end by which messages are sent
/// (`direct_communication(7)`), mode 1, the open's third argument being an address (`wire::mail`); or for a mailbox, mode 2. The value is the descriptor.
pub const MAIL_PLUG: &str = "mailplug";

/// Name in the program interface by which a host has the warden make such a descriptor look as it is: the open's third argument has its number
/// in the lower half, and above that a number that grows, of which the lowest bit says that it is full.
pub const MAIL_FILL: &str = "mailfill";

/// Name in the program interface by which a host leaves what a process has of messages at home, as long as that has no host. Mode 2: the value is a
/// descriptor, to which all is written; mode 1: it has a host after all.
pub const MAIL_PARK: &str = "mailpark";

/// Name in the program interface by which a host asks whether the descriptor that is the open's third argument may have a shortcut: the value is a
/// descriptor of a file that holds its `wire::shortcut::Ends`.
pub const ENDS: &str = "ends";

/// Name in the program interface by which a host has the warden give its deputy the other end of a connection: the open's third argument has the other
/// process, and in its lower half the descriptor there. The value is the copy.
pub const OTHER_END: &str = "otherend";

/// The same where that has another home: the open's third argument has the upper half of the shortcut's key, and below that the process's own descriptor.
/// The value is the handle of a bridge (`wire::bridge`).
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
