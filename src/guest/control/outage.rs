//! What a host does while its guest's home node is unreachable.

use std::time::Duration;

use crate::guest::control::{Control, ControlEvent};
use crate::sys::watchdog;

const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the guest has copies of files that only a lease at home keeps from changing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leases {
    None,
    Held,
    /// The kernel at home may break them unnoticed, so the guest must not run here again.
    Expired,
}

impl Control {
    pub(crate) fn on_lease_granted(&mut self) {
        if self.leases == Leases::None {
            self.leases = Leases::Held;
        }
    }

    pub(super) fn lease_check_in(&self) -> Option<Duration> {
        (self.leases == Leases::Held)
            .then(|| LEASE_CHECK_INTERVAL.max(watchdog::home_reachable_for()))
    }

    pub(super) fn check_leases(&mut self) {
        if self.leases == Leases::Held && watchdog::is_home_unreachable() {
            let pid = self.home.pid;
            log::info!("process {pid} is paused: a file that it maps could change at home");
            self.leases = Leases::Expired;
            self.interrupt_threads();
        }
    }

    /// Whether the guest is paused, and can only continue at home.
    pub(crate) fn must_return(&self) -> bool {
        self.leases == Leases::Expired && !self.stopped
    }

    /// mosd repeats its request until the guest is gone.
    pub(super) fn on_eviction(&mut self) {
        if watchdog::is_home_unreachable() {
            let (pid, home) = (self.home.pid, self.home.node);
            log::warn!("process {pid} killed: it is evicted, and its home {home} is unreachable");
            watchdog::abandon_all();
        } else {
            self.events.push_back(ControlEvent::Evacuate);
        }
    }

    /// The state as mosps shows it.
    pub(super) fn describe_outage() -> Option<String> {
        watchdog::is_home_unreachable().then(|| "its home node is unreachable".to_owned())
    }
}
