//! Mutual authentication of nodes by the shared secret, and the start of encryption.
//!
//! ```text
//! both       hello (the initiator first)
//! initiator  request, with the user for whom its mosd opened the connection
//! responder  status u8, reply
//! ```
//!
//! If both hellos offer encryption, request and reply are a Noise handshake, and the kernel encrypts
//! all that follows with its keys. The responder sends nothing that depends on the secret until it
//! has verified the request. If only a relayed link can encrypt, the exchange ends after the hellos.

mod hello;
mod proof;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::os::fd::AsRawFd;

use hmac::{Hmac, KeyInit};
use sha2::Sha256;

use super::node::VERSION;
use super::release::Release;
use crate::config::{Encryption, Security};
use crate::sys::ktls::Keys;
pub use hello::HELLO_LEN;
use hello::{Hello, Method};
use proof::{Proof, reply_len, request_len};

type HmacSha256 = Hmac<Sha256>;

/// First bytes of a node connection.
pub const NODE_MAGIC: &[u8; 8] = b"MOSNODE1";

const STATUS_OK: u8 = 0;
const STATUS_WRONG_SECRET: u8 = 1;

/// Why a connection was not authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthError {
    /// The peer speaks something else.
    NotMos,
    /// The peer is of another version.
    Version {
        ours: u32,
        theirs: u32,
    },
    /// The peer does not know our secret (or we do not know its).
    Secret,
    /// This node requires encryption, and the peer does not offer it.
    PeerIsPlain,
    PeerRequiresEncryption,
}

impl fmt::Display for AuthError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AuthError::NotMos => write!(f, "the service on its mos port is not mos"),
            AuthError::Version { ours, theirs } => write!(
                f,
                "it uses version {theirs} of the node protocol and this node uses version {ours}: install the same version of mos on both"
            ),
            AuthError::PeerIsPlain => f.write_str(
                "this node requires encryption, but the other has it off, or one of them lacks kernel TLS and cannot relay",
            ),
            AuthError::PeerRequiresEncryption => {
                f.write_str("it requires encryption, but this node has it off or lacks kernel TLS")
            }
            AuthError::Secret => {
                write!(
                    f,
                    "authentication violation: /etc/mosix/secret differs between this node and the other"
                )
            }
        }
    }
}

impl std::error::Error for AuthError {}

impl From<AuthError> for io::Error {
    fn from(error: AuthError) -> Self {
        io::Error::new(io::ErrorKind::PermissionDenied, error)
    }
}

/// What follows the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// A `node::Opening`.
    Node,
    /// The token of a mailbox or direct stream. The nodes need not be in each other's map, because
    /// the two processes may be guests of different partners of their home.
    Host,
}

impl Service {
    pub fn magic(self) -> &'static [u8; 8] {
        match self {
            Service::Node => NODE_MAGIC,
            Service::Host => b"MOSMAIL2",
        }
    }
}

/// For whom and what a connection is opened.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub uid: u32,
    pub release: Release,
    pub service: Service,
    /// The address that is called, or 0.0.0.0 to accept any node.
    pub target: Ipv4Addr,
    /// The cluster is known to have nodes of version 27, so the peer may claim to be one.
    pub upgrading: bool,
}

impl Caller {
    pub fn new(uid: u32, release: Release) -> Caller {
        Caller {
            uid,
            release,
            service: Service::Node,
            target: Ipv4Addr::UNSPECIFIED,
            upgrading: false,
        }
    }
}

/// The message that is awaited.
enum State {
    Hello,
    Request(Method),
    Reply(Method, Proof),
    Done,
    NeedsLink,
    Failed,
}

/// One side of the exchange. It asks for exactly the bytes that it needs ([`Handshake::wanted`]),
/// so that what follows stays in the socket.
pub struct Handshake {
    security: Security,
    initiator: bool,
    allows_legacy: bool,
    state: State,
    ours: Hello,
    theirs: Hello,
    uid: u32,
    input: Vec<u8>,
    keys: Option<Keys>,
}

impl Handshake {
    /// The side that connected, and the bytes that it must send first.
    pub fn outgoing(security: &Security, caller: Caller) -> (Handshake, Vec<u8>) {
        let mut handshake = Handshake {
            initiator: true,
            allows_legacy: caller.upgrading,
            uid: caller.uid,
            ..Handshake::incoming(security, caller.service)
        };
        handshake.ours.set_version(caller.release.version());
        handshake.ours.set_target(caller.target);
        let hello = handshake.ours.0.to_vec();
        (handshake, hello)
    }

    /// The side that accepted the connection.
    pub fn incoming(security: &Security, service: Service) -> Handshake {
        Handshake {
            security: security.clone(),
            initiator: false,
            allows_legacy: service == Service::Node,
            state: State::Hello,
            ours: Hello::new(service, VERSION, security.offer),
            theirs: Hello([0; HELLO_LEN]),
            uid: 0,
            input: Vec::new(),
            keys: None,
        }
    }

    /// Announces that this side can use a relayed link. Returns the hello, which has changed.
    pub(crate) fn offer_link(&mut self) -> &[u8] {
        self.ours.offer_link(self.security.setting);
        &self.ours.0
    }

    /// The initiator must connect again, through a link.
    pub(crate) fn needs_link(&self) -> bool {
        matches!(self.state, State::NeedsLink)
    }

    /// [`Handshake::outgoing`] without encryption.
    pub fn initiator(secret: &[u8], uid: u32, by: Release) -> (Handshake, Vec<u8>) {
        Handshake::outgoing(&Security::plain(secret), Caller::new(uid, by))
    }

    /// [`Handshake::incoming`] without encryption.
    pub fn responder(secret: &[u8]) -> Handshake {
        Handshake::incoming(&Security::plain(secret), Service::Node)
    }

    /// How many bytes it needs before it can go on; 0 when it has ended.
    pub fn wanted(&self) -> usize {
        let whole = match self.state {
            State::Hello => HELLO_LEN,
            State::Request(method) => request_len(method),
            State::Reply(method, _) => 1 + reply_len(method),
            State::Done | State::NeedsLink | State::Failed => 0,
        };
        whole - self.input.len()
    }

    /// The peer is authenticated.
    pub fn done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// The user for whom the connection was opened (of the responder: once done).
    pub fn uid(&self) -> u32 {
        self.uid
    }

    /// The address that the initiator called, once its hello has arrived. Another node must not
    /// respond: diverting a connection to a node without encryption would downgrade it.
    pub fn target(&self) -> Option<Ipv4Addr> {
        self.theirs.target()
    }

    /// The release for whose program the connection was opened (of the responder: once done).
    pub fn by(&self) -> Release {
        Release::of(self.ours.version()).unwrap_or(Release::This)
    }

    /// Takes at most [`Handshake::wanted`] bytes that were read from `socket`, sends the response,
    /// and starts encryption at the end. A new connection has buffer space for the response.
    ///
    /// # Errors
    ///
    /// Those of the socket, or [`AuthError`] inside `PermissionDenied`.
    pub fn advance(&mut self, socket: &mut (impl Write + AsRawFd), bytes: &[u8]) -> io::Result<()> {
        let (out, result) = self.feed(bytes);
        match self.keys.take() {
            Some(keys) => keys.install_after(&socket.as_raw_fd(), || socket.write_all(&out))?,
            None => socket.write_all(&out)?,
        }
        Ok(result?)
    }

    /// [`Handshake::advance`] without I/O, and so without encryption. The response must also be
    /// sent after an error, so that the peer learns the reason.
    pub fn feed(&mut self, bytes: &[u8]) -> (Vec<u8>, Result<(), AuthError>) {
        debug_assert!(bytes.len() <= self.wanted());
        self.input.extend_from_slice(bytes);
        let mut out = Vec::new();
        if self.wanted() > 0 {
            return (out, Ok(()));
        }
        let input = std::mem::take(&mut self.input);
        let next = match std::mem::replace(&mut self.state, State::Failed) {
            State::Hello => self.on_hello(&input, &mut out),
            State::Request(method) => self.on_request(method, &input, &mut out),
            State::Reply(_, proof) => self.on_reply(proof, &input),
            ended @ (State::Done | State::NeedsLink) => Ok(ended),
            State::Failed => Err(AuthError::Secret),
        };
        (out, next.map(|next| self.state = next))
    }

    fn on_hello(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<State, AuthError> {
        self.theirs.0.copy_from_slice(input);
        if self.theirs.magic() != self.ours.magic() {
            return Err(AuthError::NotMos);
        }
        if !self.initiator {
            if let Some(release) = Release::of(self.theirs.version()) {
                self.ours.set_version(release.version());
            }
            out.extend(self.ours.0);
        }
        if self.ours.needs_link(&self.theirs) {
            return Ok(State::NeedsLink);
        }
        let method = self.ours.negotiate(&self.theirs, self.allows_legacy)?;
        match (method, self.security.setting, self.theirs.link_offer()) {
            (Method::Noise, ..) => {}
            (_, Encryption::Required, _) => return Err(AuthError::PeerIsPlain),
            (_, _, Encryption::Required) => return Err(AuthError::PeerRequiresEncryption),
            _ => {}
        }
        if !self.initiator {
            return Ok(State::Request(method));
        }
        let hellos = [self.ours.0, self.theirs.0].concat();
        let proof = Proof::new(method, &self.security.secret, hellos, true);
        let mut proof = proof.ok_or(AuthError::Secret)?;
        *out = proof.request(self.uid).ok_or(AuthError::Secret)?;
        Ok(State::Reply(method, proof))
    }

    fn on_request(
        &mut self,
        method: Method,
        input: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<State, AuthError> {
        for secret in self.security.secrets() {
            let hellos = [self.theirs.0, self.ours.0].concat();
            if let Some(mut proof) = Proof::new(method, secret, hellos, false)
                && let Some((uid, reply)) = proof.reply(input)
            {
                (self.uid, self.keys) = (uid, proof.into_keys());
                out.push(STATUS_OK);
                out.extend(reply);
                return Ok(State::Done);
            }
        }
        out.push(STATUS_WRONG_SECRET);
        out.resize(1 + reply_len(method), 0);
        Err(AuthError::Secret)
    }

    fn on_reply(&mut self, mut proof: Proof, input: &[u8]) -> Result<State, AuthError> {
        if input[0] != STATUS_OK || proof.verify_reply(self.uid, &input[1..]).is_none() {
            return Err(AuthError::Secret);
        }
        self.keys = proof.into_keys();
        Ok(State::Done)
    }
}

/// HMAC-SHA256 with this key.
pub fn keyed(key: &[u8]) -> HmacSha256 {
    HmacSha256::new_from_slice(key).expect("HMAC takes keys of any length")
}

/// Runs the initiator's side over a blocking socket.
///
/// # Errors
///
/// As [`Handshake::advance`]. The end of the stream means that the other node refused.
pub fn connect_with(socket: &mut TcpStream, security: &Security, uid: u32) -> io::Result<()> {
    let mut caller = Caller::new(uid, Release::This);
    if let IpAddr::V4(target) = socket.peer_addr()?.ip() {
        caller.target = target;
    }
    let (handshake, hello) = Handshake::outgoing(security, caller);
    socket.write_all(&hello)?;
    run(handshake, socket, Handshake::advance).map(drop)
}

/// Runs the responder's side over a blocking socket; the user for whom the peer connected.
///
/// # Errors
///
/// As [`connect_with`].
pub fn accept_with(socket: &mut TcpStream, security: &Security) -> io::Result<u32> {
    let handshake = Handshake::incoming(security, Service::Node);
    run(handshake, socket, Handshake::advance)
}

/// [`connect_with`] on any stream, without encryption.
///
/// # Errors
///
/// As [`connect_with`].
pub fn connect(stream: &mut (impl Read + Write), secret: &[u8], uid: u32) -> io::Result<()> {
    let (handshake, hello) = Handshake::initiator(secret, uid, Release::This);
    stream.write_all(&hello)?;
    run(handshake, stream, advance_plain).map(drop)
}

/// [`accept_with`] on any stream, without encryption.
///
/// # Errors
///
/// As [`connect_with`].
pub fn accept(stream: &mut (impl Read + Write), secret: &[u8]) -> io::Result<u32> {
    run(Handshake::responder(secret), stream, advance_plain)
}

fn advance_plain(
    handshake: &mut Handshake,
    stream: &mut impl Write,
    bytes: &[u8],
) -> io::Result<()> {
    let (out, result) = handshake.feed(bytes);
    stream.write_all(&out)?;
    Ok(result?)
}

fn run<S: Read>(
    mut handshake: Handshake,
    stream: &mut S,
    advance: fn(&mut Handshake, &mut S, &[u8]) -> io::Result<()>,
) -> io::Result<u32> {
    while !handshake.done() {
        let mut bytes = vec![0; handshake.wanted()];
        stream.read_exact(&mut bytes)?;
        advance(&mut handshake, stream, &bytes)?;
    }
    Ok(handshake.uid())
}
