//! Decides when forwarding accesses costs more than running remotely gains. No I/O.

use std::time::{Duration, Instant};

/// A sample ends when it has both this cost and this many accesses. On a slow link, the count
/// keeps the few accesses between two long tasks from being judged alone.
const SAMPLE_COST: Duration = Duration::from_millis(50);
const SAMPLE_ACCESSES: u32 = 256;
/// An access that takes longer than this multiple of the fastest has waited for a CPU.
const MAX_SLOWDOWN: u32 = 4;
/// A process that spends less than this part of its time on accesses is mostly idle.
const IDLE_DIVISOR: u32 = 20;
/// Earlier computation pays for a burst of accesses, up to this long.
const MAX_CREDIT: Duration = Duration::from_millis(250);
/// The same for large copies, such as of a task's result.
const MAX_BULK_CREDIT: Duration = Duration::from_secs(2);
/// A transfer counts as one more access for each such amount.
const BYTES_PER_ACCESS: u64 = 16 << 10;

pub struct RateLimit {
    since: Instant,
    cpu_before: Duration,
    accesses: u32,
    requests: u32,
    cost: Duration,
    fastest: Duration,
    credit: Duration,
}

impl RateLimit {
    /// `cpu` is the guest's CPU time so far.
    pub fn new(now: Instant, cpu: Duration) -> RateLimit {
        RateLimit {
            since: now,
            cpu_before: cpu,
            accesses: 0,
            requests: 0,
            cost: Duration::ZERO,
            fastest: Duration::MAX,
            credit: cpu,
        }
    }

    /// Counts an access. Returns the accesses per second if they have taken longer than the
    /// computation between them.
    pub fn record(
        &mut self,
        (start, end): (Instant, Instant),
        bytes: u64,
        cpu: impl FnOnce() -> Duration,
    ) -> Option<u64> {
        let weight = 1 + (bytes / BYTES_PER_ACCESS) as u32;
        self.fastest = self.fastest.min(end - start);
        self.cost += (end - start).min(self.fastest * MAX_SLOWDOWN * weight);
        self.accesses += weight;
        self.requests += 1;
        if self.cost < SAMPLE_COST || self.accesses < SAMPLE_ACCESSES {
            return None;
        }
        let sample = std::mem::replace(self, RateLimit::new(end, cpu()));
        let computed = self.cpu_before.saturating_sub(sample.cpu_before);
        let elapsed = end - sample.since;
        let is_bulk = sample.accesses > 2 * sample.requests;
        let max_credit = if is_bulk { MAX_BULK_CREDIT } else { MAX_CREDIT };
        let allowed = sample.credit.min(max_credit) + computed.max(elapsed / IDLE_DIVISOR);
        self.credit = allowed.saturating_sub(sample.cost);
        (sample.cost > allowed)
            .then(|| (f64::from(sample.accesses) / elapsed.as_secs_f64()).round() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Repeats 13 accesses, a computation and a sleep; times are in µs. Returns the time in ms
    /// at which the limit is exceeded, and the rate.
    fn verdict(access: u64, compute: u64, sleep: u64) -> Option<(u128, u64)> {
        let (start, micros) = (Instant::now(), Duration::from_micros);
        let (mut now, mut cpu) = (start, Duration::ZERO);
        let mut limit = RateLimit::new(now, cpu);
        (1..10_000).find_map(|count| {
            if count % 13 == 0 {
                now += micros(compute + sleep);
                cpu += micros(compute);
            }
            now += micros(access);
            let rate = limit.record((now - micros(access), now), 8, || cpu)?;
            Some(((now - start).as_millis(), rate))
        })
    }

    #[test]
    fn earlier_computation_pays_only_for_a_short_burst() {
        let (start, cpu) = (Instant::now(), Duration::from_secs(3600));
        let at = |count| start + count * Duration::from_micros(100);
        let mut limit = RateLimit::new(start, cpu);
        let exceeds = |count: &u32| {
            limit
                .record((at(count - 1), at(*count)), 8, || cpu)
                .is_some()
        };
        assert_eq!((1..10_000).find(exceeds), Some(3000));
    }

    #[test]
    fn a_large_copy_may_take_as_long_as_its_computation() {
        let (start, cpu) = (Instant::now(), Duration::from_secs(1));
        let at = |count| start + count * Duration::from_millis(10);
        let mut limit = RateLimit::new(start, cpu);
        let exceeds = |count: &u32| {
            limit
                .record((at(count - 1), at(*count)), 256 << 10, || cpu)
                .is_some()
        };
        assert_eq!((1..1000).find(exceeds), Some(112));
    }

    #[test]
    fn only_a_process_that_mostly_waits_for_accesses_exceeds_the_limit() {
        assert_eq!(verdict(100, 0, 0), Some((50, 10_000)));
        assert!(verdict(250, 1000, 0).is_some_and(|(ms, _)| ms < 100));
        assert_eq!(verdict(250, 10_000, 0), None);
        assert_eq!(verdict(250, 0, 100_000), None);
        assert_eq!(verdict(30_000, 5_000_000, 0), None);
    }
}
