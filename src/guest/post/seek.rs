//! Finds the mailbox of a process: its home knows where it is.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use crate::config::{Named, Paths};
use crate::mail::{Address, Sender};
use crate::sys::abi::{ECONNABORTED, ETIMEDOUT};
use crate::sys::socket::{self, AbstractListener};
use crate::wire::channel::MAIL_MAGIC;
use crate::wire::client::Client;
use crate::wire::frame::{LIMIT, read_frame, write_frame};
use crate::wire::mail::{Doorway, Lead, Stream};
use crate::wire::node::Opening;

/// How long nodes may be out of reach.
const PATIENCE: Duration = Duration::from_secs(60);
/// How soon it is tried again, at first and at last.
const AGAIN: Duration = Duration::from_millis(2);
const AGAIN_AT_LEAST: Duration = Duration::from_millis(500);
/// After so many, home is asked.
const TRIES: u32 = 4;
const CONNECTS: Duration = Duration::from_secs(10);

/// Who looks for it, and from where.
#[derive(Clone, Copy)]
pub struct Seeker {
    pub sender: Sender,
    pub node: Ipv4Addr,
    pub port: u16,
}

/// What is sought: whose mailbox, where that was last, and by which stream the sender is known there.
#[derive(Clone, Copy)]
pub struct Sought {
    pub to: Address,
    pub stream: Stream,
    pub place: Option<Doorway>,
    /// How often a connection has ended since at which nobody was.
    pub tries: u32,
}

/// A connection to a mailbox and where that is, or the error number why there is none. `goes_on`: whether anybody still wants it.
pub fn seek(
    seeker: Seeker,
    sought: Sought,
    goes_on: impl Fn() -> bool,
) -> Result<(OwnedFd, Doorway), i32> {
    let (begun, mut pause) = (Instant::now(), AGAIN);
    let Sought {
        to,
        mut place,
        tries,
        ..
    } = sought;
    if tries > 0 {
        std::thread::sleep((AGAIN * tries).min(AGAIN_AT_LEAST));
        // It may not be there yet, or no longer.
        place = place.filter(|_| tries < TRIES);
    }
    while goes_on() {
        if let Some(place) = place.take() {
            match connect(seeker, &place) {
                Ok(found) => return Ok((found, place)),
                Err(error) => {
                    log::debug!("the mailbox of {to:?} has moved: {error}");
                    std::thread::sleep(AGAIN);
                }
            }
        }
        match ask(seeker, sought) {
            Ok(Lead::Nobody { errno }) => return Err(errno),
            Ok(Lead::There(there)) => {
                place = Some(there);
                continue;
            }
            Err(error) => {
                log::debug!("the home of {to:?} says nothing: {error}");
                if !is_known(to.home) {
                    return Err(ECONNABORTED);
                }
            }
        }
        if begun.elapsed() > PATIENCE {
            return Err(ETIMEDOUT);
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(AGAIN_AT_LEAST);
    }
    Err(ETIMEDOUT)
}

/// Whether a node is in the map, as far as mosd is there to say.
fn is_known(home: Ipv4Addr) -> bool {
    let paths = Paths::from_env();
    Client::connect(&paths).is_err() || Client::node(&paths, Named::Address(home)).is_some()
}

/// Home answers when the process has a host.
fn ask(seeker: Seeker, sought: Sought) -> io::Result<Lead> {
    let client = Client::connect(&Paths::from_env())?;
    let mut home = client.connect_node(sought.to.home)?;
    let question = Opening::Letters {
        pid: sought.to.pid,
        stream: sought.stream,
        from: seeker.sender,
    };
    write_frame(&mut home, &question)?;
    read_frame(&mut home, LIMIT)
}

fn connect(seeker: Seeker, place: &Doorway) -> io::Result<OwnedFd> {
    if place.node == seeker.node {
        return AbstractListener::connect(&place.name());
    }
    enter(place, seeker.port, CONNECTS)
}

/// A connection to the host that has a door, by way of its node's mosd.
pub fn enter(place: &Doorway, port: u16, patience: Duration) -> io::Result<OwnedFd> {
    let there = Client::node(&Paths::from_env(), Named::Address(place.node));
    let address = there.map_or(place.node, |there| there.address);
    let address = SocketAddr::from((address, port));
    let mut stream = TcpStream::connect_timeout(&address, patience)?;
    socket::tune_tcp(&stream)?;
    stream.write_all(&[MAIL_MAGIC.as_slice(), &place.door].concat())?;
    Ok(stream.into())
}
