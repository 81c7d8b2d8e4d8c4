//! The main thread of `mos-link`. mosd starts it on demand. It outlives mosd while it has streams.

mod calls;
mod clients;
mod peer;
mod routing;
mod threads;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::net::TcpListener;
use mio::{Events, Poll, Token, Waker};

use super::carrier::Identity;
use super::control::{self, Control, Request, Settings};
use super::mux::PING_INTERVAL;
use super::poller::{self, Key};
use crate::config::Paths;
use crate::config::links::Route;
use crate::sys::ids::Pid;
use crate::sys::timeout::scaled;
use crate::sys::{heap, outage, process, shutdown, unix};
use calls::Handshake;
use clients::Clients;
use peer::{Peer, Proxy};
use threads::{SharedLink, Threads};

/// How long a link and this process are kept without being used.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// `mos up` logs in itself when it has changed the settings.
const FIRST_LOGIN: Duration = Duration::from_secs(2);
/// Each frame has its own allocation, and an acknowledgment frees several.
const REUSED_BLOCK: i32 = 2 << 20;
/// The token of the control socket and of the `listen` addresses.
const LISTENERS: u64 = 0;
/// The token that announces arrivals from the threads.
const ARRIVALS: u64 = 1;
const FIRST_CLIENT: u64 = 2;

struct Server {
    paths: Paths,
    settings: Settings,
    /// The nodes whose links carry gossip, and so stay open.
    permanent: BTreeSet<Ipv4Addr>,
    instance: u64,
    poll: Poll,
    last_id: u64,
    last_key: Key,
    clients: Clients,
    listeners: Vec<(IpAddr, TcpListener)>,
    peers: BTreeMap<Ipv4Addr, Peer>,
    handshakes: BTreeMap<u64, Handshake>,
    /// Two nodes have more than one link if both called at once.
    links: BTreeMap<Key, SharedLink>,
    /// Their number at the last tick.
    link_count: usize,
    threads: Threads,
    last_needed: Instant,
    /// Hosts may share a jump host, which blocks a client after a burst of logins.
    next_login: Instant,
}

/// The first connection to `listener` is from mosd.
pub(crate) fn serve(paths: Paths, listener: UnixListener) -> io::Result<()> {
    // Guests need their links to leave a machine that shuts down.
    shutdown::block_signals()?;
    let mosd = Control(listener.accept()?.0);
    let (Request::Configure(settings), _) = mosd.receive()? else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    heap::reuse_blocks_up_to(REUSED_BLOCK);
    heap::use_one_arena();
    Proxy::remove_stale(&paths);
    let poll = Poll::new()?;
    let waker = Waker::new(poll.registry(), Token(ARRIVALS as usize))?;
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let mut server = Server {
        clients: Clients::new(listener, (FIRST_CLIENT, mosd), poll.registry())?,
        paths,
        permanent: permanent_nodes(&settings),
        settings,
        instance: unix::random_u64(),
        poll,
        last_id: FIRST_CLIENT,
        last_key: 0,
        listeners: Vec::new(),
        peers: BTreeMap::new(),
        handshakes: BTreeMap::new(),
        links: BTreeMap::new(),
        link_count: 0,
        threads: Threads::new(cpus, waker),
        last_needed: Instant::now(),
        next_login: Instant::now() + FIRST_LOGIN,
    };
    server.run()
}

impl Server {
    fn run(&mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(1024);
        let mut next_tick = Instant::now();
        while self.clients.has_mosd() || self.is_needed_without_mosd() {
            let now = Instant::now();
            if now >= next_tick {
                next_tick = now + scaled(PING_INTERVAL);
                self.tick();
                if self.last_needed.elapsed() > IDLE_TIMEOUT {
                    break;
                }
            }
            match self.poll.poll(&mut events, Some(next_tick - now)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            }
            // First, so that a client that has seen its connection close learns the reason.
            for (key, arrival) in self.threads.take_arrivals() {
                self.on_arrival(key, arrival);
            }
            events.iter().for_each(|event| self.on_event(event));
        }
        Ok(())
    }

    /// A node that was removed or shuts down does not wait for the end of an outage.
    fn is_needed_without_mosd(&self) -> bool {
        let exists = || control::socket_path(&self.paths).exists();
        self.links
            .values()
            .map(SharedLink::state)
            .any(|link| match link.is_up() {
                true => link.is_busy(),
                false => {
                    link.has_streams() && exists() && !shutdown::was_signalled(Pid(process::pid()))
                }
            })
    }

    fn on_event(&mut self, event: &Event) {
        match poller::owner(event).1 {
            LISTENERS => self.accept(),
            ARRIVALS => {}
            id if self.handshakes.contains_key(&id) => self.on_handshake(id, event),
            id => match self.peers.iter_mut().find(|(_, peer)| peer.id == id) {
                Some((&node, peer)) => {
                    peer.waiting_since.get_or_insert_with(Instant::now);
                    self.attend(node);
                }
                None => self.on_client(id),
            },
        }
    }

    fn accept(&mut self) {
        while self.clients.accept(self.last_id + 1, self.poll.registry()) {
            self.last_id += 1;
        }
        self.accept_carriers();
    }

    fn tick(&mut self) {
        self.tick_links();
        // The buffers of an ended link lie between smaller blocks that last, so the heap cannot shrink.
        if self.links.len() < std::mem::replace(&mut self.link_count, self.links.len()) {
            heap::release_free_pages();
        }
        self.expire_handshakes();
        self.apply_settings();
        // A connection that could not be accepted for lack of fds causes no further event.
        self.accept();
        // Hosts remember a proxy address, so no other program may take it over.
        self.peers
            .retain(|_, peer| peer.was_linked || peer.requested.elapsed() < IDLE_TIMEOUT);
        let conf = &self.settings.conf;
        if self.peers.len() + self.handshakes.len() + conf.routes.len() + conf.listen.len() > 0 {
            self.last_needed = Instant::now();
        }
    }

    fn tick_links(&mut self) {
        // The processes at both ends have given up by then.
        let limit = outage::at_home(Duration::from_secs(self.settings.outage_seconds));
        let has_mosd = self.clients.has_mosd();
        self.links.retain(|_, shared| {
            shared.update(|link, _| {
                let is_needed = self.permanent.contains(&shared.node) && link.has_carrier();
                link.tick(is_needed);
                link.silence() < limit + IDLE_TIMEOUT
                    && link.idle_time() < IDLE_TIMEOUT
                    && (has_mosd || is_needed || link.is_busy())
            })
        });
    }

    fn configure(&mut self, mut settings: Settings) {
        let old = &self.settings;
        if (old.address, old.port) != (settings.address, settings.port) {
            self.links.clear();
            self.peers.clear();
            self.handshakes.clear();
            self.listeners.clear();
        }
        for (node, peer) in &mut self.peers {
            if old.conf.routes.get(node) != settings.conf.routes.get(node) {
                (peer.is_rerouted, peer.failure, peer.next_call) = (true, None, Instant::now());
            }
        }
        // Running jobs keep the timeout with which they started.
        settings.outage_seconds = settings.outage_seconds.max(old.outage_seconds);
        self.permanent = permanent_nodes(&settings);
        self.next_login = Instant::now() + FIRST_LOGIN;
        self.settings = settings;
        self.apply_settings();
    }

    /// Creates what is missing, and retries what has failed.
    fn apply_settings(&mut self) {
        self.bind_listeners();
        for node in self.permanent.clone() {
            if let Err(error) = self.peer(node) {
                log::warn!("no proxy address for {node}: {error}");
            }
        }
        for node in Vec::from_iter(self.peers.keys().copied()) {
            self.attend(node);
        }
    }

    /// Creates it if necessary.
    fn peer(&mut self, node: Ipv4Addr) -> io::Result<&mut Peer> {
        use std::collections::btree_map::Entry;
        let peer = match self.peers.entry(node) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let proxy = Proxy::new(&self.paths, node, self.settings.port)?;
                self.last_id += 1;
                poller::watch(self.poll.registry(), &proxy.listener, 0, self.last_id)?;
                entry.insert(Peer::new(proxy, self.last_id))
            }
        };
        peer.requested = Instant::now();
        Ok(peer)
    }

    fn links_to(&self, node: Ipv4Addr) -> impl Iterator<Item = &SharedLink> {
        self.links.values().filter(move |link| link.node == node)
    }

    fn identity(&self) -> Identity {
        Identity {
            address: self.settings.address,
            instance: self.instance,
        }
    }
}

fn permanent_nodes(settings: &Settings) -> BTreeSet<Ipv4Addr> {
    let first_hop = |(node, route): (&Ipv4Addr, &Route)| match route {
        Route::Via(hub) => *hub,
        _ => *node,
    };
    settings.conf.routes.iter().map(first_hop).collect()
}
