//! The cluster-wide queue in mosd. Every node is the home of its own jobs, and the live node with
//! the lowest address also runs the manager. See `docs/internals/queue.md`.

mod clients;
mod connection;
mod home;
mod jobs;
mod managing;
mod settings;
mod store;
mod unfit;
mod uplink;
mod users;
mod view;

use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, RawFd};
use std::time::{Duration, Instant};

use mio::net::TcpStream;

use super::daemon;
use crate::config::{BatchConf, Config, Paths};
use crate::wire::control::{Place, ProcInfo};
use crate::wire::load::Load;
use crate::wire::queue::ext::{SUPPORTS_EXTENSIONS, gpu_flags};
use crate::wire::queue::history::History;
use clients::Clients;
use connection::Poller;
use home::{Context, Home};
use jobs::LocalJobs;
use managing::Managing;
use settings::Settings;
use store::Store;
pub use unfit::unfit_nodes;
use uplink::Uplink;
pub use view::{Route, View};

/// How often the cluster is examined while there are jobs.
const TICK: Duration = Duration::from_millis(250);
/// How long gossip may take to find the live nodes.
const DISCOVERY: Duration = Duration::from_secs(5);

enum Role {
    /// It is not known yet which nodes are live.
    Undecided,
    Manager(Box<Managing>),
    Member(Uplink),
}

pub struct Queue {
    poller: Poller,
    settings: Settings,
    home: Home,
    role: Role,
    gpus: usize,
    /// A listing of the processes has been requested.
    is_sampling: bool,
    /// Connections from homes that have arrived since the last turn.
    joining: Vec<(Ipv4Addr, TcpStream)>,
    next_turn: Option<Instant>,
    /// `None` once the live nodes are known.
    discovery_ends: Option<Instant>,
}

impl Queue {
    /// Creates the queue socket, and recovers the jobs of the previous mosd.
    pub fn new(paths: &Paths) -> Result<Queue, String> {
        let cannot = |error| format!("cannot start the queue: {error}");
        let listener = daemon::public_socket(&paths.queue_socket())?;
        let mut poller = Poller::new().map_err(cannot)?;
        let clients = Clients::new(listener, &mut poller).map_err(cannot)?;
        let jobs = LocalJobs::recover(
            Store::new(paths.var().join("queue")),
            History::of(paths),
            &mut poller,
        );
        let now = Instant::now();
        Ok(Queue {
            poller,
            settings: Settings::default(),
            home: Home::new(clients, jobs),
            role: Role::Undecided,
            gpus: count_gpus(paths),
            is_sampling: false,
            joining: Vec::new(),
            next_turn: Some(now),
            discovery_ends: Some(now + DISCOVERY),
        })
    }

    /// Call this when the queue's descriptor is readable.
    pub fn wake(&mut self) {
        self.next_turn = Some(Instant::now());
    }

    /// Whether the caller must list this home's processes now, for [`Queue::on_listing`].
    pub fn begin_sample(&mut self, now: Instant) -> bool {
        let begins = !self.is_sampling && self.home.jobs().begin_sample(now);
        self.is_sampling |= begins;
        begins
    }

    /// `name` gives the address by which a node identifies itself.
    pub fn on_listing<'a>(
        &mut self,
        processes: impl Iterator<Item = &'a ProcInfo>,
        name: impl Fn(Ipv4Addr) -> Ipv4Addr,
    ) {
        if !std::mem::take(&mut self.is_sampling) {
            return;
        }
        let named = processes.cloned().map(|mut info| {
            if let Place::Away(node) = &mut info.place {
                *node = name(*node);
            }
            (info.pid, info)
        });
        self.home.jobs().on_listing(&named.collect());
    }

    /// Call this when a process of this home has lost its node.
    pub fn on_loss(&mut self, uid: u32, pid: i32) {
        self.home.jobs().on_loss(uid, pid);
    }

    /// Call this when the configuration has changed. Gossip may then have forgotten the live nodes.
    pub fn reconfigure(&mut self, paths: &Paths) {
        self.gpus = count_gpus(paths);
        self.wake();
        self.discovery_ends = Some(Instant::now() + DISCOVERY);
    }

    /// Replaces the connections to other nodes, which would otherwise last as long as mosd.
    pub fn reconnect(&mut self) {
        self.role = Role::Undecided;
        self.wake();
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.next_turn
    }

    /// The queue's flags in this node's load report.
    pub fn load_flags(&self) -> u16 {
        let flags = Load::SUPPORTS_QUEUE | SUPPORTS_EXTENSIONS | gpu_flags(self.gpus);
        match self.home.has_queued_jobs() {
            true => flags | Load::HAS_QUEUED_JOBS,
            false => flags,
        }
    }

    /// Takes the connection of a home that regards this node as the manager.
    pub fn join(&mut self, home: Ipv4Addr, stream: TcpStream) {
        self.joining.push((home, stream));
        self.wake();
    }

    /// Serves what is ready. Call this at [`Queue::next_deadline`].
    pub fn turn(&mut self, config: &Config, view: &View, now: Instant) {
        self.home.accept(&mut self.poller);
        let ready = self.poller.ready();
        if self.settings.refresh(&config.paths)
            && let Role::Manager(managing) = &mut self.role
        {
            managing.configure(&self.settings);
        }
        self.elect(view, now);
        let (home, poller) = (&mut self.home, &mut self.poller);
        let cx = Context {
            paths: &config.paths,
            view,
            settings: &self.settings,
        };
        // Exits come first, so that replies reflect them.
        ready.iter().for_each(|token| home.jobs().ready(*token));
        home.jobs().check_endings(now);
        for token in &ready {
            home.ready(*token, cx, poller);
        }
        let trouble = match &self.role {
            Role::Member(uplink) => uplink.last_error(),
            _ => "not all nodes have reported their jobs",
        };
        home.check_timeout(now, trouble, poller);
        // Events are edge-triggered, so turns are repeated until one finds none.
        let mut repeat = !ready.is_empty();
        let mut is_idle = !home.needs_manager() && !home.jobs().has_timers();
        let joining = std::mem::take(&mut self.joining);
        match &mut self.role {
            Role::Undecided => drop(home.take_messages()),
            Role::Member(uplink) => uplink.exchange(home, config, poller, now),
            Role::Manager(managing) => {
                for (other, stream) in joining {
                    if let Err(error) = managing.add(other, stream, poller) {
                        log::warn!("queue: cannot serve {other}: {error}");
                    }
                }
                repeat |= managing.exchange(home, view, &ready, poller);
                is_idle &= managing.is_idle();
            }
        }
        home.answer_jobs();
        if ready.is_empty() {
            home.answer_waiters();
        }
        self.next_turn = match repeat {
            true => Some(now),
            false => (!is_idle).then_some(now + TICK),
        };
    }

    fn elect(&mut self, view: &View, now: Instant) {
        self.discovery_ends
            .take_if(|end| view.is_complete || now >= *end);
        let is_known = self.discovery_ends.is_none();
        self.role = match (&self.role, view.manager) {
            (Role::Member(uplink), Some(route)) if uplink.route() == route => return,
            (_, Some(route)) => Role::Member(Uplink::new(route, view.links.clone(), now)),
            (_, None) if !is_known => Role::Undecided,
            (Role::Manager(managing), None) if managing.address() == view.address => return,
            (_, None) => Role::Manager(Box::new(Managing::new(
                view,
                &self.settings,
                &mut self.home,
            ))),
        };
        self.home.manager_lost();
    }
}

fn count_gpus(paths: &Paths) -> usize {
    BatchConf::read_resources(&paths.batch()).map_or(0, |it| it.gpus().names.len())
}

impl AsRawFd for Queue {
    fn as_raw_fd(&self) -> RawFd {
        self.poller.as_raw_fd()
    }
}
