//! A warden's state.

use std::collections::{HashMap, HashSet, VecDeque};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Instant;

use crate::home::private::storage::Storage;
use crate::home::shake::Choices;
use crate::home::warden::bridge::Bridge;
use crate::home::warden::ledger::Ledger;
use crate::home::warden::line::Line;
use crate::home::warden::lineage::CheckpointExits;
use crate::home::warden::loading::{Detour, Loaders};
use crate::home::warden::post::Post;
use crate::home::warden::proc::Proc;
use crate::home::warden::received::Received;
use crate::home::warden::runs::Runs;
use crate::home::warden::safe::{Lease, Lender};
use crate::home::warden::sessions::Sessions;
use crate::home::warden::vacancy::Vacancy;
use crate::image::digest::Key;
use crate::image::{Area, Thread};
use crate::sys::looks::Looking;
use crate::sys::seccomp::Notification;
use crate::sys::unix::SignalFd;
use crate::syscall::usage::Whose;
use crate::wire::client::Client;
use crate::wire::control::After;
use crate::wire::cpu::Cpu;
use crate::wire::frame::FrameBuffer;
use crate::wire::shortcut;

/// A host's connection.
pub struct Ctl {
    pub stream: TcpStream,
    pub buffer: FrameBuffer,
    pub pid: i32,
}

/// A mover at work.
pub struct Mover {
    pub stream: UnixStream,
    pub buffer: FrameBuffer,
    pub child: std::process::Child,
    pub pid: i32,
    /// It has these, too.
    pub others: Vec<i32>,
    /// Until it has said what became of it: the node to which it takes the process, and the migrations before.
    pub out: Option<(Ipv4Addr, u32)>,
    /// It freezes its process, or has it go on, or takes a checkpoint.
    pub freezes: bool,
    /// It has said what became of it, and has let go of the process.
    pub done: bool,
    /// And that was what it was to do.
    pub brought: bool,
    /// On files of which its process has shared views.
    pub leases: Vec<Lease>,
    /// For its process, until that has moved in.
    pub place: Option<Vacancy>,
    /// It looks at what its process has written, while the warden stores results of calls there.
    pub _looking: Looking,
}

impl Mover {
    /// It still freezes its process, or saves it.
    pub fn is_at_it(&self) -> bool {
        self.freezes && !self.done
    }
}

/// A deputy's call that is being interrupted.
pub struct Interruption {
    /// Ends when it is over.
    pub done: UnixStream,
    /// The host that asked.
    pub ctl: u64,
    pub pid: i32,
}

/// An order to shake that is being carried out.
#[derive(Default)]
pub struct Shaking {
    pub nodes: Vec<Ipv4Addr>,
    /// Those that have not been told yet.
    pub left: Vec<i32>,
    pub choices: Choices,
}

/// A thread that makes a call which tells CPU time, under the warden's eyes.
pub struct Observed {
    pub notification: Notification,
    pub pid: i32,
    pub whose: Whose,
    pub stage: Observation,
    /// Somebody else is to trace it: it does not go on waiting under the warden's eyes.
    pub wanted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Observation {
    /// It was told to stop on its way out of the call.
    Ending,
    /// It waits in the call; inside: its entry was reported.
    Waiting { inside: bool },
    /// Its call has ended; it is stopped until all is known, or until then.
    Stopped { until: Instant },
}

/// A call that waits for its answer.
pub enum HeldCall {
    /// A mover wants process `pid`.
    Mover {
        notification: Notification,
        pid: i32,
    },
    /// Another host has not said its last word.
    Question(HostQuestion),
}

/// What a host wants to know for its guest `pid`, at the latest then.
pub struct HostQuestion {
    pub notification: Notification,
    pub pid: i32,
    pub whose: Whose,
    pub of: i32,
    pub until: Instant,
}

/// An away process that is about to execute a program, or has, which goes on where its guest is.
pub struct Succession {
    pub stage: Succeeds,
    /// The deputy's channel, and its number there.
    pub channel: OwnedFd,
    pub fd: i32,
    /// The base of its stub, and what that says when the channel is lost.
    pub base: u64,
    pub lost: String,
    /// As whom it runs: user and group.
    pub ids: (u32, u32),
    /// Tells of its end.
    pub pidfd: OwnedFd,
    /// It was at home until now.
    pub start: Option<Follower>,
    /// Its host fetches pages (`wire::ctl::FETCHES`).
    pub fetches: bool,
}

/// A program that starts on another node in the place of one that has ended.
#[derive(Clone, Copy)]
pub struct Follower {
    pub node: Ipv4Addr,
    /// How often its process has moved before, and the CPU time that it has used elsewhere.
    pub nmigs: u32,
    pub cpu_away_ns: u64,
}

/// How far that is.
pub enum Succeeds {
    /// Its program is awaited.
    Awaited,
    /// There is none: it is to be let go.
    Not,
    /// The program is there, and its loader maps its libraries.
    Loads(Detour),
    /// The program is there, and on its errand.
    Begins(Box<NewProgram>),
}

/// A new program as it was when it was stopped, and the place of the errand on which it was sent.
pub struct NewProgram {
    pub thread: Thread,
    pub areas: Vec<Area>,
    /// By which it has said that its libraries are mapped.
    pub detour: Option<Detour>,
    pub place: u64,
}

/// An order to save a process with all that it has made.
pub struct Gathering {
    pub first: i32,
    pub then: After,
    pub until: Instant,
    /// Why one of them has not come yet.
    pub lacks: Option<String>,
    /// A mover has them.
    pub are_there: bool,
}

pub struct Warden {
    pub tree: u64,
    pub filters: u32,
    pub listener: Received,
    pub client: Option<Client>,
    pub retry_at: Instant,
    pub me: Ipv4Addr,
    /// What this node is taken to offer.
    pub cpu: Cpu,
    /// What the first program is to see at most.
    pub portable: Option<Cpu>,
    pub procs: HashMap<i32, Proc>,
    pub ctls: HashMap<u64, Ctl>,
    pub shaking: Shaking,
    /// Those that wait to leave home.
    pub departures: VecDeque<i32>,
    pub movers: HashMap<u64, Mover>,
    /// Moves home that wait for the mover that has the process.
    pub returning: Vec<(i32, OwnedFd)>,
    pub interruptions: HashMap<u64, Interruption>,
    pub next: u64,
    pub watch_at: Instant,
    /// When it is next seen to that copies of away processes' memory take none from others.
    pub copies_at: Instant,
    /// Before then its processes are not weighed again.
    pub weighs_at: Instant,
    /// Somebody wants a lease back.
    pub wanted: SignalFd,
    /// CPU time used elsewhere; and the processes that it is about, to see their end.
    pub ledger: Ledger,
    pub pidfds: HashMap<i32, OwnedFd>,
    /// Threads whose calls tell CPU time and are observed, those that wait, and those in native waits for children.
    pub observed: HashMap<i32, Observed>,
    pub held: Vec<HeldCall>,
    pub waiters: HashSet<i32>,
    pub sessions: Sessions,
    pub signals: SignalFd,
    pub lender: Lender,
    /// Closed when the first program has been executed.
    pub launch: Option<UnixStream>,
    /// mosrun waits for leave to become its program.
    pub launch_waits: bool,
    pub root: i32,
    /// Pipes and sockets that the tree has from outside.
    pub inherited: Vec<String>,
    /// Its private files (`mosrun -X`).
    pub private: Option<Arc<Storage>>,
    /// What its programs use, if each of them may start elsewhere.
    pub runs: Option<Runs>,
    pub line: Line,
    pub checkpoint_exits: CheckpointExits,
    /// It was put on a node, and is to stay there.
    pub has_stations: bool,
    /// By their processes.
    pub successions: HashMap<i32, Succession>,
    pub loaders: Loaders,
    /// Where programs can begin without a mover.
    pub vacancies: Vec<Vacancy>,
    /// For digests of the pages of those that move in.
    pub key: Key,
    pub post: Post,
    /// By their processes and shortcuts.
    pub bridges: HashMap<(i32, shortcut::Key), Bridge>,
    /// Processes that are being saved together.
    pub gathering: Option<Gathering>,
}

/// What the guard keeps for its wardens.
pub struct Guarded {
    pub lender: Lender,
    pub sessions: Sessions,
    pub private: Option<Arc<Storage>>,
}
