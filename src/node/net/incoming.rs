//! The handshake of an accepted connection, up to the message that states its purpose.

use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;

use super::links::Medium;
use crate::cache::protocol::ToPeer;
use crate::config::{Config, Encryption, Security};
use crate::link;
use crate::wire::auth::{Handshake, NODE_MAGIC, Service};
use crate::wire::channel::{CHANNEL_MAGIC, MAIL_MAGIC, TOKEN_LEN, Token};
use crate::wire::extension::Incoming as Message;
use crate::wire::frame::{FrameBuffer, LIMIT_BEFORE_AUTH};
use crate::wire::node::Opening;
use crate::wire::release::Release;

const TIMEOUT: Duration = Duration::from_secs(5);

enum Phase {
    /// The first eight bytes select the protocol.
    Magic(Vec<u8>),
    Token(Vec<u8>),
    Mailbox(Vec<u8>),
    Handshake(Box<Handshake>, Service),
    Opening {
        input: FrameBuffer,
        opener: Opener,
    },
}

/// The user and program version for which the peer opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opener {
    pub uid: u32,
    pub release: Release,
}

#[derive(Debug)]
pub enum Progress {
    Waiting,
    /// The peer connects again, through a link.
    Redirected,
    /// For the link process.
    Carrier,
    Channel(Token),
    Mailbox(Token),
    /// Authenticated, and for this node's cache.
    Cache(Opener),
    /// Authenticated.
    Opened {
        opening: Opening,
        opener: Opener,
    },
}

/// If there are too many connections, the oldest one of the lowest priority is closed.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Priority {
    is_authenticated: bool,
    is_known: bool,
    has_sent_hello: bool,
}

/// An accepted connection. Reads no byte past the handshake: the rest is for its final owner.
pub struct Incoming {
    pub(super) stream: TcpStream,
    pub(super) from: Ipv4Addr,
    pub(super) deadline: Instant,
    pub(super) priority: Priority,
    medium: Medium,
    phase: Phase,
}

impl Incoming {
    pub fn new(stream: TcpStream, from: Ipv4Addr, medium: Medium, now: Instant) -> Incoming {
        Incoming {
            stream,
            from,
            medium,
            deadline: now + TIMEOUT,
            priority: Priority::default(),
            phase: Phase::Magic(Vec::new()),
        }
    }

    /// Continues the handshake. `known`: the peer's address is that of a node.
    pub fn advance(&mut self, config: &Config, known: bool) -> io::Result<Progress> {
        self.priority.is_known = known;
        loop {
            let mut bytes = [0; 4096];
            let wanted = self.wanted()?.min(bytes.len());
            match self.stream.read(&mut bytes[..wanted]) {
                Ok(0) => {
                    return Err(io::Error::new(
                        io::ErrorKind::UnexpectedEof,
                        "it closed the connection",
                    ));
                }
                Ok(n) => {
                    if let Some(done) = self.feed(&bytes[..n], config, known)? {
                        return Ok(done);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(Progress::Waiting);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn wanted(&self) -> io::Result<usize> {
        match &self.phase {
            Phase::Magic(have) => Ok(NODE_MAGIC.len() - have.len()),
            Phase::Token(have) | Phase::Mailbox(have) => Ok(TOKEN_LEN - have.len()),
            Phase::Handshake(handshake, _) => Ok(handshake.wanted()),
            Phase::Opening { input, .. } => input.lacking(),
        }
    }

    fn feed(&mut self, bytes: &[u8], config: &Config, known: bool) -> io::Result<Option<Progress>> {
        match &mut self.phase {
            Phase::Magic(have) => {
                have.extend_from_slice(bytes);
                if have == link::MAGIC {
                    return Ok(Some(Progress::Carrier));
                } else if have.len() == NODE_MAGIC.len() {
                    let magic = std::mem::take(have);
                    self.phase = self.begin(&magic, &config.security, known)?;
                }
            }
            Phase::Token(have) => {
                have.extend_from_slice(bytes);
                if let Ok(token) = Token::try_from(&have[..]) {
                    return Ok(Some(Progress::Channel(token)));
                }
            }
            Phase::Mailbox(have) => {
                have.extend_from_slice(bytes);
                if let Ok(token) = Token::try_from(&have[..]) {
                    return Ok(Some(Progress::Mailbox(token)));
                }
            }
            Phase::Handshake(handshake, service) => {
                self.priority.has_sent_hello |= bytes.len() == handshake.wanted();
                handshake.advance(&mut self.stream, bytes)?;
                if handshake.needs_link() {
                    return Ok(Some(Progress::Redirected));
                }
                // A link has verified its target.
                if let Some(target) = handshake.target().filter(|_| self.medium != Medium::Link)
                    && config.canonical(target) != Some(config.address)
                    && self.stream.local_addr()?.ip() != target
                {
                    return Err(io::Error::other(format!("it is meant for {target}")));
                }
                self.priority.is_authenticated = handshake.done();
                if handshake.done() && *service == Service::Host {
                    self.phase = Phase::Mailbox(Vec::new());
                } else if handshake.done() {
                    self.phase = Phase::Opening {
                        input: FrameBuffer::new(LIMIT_BEFORE_AUTH),
                        opener: Opener {
                            uid: handshake.uid(),
                            release: handshake.by(),
                        },
                    };
                }
            }
            Phase::Opening { input, opener } => {
                input.feed(bytes);
                if let Some(frame) = input.take()? {
                    let opener = *opener;
                    let progress = match Message::decode_from(opener.release, &frame.payload)? {
                        Message::Base(opening) => Progress::Opened { opening, opener },
                        Message::Extension(ToPeer::Open) => Progress::Cache(opener),
                    };
                    return Ok(Some(progress));
                }
            }
        }
        Ok(None)
    }

    fn begin(&self, magic: &[u8], security: &Security, known: bool) -> io::Result<Phase> {
        let refuse = |why| Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        // The process that expects a channel has its keys, and installs them before it reads.
        if magic == CHANNEL_MAGIC {
            return Ok(Phase::Token(Vec::new()));
        }
        // From another node, only hosts of the previous release send this.
        if magic == MAIL_MAGIC {
            let is_local = self.from.is_loopback() || self.stream.local_addr()?.ip() == self.from;
            if !is_local && security.setting == Encryption::Required {
                return refuse("encryption is required");
            }
            return Ok(Phase::Mailbox(Vec::new()));
        }
        let services = [Service::Node, Service::Host];
        let service = match services.into_iter().find(|it| it.magic() == magic) {
            None => return refuse("the peer does not use the mos protocol"),
            Some(Service::Node) if !known => return refuse("not in map"),
            Some(service) => service,
        };
        let mut handshake = Handshake::incoming(&self.medium.security(security), service);
        handshake.offer_link();
        handshake.feed(magic).1?;
        Ok(Phase::Handshake(Box::new(handshake), service))
    }
}
