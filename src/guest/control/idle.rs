//! Suspends the periodic work for a guest that is blocked, so that it costs no CPU time.
//!
//! The warden then checks its deputy rarely, and must be told before the guest does anything.

use std::time::{Duration, Instant};

/// Long enough for the last CPU time report and for the release of unmapped files.
const IDLE_AFTER: Duration = Duration::from_secs(3);
const IDLE_INTERVAL: Duration = Duration::from_secs(120);

pub(crate) struct IdleTimer {
    active_at: Instant,
}

impl IdleTimer {
    /// How long to wait for the warden's reaction to the end of an idle period.
    pub(crate) const REPLY_TIME: Duration = Duration::from_millis(100);

    pub(crate) fn start() -> IdleTimer {
        IdleTimer {
            active_at: Instant::now(),
        }
    }

    /// Returns whether the guest was idle.
    pub(crate) fn reset(&mut self) -> bool {
        let now = Instant::now();
        now >= std::mem::replace(&mut self.active_at, now) + IDLE_AFTER
    }

    /// When to do periodic work that is `due`.
    pub(crate) fn postpone(&self, due: Instant) -> Instant {
        match self.active_at.elapsed() >= IDLE_AFTER {
            true => due + IDLE_INTERVAL,
            false => due,
        }
    }
}
