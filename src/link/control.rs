//! The Unix socket of the link process. Each packet is one message, with at most one fd.
//!
//! A link process with open streams outlives an upgrade of mosd, so these messages must not change.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use rustix::net::RecvFlags;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::links::{LinksConf, is_proxy};
use crate::config::{Paths, Secret};
use crate::sys::{loopback, socket, spawn};
use crate::wire::auth::{AuthError, keyed};
use crate::wire::client::with_short_path;
use crate::wire::codec;
use crate::wire::keys::{Key, Purpose, derive};

/// The link process answers without waiting for the network.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub address: Ipv4Addr,
    /// The other addresses by which nodes may call this one.
    pub aliases: Vec<Ipv4Addr>,
    pub port: u16,
    /// For calling, and the alternatives that are accepted as well.
    pub key: Key,
    pub other_keys: Vec<Key>,
    pub conf: LinksConf,
    pub is_single_user: bool,
    pub outage_seconds: u64,
}

/// Any user may send `Status` and `Backlog`; the rest is for root and the owner of the node.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered by a [`Status`].
    Status(Ipv4Addr),
    /// The same, after creating a proxy address. A new carrier would connect from `source`.
    Open {
        node: Ipv4Addr,
        source: Ipv4Addr,
    },
    /// From mosd, which then receives [`Event`]s on this connection.
    Configure(Settings),
    /// The fd is a carrier that mosd has accepted, after its magic.
    Accepted {
        from: Ipv4Addr,
    },
    Datagram {
        to: Ipv4Addr,
        bytes: Vec<u8>,
    },
    /// Passes one fd of a carrier: its input, its output, and optionally the pidfd of ssh.
    Fd,
    /// Makes a carrier of those fds, and calls this node on it or awaits a call.
    Attach(Option<Ipv4Addr>),
    /// ssh could not reach the node.
    Failed(Ipv4Addr, Failure),
    /// Answered by the [`Backlog`] of the socket with this local and peer address.
    Backlog(SocketAddr, SocketAddr),
    /// The node will not return, so its connections are reset.
    Lost(Ipv4Addr),
    /// Answered by the result of [`throughput`].
    Throughput(Ipv4Addr),
}

/// What the socket of a relayed connection does not show, because loopback acknowledges at once.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Backlog {
    /// What the link process has accepted, and the other node has not acknowledged.
    pub bytes: u32,
    /// The time since anything arrived from the other node.
    pub silence: Duration,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Event {
    /// The fd is a connection from this node.
    Stream(Ipv4Addr),
    Datagram(Vec<u8>),
    /// For the log.
    Notice(String),
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Status {
    /// Connections to this address reach the node.
    pub proxy: Option<Ipv4Addr>,
    pub has_link: bool,
    pub failure: Option<Failure>,
}

/// Why the last connection to a node failed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Failure {
    NoDaemon,
    Secret,
    Silent,
    /// ssh's message. Repeated attempts could get the user locked out.
    Login(String),
    Other(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
        match (
            error.get_ref().and_then(|it| it.downcast_ref()),
            error.kind(),
        ) {
            (Some(AuthError::Secret), _) => Failure::Secret,
            (_, ConnectionRefused) => Failure::NoDaemon,
            (_, TimedOut | HostUnreachable | NetworkUnreachable) => Failure::Silent,
            _ => Failure::Other(format!("its link failed: {error}")),
        }
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> io::Error {
        match failure {
            Failure::NoDaemon => io::ErrorKind::ConnectionRefused.into(),
            Failure::Secret => AuthError::Secret.into(),
            Failure::Silent => io::ErrorKind::TimedOut.into(),
            Failure::Login(what) => io::Error::other(format!("{what}; run \"mos up\" to log in")),
            Failure::Other(what) => io::Error::other(what),
        }
    }
}

/// The pre-shared key of carriers.
pub(crate) fn key(secret: &Secret) -> Key {
    use hmac::Mac;
    let mac = keyed(&derive(secret, Purpose::Noise)).chain_update("mos link key");
    mac.finalize().into_bytes().into()
}

pub(super) fn socket_path(paths: &Paths) -> PathBuf {
    paths.var().join("link.sock")
}

/// Either end of a connection to that socket.
pub(crate) struct Control(pub(super) UnixStream);

impl Control {
    pub fn connect(paths: &Paths) -> io::Result<Control> {
        with_short_path(&socket_path(paths), |it| {
            loopback::connect_for_packets(it, TIMEOUT)
        })
        .map(Control)
    }

    /// Starts the link process unless it is running. Only for mosd, which has the node's lock.
    pub fn connect_or_start(paths: &Paths) -> io::Result<Control> {
        match Control::connect(paths) {
            Err(error) if is_absent(&error) => {}
            result => return result,
        }
        let path = socket_path(paths);
        let _ = std::fs::remove_file(&path);
        let listener = with_short_path(&path, loopback::listen_for_packets)?;
        // The link process takes its settings from the first connection.
        let control = Control::connect(paths)?;
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o666))?;
        let mut link = spawn::same_binary_command("mos-link", &[], vec![listener.into()]);
        // During its startup, mosd still has the standard streams of its caller, who may be waiting
        // for their end. Only a mosd in the foreground has no log file.
        link.stdin(Stdio::null()).stdout(Stdio::null());
        if let Ok(log) = File::options().append(true).open(paths.log()) {
            link.stderr(log);
        }
        link.spawn()?;
        Ok(control)
    }

    pub fn set_nonblocking(&self) -> io::Result<()> {
        self.0.set_nonblocking(true)
    }

    pub fn send(&self, message: &impl Serialize, fd: Option<BorrowedFd<'_>>) -> io::Result<()> {
        socket::send_with_fd(&self.0, &codec::encode(message), fd).map(drop)
    }

    pub fn receive<T: DeserializeOwned>(&self) -> io::Result<(T, Option<OwnedFd>)> {
        let peek = || rustix::net::recv(&self.0, &mut [0u8; 0], RecvFlags::PEEK | RecvFlags::TRUNC);
        let mut bytes = vec![0; rustix::io::retry_on_intr(peek)?.1];
        if bytes.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (_, fd) = socket::recv_with_fd(&self.0, &mut bytes)?;
        Ok((codec::decode(&bytes)?, fd))
    }
}

impl AsRawFd for Control {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

fn is_absent(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    [
        NotFound,
        ConnectionRefused,
        ConnectionReset,
        BrokenPipe,
        UnexpectedEof,
    ]
    .contains(&error.kind())
}

/// Sends `Status` or `Open`. Without a link process, there are no links.
pub(crate) fn ask(paths: &Paths, request: &Request) -> io::Result<Status> {
    query(paths, request)
}

/// Ends the wait for a node that no longer exists. Older link processes do not support this.
pub(crate) fn report_lost(paths: &Paths, node: Ipv4Addr) -> io::Result<()> {
    Control::connect(paths)?.send(&Request::Lost(node), None)
}

/// The highest rate, in MB/s, at which the link to `node` has recently delivered data. `None` after
/// little traffic, without a link, and from an older link process.
pub(crate) fn throughput(paths: &Paths, node: Ipv4Addr) -> Option<f64> {
    query(paths, &Request::Throughput(node)).unwrap_or_default()
}

/// Empty for a direct connection, or if the link process does not respond.
pub(crate) fn backlog(stream: &TcpStream) -> Backlog {
    backlog_at(Paths::from_env, stream)
}

/// The same for another node than that of the environment.
pub(crate) fn backlog_at(paths: impl FnOnce() -> Paths, stream: &TcpStream) -> Backlog {
    match (stream.local_addr(), stream.peer_addr()) {
        (Ok(local), Ok(SocketAddr::V4(peer))) if is_proxy(*peer.ip()) => {
            query(&paths(), &Request::Backlog(local, peer.into())).unwrap_or_default()
        }
        _ => Backlog::default(),
    }
}

fn query<T: Default + DeserializeOwned>(paths: &Paths, request: &Request) -> io::Result<T> {
    let exchange = |control: Control| control.send(request, None).and_then(|()| control.receive());
    match Control::connect(paths).and_then(exchange) {
        Ok((reply, _)) => Ok(reply),
        Err(error) if is_absent(&error) => Ok(T::default()),
        Err(error) => Err(io::Error::other(format!(
            "mos-link does not respond: {error}"
        ))),
    }
}

/// The proxy address of `node`, if there is a link to it.
pub(crate) fn proxy(paths: &Paths, node: Ipv4Addr) -> io::Result<Option<Ipv4Addr>> {
    let status = ask(paths, &Request::Status(node))?;
    Ok(status.proxy.filter(|_| status.has_link))
}
