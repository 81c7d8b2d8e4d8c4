//! Tells the warden about the CPU time limit of an allocation, which guests inherit from mosd.
//!
//! If it is the login node's limit, the warden applies it to a process's time on all nodes. This node's
//! kernel may act first, because it counts ticks and the warden's total lags. The warden then signals the process at home.

use std::sync::LazyLock;
use std::time::Duration;

use crate::config::cpu_limit::CpuLimit;
use crate::config::{Paths, joining};
use crate::guest::control::Control;
use crate::sys::ids::Pid;
use crate::sys::tracked;
use crate::wire::ctl_ext::FromHostExt;

/// A guest with one thread uses at most about this much between two reports.
const MIN_STEP: Duration = Duration::from_secs(1);

/// `None` unless this node has joined its cluster and has a limit.
static LIMIT: LazyLock<Option<CpuLimit>> = LazyLock::new(|| {
    let is_allocation = || joining::planned_cpus(&Paths::from_env()).is_some();
    Some(CpuLimit::own()).filter(|it| *it != CpuLimit::NONE && is_allocation())
});

/// Call for a `SIGXCPU` from this node's kernel. Returns whether the warden is responsible for it.
pub(crate) fn on_signal(control: &mut Control) -> bool {
    LIMIT
        .inspect(|limit| send(control, *limit, limit.soft))
        .is_some()
}

fn send(control: &mut Control, limit: CpuLimit, counted_s: u64) {
    control.try_send(&FromHostExt::CpuLimit { limit, counted_s });
}

/// The time that the kernel has counted for a guest. It cannot be read after the guest's death.
#[derive(Clone, Copy, Default)]
pub(crate) struct CountedTime {
    at_report: Duration,
    /// The increase since the report before.
    step: Duration,
}

impl CountedTime {
    /// Call after each report of CPU time.
    pub(crate) fn report(&mut self, control: &mut Control, guest: Pid) {
        let Some(limit) = *LIMIT else { return };
        if let Some(now) = tracked::ticked_time(guest) {
            (self.step, self.at_report) = (now.saturating_sub(self.at_report), now);
        }
        send(control, limit, self.at_report.as_secs());
    }

    /// Call before a guest is reported as lost. One that has reached the hard limit must not be recovered.
    pub(crate) fn on_killed(self, control: &mut Control) {
        let at_most = self.at_report + self.step.max(MIN_STEP) * 5 / 4;
        if let Some(limit) = LIMIT.filter(|it| at_most.as_secs() >= it.hard) {
            send(control, limit, limit.hard);
        }
    }
}
