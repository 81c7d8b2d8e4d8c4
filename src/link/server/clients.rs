//! The connections to the control socket, and their requests.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::time::Instant;

use mio::Registry;

use super::{LISTENERS, Server};
use crate::config::links::Route;
use crate::link::carrier::Transport;
use crate::link::control::{Control, Event, Failure, Request, Status};
use crate::link::poller::{self, unless_blocked};
use crate::sys::{socket, unix};

/// For a mosd that does not read. Further connections are closed, as by a full accept queue.
const MAX_EVENTS: usize = 4096;
/// The connections of a user other than the node's owner.
const MAX_PER_USER: usize = 256;

pub struct Clients {
    listener: UnixListener,
    all: BTreeMap<u64, Client>,
    mosd: u64,
    events: VecDeque<(Event, Option<OwnedFd>)>,
}

struct Client {
    control: Control,
    uid: u32,
    fds: Vec<OwnedFd>,
}

pub fn is_owner(uid: u32) -> bool {
    uid == 0 || uid == unix::euid()
}

impl Clients {
    pub fn new(
        listener: UnixListener,
        (mosd, control): (u64, Control),
        registry: &Registry,
    ) -> io::Result<Clients> {
        listener.set_nonblocking(true)?;
        poller::watch(registry, &listener, 0, LISTENERS)?;
        let (all, events) = Default::default();
        let mut clients = Clients {
            listener,
            all,
            mosd,
            events,
        };
        clients.add(mosd, control, registry)?;
        Ok(clients)
    }

    /// Returns whether a connection was pending.
    pub fn accept(&mut self, id: u64, registry: &Registry) -> bool {
        let accepted = self.listener.accept();
        accepted
            .map(|(stream, _)| self.add(id, Control(stream), registry))
            .is_ok()
    }

    fn add(&mut self, id: u64, control: Control, registry: &Registry) -> io::Result<()> {
        let uid = socket::peer(&control)?.uid;
        if is_owner(uid) || self.all.values().filter(|it| it.uid == uid).count() < MAX_PER_USER {
            control.set_nonblocking()?;
            poller::watch(registry, &control, 0, id)?;
            self.all.insert(
                id,
                Client {
                    control,
                    uid,
                    fds: Vec::new(),
                },
            );
        }
        Ok(())
    }

    pub fn has_mosd(&self) -> bool {
        self.all.contains_key(&self.mosd)
    }

    pub fn notice(&mut self, text: String) {
        log::info!("{text}");
        self.tell_mosd(Event::Notice(text), None);
    }

    pub fn tell_mosd(&mut self, event: Event, fd: Option<OwnedFd>) {
        if self.events.len() < MAX_EVENTS {
            self.events.push_back((event, fd));
        }
        self.flush();
    }

    fn flush(&mut self) {
        while let Some((event, fd)) = self.events.front() {
            if let Some(mosd) = self.all.get(&self.mosd)
                && let Ok(None) =
                    unless_blocked(mosd.control.send(event, fd.as_ref().map(AsFd::as_fd)))
            {
                return;
            }
            self.events.pop_front();
        }
    }
}

impl Server {
    pub(super) fn on_client(&mut self, id: u64) {
        // A request on another connection may depend on the settings that mosd sent before it.
        for id in [self.clients.mosd, id] {
            if self.serve_client(id).is_err() {
                self.clients.all.remove(&id);
            }
        }
        self.clients.flush();
    }

    fn serve_client(&mut self, id: u64) -> io::Result<()> {
        while let Some(client) = self.clients.all.get_mut(&id)
            && let Some((request, fd)) = unless_blocked(client.control.receive())?
        {
            match request {
                Request::Status(node) => self.reply(id, &self.status(node))?,
                Request::Backlog(local, peer) => {
                    let backlog = self
                        .links
                        .values()
                        .find_map(|it| it.state().backlog(local, peer));
                    self.reply(id, &backlog.unwrap_or_default())?;
                }
                _ if !is_owner(client.uid) => return Err(io::ErrorKind::PermissionDenied.into()),
                Request::Open { node, source } => {
                    let status = self.open(node, source);
                    self.reply(id, &status)?;
                }
                Request::Throughput(node) => {
                    let rates = self.links_to(node).filter_map(|it| it.state().mb_per_s());
                    self.reply(id, &rates.reduce(f64::max))?;
                }
                Request::Configure(settings) => {
                    self.clients.mosd = id;
                    self.configure(settings);
                }
                Request::Accepted { from } => {
                    // The caller may have reset the connection, which is not mosd's fault.
                    if let Some(Ok(transport)) = fd.map(|fd| Transport::tcp(fd.into())) {
                        let _ = self.answer(transport, Some(from));
                    }
                }
                Request::Datagram { to, bytes } => match self.settings.conf.routes.get(&to) {
                    Some(&Route::Via(hub)) => self.send_datagram(hub, Some(to), &bytes),
                    _ => self.send_datagram(to, None, &bytes),
                },
                Request::Fd => client.fds.extend(fd),
                Request::Attach(node) => {
                    let mut fds = std::mem::take(&mut client.fds).into_iter();
                    let reader = fds.next().ok_or(io::ErrorKind::InvalidInput)?;
                    let transport = Transport::new(reader, fds.next(), fds.next())?;
                    match node {
                        Some(node) => self.call(transport, node)?,
                        None => self.answer(transport, None)?,
                    }
                }
                Request::Lost(node) => self.links.retain(|_, link| link.node != node),
                Request::Failed(node, failure) => self.on_failure(node, failure),
            }
        }
        Ok(())
    }

    /// Also closes the connection.
    fn reply(&mut self, id: u64, reply: &impl serde::Serialize) -> io::Result<()> {
        let client = self.clients.all.remove(&id);
        client.map_or(Ok(()), |client| client.control.send(reply, None))
    }

    fn open(&mut self, node: Ipv4Addr, source: Ipv4Addr) -> Status {
        let uses_ssh = matches!(
            self.settings.conf.routes.get(&node),
            Some(Route::Ssh { .. })
        );
        match self.peer(node) {
            Ok(_) if uses_ssh => {}
            Ok(peer) => peer.on_open(source, Instant::now()),
            Err(error) => {
                let failure = Some(Failure::Other(format!(
                    "cannot create a proxy address: {error}"
                )));
                return Status {
                    failure,
                    ..Status::default()
                };
            }
        }
        self.status(node)
    }

    fn status(&self, node: Ipv4Addr) -> Status {
        let peer = self.peers.get(&node);
        Status {
            proxy: peer.map(|it| it.proxy.address),
            has_link: self.links_to(node).next().is_some(),
            failure: peer.and_then(|it| it.failure.clone()),
        }
    }
}
