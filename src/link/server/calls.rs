//! Opens and accepts carriers, and attaches them to links.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::net::TcpListener;

use super::threads::SharedLink;
use super::{LISTENERS, Server};
use crate::config::links::Route;
use crate::link::attach;
use crate::link::carrier::{Carrier, Hello, Identity, Transport, Welcome};
use crate::link::control::{Control, Failure, Request};
use crate::link::poller::{self, MAX_KEY};
use crate::sys::unix;
use crate::wire::codec;

const TIMEOUT: Duration = Duration::from_secs(8);
const LOGIN_INTERVAL: Duration = Duration::from_millis(500);
/// More than the penalty that sshd adds for a failed login.
const AFTER_REFUSAL: Duration = Duration::from_secs(6);
const MAX_ANSWERING: usize = 256;

pub struct Handshake {
    carrier: Carrier,
    role: Role,
    deadline: Instant,
}

#[derive(Clone, Copy)]
enum Role {
    /// With the link that is to be resumed.
    Calling(Ipv4Addr, Option<u64>),
    /// With the node that has the source address, if mosd accepted the connection.
    Answering(Option<Ipv4Addr>),
}

impl Handshake {
    fn calls(&self, node: Ipv4Addr) -> bool {
        matches!(self.role, Role::Calling(to, _) if to == node)
    }
}

impl Server {
    pub(super) fn call_if_needed(&mut self, node: Ipv4Addr) {
        let Some(peer) = self.peers.get(&node) else {
            return;
        };
        let is_wanted = self.permanent.contains(&node) || peer.waiting_since.is_some();
        let needs_carrier = |link: &SharedLink| {
            let link = link.state();
            peer.is_rerouted || link.is_busy() && !link.is_up()
        };
        if (is_wanted && self.usable_link(node).is_none() || self.links_to(node).any(needs_carrier))
            && peer.next_call <= Instant::now()
            && !self.handshakes.values().any(|it| it.calls(node))
            && let Err(error) = self.connect(node, peer.source)
        {
            self.on_failure(node, error.into());
        }
    }

    fn connect(&mut self, node: Ipv4Addr, source: Option<Ipv4Addr>) -> io::Result<()> {
        let port = self.settings.port;
        let source = source.unwrap_or(self.settings.address);
        let transport = match self.settings.conf.routes.get(&node).cloned() {
            None => Transport::connect(Some(source), (node, port).into())?,
            Some(Route::Tcp(address)) => Transport::connect(None, (address, port).into())?,
            Some(Route::Via(hub)) => Transport::tcp(self.open_stream(hub, node)?)?,
            Some(Route::Ssh { host, command }) => return self.log_in(node, host, command),
            Some(Route::Accept) => return Ok(()),
        };
        self.call(transport, node)
    }

    /// A thread waits for ssh, and reports on the control socket.
    fn log_in(&mut self, node: Ipv4Addr, host: String, command: String) -> io::Result<()> {
        if Instant::now() < self.next_login {
            return Ok(());
        }
        self.next_login = Instant::now() + LOGIN_INTERVAL;
        self.peer(node)?.next_call = Instant::now() + 2 * attach::LOGIN_TIMEOUT;
        let paths = self.paths.clone();
        let run = move || match attach::log_in(&paths, node, (&host, &command), false) {
            Ok(mut ssh) => ssh.wait().map(drop),
            Err(failure) => Control::connect(&paths)?.send(&Request::Failed(node, failure), None),
        };
        std::thread::Builder::new().spawn(run).map(drop)
    }

    pub(super) fn call(&mut self, transport: Transport, node: Ipv4Addr) -> io::Result<()> {
        // Two calls at once would create two links.
        self.handshakes.retain(|_, it| !it.calls(node));
        let neediest = self.links_to(node).max_by_key(|it| {
            let link = it.state();
            (!link.is_up(), link.is_busy())
        });
        let hello = Hello {
            from: self.identity(),
            to: node,
            resume: neediest.map(|link| link.id),
            is_probe: false,
        };
        let carrier = Carrier::initiate(transport, &self.settings.key, &hello)?;
        self.add_handshake(carrier, Role::Calling(node, hello.resume))
    }

    pub(super) fn answer(
        &mut self,
        transport: Transport,
        from: Option<Ipv4Addr>,
    ) -> io::Result<()> {
        let all = self.handshakes.iter().rev();
        let mut answering = all.filter(|(_, it)| matches!(it.role, Role::Answering(_)));
        if let Some((&oldest, _)) = answering.nth(MAX_ANSWERING - 1) {
            self.handshakes.remove(&oldest);
        }
        let keys = [&[self.settings.key][..], &self.settings.other_keys].concat();
        let carrier = Carrier::respond(transport, &keys, from.is_none());
        self.add_handshake(carrier, Role::Answering(from))
    }

    fn add_handshake(&mut self, carrier: Carrier, role: Role) -> io::Result<()> {
        self.last_id += 1;
        carrier.watch(self.poll.registry(), 0, self.last_id)?;
        let deadline = Instant::now() + TIMEOUT;
        self.handshakes.insert(
            self.last_id,
            Handshake {
                carrier,
                role,
                deadline,
            },
        );
        Ok(())
    }

    pub(super) fn on_handshake(&mut self, id: u64, event: &Event) {
        let Some(mut handshake) = self.handshakes.remove(&id) else {
            return;
        };
        handshake.carrier.on_event(event);
        match (handshake.role, self.advance(handshake)) {
            (_, Ok(unfinished)) => self.handshakes.extend(unfinished.map(|it| (id, it))),
            (Role::Calling(node, _), Err(error)) => self.on_failure(node, error.into()),
            (Role::Answering(_), Err(error)) => log::debug!("carrier refused: {error}"),
        }
    }

    /// Returns the handshake if it is not finished.
    fn advance(&mut self, mut handshake: Handshake) -> io::Result<Option<Handshake>> {
        match handshake.role {
            Role::Answering(from) => match handshake.carrier.greeting()? {
                Some(hello) => self.on_hello(handshake.carrier, &hello, from)?,
                None => return Ok(Some(handshake)),
            },
            Role::Calling(node, resume) => {
                let Some(Welcome { from, link }) = handshake.carrier.greeting()? else {
                    return Ok(Some(handshake));
                };
                if resume != Some(link) {
                    self.close_lost(|it| Some(it.id) == resume);
                } else if self.links.values().all(|it| it.id != link) {
                    return Err(io::Error::other("it has expired meanwhile"));
                }
                self.attach(handshake.carrier, link, (node, from), true)?;
            }
        }
        Ok(None)
    }

    pub(super) fn is_own(&self, address: Ipv4Addr) -> bool {
        address == self.settings.address || self.settings.aliases.contains(&address)
    }

    fn on_hello(
        &mut self,
        mut carrier: Carrier,
        hello: &Hello,
        source: Option<Ipv4Addr>,
    ) -> io::Result<()> {
        if !self.is_own(hello.to) {
            return Err(io::Error::other(format!("it is meant for {}", hello.to)));
        }
        let is_meant = |it: &&SharedLink| Some(it.id) == hello.resume && it.remote == hello.from;
        let resumed = self.links.values().find(is_meant);
        let link = resumed.map_or_else(unix::random_u64, |it| it.id);
        let from = self.identity();
        carrier.push(&codec::encode(&Welcome { from, link }))?;
        if hello.is_probe {
            return carrier.flush().map(drop);
        }
        // Other nodes are identified by their source address, as on a direct connection.
        let routed =
            Some(hello.from.address).filter(|it| self.settings.conf.routes.contains_key(it));
        let node = resumed.map(|it| it.node).or(routed).or(source);
        let node = node.ok_or_else(|| io::Error::other("the caller is not in the links file"))?;
        self.attach(carrier, link, (node, hello.from), false)
    }

    fn attach(
        &mut self,
        carrier: Carrier,
        id: u64,
        (node, remote): (Ipv4Addr, Identity),
        is_caller: bool,
    ) -> io::Result<()> {
        self.peer(node)?.on_carrier();
        self.close_lost(|it| {
            it.node == node && it.remote.address == remote.address && it.remote != remote
        });
        let key = match self.links.values().find(|link| link.id == id) {
            Some(link) => link.key,
            None => {
                let mut keys = (self.last_key + 1..=MAX_KEY).chain(1..=self.last_key);
                let key = keys.find(|key| !self.links.contains_key(key));
                let key = key.ok_or(io::ErrorKind::OutOfMemory)?;
                let link = self.threads.add((key, id), (node, remote), is_caller)?;
                self.links.insert(key, link);
                self.last_key = key;
                key
            }
        };
        carrier.unwatch(self.poll.registry())?;
        let link = &self.links[&key];
        if link.update(|it, registry| it.attach(carrier, registry).map(|()| it.has_streams()))? {
            self.clients.notice(format!("link to {node} resumed"));
        }
        self.attend(node);
        Ok(())
    }

    /// Resets the streams of the links that the other end no longer has.
    fn close_lost(&mut self, is_lost: impl Fn(&SharedLink) -> bool) {
        for link in self
            .links
            .values()
            .filter(|it| is_lost(it) && it.state().has_streams())
        {
            let node = link.node;
            self.clients.notice(format!(
                "link to {node} lost: that node has restarted or given up"
            ));
        }
        self.links.retain(|_, link| !is_lost(link));
    }

    pub(super) fn on_failure(&mut self, node: Ipv4Addr, failure: Failure) {
        if matches!(failure, Failure::Login(_)) {
            self.next_login = Instant::now() + AFTER_REFUSAL;
        }
        let route = self.settings.conf.routes.get(&node);
        if let Some(peer) = self.peers.get_mut(&node) {
            if route.is_some() && peer.failure.as_ref() != Some(&failure) {
                let why = io::Error::from(failure.clone());
                self.clients
                    .notice(format!("cannot open the link to {node}: {why}"));
            }
            peer.on_failure(failure, route);
        }
    }

    pub(super) fn expire_handshakes(&mut self) {
        while let Some(oldest) = self.handshakes.first_entry()
            && oldest.get().deadline <= Instant::now()
        {
            if let Role::Calling(node, _) = oldest.remove().role {
                self.on_failure(node, Failure::Silent);
            }
        }
    }

    pub(super) fn bind_listeners(&mut self) {
        let wanted = &self.settings.conf.listen;
        self.listeners
            .retain(|(address, _)| wanted.contains(address));
        for &address in wanted {
            // The machine may get the address later.
            if self.listeners.iter().all(|it| it.0 != address)
                && let Ok(listener) =
                    TcpListener::bind(SocketAddr::new(address, self.settings.port))
                && poller::watch(self.poll.registry(), &listener, 0, LISTENERS).is_ok()
            {
                self.listeners.push((address, listener));
            }
        }
    }

    pub(super) fn accept_carriers(&mut self) {
        for _ in 0..MAX_ANSWERING {
            let Some((stream, _)) = self.listeners.iter().find_map(|it| it.1.accept().ok()) else {
                return;
            };
            if let Err(error) = Transport::tcp(stream.into()).and_then(|it| self.answer(it, None)) {
                log::debug!("cannot accept a carrier: {error}");
            }
        }
    }
}
