//! Keeps a job on its node (`mosrun -L` with a node). A process that returns home for a syscall is
//! pinned to the node that it left. Its programs start there, and it goes back when it can.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use crate::home::warden::tree::{Process, Tree};
use crate::sys::ids::Pid;
use crate::sys::seccomp::Notification;
use crate::sys::stub;

/// The time at home doubles with each return or failed attempt, because each copies all memory.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(64);

#[derive(Clone, Copy)]
struct Pin {
    node: Ipv4Addr,
    due: Instant,
    backoff: Duration,
}

impl Pin {
    fn new(node: Ipv4Addr, returns: u32, now: Instant) -> Pin {
        let backoff = MAX_BACKOFF.min(MIN_BACKOFF * 2u32.saturating_pow(returns));
        let due = now + backoff;
        Pin { node, due, backoff }
    }

    fn is_due(&self, now: Instant) -> bool {
        now >= self.due
    }

    fn postponed(mut self, now: Instant) -> Pin {
        self.backoff = MAX_BACKOFF.min(2 * self.backoff);
        self.due = now + self.backoff;
        self
    }
}

pub struct Pins {
    enabled: bool,
    pins: HashMap<Pid, Pin>,
}

impl Pins {
    pub fn new(enabled: bool) -> Pins {
        let pins = HashMap::new();
        Pins { enabled, pins }
    }

    /// A process is about to return home, although nobody has asked for it to run there.
    pub fn on_forced_return(&mut self, process: &Process, home: Ipv4Addr) {
        if let Some(node) = process.node().filter(|node| self.enabled && *node != home) {
            let returns = process.returns().map_or(0, |returns| returns.times);
            let pin = Pin::new(node, returns, Instant::now());
            self.pins.insert(process.pid(), pin);
        }
    }

    pub fn on_fork(&mut self, parent: Pid, child: Pid) {
        match self.pins.get(&parent).map(|pin| pin.node) {
            Some(node) => self.pins.insert(child, Pin::new(node, 0, Instant::now())),
            None => self.pins.remove(&child),
        };
    }

    pub fn has(&self, pid: Pid) -> bool {
        self.pins.contains_key(&pid)
    }

    pub fn forget(&mut self, pid: Pid) {
        self.pins.remove(&pid);
    }

    pub fn forget_nodes(&mut self, which: impl Fn(Ipv4Addr) -> bool) {
        self.pins.retain(|_, pin| !which(pin.node));
    }

    /// The pinned node of a process that runs at home and has not been unlocked.
    pub fn node(&self, tree: &Tree, pid: Pid) -> Option<Ipv4Addr> {
        let (pin, process) = (self.pins.get(&pid)?, tree.get(pid)?);
        let runs_at_home = process.is_home() && !process.frozen().is_frozen();
        (runs_at_home && process.settings().locked && !process.is_native()).then_some(pin.node)
    }

    pub fn any_waiting(&self, tree: &Tree) -> bool {
        self.pins.keys().any(|pid| self.node(tree, *pid).is_some())
    }

    pub fn due(&self, tree: &Tree, now: Instant) -> Vec<Pid> {
        let is_due = |pid: &Pid| self.pins[pid].is_due(now) && self.node(tree, *pid).is_some();
        self.pins.keys().copied().filter(is_due).collect()
    }

    /// Schedules the next attempt. Returns false if the process has exited.
    pub fn postpone(&mut self, tree: &Tree, pid: Pid, now: Instant) -> bool {
        let alive = tree.is_alive(pid);
        if let Some(pin) = self.pins.remove(&pid).filter(|_| alive) {
            self.pins.insert(pid, pin.postponed(now));
        }
        alive
    }

    /// Whether a pin can apply to an execve(2): it is made at home, for an executable that exists and is
    /// neither set-user-ID nor set-group-ID.
    pub fn may_apply(&self, call: &Notification) -> bool {
        !self.pins.is_empty()
            && !stub::is_inside(call.ip)
            && super::sampler::program_of(call)
                .and_then(|name| fs::metadata(OsStr::from_bytes(&name)).ok())
                .is_some_and(|it| it.is_file() && it.mode() & 0o111 != 0 && it.mode() & 0o6000 == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_with_returns_and_failed_attempts() {
        let now = Instant::now();
        let after = |times| Pin::new(Ipv4Addr::LOCALHOST, times, now);
        let waits = [0, 1, 3, 6, 7, u32::MAX].map(|times| (after(times).due - now).as_secs());
        assert_eq!(waits, [1, 2, 8, 64, 64, 64]);
        assert!(!after(0).is_due(now) && after(0).is_due(now + MIN_BACKOFF));
        let held = after(0).postponed(now + MIN_BACKOFF);
        assert!(!held.is_due(now + 2 * MIN_BACKOFF) && held.is_due(now + 3 * MIN_BACKOFF));
        assert_eq!(after(6).postponed(now).due, now + MAX_BACKOFF);
    }
}
