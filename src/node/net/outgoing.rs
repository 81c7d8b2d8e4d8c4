//! Non-blocking connect and authentication to another node.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use mio::net::TcpStream;

use super::links::{Links, Medium};
use crate::config::Security;
use crate::sys::outage::limit_backoff;
use crate::sys::socket;
use crate::wire::auth::{AuthError, Caller, Handshake};
use crate::wire::unreached::{Unreached, Why};

/// How long connecting and authentication may take together.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A connection in progress. `Tag` identifies it to its creator.
pub struct Dialing<Tag = (usize, u64)> {
    pub stream: TcpStream,
    pub(super) tag: Tag,
    pub(super) node: Ipv4Addr,
    pub until: Instant,
    caller: Caller,
    route: (Ipv4Addr, SocketAddrV4),
    medium: Medium,
    handshake: Option<Handshake>,
}

impl<Tag> Dialing<Tag> {
    /// Starts to connect from `own` to `to`.
    pub fn begin(
        links: &Links,
        own: Ipv4Addr,
        to: SocketAddrV4,
        tag: Tag,
        caller: Caller,
    ) -> io::Result<Self> {
        let medium = match *to.ip() {
            node if node == own => Medium::Local,
            node if links.is_relayed(node)? => Medium::Link,
            _ => Medium::Network,
        };
        Ok(Dialing {
            stream: connect(links, (own, to), medium)?,
            route: (own, to),
            medium,
            tag,
            node: *to.ip(),
            until: Instant::now() + TIMEOUT,
            caller: Caller {
                target: *to.ip(),
                ..caller
            },
            handshake: None,
        })
    }

    /// Continues the handshake. Returns true once the connection is authenticated. If it turns out
    /// to need a link, `stream` is replaced and passed to `watch`.
    pub fn advance(
        &mut self,
        links: &Links,
        security: &Security,
        watch: impl FnOnce(&mut TcpStream) -> io::Result<()>,
    ) -> io::Result<bool> {
        let has_ended = self
            .shake_hands(security)
            .map_err(|error| match self.medium {
                Medium::Link if error.get_ref().is_none() => {
                    links.failure(self.node).unwrap_or(error)
                }
                _ => error,
            })?;
        if self.handshake.take_if(|it| it.needs_link()).is_none() {
            return Ok(has_ended);
        }
        self.medium = Medium::Link;
        self.stream = connect(links, self.route, self.medium)?;
        watch(&mut self.stream).map(|()| false)
    }

    fn shake_hands(&mut self, security: &Security) -> io::Result<bool> {
        if self.handshake.is_none() && !self.connected(security)? {
            return Ok(false);
        }
        let Some(handshake) = &mut self.handshake else {
            return Ok(false);
        };
        let mut bytes = [0; 64];
        while !handshake.done() && !handshake.needs_link() {
            let wanted = handshake.wanted().min(bytes.len());
            match self.stream.read(&mut bytes[..wanted]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(n) => handshake.advance(&mut self.stream, &bytes[..n])?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Sends the hello once the TCP connection is established.
    fn connected(&mut self, security: &Security) -> io::Result<bool> {
        if let Some(error) = self.stream.take_error()? {
            return Err(error);
        }
        match self.stream.peer_addr() {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotConnected => return Ok(false),
            Err(error) => return Err(error),
        }
        let (mut handshake, _) = Handshake::outgoing(&self.medium.security(security), self.caller);
        self.stream.write_all(handshake.offer_link())?;
        self.handshake = Some(handshake);
        Ok(true)
    }
}

fn connect(
    links: &Links,
    (mut own, mut to): (Ipv4Addr, SocketAddrV4),
    medium: Medium,
) -> io::Result<TcpStream> {
    if medium == Medium::Link {
        to.set_ip(links.open(*to.ip(), own)?);
        own = Ipv4Addr::LOCALHOST;
    }
    let stream = socket::connect_from(SocketAddrV4::new(own, 0), to)?;
    socket::tune_tcp(&stream)?;
    limit_backoff(&stream);
    Ok(TcpStream::from_std(stream))
}

/// Why a node could not be reached.
pub fn reason(node: Ipv4Addr, port: u16, error: &io::Error) -> Unreached {
    let auth = error.get_ref().and_then(|inner| inner.downcast_ref());
    let (why, what) = match (auth, error.kind()) {
        (Some(auth), _) => (
            match auth {
                AuthError::NotMos => Why::NoDaemon,
                AuthError::Version { .. } => Why::Version,
                AuthError::Secret => Why::Secret,
                AuthError::PeerIsPlain | AuthError::PeerRequiresEncryption => Why::Encryption,
            },
            format!("other node refused: {auth}"),
        ),
        (
            None,
            io::ErrorKind::UnexpectedEof
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::BrokenPipe,
        ) => (
            Why::Closed,
            "other node refused: it closed the connection (is this node in its map?)".into(),
        ),
        (None, io::ErrorKind::ConnectionRefused) => (
            Why::NoDaemon,
            format!(
                "no response: nothing is listening on TCP port {port} (is mosd running on that node?)"
            ),
        ),
        (
            None,
            io::ErrorKind::TimedOut
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable,
        ) => (
            Why::Silent,
            format!("no response: the node is down, or a firewall blocks TCP port {port}"),
        ),
        (None, _) => (Why::Other, format!("no response: {error}")),
    };
    let what = format!("{node}: {what}");
    Unreached { what, why }
}
