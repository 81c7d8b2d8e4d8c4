//! The job's peak memory on each node, and whether memory has held it up. This module does no I/O.

use std::collections::HashMap;
use std::net::Ipv4Addr;

use crate::home::warden::link::HostId;
use crate::wire::ctl_ext::Resident;

/// The part of the elapsed time from which waiting for memory is the job's obstacle.
const SIGNIFICANT: f64 = 0.25;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shortage {
    Home,
    Server,
}

#[derive(Default)]
pub struct MemoryUse {
    guests: HashMap<HostId, (Ipv4Addr, Resident)>,
    /// In bytes.
    peaks: HashMap<Ipv4Addr, u64>,
    is_waiting: bool,
    waited_seconds: f64,
    fatal: Option<Shortage>,
}

impl MemoryUse {
    /// `is_waiting` tells whether a process is kept from returning.
    pub fn on_home(&mut self, home: Ipv4Addr, bytes: u64, is_waiting: bool) {
        self.raise(home, bytes);
        self.is_waiting = is_waiting;
    }

    pub fn on_period(&mut self, seconds: f64) {
        self.waited_seconds += f64::from(self.is_waiting) * seconds;
    }

    pub fn on_guest(&mut self, host: HostId, node: Ipv4Addr, resident: Resident) {
        self.guests.insert(host, (node, resident));
        let guests = self.guests.values().filter(|it| it.0 == node);
        // The workers on a node have inherited the same pages.
        let shared = guests.clone().map(|it| it.1.shared).max().unwrap_or(0);
        let bytes = guests
            .map(|it| it.1.private)
            .fold(shared, u64::saturating_add);
        self.raise(node, bytes);
    }

    pub fn on_host_closed(&mut self, host: HostId) {
        self.guests.remove(&host);
    }

    /// A process has been killed for lack of memory.
    pub fn on_kill(&mut self, shortage: Shortage) {
        self.fatal = Some(shortage);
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
