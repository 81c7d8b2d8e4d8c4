//! The job's traffic with other nodes, from the kernel's counters for its connections.
//!
//! The connection of a mover is kept until the mover exits. A channel must close with its deputy,
//! so it is sampled, and its host reports the final values. Hosts also report their traffic with
//! `mos-software`, and what they have read directly. mosd records its bandwidth tests, which it makes
//! in order to place large processes.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;

use crate::config::{Paths, link_tests};
use crate::home::mover::inject::stubs;
use crate::home::warden::migration::{Mover, MoverId};
use crate::home::warden::tree::Tree;
use crate::image::format::areas;
use crate::sys::ids::Pid;
use crate::sys::stub::Snapshot;
use crate::sys::tcp_counters::TcpCounters;
use crate::sys::{procfs, tracked};
use crate::wire::ctl_ext::Reads;

/// An idle host keeps a channel for ten seconds, which are at most 100 samples.
const MAX_UNUSED_SAMPLES: u32 = 200;

#[derive(Default)]
pub struct Traffic {
    /// Otherwise it neither looks for connections nor keeps anything per process.
    is_enabled: bool,
    of_movers: TcpCounters,
    of_channels: TcpCounters,
    of_software: TcpCounters,
    /// The control connections of all hosts so far.
    pub of_hosts: TcpCounters,
    direct_bytes: u64,
    earlier_link_tests: TcpCounters,
    /// With the process and the last reading.
    movers: HashMap<MoverId, (OwnedFd, Pid, TcpCounters)>,
    /// What the timeline does not have yet, and the last node of each process.
    recent: HashMap<Pid, TcpCounters>,
    nodes: HashMap<Pid, Ipv4Addr>,
    /// The fds and inodes of each deputy's channels. Finding them takes far longer than reading them.
    fds: HashMap<Pid, Vec<(i32, u64)>>,
    /// By inode: the last reading, and the number of samples since then.
    channels: HashMap<u64, (TcpCounters, u32)>,
    /// The same for the sum of each process's channels.
    processes: HashMap<Pid, (TcpCounters, u32)>,
}

impl Traffic {
    pub fn new() -> Traffic {
        Traffic {
            earlier_link_tests: link_tests::totals(&Paths::from_env()),
            ..Traffic::default()
        }
    }

    pub fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
    }

    /// mosd's bandwidth tests during the job. They are not part of [`Traffic::total`].
    pub fn of_link_tests(&self) -> TcpCounters {
        link_tests::totals(&Paths::from_env()).since(self.earlier_link_tests)
    }

    /// Keeps the connection of a mover of `pid`, if it is among `fds`.
    pub fn watch(&mut self, mover: MoverId, pid: Pid, fds: impl IntoIterator<Item = OwnedFd>) {
        let connection = fds
            .into_iter()
            .find(|it| self.is_enabled && TcpCounters::of(it).is_some());
        self.movers
            .extend(connection.map(|it| (mover, (it, pid, TcpCounters::default()))));
    }

    /// Looks for the connection that the mover of a departure or recovery has opened.
    pub fn find(&mut self, id: MoverId, mover: &Mover) {
        if !self.is_enabled {
            return;
        }
        self.nodes
            .extend(mover.departure().map(|it| (mover.pid(), it.node)));
        if !self.movers.contains_key(&id) {
            let Pid(own) = mover.own_pid();
            let fds = tracked::descriptors(own).into_iter().flatten();
            self.watch(
                id,
                mover.pid(),
                fds.flat_map(|fd| tracked::copy_of_descriptor(own, fd)),
            );
        }
    }

    /// Uses the mover's own count if its connection was not found.
    pub fn on_moved(&mut self, mover: MoverId, pid: Pid, sent: u64) {
        if !self.movers.contains_key(&mover) {
            self.of_movers.sent += sent;
            self.attribute(
                pid,
                TcpCounters {
                    sent,
                    ..TcpCounters::default()
                },
            );
        }
    }

    pub fn on_mover_exit(&mut self, mover: MoverId) {
        self.read_mover(mover);
        self.movers.remove(&mover);
    }

    fn read_mover(&mut self, mover: MoverId) {
        if let Some((connection, pid, last)) = self.movers.get_mut(&mover)
            && let Some(now) = TcpCounters::of(connection)
        {
            let (pid, new) = (*pid, now.since(std::mem::replace(last, now)));
            self.of_movers = self.of_movers.plus(new);
            self.attribute(pid, new);
        }
    }

    pub fn on_arrival(&mut self, pid: Pid, node: Ipv4Addr) {
        self.nodes.extend(self.is_enabled.then_some((pid, node)));
    }

    fn attribute(&mut self, pid: Pid, new: TcpCounters) {
        if self.is_enabled {
            let recent = self.recent.entry(pid).or_default();
            *recent = recent.plus(new);
        }
    }

    /// The traffic since the last call, at home's end, as far as its node is known.
    pub fn take_by_node(&mut self, tree: &Tree) -> Vec<(Ipv4Addr, TcpCounters)> {
        for mover in Vec::from_iter(self.movers.keys().copied()) {
            self.read_mover(mover);
        }
        let node_of = |pid| (self.nodes.get(&pid).copied()).or_else(|| tree.get(pid)?.node());
        Vec::from_iter(
            self.recent
                .drain()
                .filter_map(|(pid, it)| Some((node_of(pid)?, it))),
        )
    }

    pub fn read_channels(&mut self, pid: Pid) {
        let channels = self.is_enabled.then(|| self.channels_of(pid)).flatten();
        let Some(channels) = channels.filter(|it| !it.is_empty()) else {
            return;
        };
        let mut sum = TcpCounters::default();
        for Channel {
            inode, counters, ..
        } in channels
        {
            let (last, _) = self
                .channels
                .insert(inode, (counters, 0))
                .unwrap_or_default();
            self.of_channels = self.of_channels.plus(counters.since(last));
            self.attribute(pid, counters.since(last));
            sum = sum.plus(counters);
        }
        self.processes.insert(pid, (sum, 0));
    }

    /// Each thread of a deputy has one channel.
    fn channels_of(&mut self, pid: Pid) -> Option<Vec<Channel>> {
        let threads = procfs::stat(pid.0).ok()?.threads as usize;
        let read =
            |&(fd, inode): &(i32, u64)| Channel::read(pid, fd).filter(|it| it.inode == inode);
        let known = self.fds.get(&pid).filter(|it| it.len() == threads);
        known
            .and_then(|it| it.iter().map(read).collect())
            .or_else(|| {
                let found = find_channels(pid)?;
                self.fds
                    .insert(pid, found.iter().map(|it| (it.fd, it.inode)).collect());
                Some(found)
            })
    }

    /// `at_host` is the sum for the channels of a guest that has ended.
    pub fn on_final_report(&mut self, pid: Pid, at_host: TcpCounters) {
        let (last, _) = self.processes.remove(&pid).unwrap_or_default();
        let new = at_host.reversed().since(last);
        self.of_channels = self.of_channels.plus(new);
        self.attribute(pid, new);
    }

    pub fn on_reads(&mut self, pid: Pid, reads: Reads) {
        self.of_software = self.of_software.plus(reads.software.reversed());
        self.attribute(pid, reads.software.reversed());
        self.direct_bytes = self.direct_bytes.saturating_add(reads.direct);
    }

    pub fn direct_bytes(&self) -> u64 {
        self.direct_bytes
    }

    /// Call after each sample.
    pub fn prune(&mut self, tree: &Tree) {
        let is_recent = |(_, age): &mut (TcpCounters, u32)| {
            *age += 1;
            *age < MAX_UNUSED_SAMPLES
        };
        self.channels.retain(|_, it| is_recent(it));
        self.processes
            .retain(|pid, it| tree.contains(*pid) || is_recent(it));
        self.nodes.retain(|pid, _| tree.contains(*pid));
        self.fds.retain(|pid, _| tree.contains(*pid));
    }

    pub fn of_channels(&self) -> TcpCounters {
        self.of_channels
    }

    /// As of the last readings.
    pub fn total(&self) -> TcpCounters {
        let all = [self.of_channels, self.of_software, self.of_hosts];
        all.into_iter().fold(self.of_movers, TcpCounters::plus)
    }
}

struct Channel {
    fd: i32,
    inode: u64,
    counters: TcpCounters,
}

impl Channel {
    fn read(deputy: Pid, fd: i32) -> Option<Channel> {
        let socket = tracked::copy_of_descriptor(deputy.0, fd).ok()?;
        Some(Channel {
            fd,
            inode: rustix::fs::fstat(&socket).ok()?.st_ino,
            counters: TcpCounters::of(&socket)?,
        })
    }
}

fn find_channels(deputy: Pid) -> Option<Vec<Channel>> {
    let (first, areas) = (stubs::deputy(deputy.0).ok()??, areas::areas(deputy.0).ok()?);
    let read = |base| Channel::read(deputy, Snapshot::read(deputy.0, base).ok()?.channel());
    let mut all = Vec::from_iter(stubs::all(first, &areas).filter_map(read));
    all.sort_by_key(|it| it.inode);
    all.dedup_by_key(|it| it.inode);
    Some(all)
}
