//! Finds and connects to the mailbox of a process.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use crate::config::{self, Named, Paths};
use crate::mail::{Address, Sender};
use crate::sys::abi::{ECONNABORTED, ETIMEDOUT};
use crate::sys::socket::{self, AbstractListener};
use crate::wire::channel::MAIL_MAGIC;
use crate::wire::client::Client;
use crate::wire::connecting::Connecting;
use crate::wire::frame::{LIMIT, read_frame, write_frame};
use crate::wire::mail::{Doorway, Lead, Stream};
use crate::wire::node::Opening;

const MIN_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// After this many failures at the last known location, the home node is asked.
const TRIES: u32 = 4;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub struct Origin {
    pub(super) sender: Sender,
    pub(super) node: Ipv4Addr,
    pub(super) port: u16,
}

#[derive(Clone, Copy)]
pub struct Lookup {
    pub(super) to: Address,
    pub(super) stream: Stream,
    pub(super) location: Option<Doorway>,
    pub(super) tries: u32,
}

/// Returns a connection and the mailbox's location, or an errno.
pub fn find_mailbox(
    origin: Origin,
    lookup: Lookup,
    is_wanted: impl Fn() -> bool,
) -> Result<(OwnedFd, Doorway), i32> {
    let (started, mut pause) = (Instant::now(), MIN_BACKOFF);
    let Lookup {
        to,
        mut location,
        tries,
        ..
    } = lookup;
    if tries > 0 {
        std::thread::sleep((MIN_BACKOFF * tries).min(MAX_BACKOFF));
        location = location.filter(|_| tries < TRIES);
    }
    while is_wanted() {
        if let Some(location) = location.take() {
            match connect(origin, &location) {
                Ok(found) => return Ok((found, location)),
                Err(error) => {
                    log::debug!("the mailbox of {to:?} has moved: {error}");
                    std::thread::sleep(MIN_BACKOFF);
                }
            }
        }
        match ask_home(origin, lookup) {
            Ok(Lead::Nobody { errno }) => return Err(errno),
            Ok(Lead::There(found)) => {
                location = Some(found);
                continue;
            }
            Err(error) => {
                log::debug!("no reply from the home node of {to:?}: {error}");
                if !is_known(to.home) {
                    return Err(ECONNABORTED);
                }
            }
        }
        if started.elapsed() > config::outage::timeout() {
            return Err(ETIMEDOUT);
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(MAX_BACKOFF);
    }
    Err(ETIMEDOUT)
}

/// Whether a node is in the map; true if mosd cannot be asked.
fn is_known(home: Ipv4Addr) -> bool {
    let paths = Paths::from_env();
    Client::connect(&paths).is_err() || Client::node(&paths, Named::Address(home)).is_some()
}

/// The reply comes once the process has a host.
fn ask_home(origin: Origin, lookup: Lookup) -> io::Result<Lead> {
    let client = Client::connect(&Paths::from_env())?;
    let mut home = client.connect_node(lookup.to.home)?;
    let request = Opening::Letters {
        pid: lookup.to.pid,
        stream: lookup.stream,
        from: origin.sender,
    };
    write_frame(&mut home, &request)?;
    read_frame(&mut home, LIMIT)
}

fn connect(origin: Origin, location: &Doorway) -> io::Result<OwnedFd> {
    if location.node == origin.node {
        return AbstractListener::connect(&location.name());
    }
    connect_to_host(location, (origin.node, origin.port), CONNECT_TIMEOUT)
}

/// Connects from `node` to the host with this token, through its node's mosd.
pub fn connect_to_host(
    location: &Doorway,
    (node, port): (Ipv4Addr, u16),
    timeout: Duration,
) -> io::Result<OwnedFd> {
    if location.node != node {
        let (mut stream, _) =
            Connecting::to_host(&Paths::from_env(), location.node)?.wait(timeout)?;
        stream.write_all(&location.door)?;
        return Ok(stream.into());
    }
    let address = SocketAddr::from((node, port));
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    socket::tune_tcp(&stream)?;
    stream.write_all(&[MAIL_MAGIC.as_slice(), &location.door].concat())?;
    Ok(stream.into())
}
