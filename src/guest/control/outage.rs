//! What a host does while its guest's home node is unreachable.

use std::time::{Duration, Instant};

use crate::config::{Paths, joining};
use crate::guest::control::{Control, ControlEvent};
use crate::sys::timeout::scaled;
use crate::sys::watchdog;
use crate::wire::control::Target;
use crate::wire::ctl::ToHost;
use crate::wire::ctl_ext::FromHostExt;

const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Well below the default of `fs.lease-break-time`.
const MAX_WRITER_WAIT: Duration = Duration::from_secs(20);

/// Whether the guest has copies of files that only a lease at home keeps from changing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leases {
    None,
    /// With the time since which a writer may have been waiting.
    Held(Option<Instant>),
    /// The kernel at home may break them unnoticed, so the guest must not run here again.
    Expired,
}

impl Control {
    pub(crate) fn on_lease_granted(&mut self, is_shared: bool) {
        self.copies.on_lease_granted(is_shared);
        if self.leases == Leases::None {
            self.leases = Leases::Held(None);
        }
    }

    pub(crate) fn on_leases_released(&mut self) {
        self.copies.on_leases_released();
        if self.leases != Leases::Expired {
            self.leases = Leases::None;
        }
    }

    /// A writer may be waiting while the guest is stopped or has been recalled.
    pub(super) fn track_writers(&mut self, message: &ToHost) {
        self.check_leases();
        match (&mut self.leases, message) {
            (
                Leases::Held(since @ None),
                ToHost::Stop { .. }
                | ToHost::Move {
                    to: Target::Home, ..
                },
            ) => {
                *since = Some(Instant::now());
            }
            (Leases::Held(since), ToHost::Continue { .. }) => *since = None,
            _ => {}
        }
    }

    pub(super) fn lease_check_in(&self) -> Option<Duration> {
        match self.leases {
            Leases::Held(None) => Some(LEASE_CHECK_INTERVAL.max(watchdog::home_reachable_for())),
            Leases::Held(Some(_)) => Some(LEASE_CHECK_INTERVAL),
            Leases::None | Leases::Expired => None,
        }
    }

    pub(super) fn check_leases(&mut self) {
        let is_overdue = |since: Instant| since.elapsed() > scaled(MAX_WRITER_WAIT);
        if let Leases::Held(since) = self.leases
            && (since.is_some_and(is_overdue) || watchdog::is_home_unreachable())
        {
            self.expire_leases();
        }
    }

    pub(super) fn expire_leases(&mut self) {
        let pid = self.home.pid;
        log::info!("process {pid} is paused: a file that it maps could change at home");
        self.leases = Leases::Expired;
        self.interrupt_threads();
    }

    /// The event loop does not run while the host waits for a stopped deputy.
    pub(super) fn on_expiry_request(&mut self, for_child: bool) {
        self.expiry_request = Some(for_child);
        if !for_child && !self.shares_leases {
            self.serve_expiry_request(false);
        }
    }

    pub(super) fn share_leases(&mut self) -> bool {
        self.shares_leases = true;
        self.leases != Leases::Expired
    }

    /// Lets a waiting writer proceed, unless a `vfork` child still uses the copies. Must not be called
    /// during a migration, which could take them to another node.
    pub(crate) fn serve_expiry_request(&mut self, is_in_vfork: bool) {
        self.shares_leases = is_in_vfork;
        if self.expiry_request.take() == Some(is_in_vfork) {
            self.leases = Leases::Expired;
            self.interrupt_threads();
            self.try_send(&FromHostExt::LeasesExpired);
        }
    }

    /// Whether the guest is paused, and can only continue at home.
    pub(crate) fn must_return(&self) -> bool {
        self.leases == Leases::Expired && !self.stopped
    }

    /// mosd repeats its request until the guest is gone. A node that has joined its cluster waits for
    /// the home timeout, and then ends its guests itself.
    pub(super) fn on_eviction(&mut self) {
        if !watchdog::is_home_unreachable() {
            self.events.push_back(ControlEvent::Evacuate);
        } else if joining::planned_cpus(&Paths::from_env()).is_none() {
            let (pid, home) = (self.home.pid, self.home.node);
            log::warn!("process {pid} killed: it is evicted, and its home {home} is unreachable");
            watchdog::abandon_all();
        }
    }

    /// The state as mosps shows it.
    pub(super) fn describe_outage() -> Option<String> {
        watchdog::is_home_unreachable().then(|| "its home node is unreachable".to_owned())
    }
}
