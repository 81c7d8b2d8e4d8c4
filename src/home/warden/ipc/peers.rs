//! Finds the peer of a pipe or socket, and checks whether their data may bypass home (`mail::flow`).

use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::path::Path;

use crate::config::{Named, Paths};
use crate::home::mover::inject::stubs;
use crate::sys::abi::{EPERM, O_ACCMODE, O_ASYNC, O_DIRECT, O_NONBLOCK};
use crate::sys::ids::{Fd, Pid};
use crate::sys::procfs::Listed;
use crate::sys::sharers::{self, FdTable, fd_table, inode};
use crate::sys::{connections, pipe, plug, procfs, tracked};
use crate::syscall::epoll::UNUSUAL;
use crate::syscall::streams::POLLIN;
use crate::wire::bridge::far_number;
use crate::wire::client::Client;
use crate::wire::shortcut::{End, Ends, Watch};

/// Returns `None` unless this is a plain pipe or connection between exactly two remote processes.
pub fn ends(pid: Pid, fd: Fd) -> Option<Ends> {
    let name = procfs::descriptor(pid.0, fd.0).ok()?;
    if let Some(peer) = bridged_peer(pid, fd) {
        return bridged_ends(pid, fd, &name, peer);
    }
    let (peer_name, capacity) = match plug::inode(&name) {
        Some(_) => (name.clone(), pipe_capacity(pid, fd)?),
        None => peer_socket(pid, fd, &name)?,
    };
    let table = fd_table(pid).ok()?;
    let (peer, peer_table) = sole_peer(pid, [&name, &peer_name])??;
    let (fds, peer_fds) = (fds_for(&table, &name), fds_for(&peer_table, &peer_name));
    let (flags, peer_flags) = (flags(pid, &fds)?, flags(peer, &peer_fds)?);
    let own = match (name == peer_name, flags & O_ACCMODE, peer_flags & O_ACCMODE) {
        (true, 0, 1) => End::PipeToRead,
        (true, 1, 0) => End::PipeToWrite,
        (true, ..) => return None,
        (false, ..) => End::Socket,
    };
    let has_both =
        !fds_for(&table, &peer_name).is_empty() || !fds_for(&peer_table, &name).is_empty();
    let (inode, peer_inode) = (inode(&name)?, inode(&peer_name)?);
    let eligible = (own != End::Socket || !has_both)
        && same_user(pid, peer)
        // Possibly only its own warden can inspect it.
        && stubs::is_deputy(peer.0).unwrap_or(true)
        && epoll_registration(peer, &peer_table, peer_inode).is_ok();
    let watch = epoll_registration(pid, &table, inode).ok()?;
    eligible.then_some(Ends {
        watch,
        own,
        fds: raw_fds(&fds),
        impatient: flags & O_NONBLOCK != 0,
        room: capacity,
        other: peer.0,
        other_fds: raw_fds(&peer_fds),
        inode: inode.min(peer_inode),
    })
}

/// The ID of the peer, if this is a TCP connection between two nodes.
fn bridged_peer(pid: Pid, fd: Fd) -> Option<Pid> {
    let (own, peer) = addresses(pid, fd).filter(|(own, peer)| own.ip() != peer.ip())?;
    let node = |end: SocketAddrV4| Client::node(&Paths::from_env(), Named::Address(*end.ip()));
    node(peer)
        .and_then(|_| node(own))
        .map(|_| Pid(far_number(own, peer)))
}

/// Checks the local end only. The peer's host asks its own home.
fn bridged_ends(pid: Pid, fd: Fd, name: &str, peer: Pid) -> Option<Ends> {
    let socket = tracked::copy_of_descriptor(pid.0, fd.0).ok()?;
    let capacity = connections::room_of_plain_stream(&socket)?;
    drop(socket);
    let (table, inode) = (fd_table(pid).ok()?, inode(name)?);
    let fds = fds_for(&table, name);
    sole_peer(pid, [name; 2])?.is_none().then_some(Ends {
        own: End::Socket,
        impatient: flags(pid, &fds)? & O_NONBLOCK != 0,
        watch: epoll_registration(pid, &table, inode).ok()?,
        other_fds: raw_fds(&fds),
        fds: raw_fds(&fds),
        room: capacity,
        other: peer.0,
        inode,
    })
}

/// The local and peer addresses of an IPv4 socket.
pub fn addresses(pid: Pid, fd: Fd) -> Option<(SocketAddrV4, SocketAddrV4)> {
    let is_socket = procfs::descriptor(pid.0, fd.0).ok()?.starts_with("socket:");
    let socket = is_socket.then(|| tracked::copy_of_descriptor(pid.0, fd.0).ok())??;
    match connections::internet_ends(&socket)? {
        (SocketAddr::V4(own), SocketAddr::V4(peer)) => Some((own, peer)),
        _ => None,
    }
}

/// The inode and fds of the socket with these addresses.
pub fn socket_with(pid: Pid, wanted: (SocketAddrV4, SocketAddrV4)) -> Option<(u64, Vec<Fd>)> {
    let table = fd_table(pid).ok()?;
    let mut sockets = table.iter().filter(|(_, name)| name.starts_with("socket:"));
    let (_, name) = sockets.find(|(fd, _)| addresses(pid, *fd) == Some(wanted))?;
    Some((inode(name)?, fds_for(&table, name)))
}

/// Duplicates socket `fd` of `peer`. Fails unless it is connected to `pid`, and of the same user.
pub fn duplicate_peer(pid: Pid, peer: Pid, fd: Fd) -> io::Result<OwnedFd> {
    let name = procfs::descriptor(peer.0, fd.0)?;
    let table = fd_table(pid)?;
    let is_connected = |(own, _): (String, u64)| !fds_for(&table, &own).is_empty();
    match same_user(pid, peer) && peer_socket(peer, fd, &name).is_some_and(is_connected) {
        true => tracked::copy_of_descriptor(peer.0, fd.0),
        false => Err(io::Error::from_raw_os_error(EPERM)),
    }
}

fn pipe_capacity(pid: Pid, fd: Fd) -> Option<u64> {
    let path = procfs::fd_path(pid.0, fd.0);
    pipe::room(&pipe::both_ends(Path::new(&path)).ok()?).ok()
}

/// The name of the peer socket, and the capacity of this one.
fn peer_socket(pid: Pid, fd: Fd, name: &str) -> Option<(String, u64)> {
    let own = inode(name).filter(|_| name.starts_with("socket:"))?;
    let socket = tracked::copy_of_descriptor(pid.0, fd.0).ok()?;
    let capacity = connections::room_of_plain_stream(&socket)?;
    let peer = match connections::kind(&socket).ok()? {
        (connections::UNIX, ..) => connections::other_end(own).ok()?.0?,
        _ => {
            let (own, peer) = connections::internet_ends(&socket)?;
            let is_local = peer.ip() == own.ip() || peer.ip().is_loopback();
            is_local.then(|| procfs::tcp_socket(pid.0, peer, own))??
        }
    };
    Some((format!("socket:[{peer}]"), capacity))
}

/// The other process, if any, that has one of these files. `None` if there may be several.
fn sole_peer(pid: Pid, names: [&str; 2]) -> Option<Option<(Pid, FdTable)>> {
    match sharers::of_stream(pid, names)?[..] {
        [] => Some(None),
        [peer] => Some(Some((peer, fd_table(peer).ok()?))),
        _ => None,
    }
}

fn fds_for(table: &FdTable, name: &str) -> Vec<Fd> {
    let matching = table.iter().filter(|(_, target)| target == name);
    matching.map(|(fd, _)| *fd).collect()
}

/// Converts fds for a message.
pub fn raw_fds(fds: &[Fd]) -> Vec<i32> {
    fds.iter().map(|fd| fd.0).collect()
}

/// The status flags of these fds, if they are equal and supported.
fn flags(pid: Pid, fds: &[Fd]) -> Option<u64> {
    let of = |fd: &Fd| {
        let (flags, _) = procfs::open_file(pid.0, fd.0).ok()?;
        Some(u64::from(flags) & (O_ACCMODE | O_NONBLOCK | O_ASYNC | O_DIRECT))
    };
    let first = of(fds.first()?)?;
    let supported = first & (O_ASYNC | O_DIRECT) == 0;
    (supported && fds.iter().all(|fd| of(fd) == Some(first))).then_some(first)
}

fn same_user(pid: Pid, peer: Pid) -> bool {
    let user = |pid: Pid| procfs::status(pid.0).ok().map(|status| status.uid);
    user(pid).is_some_and(|uid| Some(uid) == user(peer))
}

/// The epoll registration of this inode. Fails if a host could not emulate it.
fn epoll_registration(pid: Pid, table: &FdTable, inode: u64) -> io::Result<Option<Watch>> {
    let mut epolls = Vec::new();
    for epoll in fds_for(table, "anon_inode:[eventpoll]") {
        let entries = procfs::listed(&procfs::facts(pid.0, epoll.0)?);
        epolls.push((epoll, entries.ok_or(io::ErrorKind::InvalidData)?));
    }
    let all = epolls
        .iter()
        .flat_map(|(epoll, entries)| entries.iter().map(|entry| (*epoll, *entry)));
    let matching: Vec<(Fd, Listed)> = all
        .clone()
        .filter(|(_, entry)| entry.inode == inode)
        .collect();
    let (epoll, entry) = match matching[..] {
        [] => return Ok(None),
        [only] => only,
        _ => return Err(io::ErrorKind::Unsupported.into()),
    };
    let has_same_data =
        |(owner, other): (Fd, Listed)| owner == epoll && other != entry && other.data == entry.data;
    let is_open = table
        .iter()
        .any(|(fd, name)| fd.0 == entry.fd && self::inode(name) == Some(inode));
    if entry.events & UNUSUAL != 0 || !is_open || all.clone().any(has_same_data) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    // A registration may have no events.
    let waits = all.filter(|(_, other)| other.events & u32::from(POLLIN) != 0);
    let mut found = vec![epoll];
    while let Some((outer, _)) = waits
        .clone()
        .find(|(outer, other)| found.contains(&Fd(other.fd)) && !found.contains(outer))
    {
        found.push(outer);
    }
    Ok(Some(Watch {
        list: epoll.0,
        fd: entry.fd,
        events: entry.events,
        data: entry.data,
        outer: raw_fds(&found[1..]),
    }))
}
