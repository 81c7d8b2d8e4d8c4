//! The loop of mosd.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use mio::net::{TcpListener, TcpStream, UnixStream};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use super::Options;
use super::addresses::{self, Sockets};
use super::channels::Channels;
use super::daemon::{self, Lock};
use super::hall::Impatient;
use super::measure::Meter;
use super::neighbours::Neighbours;
use super::questions::Questions;
use super::queue::Queue;
use super::queue_events;
use super::shelf::Shelf;
use super::state::{Balancing, Freezing, Policy, Processors, Reach, Server};
use crate::config::Config;
use crate::event::local::Turn;
use crate::sys::abilities::{self, Presence};
use crate::sys::unix::{self, SIGCHLD, SIGHUP, SIGINT, SIGTERM, SignalFd};
use crate::wire::auth::AuthError;
use crate::wire::control::NodeInfo;
use crate::wire::unreached::{Unreached, Why};

/// How often connections are looked for that could not be accepted before.
const ACCEPT_AGAIN: Duration = Duration::from_secs(1);

const LISTENER: usize = 0;
const CONTROL: usize = 1;
const GOSSIP: usize = 2;
const SIGNALS: usize = 3;
/// Somebody waits for a file that has been lent.
pub(super) const HALL: usize = 4;
const QUEUE: usize = 9;
const FIRST_FREE: usize = 16;

impl Server {
    /// Takes the ports and the control socket, the lock being held.
    ///
    /// # Errors
    ///
    /// In words, naming what cannot be had.
    pub fn new(
        config: Config,
        policy: Policy,
        options: &Options,
        lock: &Lock,
    ) -> Result<Server, String> {
        let listeners = listen_tcp(&config)?;
        let neighbours = Neighbours::new(&config, Instant::now())
            .map_err(|error| cannot_listen_udp(&config, &error))?;
        let control = daemon::public_socket(&config.paths.socket())?;
        let prepared = || -> io::Result<(Poll, SignalFd)> {
            unix::raise_file_limit()?;
            // The wardens that it starts are to be nobody else's children.
            unix::become_subreaper()?;
            Ok((
                Poll::new()?,
                SignalFd::new(&[SIGCHLD, SIGHUP, SIGINT, SIGTERM])?,
            ))
        };
        let (poll, signals) = prepared().map_err(|error| format!("cannot start: {error}"))?;
        let mut server = Server {
            poll,
            neighbours,
            lends_device: options.lends_device,
            meter: Meter::new(config.speed, options.cpus, options.memory),
            processors: Processors::new(&config),
            reach: Reach::new(Instant::now()),
            unlike: HashSet::new(),
            queue: Queue::new(&config.paths)?,
            freezing: Freezing::default(),
            impatient: Impatient::default(),
            shelf: Shelf::default(),
            batch: Default::default(),
            mailboxes: HashMap::new(),
            doors: HashMap::new(),
            balancing: Balancing::new(options.balance, lock.former, Instant::now()),
            config,
            clients: HashMap::new(),
            incoming: HashMap::new(),
            outgoing: HashMap::new(),
            channels: Channels::new(),
            questions: Questions::default(),
            policy,
            unread: Vec::new(),
            next_accept: Instant::now(),
            last_token: FIRST_FREE,
            listeners,
            control,
            signals,
        };
        server
            .register()
            .map_err(|error| format!("cannot start: {error}"))?;
        server.follow_addresses();
        Ok(server)
    }

    fn register(&mut self) -> io::Result<()> {
        let registry = self.poll.registry();
        self.listeners.register((registry, Token(LISTENER)))?;
        registry.register(&mut self.control, Token(CONTROL), Interest::READABLE)?;
        self.neighbours.register((registry, Token(GOSSIP)))?;
        let queue = std::os::fd::AsRawFd::as_raw_fd(&self.queue);
        registry.register(&mut SourceFd(&queue), Token(QUEUE), Interest::READABLE)?;
        let fd = std::os::fd::AsRawFd::as_raw_fd(&self.signals);
        registry.register(&mut SourceFd(&fd), Token(SIGNALS), Interest::READABLE)
    }

    /// Listens as `config` says, where that is not what it does already; `config` is to be this node's next.
    ///
    /// # Errors
    ///
    /// In words; then it listens as before.
    pub(super) fn listen_as(&mut self, config: &Config) -> Result<(), String> {
        let (address, port) = (config.address, config.ports.tcp);
        let same = (address, port) == (self.listeners.own(), self.listeners.port());
        let tcp = (!same).then(|| listen_tcp(config)).transpose()?;
        let registry = self.poll.registry();
        self.neighbours
            .follow(config, Instant::now(), (registry, Token(GOSSIP)))
            .map_err(|error| cannot_listen_udp(config, &error))?;
        if let Some(mut tcp) = tcp {
            tcp.register((registry, Token(LISTENER)))
                .map_err(|error| format!("cannot listen: {error}"))?;
            self.listeners = tcp;
        }
        self.meter.set_speed(config.speed);
        self.processors.follow(config);
        self.queue.rediscover();
        Ok(())
    }

    /// Listens at all addresses of this node as they are now: its configuration may be another, and interfaces come and go.
    pub(super) fn follow_addresses(&mut self) {
        let addresses = addresses::of(&self.config);
        let registry = self.poll.registry();
        let watch = (registry, Token(LISTENER));
        self.listeners.follow(&addresses, TcpListener::bind, watch);
        self.neighbours
            .hear_at(&addresses, (registry, Token(GOSSIP)));
    }

    /// Serves until a signal ends it.
    ///
    /// # Errors
    ///
    /// Only when the kernel cannot be waited on.
    pub fn serve(&mut self, _lock: Lock) -> Result<(), String> {
        for one in abilities::all() {
            if one.state != Presence::Here {
                let (name, found) = (one.name, &one.found);
                log::info!("{name}: {found}: {} (fix: {})", one.without, one.how);
            }
        }
        log::info!(
            "node {} listening on TCP {}, UDP {}",
            self.config.address,
            self.config.ports.tcp,
            self.config.ports.udp
        );
        let mut events = Events::with_capacity(256);
        loop {
            // First of all: before its first report a node would tell whoever asks that it has no processors and no memory.
            self.tick(Instant::now());
            match self
                .poll
                .poll(&mut events, Some(self.timeout(Instant::now())))
            {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(format!("cannot wait for events: {error}")),
                Ok(()) => {}
            }
            for event in &events {
                match event.token().0 {
                    SIGNALS => {
                        if self.signalled() {
                            let _ = std::fs::remove_file(self.config.paths.socket());
                            self.policy.modes.end(&self.config.paths.state());
                            return Ok(());
                        }
                    }
                    LISTENER => self.accept_nodes(),
                    CONTROL => self.accept_clients(),
                    GOSSIP => self.hear(),
                    QUEUE => self.queue.wake(),
                    HALL => self.tell_lenders(),
                    token => self.connection_ready(token),
                }
            }
            for token in std::mem::take(&mut self.unread) {
                self.client_ready(token);
            }
        }
    }

    fn connection_ready(&mut self, token: usize) {
        if self.clients.contains_key(&token) {
            self.client_ready(token);
        } else if self.incoming.contains_key(&token) {
            self.incoming_ready(token);
        } else if self.outgoing.contains_key(&token) {
            self.outgoing_ready(token);
        } else if self.reach.has_asked(token) {
            self.reached_answers();
        }
    }

    /// True when mosd is to end.
    fn signalled(&mut self) -> bool {
        let mut end = false;
        while let Some(signal) = self.signals.take() {
            match signal {
                // Hosts that have ended.
                SIGCHLD => {
                    while let Ok(Some((pid, _))) = unix::reap(-1, false) {
                        self.policy.arriving.remove(&pid);
                    }
                }
                SIGHUP => self.policy.config_at = Instant::now(),
                _ => end = true,
            }
        }
        end
    }

    fn timeout(&self, now: Instant) -> Duration {
        if !self.unread.is_empty() {
            return Duration::ZERO;
        }
        let connections = self.incoming.values().map(|connection| connection.until);
        let connections =
            connections.chain(self.outgoing.values().map(|connection| connection.until));
        let others = [
            self.channels.next_deadline(),
            self.questions.next_deadline(),
            self.queue.next_deadline(),
            Some(self.next_accept),
            Some(self.neighbours.next()),
            Some(self.reach.next()),
            Some(self.policy.next_deadline()),
            Some(self.balancing.next()),
        ];
        let next = connections
            .chain(others.into_iter().flatten())
            .min()
            .unwrap_or(self.next_accept);
        // Rounded up: the poll counts in milliseconds and must not end just before.
        next.saturating_duration_since(now) + Duration::from_millis(1)
    }

    fn tick(&mut self, now: Instant) {
        if now >= self.neighbours.next() {
            if self.balancing.balancer.is_aware() {
                let (running, memory) = (self.balancing.running(), self.balancing.memory());
                self.meter.look(running, memory);
            }
            let load = self.own_load();
            self.neighbours.tick(load, now);
            // What a turn of reading has left.
            self.hear();
        }
        self.try_reach(now);
        self.balance_tick(now);
        queue_events::tick(self, now);
        if now >= self.next_accept {
            self.next_accept = now + ACCEPT_AGAIN;
            // Those that could not be accepted when descriptors had run out: nothing else would tell of them again.
            self.accept_nodes();
            self.accept_clients();
        }
        self.release_impatient(now);
        self.shelf.tidy(now);
        self.channels.expire(now);
        self.expire_connections(now);
        self.finish_listings(now);
        self.settle(now);
    }

    fn hear(&mut self) {
        let now = Instant::now();
        for note in self.neighbours.hear(now) {
            self.note(&note, now);
        }
    }

    /// What is known of a node.
    pub(super) fn node_info(&self, address: Ipv4Addr) -> NodeInfo {
        // One that is turned off hears nobody.
        let hears = !self.policy.modes.off || address == self.config.address;
        let alive = hears && self.is_alive(address);
        let known = self.neighbours.known(address, Instant::now());
        NodeInfo {
            address,
            name: self.name(address),
            number: self.config.view.number(address),
            alive,
            load: known.map(|known| (known.info, known.age)),
            trouble: self.trouble(address, alive),
        }
    }

    /// What stands between this node and another.
    pub(super) fn trouble(&self, node: Ipv4Addr, alive: bool) -> Option<Unreached> {
        match alive {
            true => self.reach.trouble(node),
            false if self.neighbours.is_foreign(node) => Some(Unreached {
                what: format!("{node}: {}", AuthError::Secret),
                why: Why::Secret,
            }),
            false => None,
        }
    }

    pub(super) fn is_alive(&self, node: Ipv4Addr) -> bool {
        self.neighbours.alive(node)
    }

    /// The address from which this node calls `to`.
    pub(super) fn source(&self, to: Ipv4Addr) -> Ipv4Addr {
        self.listeners.source(to)
    }

    pub(super) fn accept_tcp(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let accepted = self.listeners.iter().map(TcpListener::accept);
        let mut results = accepted.filter(|accepted| !would_block(accepted));
        results
            .next()
            .unwrap_or_else(|| Err(io::ErrorKind::WouldBlock.into()))
    }

    pub(super) fn accept_control(&self) -> io::Result<UnixStream> {
        self.control.accept().map(|(stream, _)| stream)
    }

    /// A token that no connection has.
    pub(super) fn new_token(&mut self) -> usize {
        self.last_token += 1;
        self.last_token
    }

    /// Notes what a client's turn of reading ended with.
    pub(super) fn after_turn(&mut self, token: usize, turn: Turn) {
        if turn == Turn::More {
            self.unread.push(token);
        }
    }
}

fn would_block<T>(result: &io::Result<T>) -> bool {
    let kind = result.as_ref().err().map(io::Error::kind);
    kind == Some(io::ErrorKind::WouldBlock)
}

fn listen_tcp(config: &Config) -> Result<Sockets<TcpListener>, String> {
    let (address, port) = (config.address, config.ports.tcp);
    Sockets::new(address, port, TcpListener::bind).map_err(|error| {
        let address = SocketAddr::from((address, port));
        cannot_listen("TCP", address, config, &error)
    })
}

fn cannot_listen_udp(config: &Config, error: &io::Error) -> String {
    let address = SocketAddr::from((config.address, config.ports.udp));
    cannot_listen("UDP", address, config, error)
}

fn cannot_listen(what: &str, address: SocketAddr, config: &Config, error: &io::Error) -> String {
    let advice = match error.kind() {
        io::ErrorKind::AddrInUse => " (is another program using it?)".to_string(),
        io::ErrorKind::PermissionDenied => {
            format!(
                " (ports below 1024 need root; others can be set in {})",
                config.paths.ports().display()
            )
        }
        io::ErrorKind::AddrNotAvailable => format!(
            " (not an address of this machine: see {})",
            config.paths.mosip().display()
        ),
        _ => String::new(),
    };
    format!("cannot listen on {what} {address}: {error}{advice}")
}
