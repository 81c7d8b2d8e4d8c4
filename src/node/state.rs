//! What mosd holds.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::Ipv4Addr;
use std::time::Instant;

use mio::Poll;
use mio::net::{TcpListener, TcpStream, UnixListener};

use super::addresses::Sockets;
use super::admission::Recent;
use super::channels::Channels;
use super::hall::Impatient;
use super::incoming::Incoming;
use super::measure::Meter;
use super::modes::Modes;
use super::neighbours::Neighbours;
use super::outgoing::Dialing;
use super::profiles::Profiles;
use super::questions::Questions;
use super::queue::Queue;
use super::shelf::Shelf;
use crate::balance::{Balancer, Bound, Freezer, Process, Site};
use crate::config::{Config, Fingerprint};
use crate::event::local::LocalConn;
use crate::sys::socket::Peer;
use crate::sys::unix::SignalFd;
use crate::wire::channel::Token as Door;
use crate::wire::control::{Forecast, Starter, Weighed};
use crate::wire::cpu::Cpu;
use crate::wire::frame::FrameBuffer;
use crate::wire::release::Release;
use crate::wire::unreached::Unreached;

/// Processes are being weighed.
pub struct Weighing {
    pub id: u64,
    pub missing: HashSet<usize>,
    pub procs: Vec<(usize, Weighed)>,
    pub until: Instant,
}

/// What mosd keeps for its policy.
pub struct Balancing {
    /// Processes are moved without order.
    pub moves: bool,
    pub balancer: Balancer,
    pub starts: Starts,
    pub profiles: Profiles,
    pub begun: Newcomers,
    pub started: Instant,
    /// From then on all that runs here is known.
    pub known_from: Instant,
    pub next: Instant,
    pub last: u64,
    pub weighing: Option<Weighing>,
    /// What the last weighing found, with the owners.
    pub weighed: Vec<(usize, Weighed)>,
    /// As they were last weighed, with their owners.
    pub processes: HashMap<u64, (usize, Process)>,
    /// Orders under way, and whose they are about.
    pub orders: HashMap<u64, u64>,
}

/// Who computes here and was not weighed yet: short programs never are.
#[derive(Default)]
pub struct Newcomers {
    /// Processes of this node, with their wardens, and since when.
    pub own: HashMap<i32, (usize, Instant)>,
    /// The hosts of guests.
    pub hosts: HashSet<usize>,
    /// Wardens that have asked where a program is to begin.
    pub wardens: HashSet<usize>,
    /// Processes of this node whose programs began at others, and where.
    pub away: HashMap<i32, Ipv4Addr>,
}

/// A program of a tree that spreads.
#[derive(Clone, Copy, Debug)]
pub struct Beginning {
    /// The warden's number of it.
    pub id: u64,
    pub pid: i32,
    pub forecast: Forecast,
}

/// A program that waits for the node where it is to start.
#[derive(Debug)]
pub struct Start {
    pub asker: usize,
    pub memory: u32,
    pub bound: Bound,
    pub wait: bool,
    /// Others are to know that it will be there soon.
    pub starts: Starter,
    pub beginning: Option<Beginning>,
    pub view: Vec<Site>,
    pub questions: u32,
    pub awaits: Awaits,
}

/// What such a program waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaits {
    /// Those before it.
    Turn,
    /// That of a node, which was asked then.
    Answer(Ipv4Addr, Instant),
    /// No node has enough.
    Memory,
}

/// All programs that wait for that.
#[derive(Default)]
pub struct Starts {
    pub last: u64,
    /// In the order in which they have come.
    pub waiting: BTreeMap<u64, Start>,
    /// When one gets its turn although no answer has come.
    pub next_turn: Option<Instant>,
}

/// Who a client is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Tool,
    Warden { tree: u64 },
    Host { home: Ipv4Addr },
    Mover,
}

/// A connection at the control socket.
pub struct LocalClient {
    pub conn: LocalConn,
    /// Its first message has come.
    pub greeted: bool,
    pub peer: Peer,
    /// Its pid namespace, if that is not ours.
    pub nested: OnceCell<Option<String>>,
    pub role: Role,
}

/// What mosd keeps for freezing.
#[derive(Default)]
pub struct Freezing {
    pub freezer: Freezer,
    /// Orders under way, and whose they are about.
    pub orders: HashMap<u64, u64>,
    /// Somebody has had a process frozen by order.
    pub ordered: bool,
    /// Frozen processes, for whatever reason, when they were last counted.
    pub count: usize,
    /// Those of them that the policy has frozen, and that wait until there is room.
    pub waiting: usize,
}

/// What is known of processors.
pub struct Processors {
    pub own: Cpu,
    pub known: HashMap<Ipv4Addr, (Cpu, Instant)>,
    pub asked: HashMap<Ipv4Addr, Instant>,
}

/// What the last attempts to connect have come to.
pub struct Reach {
    pub last: HashMap<Ipv4Addr, (Instant, Option<Unreached>)>,
    /// What others say of their attempts to connect to this node, where they could not.
    pub inward: HashMap<Ipv4Addr, Unreached>,
    pub asked: Option<Probed>,
    /// To be tried next.
    pub wanted: Option<Ipv4Addr>,
    pub next: Instant,
}

/// A node that is to say whether it can reach this one.
pub struct Probed {
    pub node: Ipv4Addr,
    pub token: usize,
    pub stream: TcpStream,
    pub answer: FrameBuffer,
    pub until: Instant,
}

/// Who wants to know what this node tells of itself.
pub enum Inquirer {
    Tool(usize),
    Node(TcpStream, Ipv4Addr, Release),
}

/// Which processes one waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    None,
    /// Those that are where they must not be.
    Misplaced,
    All,
}

/// Someone who waits until guests have left and processes of this node are home.
pub struct Waiter {
    pub asker: usize,
    pub guests: Which,
    pub own: Which,
    /// The number of the last look when it began: only later ones count.
    pub since: u64,
    pub own_settled: bool,
}

/// What mosd holds of its configuration, of what runs where, and of who waits until that is as it should be.
pub struct Policy {
    pub modes: Modes,
    /// Configurations that were replaced while processes were still with nodes that only they know.
    pub former: Vec<Config>,
    pub fingerprint: Fingerprint,
    pub config_at: Instant,
    /// A map is not needed: without one this node is alone.
    pub await_map: bool,
    /// What is wrong with the files now.
    pub complaint: Option<String>,
    /// Hosts that were started and have not registered yet: their pids, and the homes of their guests.
    pub arriving: HashMap<i32, Ipv4Addr>,
    /// Those who wait for a report.
    pub askers: Vec<Inquirer>,
    pub recent: Recent,
    pub waits: Vec<Waiter>,
    pub at: Instant,
    pub looks: u64,
    pub looking: bool,
    /// The first look that counts after the last change.
    pub unsettled_until: u64,
    /// What the last look has found.
    pub found: Census,
    /// CPU time of the processes that run here, and when it was read.
    pub cpu: HashMap<i32, (u64, Instant)>,
}

/// The processes of the last look.
#[derive(Default)]
pub struct Census {
    pub local: u32,
    pub away: u32,
    pub frozen: u32,
    /// Of guests: the client that is its host, and its pid here.
    pub guests: Vec<(usize, i32)>,
    pub local_work: bool,
    /// Some are where they must not be, or on their way.
    pub misplaced: bool,
    /// Some are away, or on their way.
    pub abroad: bool,
}

/// All of a running mosd.
pub struct Server {
    pub lends_device: bool,
    pub poll: Poll,
    pub config: Config,
    pub clients: HashMap<usize, LocalClient>,
    pub incoming: HashMap<usize, Incoming>,
    pub outgoing: HashMap<usize, Dialing>,
    pub channels: Channels<TcpStream>,
    pub questions: Questions,
    pub queue: Queue,
    pub policy: Policy,
    /// Clients whose last turn of reading left something unread.
    pub unread: Vec<usize>,
    pub neighbours: Neighbours,
    pub meter: Meter,
    pub processors: Processors,
    pub reach: Reach,
    /// Local processes of releases that are not served.
    pub unlike: HashSet<i32>,
    pub balancing: Balancing,
    pub freezing: Freezing,
    pub impatient: Impatient,
    pub shelf: Shelf,
    pub batch: super::batch::Placements,
    /// Processes that have mailboxes, and their wardens.
    pub mailboxes: HashMap<i32, usize>,
    /// Doors of the mailboxes that are here, and their hosts.
    pub doors: HashMap<Door, usize>,
    pub next_accept: Instant,
    pub last_token: usize,
    pub listeners: Sockets<TcpListener>,
    pub control: UnixListener,
    pub signals: SignalFd,
}
