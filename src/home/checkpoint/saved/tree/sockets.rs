//! Sockets by which saved processes talk to each other, or wait for others.

use std::collections::BTreeMap;
use std::env::set_current_dir;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use super::{Descriptor, Socket, State, Thing, Tree, What, peers};
use crate::home::checkpoint::saved::stamp;
use crate::sys::abi::EADDRINUSE;
use crate::sys::connections::{self, BOTH_WAYS, DATAGRAM, FROM_IT, STREAM, UNIX};
use crate::sys::{openers, socket};

/// How long the kernel keeps the address of a connection that has ended, and how often it is asked meanwhile.
const KEPT: Duration = Duration::from_secs(65);
const A_LOOK: Duration = Duration::from_millis(200);
const NOT_ACCEPTED: &str = "its connection has not been accepted";

impl Socket {
    /// What there is of one by its inode, and what waits there.
    ///
    /// # Errors
    ///
    /// Why it cannot be kept now, in words.
    pub fn look(socket: &OwnedFd, inode: u64) -> io::Result<(Socket, Vec<Vec<u8>>)> {
        let kind @ (domain, sort, _) = connections::kind(socket)?;
        let (address, other) = (
            connections::own_address(socket)?,
            connections::other_address(socket),
        );
        let (own, there) = (
            connections::internet(&address),
            connections::internet(other.as_deref().unwrap_or_default()),
        );
        let mut found = Socket {
            kind,
            address,
            options: connections::options(socket),
            ..Socket::default()
        };
        if domain != UNIX && own.is_none() {
            return Err(io::Error::other("this socket type cannot be checkpointed"));
        }
        found.tuning = connections::Tuning::of(socket)?;
        if connections::listens(socket)? {
            found.state = State::Listens;
            return Ok((found, Vec::new()));
        }
        if domain == UNIX {
            let (peer, shut) = connections::other_end(inode)?;
            found.shut = shut;
            found.names.0 = inode.to_string();
            found.state = match (peer, &other) {
                (Some(peer), _) => {
                    found.names.1 = peer.to_string();
                    State::Connected
                }
                (None, Some(_)) if sort != DATAGRAM && shut != BOTH_WAYS => {
                    return Err(io::Error::other(NOT_ACCEPTED));
                }
                (None, Some(_)) => State::Ended,
                (None, None) => State::Idle,
            };
        } else if sort == STREAM {
            let tcp = connections::tcp(socket)?;
            if tcp.calls {
                return Err(io::Error::other(NOT_ACCEPTED));
            }
            if !tcp.is_through {
                return Err(io::Error::other("it still has data in transit"));
            }
            if let Some((own, there)) = own.zip(there) {
                found.names = (text(own, there), text(there, own));
            }
            found.shut = if tcp.has_shut { FROM_IT } else { 0 };
            found.state = match (tcp.is_ended, there) {
                (true, _) => State::Ended,
                (false, Some(_)) => State::Connected,
                (false, None) => State::Idle,
            };
        } else if other.is_some() {
            found.state = State::Connected;
        }
        let waiting = match domain == UNIX || sort == STREAM {
            true => connections::waiting(socket, sort)?,
            // Such messages may be lost anywhere.
            false => Vec::new(),
        };
        found.other = other.unwrap_or_default();
        found.waiting = waiting.iter().map(|message| message.len() as u64).collect();
        Ok((found, waiting))
    }

    /// It is connected with a socket of another one of them.
    pub(super) fn is_with(&self, other: &Socket) -> bool {
        !self.names.1.is_empty() && self.names.1 == other.names.0
    }

    /// Whether it waits for connections to this address.
    fn hears(&self, address: &[u8]) -> bool {
        let [own, called] = [&self.address, address].map(connections::internet);
        let fits = |own: SocketAddr, called: SocketAddr| {
            own.port() == called.port() && (own.ip().is_unspecified() || own.ip() == called.ip())
        };
        self.state == State::Listens
            && own
                .zip(called)
                .is_some_and(|(own, called)| fits(own, called))
    }

    /// Whether it can be connected by its address alone: nobody keeps anything of it.
    fn is_loose(&self) -> bool {
        self.kind.1 == DATAGRAM && self.other.len() > 2
    }

    /// With whom, in words.
    fn with_whom(&self) -> String {
        match connections::internet(&self.other) {
            Some(address) => address.to_string(),
            None => "another process".to_owned(),
        }
    }

    fn make(&self) -> io::Result<OwnedFd> {
        let socket = connections::new(self.kind)?;
        connections::set_options(&socket, &self.options);
        Ok(socket)
    }

    /// Gives it its own address, if it had one.
    fn bind(&self, socket: &OwnedFd) -> io::Result<()> {
        let bind = || connections::bind(socket, &self.address);
        if let Some(address) = connections::internet(&self.address) {
            return match address.port() {
                0 => Ok(()),
                _ => when_free(address, bind),
            };
        }
        if self.address.len() <= 2 {
            return Ok(());
        }
        let bound = bind();
        let is_socket =
            |path: &&str| fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket());
        match self.path().filter(|_| is_taken(&bound)).filter(is_socket) {
            // It was left by those that were saved: who listens there still keeps what he has.
            Some(path) => fs::remove_file(path).and_then(|()| bind()),
            None => bound,
        }
    }

    /// Restores the owner and permissions of the file that [`Socket::bind`] has created.
    fn restore_file(&self, tree: &Tree, index: usize) -> io::Result<()> {
        self.path().map_or(Ok(()), |path| {
            stamp::restore(&tree.stamps, index, (path, path), &io::stderr())
        })
    }

    /// The file that stands for it, if it has one.
    pub(super) fn path(&self) -> Option<&str> {
        let name = self.address.get(2..).filter(|_| self.kind.0 == UNIX)?;
        let end = name
            .iter()
            .position(|byte| *byte == 0)
            .unwrap_or(name.len());
        std::str::from_utf8(&name[..end])
            .ok()
            .filter(|name| !name.is_empty())
    }
}

/// Has `bind` done as soon as the kernel lets go of an address.
fn when_free(address: SocketAddr, bind: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let (until, mut bound) = (Instant::now() + KEPT, bind());
    if is_taken(&bound) {
        let why = "which the kernel reserves for a minute after its last use";
        eprintln!("mosrun: waiting for address {address}, {why}");
    }
    while is_taken(&bound) && Instant::now() < until {
        std::thread::sleep(A_LOOK);
        bound = bind();
    }
    bound
}

/// Has `make` done in the directory of the first process that has a socket, if its name counts from there.
fn beside_holder<T>(
    tree: &Tree,
    (thing, socket): (usize, &Socket),
    make: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    if socket.path().is_none_or(|path| path.starts_with('/')) {
        return make();
    }
    let is_it = |descriptor: &Descriptor| tree.opened[descriptor.opened].thing == thing;
    let mut members = tree.members.iter();
    let holder = members.find(|member| member.descriptors.iter().any(is_it));
    let own = openers::reference(Path::new("."))?;
    holder.map_or(Ok(()), |holder| set_current_dir(&holder.directory))?;
    let made = make();
    set_current_dir(openers::own_path(&own)).and(made)
}

fn is_taken(bound: &io::Result<()>) -> bool {
    matches!(bound, Err(error) if error.raw_os_error() == Some(EADDRINUSE))
}

/// A connection as one end sees it.
fn text(own: SocketAddr, other: SocketAddr) -> String {
    format!("{own} {other}")
}

pub(super) fn sockets(things: &[Thing]) -> impl Iterator<Item = (usize, &Socket)> {
    let things = things.iter().enumerate();
    things.filter_map(|(at, thing)| match &thing.what {
        What::Socket(socket) => Some((at, &**socket)),
        _ => None,
    })
}

/// Which thing is connected with somebody who is none of them, or has not accepted its call, and with whom.
pub fn strange(things: &[Thing]) -> Option<(usize, String)> {
    let mut connected = sockets(things).filter(|(_, socket)| socket.state == State::Connected);
    let found = connected.find(|(_, socket)| {
        !socket.is_loose() && !sockets(things).any(|(_, other)| socket.is_with(other))
    });
    let (at, socket) = found?;
    let whom = socket.with_whom();
    match sockets(things).any(|(_, other)| other.hears(&socket.other)) {
        true => Some((at, format!("{whom} and not yet accepted"))),
        false => Some((at, whom)),
    }
}

/// Sockets that were made anew: those of the things, and the other ends, by which their contents are sent.
#[derive(Default)]
pub struct Made {
    pub things: BTreeMap<usize, OwnedFd>,
    pub writers: BTreeMap<usize, OwnedFd>,
}

/// Makes all of them.
///
/// # Errors
///
/// Which of them could not be made is in the error where others have its address.
pub fn make(tree: &Tree) -> io::Result<Made> {
    let mut made = Made::default();
    let about = |socket: &Socket, error: io::Error| {
        let address = connections::internet(&socket.address);
        let name = address.map_or_else(
            || socket.path().unwrap_or("").to_owned(),
            |it| it.to_string(),
        );
        io::Error::new(
            error.kind(),
            format!("cannot restore socket {name}: {error}"),
        )
    };
    // Connections are made with those who listen.
    let listens = |socket: &Socket| socket.state == State::Listens;
    for (at, socket) in sockets(&tree.things).filter(|(_, socket)| listens(socket)) {
        let make = || {
            let new = socket.make()?;
            socket.bind(&new)?;
            socket.restore_file(tree, at)?;
            peers::listen(tree, socket, &new).map(|()| new)
        };
        made.things.insert(
            at,
            beside_holder(tree, (at, socket), make).map_err(|error| about(socket, error))?,
        );
    }
    for (at, socket) in sockets(&tree.things).filter(|(_, socket)| !listens(socket)) {
        if made.things.contains_key(&at) {
            continue;
        }
        let mut others = sockets(&tree.things);
        let other = others.find(|(other, it)| *other != at && socket.is_with(it));
        let ends = match (socket.state, other) {
            (_, Some((_, other))) => connected(tree, &made, socket, Some(other)).map(Some),
            (State::Ended, _) => connected(tree, &made, socket, None).map(Some),
            _ => Ok(None),
        };
        match ends.map_err(|error| about(socket, error))? {
            Some([own, end]) => {
                made.writers.insert(at, end.try_clone()?);
                if let Some((other, _)) = other {
                    made.writers.insert(other, own.try_clone()?);
                    made.things.insert(other, end);
                }
                made.things.insert(at, own);
            }
            None => {
                let make = || {
                    let new = socket.make()?;
                    socket.bind(&new)?;
                    socket.restore_file(tree, at)?;
                    if socket.state == State::Connected {
                        connections::connect(&new, &socket.other)?;
                    }
                    Ok(new)
                };
                made.things.insert(
                    at,
                    beside_holder(tree, (at, socket), make)
                        .map_err(|error| about(socket, error))?,
                );
            }
        }
    }
    Ok(made)
}

/// Both ends of a connection; `other`: what there is of the other one.
fn connected(
    tree: &Tree,
    made: &Made,
    socket: &Socket,
    other: Option<&Socket>,
) -> io::Result<[OwnedFd; 2]> {
    let (domain, ..) = socket.kind;
    if domain == UNIX {
        let ends = peers::connect(tree, socket, other)?;
        connections::set_options(&ends[0], &socket.options);
        if let Some(other) = other {
            connections::set_options(&ends[1], &other.options);
        }
        return Ok(ends);
    }
    // Whichever end was made by one of them who still listens there.
    let listener = |address: &[u8]| {
        let end = [Some(socket), other]
            .into_iter()
            .flatten()
            .find(|end| end.address == address);
        let domain = end.map_or(domain, |end| end.kind.0);
        let mut all = sockets(&tree.things);
        let found = all.find(|(_, it)| it.kind.0 == domain && it.hears(address));
        found.and_then(|(at, _)| made.things.get(&at))
    };
    let swaps = listener(&socket.address).is_some();
    let (from, to) = match swaps {
        true => (&socket.other, &socket.address),
        false => (&socket.address, &socket.other),
    };
    let mut ends = match listener(to) {
        Some(listener) => call(socket, listener, from, to),
        None => call_own(socket, from, to),
    }?;
    if swaps {
        ends.reverse();
    }
    for (end, was) in ends.iter().zip([socket].into_iter().chain(other)) {
        connections::set_options(end, &was.options);
        connections::make_room(end, was.waiting.iter().sum());
    }
    Ok(ends)
}

/// A connection between ends of the kind of `socket`, the caller's first, with these addresses if they can be had.
fn call_own(socket: &Socket, from: &[u8], to: &[u8]) -> io::Result<[OwnedFd; 2]> {
    let at = |from: &[u8], to: &[u8]| {
        let listener = socket.make()?;
        reuse(&listener);
        connections::bind(&listener, to)?;
        connections::listen(&listener)?;
        let to = connections::own_address(&listener)?;
        call(socket, &listener, from, &to)
    };
    // That of an end that is gone may be another machine's, or be its server's still.
    let others = connections::loopbacks(socket.kind.0).into_iter();
    others.fold(at(from, to), |made, to| made.or_else(|_| at(&[], &to)))
}

/// The same with who listens at `to`.
fn call(socket: &Socket, listener: &OwnedFd, from: &[u8], to: &[u8]) -> io::Result<[OwnedFd; 2]> {
    let from_there = |from: Option<&[u8]>| {
        let caller = socket.make()?;
        reuse(&caller);
        from.map_or(Ok(()), |from| connections::bind(&caller, from))?;
        connections::connect(&caller, to).map(|()| caller)
    };
    // For a minute the kernel keeps it for late packets of the former connection. Few look at the number of the end that called.
    let caller = from_there(Some(from)).or_else(|_| from_there(None))?;
    let ends = connections::internet_ends(&caller);
    while socket::wait_readable(listener, KEPT)? {
        let called = connections::accept(listener)?;
        // Somebody else may have called first, for whom the program is not there yet.
        if connections::internet_ends(&called).map(|(own, other)| (other, own)) == ends {
            return Ok([caller, called]);
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// Connections from before may not be over for the kernel.
fn reuse(socket: &impl AsRawFd) {
    connections::set_options(socket, &[connections::reusable()]);
}

/// What is known of all ends is so again: the contents are there.
pub fn finish(tree: &Tree, made: &Made) {
    for (at, socket) in sockets(&tree.things) {
        if let Some(own) = made.things.get(&at) {
            connections::shut(own, socket.shut);
        }
    }
}

/// Restores the options that could have interfered with connecting and refilling the sockets.
pub(super) fn tune(tree: &Tree, made: &Made) -> io::Result<()> {
    for (index, socket) in sockets(&tree.things) {
        if let Some(restored) = made.things.get(&index) {
            for error in socket.tuning.restore_options(restored) {
                eprintln!("mosrun: warning: cannot restore {error}");
            }
            socket.tuning.restore_filter(restored).map_err(|error| {
                io::Error::other(format!("cannot restore a socket filter: {error}"))
            })?;
        }
    }
    Ok(())
}
