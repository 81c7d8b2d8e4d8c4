//! Decides when a pool of processes or threads may start more of its workers. No I/O.
//!
//! The admitted pools of a job share a limit, so that nested pools do not multiply its size. Tasks may
//! wait for tasks that have no worker yet, so the limit rises for a pool that is stuck: none of its tasks
//! finishes, and it is idle or has been busy for long. A thread pool grows only if it is stuck.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;

/// Sizes are percentages of the job's CPU count. The limit leaves room for a pool beside an idle one.
const WHOLE_JOB: u32 = 100;
const LIMIT: u32 = 2 * WHOLE_JOB;
/// A thread pool has no share of the limit.
const THREADS: u32 = 255;
/// A busy pool may be spinning. Its limit rises at each power of this many seconds.
const BUSY_SECONDS: u32 = 30;
/// Hosts report CPU time about once a second.
const WINDOW: Duration = Duration::from_millis(1900);
/// A pool is idle below the first share of a CPU. Up to the second, it is idle unless all stalled pools
/// together use the third, as they do on an overloaded node.
const ASLEEP: f64 = 0.002;
const POLLING: f64 = 0.1;
const OVERLOADED: f64 = 0.5;

#[derive(Clone, Copy)]
pub(super) struct Request {
    /// The size of the process's largest pool, 0 if it has none any more, or [`THREADS`].
    pub percent: u32,
    /// The time since a task of the pool has finished.
    pub stalled_seconds: u32,
}

/// That of a pool's process and its descendants.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    pub cpu: Duration,
    pub is_runnable: bool,
}

struct Stall {
    sampled_at: Instant,
    cpu: Duration,
    share: f64,
    idle_windows: u32,
}

#[derive(Default)]
pub(super) struct Admission {
    admitted: HashMap<Pid, u32>,
    stalls: HashMap<Pid, Stall>,
}

impl Admission {
    pub(super) fn retain(&mut self, is_alive: impl Fn(Pid) -> bool) {
        self.admitted.retain(|pid, _| is_alive(*pid));
    }

    pub(super) fn decide(
        &mut self,
        pid: Pid,
        request: Request,
        now: Instant,
        usage: impl FnOnce() -> Usage,
    ) -> bool {
        self.stalls
            .retain(|_, it| now - it.sampled_at < 10 * WINDOW);
        let steps = match request.stalled_seconds.checked_ilog(BUSY_SECONDS) {
            Some(steps) => steps + self.idle_windows(pid, now, usage),
            None => {
                self.stalls.remove(&pid);
                0
            }
        };
        if request.percent == THREADS {
            // Its new threads need time to show whether it is still stuck.
            return steps > 0 && self.stalls.remove(&pid).is_some();
        }
        let own = self.admitted.remove(&pid).unwrap_or(0);
        let total = self.admitted.values().sum::<u32>() + request.percent;
        let is_admitted = request.percent <= own || total <= LIMIT + steps * WHOLE_JOB;
        let percent = if is_admitted { request.percent } else { own };
        if percent > 0 {
            self.admitted.insert(pid, percent);
        }
        is_admitted
    }

    fn idle_windows(&mut self, pid: Pid, now: Instant, usage: impl FnOnce() -> Usage) -> u32 {
        let last = self.stalls.get(&pid);
        if let Some(last) = last.filter(|it| now - it.sampled_at < WINDOW) {
            return last.idle_windows;
        }
        let (usage, mut share, mut idle_windows) = (usage(), 0.0, 0);
        if let Some(last) = last {
            share = usage
                .cpu
                .abs_diff(last.cpu)
                .div_duration_f64(now - last.sampled_at);
            let all: f64 = self.stalls.values().map(|it| it.share).sum();
            if !usage.is_runnable && (share < ASLEEP || share < POLLING && all < OVERLOADED) {
                idle_windows = last.idle_windows + 1;
            }
        }
        let stall = Stall {
            sampled_at: now,
            cpu: usage.cpu,
            share,
            idle_windows,
        };
        self.stalls.insert(pid, stall);
        idle_windows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(admission: &mut Admission, pid: i32, percent: u32) -> bool {
        let request = Request {
            percent,
            stalled_seconds: 0,
        };
        admission.decide(Pid(pid), request, Instant::now(), Usage::default)
    }

    #[test]
    fn pools_share_the_limit_until_they_end() {
        let it = &mut Admission::default();
        assert!(ask(it, 1, 100) && ask(it, 2, 50) && ask(it, 3, 50));
        assert!(!ask(it, 4, 25) && !ask(it, 3, 100) && ask(it, 3, 50));
        assert!(ask(it, 3, 0) && ask(it, 4, 50) && !ask(it, 5, 100));
        it.retain(|pid| pid != Pid(1));
        assert!(ask(it, 5, 100));
    }

    #[test]
    fn a_stalled_pool_is_admitted_sooner_if_it_is_idle() {
        let admitted_after = |percent: u32, share: f64| {
            let (it, start) = (&mut Admission::default(), Instant::now());
            assert!(percent == THREADS || ask(it, 1, 100) && ask(it, 2, 100));
            (0..100).find(|&stalled_seconds| {
                let time = Duration::from_secs(stalled_seconds.into());
                let usage = Usage {
                    cpu: time.mul_f64(share),
                    is_runnable: false,
                };
                let request = Request {
                    percent,
                    stalled_seconds,
                };
                it.decide(Pid(3), request, start + time, || usage)
            })
        };
        for percent in [100, THREADS] {
            let times = [0.0, 0.05, 1.0].map(|share| admitted_after(percent, share));
            assert_eq!(times, [3, 3, 30].map(Some));
        }
    }
}
