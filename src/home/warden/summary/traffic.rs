//! The job's traffic with other nodes, from the kernel's counters for its connections.
//!
//! The connection of a mover is kept until the mover exits. A channel must close with its deputy,
//! so it is sampled, and its host reports the final values. Hosts also report their traffic with
//! `mos-software`, and what they have read directly. mosd records its bandwidth tests, which it makes
//! in order to place large processes.

use std::collections::HashMap;
use std::os::fd::OwnedFd;

use crate::config::{Paths, link_tests};
use crate::home::mover::inject::stubs;
use crate::home::warden::migration::MoverId;
use crate::home::warden::tree::Tree;
use crate::image::format::areas;
use crate::sys::ids::Pid;
use crate::sys::stub::Snapshot;
use crate::sys::tcp_counters::TcpCounters;
use crate::sys::tracked;
use crate::wire::ctl_ext::Reads;

/// An idle host keeps a channel for ten seconds, which are at most 100 samples.
const MAX_UNUSED_SAMPLES: u32 = 200;

#[derive(Default)]
pub struct Traffic {
    of_movers: TcpCounters,
    of_channels: TcpCounters,
    of_software: TcpCounters,
    /// The control connections of all hosts so far. Set at the end.
    pub of_hosts: TcpCounters,
    direct_bytes: u64,
    earlier_link_tests: TcpCounters,
    movers: HashMap<MoverId, OwnedFd>,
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

    /// mosd's bandwidth tests during the job. They are not part of [`Traffic::total`].
    pub fn of_link_tests(&self) -> TcpCounters {
        link_tests::totals(&Paths::from_env()).since(self.earlier_link_tests)
    }

    /// Keeps the connection of a mover, if it is among `fds`.
    pub fn watch(&mut self, mover: MoverId, fds: impl IntoIterator<Item = OwnedFd>) {
        let connection = fds.into_iter().find(|it| TcpCounters::of(it).is_some());
        self.movers.extend(connection.map(|it| (mover, it)));
    }

    /// Looks for the connection that a departure's mover has opened.
    pub fn find(&mut self, mover: MoverId, Pid(pid): Pid) {
        if !self.movers.contains_key(&mover) {
            let fds = tracked::descriptors(pid).into_iter().flatten();
            self.watch(
                mover,
                fds.flat_map(|fd| tracked::copy_of_descriptor(pid, fd)),
            );
        }
    }

    /// Uses the mover's own count if its connection was not found.
    pub fn on_moved(&mut self, mover: MoverId, bytes: u64) {
        if !self.movers.contains_key(&mover) {
            self.of_movers.sent += bytes;
        }
    }

    pub fn on_mover_exit(&mut self, mover: MoverId) {
        let counters = self
            .movers
            .remove(&mover)
            .and_then(|it| TcpCounters::of(&it));
        self.of_movers = self.of_movers.plus(counters.unwrap_or_default());
    }

    pub fn read_channels(&mut self, pid: Pid) {
        let Some(channels) = channels(pid).filter(|it| !it.is_empty()) else {
            return;
        };
        let mut sum = TcpCounters::default();
        for (inode, now) in channels {
            let (last, _) = self.channels.insert(inode, (now, 0)).unwrap_or_default();
            self.of_channels = self.of_channels.plus(now.since(last));
            sum = sum.plus(now);
        }
        self.processes.insert(pid, (sum, 0));
    }

    /// `at_host` is the sum for the channels of a guest that has ended.
    pub fn on_final_report(&mut self, pid: Pid, at_host: TcpCounters) {
        let (last, _) = self.processes.remove(&pid).unwrap_or_default();
        self.of_channels = self.of_channels.plus(at_host.reversed().since(last));
    }

    pub fn on_reads(&mut self, reads: Reads) {
        self.of_software = self.of_software.plus(reads.software.reversed());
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
    }

    pub fn of_channels(&self) -> TcpCounters {
        self.of_channels
    }

    pub fn total(&self) -> TcpCounters {
        let open = self.movers.values().filter_map(TcpCounters::of);
        open.chain([self.of_channels, self.of_software, self.of_hosts])
            .fold(self.of_movers, TcpCounters::plus)
    }
}

/// The counters of a deputy's channels, by inode.
fn channels(Pid(pid): Pid) -> Option<HashMap<u64, TcpCounters>> {
    let (first, areas) = (stubs::deputy(pid).ok()??, areas::areas(pid).ok()?);
    let read = |base| {
        let fd = Snapshot::read(pid, base).ok()?.channel();
        let socket = tracked::copy_of_descriptor(pid, fd).ok()?;
        Some((
            rustix::fs::fstat(&socket).ok()?.st_ino,
            TcpCounters::of(&socket)?,
        ))
    };
    Some(stubs::all(first, &areas).filter_map(read).collect())
}
