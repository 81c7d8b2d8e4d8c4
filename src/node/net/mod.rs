//! TCP connections from and to other nodes, until they are authenticated.
//!
//! Every handshake has a deadline, and the number of incoming ones is bounded. An established
//! connection is returned to the caller, so a restart of mosd breaks only handshakes in progress.

mod addresses;
mod incoming;
mod links;
pub mod outgoing;

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::time::Instant;

use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry, Token};

use crate::config::{Config, Encryption, Security};
use crate::node::clients::{ClientId, Message};
use crate::sys::outage::limit_backoff;
use crate::sys::socket;
use crate::wire::auth::Caller;
use crate::wire::control::FromMosd;
use crate::wire::load::Load;
use crate::wire::unreached::{Unreached, Why};
pub use addresses::{Address, Sockets, local_addresses};
use incoming::Incoming;
pub use incoming::{Opener, Progress};
pub use links::Links;
use links::Medium;
use outgoing::Dialing;

const MAX_INCOMING: usize = 256;
/// With a full accept queue, the kernel would make members wait a second for a retransmission.
const BACKLOG: i32 = 16384;
/// Poll tokens above this one are TCP connections; client IDs stay below it.
const TOKEN_BASE: usize = usize::MAX / 2;

/// What an outgoing connection is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Requester {
    /// A client, with the ID of its request.
    Local(ClientId, u64),
    Probe,
}

/// A finished connection attempt. A probe's stream stays registered with the poller.
pub struct Dialed {
    pub requester: Requester,
    pub node: Ipv4Addr,
    pub result: Result<TcpStream, Unreached>,
}

impl Dialed {
    /// An attempt that this node's own configuration rules out.
    pub fn denied(requester: Requester, node: Ipv4Addr, what: &str) -> Dialed {
        let (what, why) = (format!("{node}: {what}"), Why::Other);
        Dialed {
            requester,
            node,
            result: Err(Unreached { what, why }),
        }
    }

    /// The reply, if a client requested the connection.
    pub fn into_reply(self, config: &Config) -> Option<Message> {
        let Requester::Local(client, id) = self.requester else {
            return None;
        };
        let reason = |error| outgoing::reason(self.node, config.ports.tcp, &error);
        let (fd, error) = match self.result.and_then(|it| blocking(it).map_err(reason)) {
            Ok(fd) => (Some(fd), None),
            Err(why) => (None, Some(why)),
        };
        let distant = fd.is_some() && !config.proximate(self.node);
        Some(Message::new(client, FromMosd::Connected { id, error, distant }).with_fd(fd))
    }
}

pub struct Net {
    links: Links,
    listeners: Sockets<TcpListener>,
    incoming: HashMap<Token, Incoming>,
    outgoing: HashMap<Token, Dialing<Requester>>,
    last_token: Token,
}

impl Net {
    pub fn new(config: &Config, links: Links) -> Result<Net, String> {
        Ok(Net {
            links,
            listeners: listen(config)?,
            incoming: HashMap::new(),
            outgoing: HashMap::new(),
            last_token: Token(TOKEN_BASE),
        })
    }

    pub fn links(&self) -> &Links {
        &self.links
    }

    pub fn register(&mut self, poller: (&Registry, Token)) -> io::Result<()> {
        self.listeners.register(poller)
    }

    /// Moves to the address and port of `config`. Keeps the old listeners if binding fails, or if
    /// `before_commit` does.
    pub fn reconfigure(
        &mut self,
        config: &Config,
        poller: (&Registry, Token),
        before_commit: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let current = (self.listeners.own(), self.listeners.port());
        let moved = (config.address, config.ports.tcp) != current;
        let new = moved.then(|| listen(config)).transpose()?;
        before_commit()?;
        if let Some(mut new) = new {
            new.register(poller)
                .map_err(|error| format!("cannot listen: {error}"))?;
            self.listeners = new;
        }
        Ok(())
    }

    pub fn rebind(&mut self, addresses: &[Address], poller: (&Registry, Token)) {
        self.listeners.rebind(addresses, bind, poller);
    }

    /// The source address of connections to `to`.
    pub fn source(&self, to: Ipv4Addr) -> Ipv4Addr {
        self.listeners.source(to)
    }

    /// Accepts the next pending connection.
    pub fn accept(&mut self, registry: &Registry) -> Option<Token> {
        let error = loop {
            let mut results = self.listeners.iter().map(TcpListener::accept);
            let result = results.find(|result| !would_block(result))?;
            drop(results);
            match result {
                Ok((stream, SocketAddr::V4(from))) if socket::tune_tcp(&stream).is_ok() => {
                    limit_backoff(&stream);
                    let medium = match *from.ip() {
                        node if node == self.listeners.own() => Medium::Local,
                        node if self.links.has_route(node) => Medium::WrongRoute,
                        _ => Medium::Network,
                    };
                    match self.add(stream, *from.ip(), medium, registry) {
                        Ok(token) => return Some(token),
                        Err(error) => break error,
                    }
                }
                Err(error) if error.kind() != io::ErrorKind::ConnectionAborted => break error,
                _ => {}
            }
        };
        log::warn!("cannot accept a connection: {error}");
        None
    }

    /// Adds a connection that the link process has received from node `from`.
    pub fn accept_relayed(
        &mut self,
        fd: OwnedFd,
        from: Ipv4Addr,
        registry: &Registry,
    ) -> io::Result<Token> {
        socket::tune_tcp(&fd)?;
        limit_backoff(&fd);
        self.add(TcpStream::from_std(fd.into()), from, Medium::Link, registry)
    }

    fn add(
        &mut self,
        mut stream: TcpStream,
        from: Ipv4Addr,
        medium: Medium,
        registry: &Registry,
    ) -> io::Result<Token> {
        let ranks = self
            .incoming
            .iter()
            .map(|(token, it)| (it.priority, *token));
        if self.incoming.len() >= MAX_INCOMING
            && let Some((_, oldest)) = ranks.min()
        {
            self.incoming.remove(&oldest);
        }
        self.last_token.0 += 1;
        registry.register(&mut stream, self.last_token, Interest::READABLE)?;
        self.incoming.insert(
            self.last_token,
            Incoming::new(stream, from, medium, Instant::now()),
        );
        Ok(self.last_token)
    }

    /// Continues an incoming handshake. Returns the connection and its peer once it is complete.
    pub fn advance_incoming(
        &mut self,
        token: Token,
        config: &Config,
        is_known: impl Fn(Ipv4Addr) -> bool,
        registry: &Registry,
    ) -> Option<(TcpStream, Ipv4Addr, Progress)> {
        let mut connection = self.incoming.remove(&token)?;
        let (from, known) = (connection.from, is_known(connection.from));
        match connection.advance(config, known) {
            Ok(Progress::Waiting) => drop(self.incoming.insert(token, connection)),
            Ok(done) => {
                registry.deregister(&mut connection.stream).ok()?;
                return Some((connection.stream, from, done));
            }
            Err(error) if known => log::info!("connection from {from} closed: {error}"),
            // Unknown peers must not be able to fill the log.
            Err(error) => log::debug!("connection from {from} closed: {error}"),
        }
        None
    }

    /// Starts to connect. Returns the attempt if it fails immediately.
    pub fn connect(
        &mut self,
        requester: Requester,
        node: Ipv4Addr,
        caller: Caller,
        registry: &Registry,
    ) -> Option<Dialed> {
        let to = SocketAddrV4::new(node, self.listeners.port());
        let started = Dialing::begin(&self.links, self.source(node), to, requester, caller)
            .and_then(|mut it| {
                self.last_token.0 += 1;
                let interest = Interest::READABLE | Interest::WRITABLE;
                registry.register(&mut it.stream, self.last_token, interest)?;
                self.outgoing.insert(self.last_token, it);
                Ok(())
            });
        Some(self.dialed(requester, node, Err(started.err()?)))
    }

    /// Continues an outgoing handshake.
    pub fn advance_outgoing(
        &mut self,
        token: Token,
        security: &Security,
        registry: &Registry,
    ) -> Option<Dialed> {
        let mut connection = self.outgoing.remove(&token)?;
        let watch = |it: &mut TcpStream| {
            registry.register(it, token, Interest::READABLE | Interest::WRITABLE)
        };
        let result = match connection.advance(&self.links, security, watch) {
            Ok(false) => {
                self.outgoing.insert(token, connection);
                return None;
            }
            Ok(true) if connection.tag == Requester::Probe => Ok(()),
            Ok(true) => registry
                .deregister(&mut connection.stream)
                .map_err(|_| io::Error::other("lost")),
            Err(error) => Err(error),
        };
        let result = result.map(|()| connection.stream);
        Some(self.dialed(connection.tag, connection.node, result))
    }

    fn dialed(
        &self,
        requester: Requester,
        node: Ipv4Addr,
        result: io::Result<TcpStream>,
    ) -> Dialed {
        let result = result.map_err(|error| outgoing::reason(node, self.listeners.port(), &error));
        Dialed {
            requester,
            node,
            result,
        }
    }

    /// Closes overdue incoming connections, and returns the next overdue outgoing one.
    pub fn expire(&mut self, now: Instant) -> Option<Dialed> {
        self.incoming.retain(|_, it| it.deadline > now);
        let (_, late) = self.outgoing.extract_if(|_, it| it.until <= now).next()?;
        Some(self.dialed(late.tag, late.node, Err(io::ErrorKind::TimedOut.into())))
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let outgoing = self.outgoing.values().map(|it| it.until);
        let incoming = self.incoming.values().map(|it| it.deadline);
        incoming.chain(outgoing).min()
    }

    pub fn is_probing(&self) -> bool {
        self.outgoing.values().any(|it| it.tag == Requester::Probe)
    }

    pub fn on_disconnect(&mut self, client: ClientId) {
        self.outgoing
            .retain(|_, it| !matches!(it.tag, Requester::Local(id, _) if id == client));
    }
}

/// Converts a stream to the blocking fd that other processes expect.
pub fn blocking(stream: TcpStream) -> io::Result<OwnedFd> {
    let stream = std::net::TcpStream::from(stream);
    stream.set_nonblocking(false)?;
    Ok(stream.into())
}

fn would_block<T>(result: &io::Result<T>) -> bool {
    let kind = result.as_ref().err().map(io::Error::kind);
    kind == Some(io::ErrorKind::WouldBlock)
}

/// The flags of this node's load report.
pub fn load_flags(security: &Security) -> u16 {
    match security.setting {
        Encryption::Off => Load::ENCRYPTION_OFF,
        _ => Load::ENCRYPTS,
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    socket::set_backlog(&listener, BACKLOG)?;
    Ok(listener)
}

fn listen(config: &Config) -> Result<Sockets<TcpListener>, String> {
    let (address, port) = (config.address, config.ports.tcp);
    Sockets::new(address, port, bind).map_err(|error| {
        let address = SocketAddr::from((address, port));
        cannot_listen("TCP", address, config, &error)
    })
}

pub fn cannot_listen_udp(config: &Config, error: &io::Error) -> String {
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
