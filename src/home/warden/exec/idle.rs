//! Hosts whose guest has exited. Reusing one saves a new host and, for an exec, also a mover.

use std::collections::HashMap;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Duration;

use super::{Channel, announcement};
use crate::config::Optimization;
use crate::home::mover::{OutJob, seize, stubs};
use crate::home::warden::link::Notifications;
use crate::home::warden::migration::{Departure, MoverId, Movers};
use crate::home::warden::tree::Tree;
use crate::image::digest::Key;
use crate::sys::ids::{Fd, Pid};
use crate::sys::poll::{self, Interest};
use crate::sys::scheduling::Scheduling;
use crate::sys::seccomp::Notification;
use crate::sys::{limits, process, procfs, socket, tracked};
use crate::wire::channel::PLACES;
use crate::wire::ctl;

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
        Ok(Channel {
            socket: self.socket.into(),
            fd: Fd(free[0]),
            stub_base: PLACES[0],
            lost_message: stubs::lost(*peer.ip()),
            fetches: self.fetches,
        })
    }
}

pub struct IdleHosts {
    free: Vec<IdleHost>,
    /// Reserved for forked workers, which movers capture.
    reserved: HashMap<MoverId, IdleHost>,
    digest_key: Key,
}

impl IdleHosts {
    pub fn new() -> io::Result<IdleHosts> {
        Ok(IdleHosts {
            free: Vec::new(),
            reserved: HashMap::new(),
            digest_key: Key::new()?,
        })
    }

    /// The key of the page digests by which workers are compared with a host's template.
    pub fn digest_key(&self) -> &Key {
        &self.digest_key
    }

    /// Serves `wire::ctl::VACANT`: keeps the host of an exiting guest.
    pub fn add(&mut self, tree: &Tree, pid: Pid, mode: u32, value: u64) -> i64 {
        if !Optimization::HostReuse.is_enabled() {
            return ctl::NEVER;
        }
        self.free.retain(|host| !host.is_broken());
        if self.free.len() >= (limits::max_fds() / FDS_PER_HOST).clamp(1, MAX_IDLE) {
            return ctl::NOT_NOW;
        }
        let kept = ProcessContext::of(tree, pid).and_then(|context| {
            self.free.push(IdleHost {
                node: Ipv4Addr::from((value >> 32) as u32),
                socket: tracked::copy_of_descriptor(pid.0, value as i32)?.into(),
                previous: process::pidfd_open(pid.0)?,
                context,
                fetches: mode == ctl::FETCHES,
            });
            Ok(ctl::KEPT)
        });
        kept.inspect_err(|error| log::debug!("cannot keep the host of {pid} for reuse: {error}"))
            .unwrap_or(ctl::NOT_NOW)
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

    /// Takes a host for a short-lived worker. Others need a new host, which tracks dirty pages.
    pub fn acquire_for_worker(&mut self, tree: &Tree, job: &OutJob) -> Option<IdleHost> {
        let plain = !job.survives && !job.private && !job.parked && job.plugs.is_empty();
        (Optimization::WorkerTemplates.is_enabled() && job.is_young && plain)
            .then(|| self.acquire(tree, Pid(job.pid), job.node, |host| host.fetches))?
    }

    pub fn reserve(&mut self, mover: MoverId, host: IdleHost) {
        self.reserved.insert(mover, host);
    }

    pub fn release(&mut self, mover: MoverId) {
        self.free.extend(self.reserved.remove(&mover));
    }

    /// Serves `wire::ctl::MOVES_IN`: connects a worker's deputy to its reserved host. Returns `None`,
    /// without replying, on failure.
    pub fn connect_worker(
        &mut self,
        call: &Notification,
        pid: Pid,
        value: u64,
        movers: &Movers,
        listener: &Notifications,
    ) -> Option<Departure> {
        let mut own = movers.iter().filter(|(_, mover)| mover.pid() == pid);
        let (departure, mut host) =
            own.find_map(|(id, mover)| Some((mover.departure()?, self.reserved.remove(&id)?)))?;
        let node = departure.node;
        host.socket
            .write_all(&announcement(pid, value >> 32 | ctl::IS_YOUNG))
            .and_then(|()| listener.answer_at(call.id, host.socket.as_fd(), value as i32))
            .inspect_err(|error| log::debug!("{pid} cannot use an idle host on {node}: {error}"))
            .ok()?;
        Some(departure)
    }
}
