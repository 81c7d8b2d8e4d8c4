//! The node to which a process is to go back, and when that is tried.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

/// A process is at home for so long at least, and for twice as long each time that it comes or is still held: each way costs all of its memory.
const FIRST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(64);

#[derive(Clone, Copy, Debug)]
pub struct Station {
    pub node: Ipv4Addr,
    due: Instant,
    wait: Duration,
}

impl Station {
    /// Of a process that has come home so many `times` before.
    pub fn new(node: Ipv4Addr, times: u32, now: Instant) -> Station {
        let wait = LONGEST.min(FIRST * 2u32.saturating_pow(times));
        let due = now + wait;
        Station { node, due, wait }
    }

    pub fn is_due(&self, now: Instant) -> bool {
        now >= self.due
    }

    #[must_use]
    pub fn put_off(self, now: Instant) -> Station {
        let wait = LONGEST.min(2 * self.wait);
        let due = now + wait;
        Station { due, wait, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_often_or_is_held_for_long_waits_longer() {
        let now = Instant::now();
        let after = |times| Station::new(Ipv4Addr::LOCALHOST, times, now);
        let waits = [0, 1, 3, 6, 7, u32::MAX].map(|times| (after(times).due - now).as_secs());
        assert_eq!(waits, [1, 2, 8, 64, 64, 64]);
        assert!(!after(0).is_due(now) && after(0).is_due(now + FIRST));
        let held = after(0).put_off(now + FIRST);
        assert!(!held.is_due(now + 2 * FIRST) && held.is_due(now + 3 * FIRST));
        assert_eq!(after(6).put_off(now).due, now + LONGEST);
    }
}
