//! Messages on mosd's control socket. A connection says first who it is (`ToMosd::Warden`, `Host`, `Mover`) or is a tool's.

mod segment;

use std::net::Ipv4Addr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::channel::Token;
use super::cpu::Cpu;
use super::load::Load;
pub use super::node::Figures;
use super::report::Report;
use super::unreached::Unreached;
use crate::config::Named;
use crate::wire::refusal::Refusal;
use crate::wire::shortcut::Note;

/// Where a process is to go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Home,
    Node(Ipv4Addr),
    /// Wherever the policy finds best (a migration consideration); without policy, nothing happens.
    Best,
    /// At home, its memory in a file. When that fails for want of space, it is killed if it has at least `kill` megabytes.
    Freeze {
        why: Frozen,
        kill: Option<u32>,
    },
    /// Not frozen any more.
    Continue,
    /// At home, where a checkpoint of it is taken.
    Save(After),
    /// Wherever it has a host, if need be one of its own node: what has a mailbox is served there.
    Hosted,
    /// At home, where it waits for the others that are saved with it.
    Gather,
}

/// What a process does when a checkpoint of it has been taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum After {
    GoesOn,
    Stops,
    Exits,
    /// Like `Exits`, with this exit status instead of 0.
    ExitsWith(u8),
}

impl After {
    /// `None` if the process does not exit.
    pub fn exit_status(self) -> Option<u8> {
        match self {
            After::GoesOn | After::Stops => None,
            After::Exits => Some(0),
            After::ExitsWith(status) => Some(status),
        }
    }
}

impl Target {
    /// Whether it is done at home, where the process has to come first.
    pub fn is_at_home(self) -> bool {
        matches!(
            self,
            Target::Home | Target::Freeze { .. } | Target::Save(_) | Target::Gather
        )
    }
}

/// Where a process is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    Home,
    Away(Ipv4Addr),
    Leaving,
    Starting,
}

/// What will start at the best node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Starter {
    /// Nothing: somebody wants to know.
    Nobody,
    /// Something that is no program of ours (`mosbestnode`).
    Another,
    /// The process that asks (`mosrun`).
    Asker,
}

/// FRZ column of mosps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Frozen {
    No,
    Automatic,
    Preempted,
    Manual,
    NotApplicable,
}

impl Frozen {
    pub fn is_frozen(self) -> bool {
        !matches!(self, Frozen::No | Frozen::NotApplicable)
    }
}

/// How often a process came home by itself, for what it did, and why last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Returns {
    pub times: u32,
    pub why: String,
}

/// So begins what `stays` says of a process that moves, and how far it has come.
pub const ON_ITS_WAY: &str = "on its way";

/// One process, as mosps shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcInfo {
    /// Pid on this node (of the home process, or of the guest for a guest).
    pub pid: i32,
    pub uid: u32,
    pub place: Place,
    /// Home node; `None` when it is this node.
    pub from: Option<Ipv4Addr>,
    /// Pid at the home node, for guests.
    pub origpid: Option<i32>,
    pub frozen: Frozen,
    pub nmigs: u32,
    /// Why it cannot move now, in words; or see [`ON_ITS_WAY`].
    pub stays: Option<String>,
    /// Migrates only by order (`-L`).
    pub locked: bool,
    /// User-level CPU time used at other nodes than home, in nanoseconds.
    pub cpu_away_ns: u64,
    /// `None`: it never did.
    #[serde(default)]
    pub returns: Option<Returns>,
    /// Of programs below `mosrun -b`.
    #[serde(default)]
    pub expected: Option<Expected>,
    /// Why the last checkpoint of it could not be taken.
    #[serde(default)]
    pub unsaved: Option<String>,
}

/// What a program is expected to use, and why it began where it did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expected {
    /// Processor time; `None`: it has not ended before.
    pub milliseconds: Option<u32>,
    pub begins: Begins,
}

/// What a program is expected to use from now on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Forecast {
    /// Of processor time.
    pub milliseconds: u32,
    /// Calls that would travel home, and what they carry.
    pub calls: u32,
    pub kilobytes: u32,
    /// Kilobytes of memory that would have to move, if it runs already.
    pub runs_with: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Begins {
    /// Nobody was asked, as little is to be gained.
    Unasked,
    /// It ends soonest at home.
    Here,
    /// It ends soonest on another node.
    There,
}

/// One process that runs at this node, as the policy sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weighed {
    /// Pid on this node.
    pub pid: i32,
    /// Home node; `None` when it is this node.
    pub home: Option<Ipv4Addr>,
    /// It may be moved without order, and is not on its way.
    pub movable: bool,
    /// Megabytes that it was said to need.
    pub needmem: u32,
    /// Part of its statistics that is left after a second, in ten thousandths.
    pub decay: u32,
    /// How often its statistics were to be forgotten.
    pub cleared: u32,
    /// Its calls count.
    pub count_calls: bool,
    /// Calls that a guest has made so far which were not executed here.
    pub calls: u64,
    /// Bytes that these carried to its home and back.
    pub bytes: u64,
    /// Frozen, it runs nowhere.
    pub frozen: Frozen,
    /// It may be frozen without order, and is not on its way.
    pub freezable: bool,
    /// What it may have come to depend on; `None`: all that this node offers.
    pub needs: Option<Cpu>,
    /// It is a script that is placed with its commands, which end too soon to be weighed.
    #[serde(default)]
    pub whole: bool,
}

/// What became of an order to move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It runs there now.
    Done,
    /// It runs on where it was.
    Stayed(Refusal),
    /// It ended meanwhile.
    Gone,
    /// It runs there now, and this is what it took.
    Moved(Figures),
}

impl Outcome {
    /// Whether what was ordered is so now.
    pub fn is_done(&self) -> bool {
        matches!(self, Outcome::Done | Outcome::Moved(_))
    }
}

/// A mode of a node (`mosctl`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Nothing leaves without an order.
    Stay,
    /// Processes of this node do not leave without an order.
    LocalStay,
    /// No guest comes in.
    Block,
    /// Disconnected from other clusters.
    Isolate,
}

/// Orders of an administrator, answered by `FromMosd::Result`: when it is so, or at once where it says not to wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admin {
    Set {
        mode: Mode,
        on: bool,
    },
    /// Send all guests away.
    Expel,
    /// Bring all processes of this node home.
    Bring,
    /// Turn mos off on this node.
    Off {
        wait: bool,
    },
    /// Read the configuration, with these in place of the usual files, and turn mos on.
    Configure {
        map: Option<PathBuf>,
        address: Option<Ipv4Addr>,
        partners: Option<PathBuf>,
        wait: bool,
    },
    /// A tool has changed the files.
    Reread {
        wait: bool,
    },
    /// Like `Off`, but stopped guests leave too.
    Evacuate,
}

/// Nodes with consecutive addresses: the first, and how many.
pub type Nodes = (Ipv4Addr, u32);

/// What a client says to mosd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToMosd {
    /// I am the warden of this tree (a random number); my uid is taken from the socket.
    Warden { tree: u64, log: bool },
    /// I am a host; my guest is reported by `Mine`.
    Host { home: Ipv4Addr },
    /// I am a mover.
    Mover,
    /// A channel with this token will arrive: pass it to me (`FromMosd::Channel`).
    Expect { token: String },
    /// First of all: which version (`wire::node::VERSION`) I am of.
    Speaks { version: u32 },
    /// Answer to `FromMosd::ListYours`: all processes of a warden, or all guests of a host.
    Mine { id: u64, procs: Vec<ProcInfo> },
    /// Answer to `FromMosd::Move`.
    Moved { id: u64, outcome: Outcome },

    /// Tools: list processes here.
    List { local: bool, guests: bool },
    /// Tools: move a process whose home is here (or, for root and `out`, a guest); answered by `FromMosd::Result` at once, or after the move with `wait`.
    Move { pid: i32, to: Target, wait: bool },
    /// Tools: move every process that can move to a random other node (or home).
    Shake,
    /// Tools: this node's address, number and the nodes it knows.
    Status,
    /// Tools: which node is meant; answered by `FromMosd::Node`. Host names are looked up by who asks: that can take long.
    Resolve { node: Named },
    /// Any local process: an authenticated connection to a node, opened by mosd; answered by `FromMosd::Connected` with
    /// the descriptor. The handshake is done; the next frame is the caller's `node::Opening`.
    Connect { id: u64, node: Ipv4Addr },
    /// As `Connect`, to send the node a process of `home`: refused where such processes must not go.
    ConnectToSend {
        id: u64,
        node: Ipv4Addr,
        home: Ipv4Addr,
    },
    /// Tools of the administrator.
    Admin(Admin),
    /// Tools: this node's state; answered by `FromMosd::Report`.
    Report,
    /// Tools: all clusters' nodes.
    World,
    /// Tools: whose node this is and whether processes may go there.
    Relation { node: Ipv4Addr },
    /// Answer to `FromMosd::Weigh`: the processes of a warden, or the guest of a host, that run at this node.
    Weights { id: u64, procs: Vec<Weighed> },
    /// Tools: the best node for a program that needs so many megabytes; waits until there is one if `wait`. It `starts` there soon.
    /// Answered by `FromMosd::Node`.
    Best {
        memory: u32,
        wait: bool,
        starts: Starter,
        /// All that the program will depend on; `None`: it will depend on whatever it sees.
        needs: Option<Cpu>,
    },
    /// From a mover: a file for the memory of a frozen process, in another directory than these. Answered by `FromMosd::FreezeFile`.
    FreezeFile { tried: Vec<PathBuf> },
    /// Tools: what the processors of all nodes of this cluster have in common. Answered by `FromMosd::Common`.
    Common,
    /// From a mover or host: will a process that has just left still find this node? Answered by `FromMosd::Lasts`.
    Lasts,
    /// From mosrun: a warden for this job that is no child of who adopts mosrun's orphans. Answered by `FromMosd::Fostered`.
    Foster { job: String },
    /// From a warden or mover: nobody may write the file of my descriptor `fd` from now on, and I give it back when I hear that somebody wants to
    /// (`FromMosd::Wanted`). Answered by `FromMosd::Guarded`.
    Lends { fd: i32 },
    /// It has been given back.
    HasBack { file: FileName },
    /// From a host: the contents of a program or library. Answered by `FromMosd::Contents`.
    Contents { file: HomeFile },
    /// From a host: my descriptor `fd` has them, for other guests.
    Keep { file: HomeFile, fd: i32 },
    /// From a warden: process `pid` is about to execute a program that will compute, or has begun to. Answered by `FromMosd::StartsAt`.
    Starts {
        id: u64,
        pid: i32,
        forecast: Forecast,
    },
    /// From a warden: process `pid` has a mailbox.
    Mailbox { pid: i32 },
    /// From a host: connections to this door are mine.
    Door { door: Token },
    /// From who has saved processes go on: the next process that is made here is to get this number. Answered by `FromMosd::Result`.
    Number { next: i32 },
    /// From a warden or host: which private.conf is in force, as the file has a mistake. Answered by `FromMosd::Private`.
    Private,
    /// From a warden: for the other wardens of its user, one of whom may have the process.
    Note(Note),
    /// Answered by `FromMosd::Batch`.
    Batch(super::batch::Query),
    /// From a warden, for monitors. Not answered.
    Migrated(super::monitor::Migration),
    /// As `Connect`, for a mailbox or direct stream. The caller sends its token next.
    ConnectToHost { node: Ipv4Addr },
}

/// A file of a node: device and inode.
pub type FileName = (u64, u64);

/// A file of a home, as it was when it was changed last.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HomeFile {
    pub home: Ipv4Addr,
    pub name: FileName,
    pub size: u64,
    /// When that was, by the clock there, in seconds and nanoseconds. A mount ID replaces zero nanoseconds.
    pub changed: [u64; 2],
}

/// A node, as mosd knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Where it is reached from here.
    pub address: Ipv4Addr,
    /// What it calls itself: how processes that may be anywhere speak of it.
    pub name: Ipv4Addr,
    pub number: Option<u32>,
    /// It answers.
    pub alive: bool,
    /// What it told last, if it is alive, and how many milliseconds ago.
    pub load: Option<(Load, u64)>,
    /// What is wrong between it and this node, as far as is known: it answers, and no connection can be made; or its password is another.
    #[serde(default)]
    pub trouble: Option<Unreached>,
}

impl NodeInfo {
    pub(crate) fn is_in(&self, ranges: &[Nodes]) -> bool {
        let offset = |first| u32::from(self.address).wrapping_sub(u32::from(first));
        ranges.iter().any(|&(first, count)| offset(first) < count)
    }

    /// Its load, if it accepts guests.
    pub(crate) fn load_if_available(&self) -> Option<Load> {
        let (load, _) = self.load.filter(|_| self.alive && self.trouble.is_none())?;
        (load.flags & (Load::BLOCKED | Load::CANNOT_HOST) == 0).then_some(load)
    }
}

/// What mosd says to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromMosd {
    /// To a warden, host or mover: registered. `port` is the TCP port of all nodes, `cpu` what this node is taken to offer.
    Welcome {
        address: Ipv4Addr,
        port: u16,
        cpu: Cpu,
    },
    /// A channel arrived (descriptor attached).
    Channel {
        token: String,
    },
    /// To a warden: a node connection meant for it arrived (descriptor attached; its `Opening` was read and is given).
    Arrived {
        opening: crate::wire::node::Opening,
    },
    /// To a warden or host: move it and answer with `Moved { id }`.
    Move {
        id: u64,
        pid: i32,
        to: Target,
        /// While another move is under way: obey after it, or refuse.
        patient: bool,
    },
    /// To a warden: move each process that can move to a node chosen at random from these and home, other than where it is.
    Shake {
        nodes: Vec<Ipv4Addr>,
    },
    /// To a warden or host: answer with `Mine { id }`.
    ListYours {
        id: u64,
    },
    /// Answer to `Connect` (descriptor attached when `error` is `None`). `distant`: the map does not say that the network to there is
    /// fast.
    Connected {
        id: u64,
        error: Option<Unreached>,
        distant: bool,
    },
    /// Answers to tools.
    Procs {
        procs: Vec<ProcInfo>,
        /// Wardens and hosts that have not answered yet, nor ever before.
        silent: usize,
    },
    Result(Outcome),
    Status {
        me: NodeInfo,
        nodes: Vec<NodeInfo>,
        port: u16,
        version: String,
    },
    Node(Option<NodeInfo>),
    /// What was asked cannot be done; in words.
    Error(String),
    Report(Box<Report>),
    World {
        own: Vec<Nodes>,
        partners: Vec<(String, Vec<Nodes>)>,
    },
    Relation {
        /// The partner whose node it is; `None` for a node of this cluster.
        partner: Option<String>,
        /// Why processes of this node do not go there.
        forbidden: Option<String>,
    },
    /// To a warden or host: answer with `Weights { id }`.
    Weigh {
        id: u64,
    },
    /// A new file without a name in this directory (descriptor attached); `None`: there is no other directory.
    FreezeFile {
        dir: Option<PathBuf>,
    },
    /// To a host: its guest must leave for its home.
    Evacuate,
    /// What this node offers, and what all have of which it is known; how many others answer that have not been heard of yet.
    Common {
        here: Cpu,
        common: Cpu,
        unknown: u32,
    },
    /// Whether nothing is known that says that this node is to be left.
    Lasts(bool),
    /// The connection to the warden (descriptor attached), which says so when it is there.
    Fostered,
    /// Writers of a file wait, as far as that can be.
    Guarded,
    /// Somebody waits for a file.
    Wanted {
        file: FileName,
    },
    /// The contents of a file (descriptor attached), if this node has them.
    Contents {
        file: HomeFile,
    },
    /// To a warden: where a program is to start.
    StartsAt {
        id: u64,
        node: Ipv4Addr,
    },
    /// To a host: somebody has come by its door (descriptor attached).
    Enters,
    /// The text of private.conf that is in force.
    Private(String),
    /// To a host, before `Contents` without any: others have lacked them, too, so all of the file is worth fetching.
    Popular {
        file: HomeFile,
    },
    /// To a warden, from another one.
    Note(Note),
    Batch(super::batch::Answer),
    /// To a host: these trees of its guest's home node are in frozen cgroups.
    CgroupFrozen(Vec<u64>),
    /// To a host: its guest must leave even if it is stopped.
    EvacuateStopped,
}
