//! Hosts whose guest has exited. Reusing one saves a new host and a mover.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use super::Channel;
use crate::config::Optimization;
use crate::home::mover::capture::seize;
use crate::home::mover::inject::stubs;
use crate::home::warden::tree::Tree;
use crate::sys::ids::{Fd, Pid};
use crate::sys::poll::{self, Interest};
use crate::sys::scheduling::Scheduling;
use crate::sys::{limits, process, procfs, socket, tracked};
use crate::syscall::Fds;
use crate::wire::channel::PLACES;
use crate::wire::warden::{Fetches, Reuse};

/// The fd limit divided by this is the number of hosts that are kept.
const FDS_PER_HOST: usize = 64;
const MAX_IDLE: usize = 64;

pub struct IdleHost {
    node: Ipv4Addr,
    socket: TcpStream,
    /// A pidfd of the former deputy, which may read the socket until it exits.
    previous: OwnedFd,
    context: ProcessContext,
    fetches: bool,
}

/// What a guest takes over from its predecessor, and must therefore have in common with it.
#[derive(PartialEq, Eq)]
struct ProcessContext {
    credentials: (u32, u32),
    filters: u32,
    scheduling: Scheduling,
    limits: Vec<u8>,
    unsupported: u32,
}

impl ProcessContext {
    fn of(tree: &Tree, pid: Pid) -> io::Result<ProcessContext> {
        let status = procfs::status(pid.0)?;
        Ok(ProcessContext {
            credentials: (status.uid, status.gid),
            filters: status.filters,
            scheduling: Scheduling::of(pid.0)?,
            limits: fs::read(format!("/proc/{pid}/limits"))?,
            unsupported: tree.inherited_from(pid).settings.unsupported,
        })
    }
}

impl IdleHost {
    fn is_vacated(&self) -> bool {
        let pidfd = [(self.previous.as_raw_fd(), Interest::Read)];
        poll::wait(&pidfd, Some(Duration::ZERO)).is_ok_and(|ready| ready[0])
    }

    /// The host has exited, or the deputy was killed before it read its last request.
    fn is_broken(&self) -> bool {
        self.is_vacated() && socket::has_data(&self.socket)
    }

    pub(super) fn into_channel(self, pid: Pid) -> io::Result<Channel> {
        let SocketAddr::V4(peer) = self.socket.peer_addr()? else {
            return Err(ErrorKind::Unsupported.into());
        };
        let free = seize::free_descriptors(pid.0, 1).map_err(io::Error::other)?;
        // The host may be of a release that cannot hide a higher fd.
        if free[0] >= Fds::END {
            return Err(ErrorKind::Unsupported.into());
        }
        Ok(Channel {
            socket: self.socket.into(),
            fd: Fd(free[0]),
            stub_base: PLACES[0],
            lost_message: stubs::lost(*peer.ip()),
            fetches: self.fetches,
        })
    }
}

#[derive(Default)]
pub struct IdleHosts {
    free: Vec<IdleHost>,
}

impl IdleHosts {
    /// Keeps the host of an exiting guest.
    pub fn add(
        &mut self,
        tree: &Tree,
        pid: Pid,
        node: Ipv4Addr,
        fd: Fd,
        fetches: Fetches,
    ) -> Reuse {
        if !Optimization::HostReuse.is_enabled() {
            return Reuse::Never;
        }
        self.free.retain(|host| !host.is_broken());
        if self.free.len() >= (limits::max_fds() / FDS_PER_HOST).clamp(1, MAX_IDLE) {
            return Reuse::NotNow;
        }
        let kept = ProcessContext::of(tree, pid).and_then(|context| {
            self.free.push(IdleHost {
                node,
                socket: tracked::copy_of_descriptor(pid.0, fd.0)?.into(),
                previous: process::pidfd_open(pid.0)?,
                context,
                fetches: fetches != Fetches::Nothing,
            });
            Ok(Reuse::Kept)
        });
        kept.inspect_err(|error| log::debug!("cannot keep the host of {pid} for reuse: {error}"))
            .unwrap_or(Reuse::NotNow)
    }

    /// Takes a host on `node` that suits `pid` and passes `test`.
    pub fn acquire(
        &mut self,
        tree: &Tree,
        pid: Pid,
        node: Ipv4Addr,
        test: impl Fn(&IdleHost) -> bool,
    ) -> Option<IdleHost> {
        if self.free.is_empty() {
            return None;
        }
        let context = ProcessContext::of(tree, pid).ok()?;
        let at = self.free.iter().rposition(|host| {
            host.node == node
                && host.context == context
                && host.is_vacated()
                && !socket::has_data(&host.socket)
                && test(host)
        })?;
        Some(self.free.swap_remove(at))
    }
}
