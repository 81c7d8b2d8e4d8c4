//! The handshake of an accepted connection, up to the message that states its purpose.

use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;

use crate::wire::auth::{Handshake, NODE_MAGIC};
use crate::wire::channel::{CHANNEL_MAGIC, MAIL_MAGIC, TOKEN_LEN, Token};
use crate::wire::codec;
use crate::wire::frame::{FrameBuffer, LIMIT_BEFORE_AUTH};
use crate::wire::node::Opening;
use crate::wire::release::Release;

const TIMEOUT: Duration = Duration::from_secs(5);

enum Phase {
    /// The first eight bytes select the protocol.
    Magic(Vec<u8>),
    Token(Vec<u8>),
    Mailbox(Vec<u8>),
    Handshake(Box<Handshake>),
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
    Channel(Token),
    Mailbox(Token),
    /// Authenticated.
    Opened {
        opening: Opening,
        opener: Opener,
    },
}

/// An accepted connection. Reads no byte past the handshake: the rest is for its final owner.
pub struct Incoming {
    pub(super) stream: TcpStream,
    pub(super) from: Ipv4Addr,
    pub(super) deadline: Instant,
    phase: Phase,
}

impl Incoming {
    pub fn new(stream: TcpStream, from: Ipv4Addr, now: Instant) -> Incoming {
        Incoming {
            stream,
            from,
            deadline: now + TIMEOUT,
            phase: Phase::Magic(Vec::new()),
        }
    }

    /// Continues the handshake. `known`: the peer's address is that of a node.
    pub fn advance(&mut self, secret: &[u8], known: bool) -> io::Result<Progress> {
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
                    if let Some(done) = self.feed(&bytes[..n], secret, known)? {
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
            Phase::Handshake(handshake) => Ok(handshake.wanted()),
            Phase::Opening { input, .. } => input.lacking(),
        }
    }

    fn feed(&mut self, bytes: &[u8], secret: &[u8], known: bool) -> io::Result<Option<Progress>> {
        match &mut self.phase {
            Phase::Magic(have) => {
                have.extend_from_slice(bytes);
                if have.len() == NODE_MAGIC.len() {
                    self.phase = begin(have, secret, known)?;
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
            Phase::Handshake(handshake) => {
                let (out, result) = handshake.feed(bytes);
                // A new connection has buffer space for these few bytes.
                self.stream.write_all(&out)?;
                result?;
                if handshake.done() {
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
                    return Ok(Some(Progress::Opened {
                        opening: codec::decode_from(opener.release, &frame.payload)?,
                        opener: *opener,
                    }));
                }
            }
        }
        Ok(None)
    }
}

fn begin(magic: &[u8], secret: &[u8], known: bool) -> io::Result<Phase> {
    if magic == CHANNEL_MAGIC {
        return Ok(Phase::Token(Vec::new()));
    }
    if magic == MAIL_MAGIC {
        return Ok(Phase::Mailbox(Vec::new()));
    }
    if magic != NODE_MAGIC {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the peer does not use the mos protocol",
        ));
    }
    if !known {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "not in map",
        ));
    }
    let mut handshake = Handshake::responder(secret);
    let (_, result) = handshake.feed(magic);
    result?;
    Ok(Phase::Handshake(Box::new(handshake)))
}
