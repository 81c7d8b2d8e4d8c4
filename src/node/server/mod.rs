//! The event loop. It owns the subsystems, passes events to them and performs the actions that they
//! return. It makes no decisions, and stores nothing across a restart.
//!
//! Messages are sent in the order returned. A failed send disconnects the client at once, and
//! every subsystem that stores client IDs is notified.

mod admin;
mod local;
mod remote;

use std::io;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use crate::gossip::Note;
use crate::node::batch;
use crate::node::clients::{ClientId, Clients, Message};
use crate::node::cluster::{Cluster, Context, Rejoin, Settings, queue_view};
use crate::node::daemon::{self, Lock, Options, Shutdown, Step};
use crate::node::diagnosis::Diagnoses;
use crate::node::events::EventLog;
use crate::node::files::{FileCache, Leases};
use crate::node::freezer::{self, Freezer};
use crate::node::monitor::Monitor;
use crate::node::net::{self, Links, Net, Requester};
use crate::node::policy::Policy;
use crate::node::queue::Queue;
use crate::node::requests::{Listing, Purpose, Requests};
use crate::node::routing::Routes;
use crate::node::sched::{self, Action, Scheduler};
use crate::sys::abilities::{self, Presence};
use crate::sys::ids::Pid;
use crate::sys::probe;
use crate::sys::unix::{self, SIGCHLD, SIGHUP, SIGINT, SIGTERM, SIGUSR1, SignalFd};
use crate::wire::codec;
use crate::wire::load::Load;
use crate::wire::release::Release;

/// A connection that could not be accepted for lack of fds causes no further event.
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

const LISTENER: Token = Token(0);
const CONTROL: Token = Token(1);
const GOSSIP: Token = Token(2);
const SIGNALS: Token = Token(3);
const LEASES: Token = Token(4);
const LINKS: Token = Token(5);
const QUEUE: Token = Token(9);

pub struct Server {
    poll: Poll,
    signals: SignalFd,
    next_accept: Instant,
    lends_device: bool,
    clients: Clients,
    net: Net,
    cluster: Cluster,
    routes: Routes,
    requests: Requests,
    policy: Policy,
    sched: Scheduler,
    cache: FileCache,
    leases: Leases,
    freezer: Freezer,
    diagnoses: Diagnoses,
    batch: batch::Placements,
    queue: Queue,
    monitor: Monitor,
    events: EventLog,
    rejoin: Rejoin,
    shutdown: Shutdown,
}

/// Set for a mosd that is started with its signals ignored, and must leave them so.
pub(crate) const IGNORE_SIGNALS: &str = "MOS_IGNORE_SIGNALS";

fn handled_signals() -> &'static [i32] {
    match std::env::var_os(IGNORE_SIGNALS) {
        Some(_) => &[SIGCHLD],
        None => &[SIGCHLD, SIGHUP, SIGINT, SIGTERM, SIGUSR1],
    }
}

/// Binds the ports and sockets. An error is a message for the user.
pub fn start(settings: Settings, options: &Options, lock: &Lock) -> Result<Server, String> {
    let cannot = |error: io::Error| format!("cannot start: {error}");
    let poll = Poll::new().map_err(cannot)?;
    let registry = poll.registry().try_clone().map_err(cannot)?;
    let links = Links::new(settings.config(), (registry, LINKS));
    let net = Net::new(settings.config(), links.clone())?;
    let cluster = Cluster::new(settings, links)?;
    let config = cluster.config();
    daemon::create_default_directories(config);
    let clients = Clients::new(daemon::public_socket(&config.paths.socket())?);
    unix::raise_file_limit().map_err(cannot)?;
    // The wardens that mosd starts must not be reparented to another process.
    unix::become_subreaper().map_err(cannot)?;
    let mut server = Server {
        poll,
        signals: SignalFd::new(handled_signals()).map_err(cannot)?,
        next_accept: Instant::now(),
        lends_device: options.lends_device,
        routes: Routes::new(),
        requests: Requests::default(),
        policy: Policy::new(),
        cache: FileCache::new(&config.paths),
        leases: Leases::default(),
        freezer: Freezer::new(Instant::now()),
        diagnoses: Diagnoses::default(),
        batch: batch::Placements::default(),
        queue: Queue::new(&config.paths)?,
        monitor: Monitor::new(),
        events: EventLog::new(&config.paths),
        sched: Scheduler::new(config, options, lock.is_restart()),
        rejoin: Rejoin::default(),
        shutdown: Shutdown::default(),
        clients,
        net,
        cluster,
    };
    server.register().map_err(cannot)?;
    server.rebind();
    Ok(server)
}

impl Server {
    fn register(&mut self) -> io::Result<()> {
        let registry = self.poll.registry();
        self.net.register((registry, LISTENER))?;
        self.clients.register(registry, CONTROL)?;
        self.cluster.membership_mut().register((registry, GOSSIP))?;
        let add = |fd, token| registry.register(&mut SourceFd(&fd), token, Interest::READABLE);
        add(self.queue.as_raw_fd(), QUEUE)?;
        add(self.signals.as_raw_fd(), SIGNALS)
    }

    /// Runs until a signal ends mosd. Fails only if polling does.
    pub fn serve(&mut self, _lock: Lock) -> Result<(), String> {
        for one in abilities::all() {
            if one.state != Presence::Here {
                let (name, found) = (one.name, &one.found);
                log::info!("{name}: {found}: {} (fix: {})", one.without, one.how);
            }
        }
        log::info!(
            "mos {} started: node {} listening on TCP {}, UDP {}",
            env!("CARGO_PKG_VERSION"),
            self.cluster.config().address,
            self.cluster.config().ports.tcp,
            self.cluster.config().ports.udp
        );
        let mut events = Events::with_capacity(256);
        loop {
            // Before any event: until its first tick, the node would report no CPUs and no memory.
            self.tick(Instant::now());
            match self
                .poll
                .poll(&mut events, Some(self.timeout(Instant::now())))
            {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(format!("cannot wait for events: {error}")),
                Ok(()) => {}
            }
            let mut is_interrupted = false;
            for event in &events {
                match event.token() {
                    SIGNALS => is_interrupted |= self.handle_signals(),
                    LISTENER => self.accept_nodes(),
                    CONTROL => self.accept_clients(),
                    GOSSIP => self.receive_gossip(),
                    LINKS => self.receive_from_links(),
                    QUEUE => self.queue.wake(),
                    LEASES => {
                        let requests = self.leases.break_requests();
                        self.send_all(requests);
                    }
                    // At most one of these knows the token.
                    token => {
                        self.client_ready(ClientId(token.0));
                        self.incoming_ready(token);
                        self.cluster.reachability_mut().on_readable(token);
                        self.outgoing_ready(token);
                    }
                }
            }
            for client in self.clients.take_backlog() {
                self.client_ready(client);
            }
            match self.shutdown.step(Instant::now()) {
                Step::Continue if !is_interrupted => {}
                Step::Evacuate if !is_interrupted => self.evacuate(),
                _ => {
                    let paths = &self.cluster.config().paths;
                    let _ = std::fs::remove_file(paths.socket());
                    self.cluster.modes().save_on_exit(&paths.state());
                    return Ok(());
                }
            }
        }
    }

    /// Returns whether mosd must exit at once.
    fn handle_signals(&mut self) -> bool {
        let mut exit = false;
        while let Some(signal) = self.signals.take() {
            match signal {
                SIGCHLD => {
                    while let Ok(Some((pid, ended))) = unix::reap(-1, false) {
                        self.events.on_child_exit(&self.cluster, Pid(pid), ended);
                        self.policy.on_child_exit(Pid(pid));
                        self.shutdown.on_child_exit(Pid(pid));
                        self.rejoin.on_child_exit(Pid(pid), ended, Instant::now());
                    }
                }
                SIGUSR1 => self.shutdown.on_announcement(),
                SIGHUP => self.cluster.settings_mut().check_now(),
                _ => {
                    log::info!("exiting on signal {signal}");
                    self.shutdown.on_sigterm(Instant::now());
                    exit |= signal == SIGINT;
                }
            }
        }
        exit
    }

    fn timeout(&self, now: Instant) -> Duration {
        if self.clients.has_backlog() {
            return Duration::ZERO;
        }
        let deadlines = [
            self.net.next_deadline(),
            self.routes.next_deadline(),
            self.requests.next_deadline(),
            self.queue.next_deadline(),
            self.monitor.next_deadline(now),
            self.shutdown.next_deadline(now),
            Some(self.cluster.next_deadline()),
            Some(self.freezer.next_deadline()),
            Some(self.policy.next_deadline()),
            Some(self.sched.next_deadline()),
        ];
        let deadlines = deadlines.into_iter().flatten();
        let next = deadlines.fold(self.next_accept, Instant::min);
        // Rounded up, because the poll timeout is in milliseconds.
        next.saturating_duration_since(now) + Duration::from_millis(1)
    }

    fn tick(&mut self, now: Instant) {
        if now >= self.cluster.membership().next_deadline() {
            self.sched.sample_machine();
            let load = self.advertised_load();
            self.cluster.membership_mut().tick(load, now);
            // The last event may have left datagrams unread.
            self.receive_gossip();
        }
        if let Some(node) = self.cluster.next_probe(self.net.is_probing(), now) {
            self.connect(Requester::Probe, node, (0, Release::This));
        }
        self.schedule(|sched, cx| sched.tick(cx, now));
        self.with_freezer(|freezer, cx| freezer.tick(cx, now));
        if self.queue.next_deadline().is_some_and(|at| at <= now) {
            let load = self.advertised_load();
            let mut view = queue_view(&self.cluster, &self.net, load, now);
            view.charge_links(self.sched.links());
            self.queue.turn(self.cluster.config(), &view, now);
            if self.queue.begin_sample(now) {
                self.request(|requests, cx| requests.list_for_monitors(cx.clients));
            }
        }
        if now >= self.next_accept {
            self.next_accept = now + ACCEPT_RETRY;
            self.accept_nodes();
            self.receive_from_links();
            self.accept_clients();
        }
        self.leases.expire(now);
        self.cache.tick(self.sched.memory_mb(), now);
        self.routes.expire(now);
        self.expire_connections(now);
        self.request(|requests, _| requests.expire(now));
        for listing in self.requests.finished(now) {
            self.on_listing(listing);
        }
        self.monitor.flush(now);
        self.rejoin.tick(&self.cluster, now);
        let (cluster, clients) = (&self.cluster, &self.clients);
        self.events.tick(Context { cluster, clients }, now);
        if self.cluster.settings_mut().begin_check(now) {
            self.check_config();
        }
        if now >= self.policy.next_deadline() {
            self.enforce_policy(now);
        }
    }

    fn advertised_load(&mut self) -> Load {
        let mut load = self.with_sched(|sched, cx| sched.advertised_load(cx));
        load.flags |= batch::load_flags(self.cluster.config().batch) | self.queue.load_flags();
        load.flags |= net::load_flags(&self.cluster.config().security) | Load::SENDS_SUMMARY;
        if !probe::missing().is_empty() {
            load.flags |= Load::CANNOT_HOST;
        }
        load
    }

    fn receive_gossip(&mut self) {
        let now = Instant::now();
        for note in self.cluster.membership_mut().receive(now) {
            self.on_note(&note, now);
        }
        for node in self.cluster.membership_mut().take_risen() {
            self.schedule(|sched, cx| sched.on_node_up(cx.cluster, node, now));
        }
    }

    fn on_note(&mut self, note: &Note, now: Instant) {
        self.schedule(|sched, cx| sched.on_note(cx, note, now));
        self.with_freezer(|freezer, cx| freezer.on_note(cx, note, now));
    }

    fn enforce_policy(&mut self, now: Instant) {
        let off = self.cluster.modes().off;
        self.cluster.membership_mut().set_off(off, now);
        let evictions = self.with_policy(|policy, cx| policy.begin_pass(cx, now));
        self.send_all(evictions);
        if self.with_policy(Policy::begin_scan) {
            self.request(|requests, cx| requests.scan(cx.clients, now));
        }
        if self.sched.has_recovered() {
            self.finish_waiters();
        }
        self.policy.end_pass(now);
    }

    fn finish_waiters(&mut self) {
        let (replies, is_settled) = self.with_policy(Policy::finish_waiters);
        self.send_all(replies);
        if is_settled {
            self.cluster.settings_mut().drop_previous();
        }
    }

    fn on_listing(&mut self, listing: Listing) {
        let (cluster, clients) = (&self.cluster, &self.clients);
        let cx = Context { cluster, clients };
        match listing.purpose() {
            Purpose::List => self.send(listing.into_reply(cluster, clients)),
            Purpose::Monitor => {
                self.queue
                    .on_listing(listing.processes().map(|it| it.1), |node| {
                        cluster.primary_address(node)
                    });
                self.monitor
                    .on_listing(cluster, &listing, self.events.summary());
            }
            Purpose::Move { .. } => {
                let (messages, freezes) = self.requests.relay(cx, &listing);
                if freezes {
                    self.sched.on_manual_freeze();
                }
                self.send_all(messages);
            }
            Purpose::Scan => {
                let messages = self.policy.on_scan(cx, &listing);
                self.send_all(messages);
                if self.sched.has_recovered() {
                    self.finish_waiters();
                    for request in self.policy.take_report_requests() {
                        // The last load report may be older than the configuration.
                        let speed = self.advertised_load().speed;
                        let batch = self.events.batch_counts();
                        let reply = self.with_policy(|it, cx| request.answer(it, cx, speed, batch));
                        self.send_all(reply);
                    }
                }
            }
        }
    }

    fn with_policy<T>(&mut self, call: impl FnOnce(&mut Policy, Context) -> T) -> T {
        let (cluster, clients) = (&self.cluster, &self.clients);
        call(&mut self.policy, Context { cluster, clients })
    }

    fn with_sched<T>(&mut self, call: impl FnOnce(&mut Scheduler, sched::Context) -> T) -> T {
        let cx = sched::Context {
            cluster: &self.cluster,
            clients: &self.clients,
            policy: &self.policy,
        };
        call(&mut self.sched, cx)
    }

    /// Calls the scheduler and performs its actions.
    fn schedule(&mut self, call: impl FnOnce(&mut Scheduler, sched::Context) -> Vec<Action>) {
        for action in self.with_sched(call) {
            let (node, note) = match action {
                Action::Send(message) => {
                    self.send(message);
                    continue;
                }
                Action::Gossip(node, note) => (node, codec::encode(&note)),
                Action::Hub(node, note) => (node, note.encode()),
                Action::Note(node, note) => (node, note.encode()),
            };
            (self.cluster.membership_mut()).send_note(node, note, Instant::now());
        }
    }

    fn with_freezer(&mut self, call: impl FnOnce(&mut Freezer, Context) -> Vec<freezer::Action>) {
        let (cluster, clients) = (&self.cluster, &self.clients);
        for action in call(&mut self.freezer, Context { cluster, clients }) {
            match action {
                freezer::Action::Send(message) => self.send(message),
                freezer::Action::Gossip(node, note) => {
                    let membership = self.cluster.membership_mut();
                    membership.send_note(node, note, Instant::now());
                }
            }
        }
    }

    /// Calls the request tracker and sends its messages.
    fn request(&mut self, call: impl FnOnce(&mut Requests, Context) -> Vec<Message>) {
        let (cluster, clients) = (&self.cluster, &self.clients);
        let messages = call(&mut self.requests, Context { cluster, clients });
        self.send_all(messages);
    }

    fn send(&mut self, message: Message) {
        if let Err(client) = self.clients.send(message) {
            self.disconnect(client);
        }
    }

    fn send_all(&mut self, messages: impl IntoIterator<Item = Message>) {
        messages.into_iter().for_each(|message| self.send(message));
    }

    fn disconnect(&mut self, id: ClientId) {
        let Some(client) = self.clients.remove(id, self.poll.registry()) else {
            return;
        };
        self.routes.on_disconnect(id);
        self.policy
            .on_disconnect(self.cluster.config(), id, client.role());
        self.leases.on_disconnect(id);
        self.sched.on_disconnect(id, client.role());
        self.net.on_disconnect(id);
        self.request(|requests, _| requests.on_disconnect(id));
    }
}
