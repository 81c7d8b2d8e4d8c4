//! Finds the peer of a pipe or socket, and checks whether their data may bypass home (`mail::flow`).

use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::path::Path;

use crate::config::{Named, Paths};
use crate::home::mover::stubs;
use crate::home::warden::fs::exclusive::{inode, may_share};
use crate::sys::abi::{EPERM, O_ACCMODE, O_ASYNC, O_DIRECT, O_NONBLOCK};
use crate::sys::procfs::Listed;
use crate::sys::{connections, pipe, plug, procfs, tracked};
use crate::syscall::epoll::UNUSUAL;
use crate::syscall::streams::POLLIN;
use crate::wire::bridge::far_number;
use crate::wire::client::Client;
use crate::wire::shortcut::{End, Ends, Watch};

/// The fds of a process, with their link targets in `/proc`.
type Table = Vec<(i32, String)>;

/// Returns `None` unless this is a plain pipe or connection between exactly two remote processes.
pub fn ends(pid: i32, fd: i32) -> Option<Ends> {
    let name = procfs::descriptor(pid, fd).ok()?;
    if let Some(far) = far_process(pid, fd) {
        return far_ends(pid, (fd, &name), far);
    }
    let (other_name, room) = match plug::inode(&name) {
        Some(_) => (name.clone(), pipe_capacity(pid, fd)?),
        None => other_socket(pid, fd, &name)?,
    };
    let table = procfs::fds(pid).ok()?;
    let (other, other_table) = only_other(pid, [&name, &other_name])??;
    let (fds, other_fds) = (named(&table, &name), named(&other_table, &other_name));
    let (flags, other_flags) = (flags(pid, &fds)?, flags(other, &other_fds)?);
    let own = match (
        name == other_name,
        flags & O_ACCMODE,
        other_flags & O_ACCMODE,
    ) {
        (true, 0, 1) => End::PipeToRead,
        (true, 1, 0) => End::PipeToWrite,
        (true, ..) => return None,
        (false, ..) => End::Socket,
    };
    let has_both = !named(&table, &other_name).is_empty() || !named(&other_table, &name).is_empty();
    let (inode, other_inode) = (inode(&name)?, inode(&other_name)?);
    let fit = (own != End::Socket || !has_both)
        && same_user(pid, other)
        // Possibly only its own warden can inspect it.
        && stubs::is_deputy(other).unwrap_or(true)
        && watch(other, &other_table, other_inode).is_ok();
    let watch = watch(pid, &table, inode).ok()?;
    fit.then_some(Ends {
        watch,
        own,
        fds,
        impatient: flags & O_NONBLOCK != 0,
        room,
        other,
        other_fds,
        inode: inode.min(other_inode),
    })
}

/// The ID of the peer, if this is a TCP connection between two nodes.
fn far_process(pid: i32, fd: i32) -> Option<i32> {
    let (own, other) = addresses(pid, fd).filter(|(own, other)| own.ip() != other.ip())?;
    let node = |end: SocketAddrV4| Client::node(&Paths::from_env(), Named::Address(*end.ip()));
    node(other)
        .and_then(|_| node(own))
        .map(|_| far_number(own, other))
}

/// Checks the local end only. The peer's host asks its own home.
fn far_ends(pid: i32, (fd, name): (i32, &str), other: i32) -> Option<Ends> {
    let socket = tracked::copy_of_descriptor(pid, fd).ok()?;
    let room = connections::room_of_plain_stream(&socket)?;
    drop(socket);
    let (table, inode) = (procfs::fds(pid).ok()?, inode(name)?);
    let fds = named(&table, name);
    only_other(pid, [name; 2])?.is_none().then_some(Ends {
        own: End::Socket,
        impatient: flags(pid, &fds)? & O_NONBLOCK != 0,
        watch: watch(pid, &table, inode).ok()?,
        other_fds: fds.clone(),
        fds,
        room,
        other,
        inode,
    })
}

/// The local and peer addresses of an IPv4 socket.
pub fn addresses(pid: i32, fd: i32) -> Option<(SocketAddrV4, SocketAddrV4)> {
    let is_socket = procfs::descriptor(pid, fd).ok()?.starts_with("socket:");
    let socket = is_socket.then(|| tracked::copy_of_descriptor(pid, fd).ok())??;
    match connections::internet_ends(&socket)? {
        (SocketAddr::V4(own), SocketAddr::V4(other)) => Some((own, other)),
        _ => None,
    }
}

/// The inode and fds of the socket with these addresses.
pub fn socket_with(pid: i32, wanted: (SocketAddrV4, SocketAddrV4)) -> Option<(u64, Vec<i32>)> {
    let table = procfs::fds(pid).ok()?;
    let mut sockets = table.iter().filter(|(_, name)| name.starts_with("socket:"));
    let (_, name) = sockets.find(|(fd, _)| addresses(pid, *fd) == Some(wanted))?;
    Some((inode(name)?, named(&table, name)))
}

/// Duplicates socket `fd` of `other`. Fails unless it is connected to `pid`, and of the same user.
pub fn other_end(pid: i32, (other, fd): (i32, i32)) -> io::Result<OwnedFd> {
    let name = procfs::descriptor(other, fd)?;
    let table = procfs::fds(pid)?;
    let is_its = |(own, _): (String, u64)| !named(&table, &own).is_empty();
    match same_user(pid, other) && other_socket(other, fd, &name).is_some_and(is_its) {
        true => tracked::copy_of_descriptor(other, fd),
        false => Err(io::Error::from_raw_os_error(EPERM)),
    }
}

fn pipe_capacity(pid: i32, fd: i32) -> Option<u64> {
    let path = format!("/proc/{}/fd/{fd}", procfs::living(pid));
    pipe::room(&pipe::both_ends(Path::new(&path)).ok()?).ok()
}

/// The name of the peer socket, and the capacity of this one.
fn other_socket(pid: i32, fd: i32, name: &str) -> Option<(String, u64)> {
    let own = inode(name).filter(|_| name.starts_with("socket:"))?;
    let socket = tracked::copy_of_descriptor(pid, fd).ok()?;
    let room = connections::room_of_plain_stream(&socket)?;
    let other = match connections::kind(&socket).ok()? {
        (connections::UNIX, ..) => connections::other_end(own).ok()?.0?,
        _ => {
            let (own, other) = connections::internet_ends(&socket)?;
            let is_near = other.ip() == own.ip() || other.ip().is_loopback();
            is_near.then(|| procfs::tcp_socket(pid, other, own))??
        }
    };
    Some((format!("socket:[{other}]"), room))
}

/// The other process, if any, that has one of these files. `None` if there may be several. Older processes
/// that cannot be inspected, such as the shell that ran `su`, are assumed to have none.
fn only_other(pid: i32, names: [&str; 2]) -> Option<Option<(i32, Table)>> {
    let born = |pid| procfs::stat(pid).map(|stat| stat.start_time).ok();
    let mut found = None;
    let others = procfs::processes().ok()?.into_iter();
    for other in others.filter(|other| *other != pid) {
        match procfs::fds(other) {
            Ok(table) if !table.iter().any(|(_, name)| names.contains(&&**name)) => {}
            Ok(table) if found.is_none() => found = Some((other, table)),
            Err(_) if !may_share(other, pid) || born(other) < born(pid) => {}
            _ => return None,
        }
    }
    Some(found)
}

fn named(table: &Table, name: &str) -> Vec<i32> {
    let its = table.iter().filter(|(_, other)| other == name);
    its.map(|(fd, _)| *fd).collect()
}

/// The status flags of these fds, if they are equal and supported.
fn flags(pid: i32, fds: &[i32]) -> Option<u64> {
    let of = |fd: &i32| {
        let (flags, _) = procfs::open_file(pid, *fd).ok()?;
        Some(u64::from(flags) & (O_ACCMODE | O_NONBLOCK | O_ASYNC | O_DIRECT))
    };
    let first = of(fds.first()?)?;
    let usual = first & (O_ASYNC | O_DIRECT) == 0;
    (usual && fds.iter().all(|fd| of(fd) == Some(first))).then_some(first)
}

fn same_user(one: i32, other: i32) -> bool {
    let user = |pid| procfs::status(pid).ok().map(|status| status.uid);
    user(one).is_some_and(|its| Some(its) == user(other))
}

/// The epoll registration of this inode. Fails if a host could not emulate it.
fn watch(pid: i32, table: &Table, inode: u64) -> io::Result<Option<Watch>> {
    let mut lists = Vec::new();
    for list in named(table, "anon_inode:[eventpoll]") {
        let entries = procfs::listed(&procfs::facts(pid, list)?);
        lists.push((list, entries.ok_or(io::ErrorKind::InvalidData)?));
    }
    let all = lists
        .iter()
        .flat_map(|(list, entries)| entries.iter().map(|entry| (*list, *entry)));
    let its: Vec<(i32, Listed)> = all
        .clone()
        .filter(|(_, entry)| entry.inode == inode)
        .collect();
    let (list, entry) = match its[..] {
        [] => return Ok(None),
        [only] => only,
        _ => return Err(io::ErrorKind::Unsupported.into()),
    };
    let is_alike =
        |(other, one): (i32, Listed)| other == list && one != entry && one.data == entry.data;
    let is_open = table
        .iter()
        .any(|(fd, name)| *fd == entry.fd && self::inode(name) == Some(inode));
    if entry.events & UNUSUAL != 0 || !is_open || all.clone().any(is_alike) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    // A registration may have no events.
    let waits = all.filter(|(_, one)| one.events & u32::from(POLLIN) != 0);
    let mut found = vec![list];
    while let Some((outer, _)) = waits
        .clone()
        .find(|(outer, one)| found.contains(&one.fd) && !found.contains(outer))
    {
        found.push(outer);
    }
    Ok(Some(Watch {
        list,
        fd: entry.fd,
        events: entry.events,
        data: entry.data,
        outer: found.split_off(1),
    }))
}
