//! Detects local processes that use the CPU, and so outrank guests from other clusters.

use std::collections::HashMap;
use std::time::Instant;

use crate::sys::ids::Pid;
use crate::sys::procfs;

/// A process is busy if it is runnable for at least this share of the time.
const BUSY_SHARE: f64 = 0.2;

/// The runnable time of each process in nanoseconds, and when it was sampled.
#[derive(Default)]
pub struct Activity(HashMap<Pid, (u64, Instant)>);

impl Activity {
    /// Samples a process, and returns whether it was busy since its previous sample.
    pub fn is_busy(&mut self, pid: Pid, now: Instant) -> bool {
        let Ok(stat) = procfs::stat(pid.0) else {
            return false;
        };
        // Time on the run queue counts too.
        let (ran, waited) = procfs::schedule(pid.0).unwrap_or_default();
        let runnable = ran.max(stat.utime_ns) + waited;
        match self.0.insert(pid, (runnable, now)) {
            None => stat.state == b'R',
            Some((before, seen)) => {
                let used = runnable.saturating_sub(before) as f64 / 1e9;
                used > 0.0 && used >= BUSY_SHARE * now.saturating_duration_since(seen).as_secs_f64()
            }
        }
    }

    /// Forgets the processes that were not sampled at `now`.
    pub fn retain_sampled(&mut self, now: Instant) {
        self.0.retain(|_, (_, seen)| *seen == now);
    }
}
