//! Restores the pid that `SO_PEERCRED` reports for a Unix socket.
//!
//! The kernel records the caller of socketpair(2), listen(2) or connect(2), and keeps its pid after
//! it exits. A temporary process with the saved pid therefore makes the call, before the job's
//! processes are created.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use super::pids;
use super::{Socket, Tree};
use crate::sys::connections::{self, DATAGRAM, UNIX};
use crate::sys::{abi, process, socket, unix};

/// The pid to restore. One outside the checkpoint was reported as omitted.
fn peer(tree: &Tree, socket: &Socket) -> Option<i32> {
    socket
        .tuning
        .peer
        .filter(|pid| tree.members.iter().any(|it| it.pid == *pid))
}

/// Runs `call` in a process that has `pid`, or in this one.
fn call_as(pid: Option<i32>, call: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let Some(pid) = pid else { return call() };
    let errno = |error: io::Error| error.raw_os_error().unwrap_or(abi::EINVAL);
    pids::fork(pid, || call().map_or_else(errno, |()| 0))?;
    match unix::reap(pid, true)? {
        Some((_, unix::Ended::Exited(0))) => Ok(()),
        Some((_, unix::Ended::Exited(errno))) => Err(io::Error::from_raw_os_error(errno)),
        _ => Err(io::Error::other("a process was killed during the restart")),
    }
}

pub(super) fn listen(tree: &Tree, saved: &Socket, new: &OwnedFd) -> io::Result<()> {
    call_as(peer(tree, saved), || connections::listen(new))
}

/// Creates a connection, in the order of the arguments. `other` is `None` if that end was closed.
pub(super) fn connect(
    tree: &Tree,
    own: &Socket,
    other: Option<&Socket>,
) -> io::Result<[OwnedFd; 2]> {
    let (_, kind, _) = own.kind;
    match other.filter(|it| kind != DATAGRAM && peer(tree, it) != peer(tree, own)) {
        None => pair(kind, peer(tree, own)),
        // An accepted socket has the address of its listener.
        Some(other) if own.address.len() > other.address.len() => {
            connect(tree, other, Some(own)).map(|[other, own]| [own, other])
        }
        Some(other) => through_listener(kind, peer(tree, other), peer(tree, own)),
    }
}

fn pair(kind: i32, creator: Option<i32>) -> io::Result<[OwnedFd; 2]> {
    let (sender, receiver) = UnixStream::pair()?;
    call_as(creator, || {
        for end in connections::pair(kind)? {
            socket::send_with_fd(&sender, &[0], Some(end.as_fd()))?;
        }
        Ok(())
    })?;
    let receive = || {
        let (_, end) = socket::recv_with_fd(&receiver, &mut [0])?;
        end.ok_or_else(|| io::Error::from(rustix::io::Errno::MFILE))
    };
    Ok([receive()?, receive()?])
}

/// Returns the client's end and the server's.
fn through_listener(
    kind: i32,
    client: Option<i32>,
    server: Option<i32>,
) -> io::Result<[OwnedFd; 2]> {
    let new = || connections::new((UNIX, kind, 0));
    let (listener, connecting) = (new()?, new()?);
    // The kernel chooses an abstract address.
    connections::bind(&listener, &(UNIX as u16).to_ne_bytes())?;
    let address = connections::own_address(&listener)?;
    call_as(server, || connections::listen(&listener))?;
    call_as(client, || connections::connect(&connecting, &address))?;
    loop {
        // Any process can connect to an abstract address.
        let accepted = connections::accept(&listener)?;
        let peer = socket::peer(&accepted)?;
        if (peer.pid, peer.uid) == (client.unwrap_or_else(process::pid), unix::euid()) {
            return Ok([connecting, accepted]);
        }
    }
}
