//! The job's peak memory on each node, and whether memory has held it up. This module does no I/O.

use std::collections::HashMap;
use std::net::Ipv4Addr;

use crate::home::warden::link::HostId;
use crate::wire::ctl_ext::Resident;

/// The part of the elapsed time from which waiting for memory is the job's obstacle.
const SIGNIFICANT: f64 = 0.25;
/// How many seconds a victim of the OOM killer may take to exit.
const EXIT_SECONDS: f64 = 10.0;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shortage {
    /// Processes could not return.
    Home,
    /// The OOM killer has ended a process.
    KilledAtHome,
    Server,
}

#[derive(Default)]
pub struct MemoryUse {
    guests: HashMap<Ipv4Addr, HashMap<HostId, Resident>>,
    at_home: Option<(Ipv4Addr, u64)>,
    /// In bytes.
    peaks: HashMap<Ipv4Addr, u64>,
    is_waiting: bool,
    waited_seconds: f64,
    fatal: Option<Shortage>,
    /// The last count of OOM kills at home, and until when its increase may find a victim.
    oom_kills: Option<u64>,
    suspect_until: Option<f64>,
}

impl MemoryUse {
    /// `is_waiting` tells whether a process is kept from returning.
    pub fn on_home(&mut self, home: Ipv4Addr, bytes: u64, is_waiting: bool) {
        self.raise(home, bytes);
        self.at_home = Some((home, bytes));
        self.is_waiting = is_waiting;
    }

    pub fn on_period(&mut self, seconds: f64) {
        self.waited_seconds += f64::from(self.is_waiting) * seconds;
    }

    pub fn on_guest(&mut self, host: HostId, node: Ipv4Addr, resident: Resident) {
        let guests = self.guests.entry(node).or_default();
        guests.insert(host, resident);
        let bytes = total(guests);
        self.raise(node, bytes);
    }

    pub fn on_host_closed(&mut self, host: HostId, node: Ipv4Addr) {
        self.guests.entry(node).or_default().remove(&host);
        self.guests.retain(|_, it| !it.is_empty());
    }

    /// The latest sizes. Home appears twice if it has guests.
    pub fn present(&self) -> impl Iterator<Item = (Ipv4Addr, u64)> {
        let servers = self.guests.iter().map(|(node, it)| (*node, total(it)));
        servers.chain(self.at_home)
    }

    /// A process has been killed for lack of memory.
    pub fn on_kill(&mut self, shortage: Shortage) {
        self.fatal = Some(shortage);
    }

    /// Users cannot read the names of the OOM killer's victims. A kill therefore counts if it was in
    /// the job's cgroup, and one of the job's processes ends soon after. `age` is the job's.
    pub fn on_oom_count(&mut self, age: f64, count: Option<u64>, has_victim: bool) {
        if self.oom_kills.is_some() && count > self.oom_kills {
            self.suspect_until = Some(age + EXIT_SECONDS);
        }
        self.oom_kills = count.or(self.oom_kills);
        if self.suspect_until.is_some() && has_victim {
            // A server's report is more precise, and a server can be in the same cgroup.
            self.fatal.get_or_insert(Shortage::KilledAtHome);
        }
        self.suspect_until.take_if(|it| age > *it);
    }

    fn raise(&mut self, node: Ipv4Addr, bytes: u64) {
        let peak = self.peaks.entry(node).or_default();
        *peak = bytes.max(*peak);
    }

    pub fn peaks(&self) -> impl Iterator<Item = (Ipv4Addr, u64)> {
        self.peaks.iter().map(|(node, bytes)| (*node, *bytes))
    }

    pub fn shortage(&self, elapsed_seconds: f64) -> Option<Shortage> {
        let has_waited = self.waited_seconds > SIGNIFICANT * elapsed_seconds;
        self.fatal.or(has_waited.then_some(Shortage::Home))
    }
}

/// The workers on a node have inherited the same pages.
fn total(guests: &HashMap<HostId, Resident>) -> u64 {
    let shared = guests.values().map(|it| it.shared).max().unwrap_or(0);
    (guests.values().map(|it| it.private)).fold(shared, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oom_kill_counts_only_if_a_process_ends_with_it() {
        let shortage = |samples: &[(u64, bool)]| {
            let mut memory = MemoryUse::default();
            for (index, (count, has_victim)) in samples.iter().enumerate() {
                memory.on_oom_count(20.0 * index as f64, Some(*count), *has_victim);
            }
            memory.shortage(1.0)
        };
        let killed = Some(Shortage::KilledAtHome);
        assert_eq!(shortage(&[(3, false), (4, true)]), killed);
        assert_eq!(shortage(&[(3, false), (4, false), (4, true)]), killed);
        assert_eq!(shortage(&[(3, true), (3, true)]), None);
        assert_eq!(
            shortage(&[(3, true), (4, false), (4, false), (4, true)]),
            None
        );
    }
}
