//! Liveness and load of the other nodes: the sockets, clock and secret for the I/O-free `gossip` layer.

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use mio::net::UdpSocket;
use mio::{Registry, Token};

use super::datagrams::{Datagrams, Received};
use crate::config::{Config, Secret};
use crate::gossip::{Gossip, Known, Load, MAX_DATAGRAM, Message, Note, Standing, Time};
use crate::link::probe;
use crate::node::net::{Address, Links, Sockets};
use crate::sys::unix::random_u64;

/// The most datagrams read from one socket per event.
const RECEIVE_BATCH: usize = 256;

pub struct Membership {
    gossip: Gossip<Load>,
    sockets: Sockets<UdpSocket>,
    links: Links,
    secret: Secret,
    datagrams: Datagrams,
    started: Instant,
    nodes: Arc<[Ipv4Addr]>,
    /// Nodes that have sent a datagram that failed authentication. For diagnostics only.
    wrong_secret: HashSet<Ipv4Addr>,
    /// This node is turned off: it neither sends nor replies.
    off: bool,
    /// The nodes whose own datagram has shown that they are up, since [`Membership::take_risen`].
    risen: Vec<Ipv4Addr>,
}

fn nodes_of(config: &Config) -> Arc<[Ipv4Addr]> {
    let mut nodes: Vec<Ipv4Addr> = config.world().collect();
    nodes.push(config.address);
    nodes.sort_unstable();
    nodes.dedup();
    nodes.into()
}

/// Increases with every restart, unless the clock was set back, which gossip tolerates.
fn new_incarnation() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(1, |since| since.as_nanos() as u64)
}

impl Membership {
    pub fn new(config: &Config, links: Links, now: Instant) -> io::Result<Membership> {
        let sockets = Sockets::new(config.address, config.ports.udp, UdpSocket::bind)?;
        let nodes = nodes_of(config);
        let mut gossip = Gossip::new(config.address, Arc::clone(&nodes), new_incarnation(), 0);
        gossip.set_aliases(config.aliases());
        Ok(Membership {
            gossip,
            sockets,
            links,
            secret: config.secret.clone(),
            datagrams: Datagrams::new(&config.security),
            started: now,
            nodes,
            wrong_secret: HashSet::new(),
            off: false,
            risen: Vec::new(),
        })
    }

    pub fn register(&mut self, poller: (&Registry, Token)) -> io::Result<()> {
        self.sockets.register(poller)
    }

    /// Applies a new configuration. Changes nothing if the port cannot be bound.
    pub fn reconfigure(
        &mut self,
        config: &Config,
        now: Instant,
        poller: (&Registry, Token),
    ) -> io::Result<()> {
        let moved = config.address != self.sockets.own() || config.ports.udp != self.sockets.port();
        if moved {
            let mut sockets = Sockets::new(config.address, config.ports.udp, UdpSocket::bind)?;
            sockets.register(poller)?;
            self.sockets = sockets;
        }
        let nodes = nodes_of(config);
        if moved || nodes != self.nodes {
            self.nodes = nodes;
            let (incarnation, time) = (new_incarnation(), self.time(now));
            self.gossip = Gossip::new(config.address, Arc::clone(&self.nodes), incarnation, time);
        }
        self.gossip.set_aliases(config.aliases());
        self.datagrams.reconfigure(&config.security);
        self.secret = config.secret.clone();
        self.wrong_secret.clear();
        Ok(())
    }

    pub fn rebind(&mut self, addresses: &[Address], poller: (&Registry, Token)) {
        self.sockets.rebind(addresses, UdpSocket::bind, poller);
        self.gossip.set_called(self.sockets.addresses().collect());
    }

    /// A node that is turned off announces that once.
    pub fn set_off(&mut self, off: bool, now: Instant) {
        if off && !self.off {
            for message in self.gossip.leave(self.time(now), &mut random_u64) {
                self.send(&message);
            }
        }
        self.off = off;
    }

    fn time(&self, now: Instant) -> Time {
        now.saturating_duration_since(self.started).as_millis() as Time
    }

    pub fn next_deadline(&self) -> Instant {
        self.started + Duration::from_millis(self.gossip.next_tick())
    }

    /// Sets this node's load report, and sends the messages that are due.
    pub fn tick(&mut self, load: Load, now: Instant) {
        self.gossip.set_info(load);
        let messages = self.gossip.tick(self.time(now), &mut random_u64);
        if !self.off {
            messages.iter().for_each(|message| self.send(message));
        }
    }

    /// Reads pending datagrams, and returns the notes for the scheduler.
    pub fn receive(&mut self, now: Instant) -> Vec<Note> {
        let mut notes = Vec::new();
        let mut bytes = [0; MAX_DATAGRAM + 1];
        let sockets = self.sockets.iter().len();
        for at in 0..sockets {
            for _ in 0..RECEIVE_BATCH {
                let Some(socket) = self.sockets.iter().nth(at) else {
                    break;
                };
                match socket.recv_from(&mut bytes) {
                    Ok((n, SocketAddr::V4(from))) if probe::is_request(&bytes[..n]) => {
                        let reply =
                            probe::reply(&self.secret, &bytes[..n], *from.ip(), self.sockets.own());
                        let _ = reply.map(|reply| socket.send_to(&reply, from.into()));
                    }
                    Ok((n, from)) => notes.extend(self.on_datagram(&bytes[..n], Some(from), now)),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    // For example ECONNREFUSED, caused by an earlier datagram.
                    Err(_) => {}
                }
            }
        }
        notes
    }

    /// `from` is unknown for a datagram that came through a link.
    pub fn on_datagram(
        &mut self,
        bytes: &[u8],
        from: Option<SocketAddr>,
        now: Instant,
    ) -> Option<Note> {
        // A node that is off must still notice an upgrade, in order to send its guests home.
        let message = match self.datagrams.open(bytes, now) {
            _ if self.off => return None,
            Received::Message(message) => message,
            Received::Copy => return None,
            Received::Invalid => {
                self.record_wrong_secret(from?);
                return None;
            }
        };
        let was_alive = self.is_alive(message.from);
        let (answer, note) = self.gossip.receive(&message, self.time(now));
        if from.is_some() && !was_alive && self.is_alive(message.from) {
            self.risen.push(message.from);
        }
        if let Some(answer) = answer {
            self.send(&answer);
        }
        note
    }

    pub(crate) fn take_risen(&mut self) -> Vec<Ipv4Addr> {
        std::mem::take(&mut self.risen)
    }

    fn record_wrong_secret(&mut self, from: SocketAddr) {
        if let IpAddr::V4(from) = from.ip()
            && self.nodes.binary_search(&from).is_ok()
        {
            self.wrong_secret.insert(from);
        }
    }

    pub fn has_wrong_secret(&self, node: Ipv4Addr) -> bool {
        self.wrong_secret.contains(&node) && !self.is_alive(node)
    }

    fn send(&self, message: &Message<Load>) {
        let to = SocketAddrV4::new(message.to, self.sockets.port());
        let socket = self.sockets.sender(message.to);
        // Gossip tolerates loss.
        for datagram in self.datagrams.seal(message, Instant::now()) {
            let _ = match self.links.has_route(message.to) {
                true => self.links.send_datagram(message.to, datagram),
                false => socket.send_to(&datagram, SocketAddr::V4(to)).map(drop),
            };
        }
    }

    /// Whether nodes of the previous release have been heard recently.
    pub fn is_upgrading(&self) -> bool {
        self.datagrams.is_upgrading(Instant::now())
    }

    /// Sends an unreliable message to another node's scheduler.
    pub fn send_note(&mut self, node: Ipv4Addr, note: Vec<u8>, now: Instant) {
        let time = self.time(now);
        if let Some(message) = self.gossip.message_with_note(node, note, time) {
            self.send(&message);
        }
    }

    /// The node's primary address, or `node` while that is unknown.
    pub fn name(&self, node: Ipv4Addr) -> Ipv4Addr {
        self.gossip.name(node)
    }

    /// The address that forwards all traffic to `node`, if one does. It need not be that of a node.
    pub fn hub_of(&self, node: Ipv4Addr) -> Option<Ipv4Addr> {
        self.links.hub_of(node)
    }

    pub fn standing(&self, node: Ipv4Addr) -> Standing {
        self.gossip.standing(node)
    }

    pub fn is_alive(&self, node: Ipv4Addr) -> bool {
        self.gossip.standing(node) == Standing::Up
    }

    pub fn report(&self, node: Ipv4Addr, now: Instant) -> Option<Known<Load>> {
        self.gossip.known(node, self.time(now))
    }

    /// A random sample of the live, `usable` nodes whose reports are not older than `age`.
    pub fn sample(
        &self,
        limit: usize,
        age: Duration,
        now: Instant,
        usable: impl Fn(Ipv4Addr) -> bool,
    ) -> Vec<Known<Load>> {
        let (age, now) = (age.as_millis() as Time, self.time(now));
        self.gossip.sample(limit, age, now, &mut random_u64, usable)
    }
}
