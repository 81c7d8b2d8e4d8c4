//! Whether a process is still building up its memory, as during imports. No I/O.
//!
//! Most of what a renewal sent meanwhile would have to be sent again.

use std::time::{Duration, Instant};

/// A process grows fast if it gains this part of its size in this much CPU time. At a constant rate,
/// that ends after ten seconds.
const STEP_DIVISOR: u64 = 20;
const STEP_TIME: Duration = Duration::from_millis(500);
/// A process is idle if it gets less than this part of a CPU in this many samples in a row. A wait for
/// its libraries may be long, but the host takes few samples meanwhile.
const IDLE_DIVISOR: u32 = 100;
const IDLE_SAMPLES: u32 = 20;
/// This part of a wait for a CPU counts as CPU time. A process that only wakes up may wait too.
const QUEUED_DIVISOR: u32 = 25;

#[derive(Default)]
pub struct Growth {
    /// Its size when it had last gained a step, or was found idle.
    size: u64,
    /// The CPU time by which it must gain the next step.
    due_cpu: Duration,
    /// Its demand for CPU time up to the last sample.
    sample: Option<(Duration, Instant)>,
    idle_samples: u32,
}

impl Growth {
    /// Takes a sample of its private memory, in bytes. `queued` is its total wait for a CPU.
    pub fn is_fast(&mut self, now: Instant, cpu: Duration, queued: Duration, size: u64) -> bool {
        let demand = cpu + queued / QUEUED_DIVISOR;
        self.idle_samples = match self.sample.replace((demand, now)) {
            Some((before, at)) if demand > before + (now - at) / IDLE_DIVISOR => 0,
            _ => self.idle_samples.saturating_add(1),
        };
        if self.idle_samples >= IDLE_SAMPLES {
            (self.size, self.due_cpu) = (size, cpu);
        } else if size > self.size + self.size / STEP_DIVISOR {
            (self.size, self.due_cpu) = (size, cpu + STEP_TIME);
        }
        cpu < self.due_cpu
    }

    /// The process has been waiting for input.
    pub fn on_blocked(&mut self) {
        (self.sample, self.idle_samples) = (None, IDLE_SAMPLES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The CPU seconds after which growth is no longer fast, with four samples a second.
    fn ends_at(cpu_share: f64, megabytes: impl Fn(f64) -> f64) -> f64 {
        ends_with_queue_at(cpu_share, 0.0, megabytes)
    }

    fn ends_with_queue_at(
        cpu_share: f64,
        queued_share: f64,
        megabytes: impl Fn(f64) -> f64,
    ) -> f64 {
        let (mut growth, start) = (Growth::default(), Instant::now());
        let mut is_fast = |time: f64| {
            let (now, cpu) = (start + Duration::from_secs_f64(time), time * cpu_share);
            let size = (megabytes(cpu) * 1e6) as u64;
            let [cpu, queued] = [cpu, time * queued_share].map(Duration::from_secs_f64);
            growth.is_fast(now, cpu, queued, size)
        };
        let mut times = (1..).map(|n| f64::from(n) / 4.0);
        times.find(|time| !is_fast(*time)).unwrap() * cpu_share
    }

    #[test]
    fn an_import_is_awaited_however_busy_the_cpu_is() {
        for share in [1.0, 0.05, 0.002] {
            let end = ends_with_queue_at(share, 1.0 - share, |cpu| 5.0 + 28.0 * cpu.min(3.0));
            assert!((3.0..=3.5).contains(&end), "{end}");
        }
    }

    #[test]
    fn steady_growth_is_not_awaited_for_long() {
        assert!(ends_at(1.0, |cpu| 100.0 * cpu) < 11.0);
        assert!(ends_at(1.0, |cpu| 1000.0 + 10.0 * cpu) < 1.0);
    }

    #[test]
    fn a_waiting_process_is_not_awaited() {
        assert_eq!(ends_at(0.001, |_| 100.0), 0.005);
    }

    #[test]
    fn the_steps_of_a_renewal_do_not_make_a_blocked_process_look_busy() {
        let (mut growth, start) = (Growth::default(), Instant::now());
        assert!(growth.is_fast(start, Duration::ZERO, Duration::ZERO, 1 << 29));
        growth.on_blocked();
        for time in (1..4).map(Duration::from_millis) {
            assert!(!growth.is_fast(start + time, time / 10, Duration::ZERO, 1 << 30));
        }
    }
}
