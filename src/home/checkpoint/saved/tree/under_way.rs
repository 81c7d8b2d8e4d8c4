//! What is under way between sockets, where the kernel does not show it: a connection that has not been accepted, and bytes for which the other end has
//! no room. A checkpoint cannot hold that, so it waits until they are taken.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::time::Duration;

use crate::sys::{connections, procfs, socket, tracked};

/// Copies of the sockets that a process has, but those that it has `inherited` from whoever started the job.
pub fn own_sockets(pid: i32, inherited: &[String]) -> impl Iterator<Item = OwnedFd> {
    let fds = procfs::fds(pid).unwrap_or_default().into_iter();
    fds.filter(|(_, name)| name.starts_with("socket:") && !inherited.contains(name))
        .filter_map(move |(fd, _)| tracked::copy_of_descriptor(pid, fd).ok())
}

/// Those among these processes for which something is under way.
pub fn takers(pids: impl Iterator<Item = i32>, inherited: &[String]) -> BTreeSet<i32> {
    let (mut takers, mut ends, mut full) = (BTreeSet::new(), Vec::new(), BTreeSet::new());
    for pid in pids {
        for socket in own_sockets(pid, inherited) {
            if connections::listens(&socket).unwrap_or(false) {
                if socket::wait_readable(&socket, Duration::ZERO).unwrap_or(false) {
                    takers.insert(pid);
                }
            } else if let Some((own, other)) = connections::internet_ends(&socket) {
                ends.push((pid, (own, other)));
                if connections::tcp(&socket).is_ok_and(|tcp| !tcp.is_through) {
                    full.insert((other, own));
                }
            }
        }
    }
    ends.retain(|(_, end)| full.contains(end));
    takers.extend(ends.into_iter().map(|(pid, _)| pid));
    takers
}
