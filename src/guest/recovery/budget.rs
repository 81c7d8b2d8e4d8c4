//! How much time recovery points may take, and when one is due. No I/O.

use std::time::{Duration, Instant};

/// Each second between points pays for half a second of them. The rest is debt.
const PAYBACK_DIVISOR: u32 = 2;
const MAX_DEBT: Duration = Duration::from_secs(10);
/// Beyond this debt, or this cost of the last point, terminal output gets no points.
const TIGHT: Duration = Duration::from_millis(250);
/// A process without effects gets a point after this much CPU time, or this multiple of the last
/// point's cost.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
const INTERVAL_FACTOR: u32 = 50;

#[derive(Default)]
pub struct Budget {
    paid_at: Option<Instant>,
    last_cost: Duration,
    last_cpu: Duration,
}

impl Budget {
    pub fn record(&mut self, start: Instant, end: Instant, cpu: Duration) {
        (self.last_cost, self.last_cpu) = (end - start, cpu);
        // One slow point proves little: the process may have been stopped, or have just filled its
        // memory.
        let debt = self.debt(start) + self.last_cost.min(MAX_DEBT / 2);
        self.paid_at = Some(end + debt * PAYBACK_DIVISOR);
    }

    fn debt(&self, now: Instant) -> Duration {
        self.paid_at.unwrap_or(now).saturating_duration_since(now) / PAYBACK_DIVISOR
    }

    pub fn is_unused(&self) -> bool {
        self.paid_at.is_none()
    }

    pub fn is_tight(&self, now: Instant) -> bool {
        self.debt(now).max(self.last_cost) > TIGHT
    }

    pub fn is_exhausted(&self, now: Instant) -> bool {
        self.debt(now) > MAX_DEBT
    }

    pub fn is_due(&self, cpu: Duration) -> bool {
        cpu > self.last_cpu + MIN_INTERVAL.max(self.last_cost * INTERVAL_FACTOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn affordable_points(cost_ms: u64, pause_ms: u64) -> Option<usize> {
        let (mut budget, mut now) = (Budget::default(), Instant::now());
        (0..10_000).find(|_| {
            let end = now + Duration::from_millis(cost_ms);
            budget.record(now, end, Duration::ZERO);
            now = end + Duration::from_millis(pause_ms);
            budget.is_exhausted(now)
        })
    }

    #[test]
    fn points_may_take_a_third_of_the_time() {
        assert_eq!(affordable_points(100, 200), None);
        assert_eq!(affordable_points(100, 100), Some(200));
        assert_eq!(affordable_points(60_000, 0), Some(2));
    }
}
