//! How much time recovery points may take, and when one is due. No I/O.

use std::time::{Duration, Instant};

use crate::image::store::journal::Mode;

/// Seconds. A long quiet phase must not pay for a long wasteful one.
const MAX_CREDIT: f64 = 120.0;
/// Requested protection may save all memory this often in a row, however long that takes.
const DEBT_FACTOR: f64 = 4.0;
/// Points that can be omitted take one part in this many of the time.
const OPTIONAL_DIVISOR: u32 = 50;
const OPTIONAL_BURST: Duration = Duration::from_secs(1);
/// A point may have been slow only because the process was stopped.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// The CPU time after which a process without effects gets a point.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// A shorter backoff only counts the renewals.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const BACKOFF_AFTER_FAILURE: Duration = Duration::from_secs(4);
/// Each new attempt spends the whole budget again if the process has not changed.
const BACKOFF_AFTER_OVERRUN: Duration = Duration::from_secs(20);
const MAX_BACKOFF: Duration = Duration::from_secs(600);

/// Seconds that implied protection starts with for large points only. Imports and new data need a few
/// of those, whereas a process whose small points are too frequent stays that way.
const RESERVE: f64 = 5.0;
const LARGE_BYTES: u64 = 1 << 20;

/// In bytes per second.
#[derive(Clone, Copy)]
struct Speed(f64);

impl Speed {
    const LAN: Speed = Speed(100e6);

    fn time_for(self, bytes: u64) -> Duration {
        Duration::from_secs_f64(0.01 + bytes as f64 / self.0)
    }
}

/// What a point has sent, and how long that part of it took.
#[derive(Clone, Copy, Default)]
pub struct Sent {
    pub bytes: u64,
    pub time: Duration,
}

/// The time that one point may take.
#[derive(Clone, Copy)]
pub struct Limit {
    deadline: Option<Instant>,
    speed: Speed,
}

impl Limit {
    /// Whether there is time to send this much, at the speed of the last large point.
    pub fn allows(self, now: Instant, bytes: u64) -> bool {
        self.deadline
            .is_none_or(|it| now + self.speed.time_for(bytes) < it)
    }

    /// Whether work that has progressed this far since `start` will end too late. Other processes may
    /// share the link, so only its own progress tells.
    pub fn is_exceeded(self, (start, now): (Instant, Instant), done: u64, total: u64) -> bool {
        const MIN_SAMPLE: Duration = Duration::from_millis(200);
        let end = match now - start {
            elapsed if elapsed < MIN_SAMPLE || done == 0 => now,
            elapsed => start + elapsed.mul_f64(total as f64 / done as f64),
        };
        self.deadline.is_some_and(|it| it < end)
    }
}

#[derive(Clone)]
pub struct Budget {
    mode: Mode,
    /// The seconds that were left at `since`: for any point, and for large ones only.
    credit: f64,
    reserve: f64,
    since: Instant,
    cpu: Duration,
    speed: Speed,
    longest: Duration,
    /// When the next optional point is affordable.
    optional_at: Instant,
    last_cpu: Duration,
    renew_at: Instant,
    backoff: Duration,
}

impl Budget {
    pub fn new(mode: Mode, now: Instant) -> Budget {
        Budget {
            mode,
            credit: initial_credit(mode),
            since: now,
            cpu: Duration::ZERO,
            reserve: if mode == Mode::Implied { RESERVE } else { 0.0 },
            speed: Speed::LAN,
            longest: Duration::ZERO,
            optional_at: if mode == Mode::Implied {
                now + MIN_INTERVAL
            } else {
                now
            },
            last_cpu: Duration::ZERO,
            renew_at: now,
            backoff: MIN_BACKOFF,
        }
    }

    /// Most children exit before they could pay for a point.
    pub fn on_fork(&self, now: Instant) -> Budget {
        Budget {
            credit: 0.0,
            reserve: 0.0,
            ..Budget::new(self.mode, now)
        }
    }

    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Adds what the time until `now` has earned. Under implied protection, a worker that has only
    /// waited cannot spend that on a flood of trivial tasks.
    fn earn(&mut self, now: Instant) {
        let rate = credit_per_second(self.mode);
        let max = match self.mode {
            Mode::Requested => MAX_CREDIT,
            Mode::Implied => {
                MAX_CREDIT.min(initial_credit(self.mode) + rate * self.cpu.as_secs_f64())
            }
        };
        let sum = self.credit + rate * (now - self.since).as_secs_f64();
        (self.credit, self.since) = (sum.min(max), now);
        self.reserve = (self.reserve + sum - self.credit).min(MAX_CREDIT - max);
    }

    /// Call before a point, with the process's CPU time on this node.
    pub fn set_cpu_time(&mut self, cpu: Duration) {
        self.cpu = cpu;
    }

    /// For a point that starts now.
    pub fn limit(&mut self, now: Instant) -> Limit {
        self.earn(now);
        let credit = self.credit;
        let deadline = match self.mode {
            Mode::Requested if credit + DEBT_FACTOR * self.longest.as_secs_f64() > 0.0 => None,
            _ if credit > 0.0 => Some(now + Duration::from_secs_f64(credit + self.reserve)),
            _ => Some(now),
        };
        Limit {
            deadline,
            speed: self.speed,
        }
    }

    /// Accounts for a point, complete or not.
    pub fn charge(&mut self, start: Instant, end: Instant, sent: Sent) {
        self.earn(start);
        let (cost, mut from_reserve) = (end - start, 0.0);
        if sent.bytes >= LARGE_BYTES {
            self.speed = Speed(sent.bytes as f64 / sent.time.as_secs_f64());
            from_reserve = self.reserve.min(cost.as_secs_f64());
        }
        self.reserve -= from_reserve;
        self.credit += from_reserve - cost.as_secs_f64();
        self.since = end;
        self.longest = self.longest.max(cost);
        let pause = (cost * OPTIONAL_DIVISOR).min(MAX_INTERVAL);
        let latest = self.optional_at.max(end + pause.max(MIN_INTERVAL));
        self.optional_at = latest.min(self.optional_at.max(start) + pause);
    }

    pub fn on_point(&mut self) {
        self.last_cpu = self.cpu;
    }

    /// A point was too expensive, or could not be stored.
    pub fn on_failure(&mut self, now: Instant, is_overrun: bool) {
        let backoff = match is_overrun {
            true => BACKOFF_AFTER_OVERRUN,
            false => BACKOFF_AFTER_FAILURE,
        };
        self.optional_at = self.optional_at.max(now + MIN_INTERVAL);
        self.backoff = self.backoff.max(backoff);
        self.renew_at = self.renew_at.max(now + backoff);
    }

    pub fn allows_optional(&self, now: Instant) -> bool {
        self.optional_at <= now + OPTIONAL_BURST
    }

    pub fn is_due(&self, now: Instant, cpu: Duration) -> bool {
        cpu > self.last_cpu + MIN_INTERVAL && self.allows_optional(now)
    }

    pub fn is_renewal_due(&self, now: Instant) -> bool {
        self.renew_at <= now
    }

    /// Whether to protect a process of this size again now. Schedules the next attempt.
    pub fn begin_renewal(&mut self, now: Instant, bytes: u64) -> bool {
        self.earn(now);
        let needed = self.speed.time_for(bytes).as_secs_f64();
        let missing = needed.min(MAX_CREDIT - 1.0) - self.credit - self.reserve;
        if missing > 0.0 {
            // The process may shrink.
            let wait = Duration::from_secs_f64(missing / credit_per_second(self.mode));
            self.renew_at = now + wait.min(BACKOFF_AFTER_FAILURE);
            return false;
        }
        self.credit = self.credit.min(needed + initial_credit(self.mode));
        // Only an attempt can show that the link has become faster.
        self.speed = Speed::LAN;
        self.backoff = match now > self.renew_at + 2 * self.backoff {
            true => MIN_BACKOFF,
            false => MAX_BACKOFF.min(2 * self.backoff),
        };
        // A parent that waits for its child has no later chance.
        self.renew_at = if self.backoff < FIRST_PAUSE {
            now
        } else {
            now + self.backoff
        };
        true
    }
}

fn initial_credit(mode: Mode) -> f64 {
    match mode {
        Mode::Requested => 10.0,
        Mode::Implied => 0.5,
    }
}

/// For each second between points.
fn credit_per_second(mode: Mode) -> f64 {
    match mode {
        Mode::Requested => 0.5,
        Mode::Implied => 0.25,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn affordable_points(mode: Mode, cost_ms: u64, pause_ms: u64, bytes: u64) -> Option<usize> {
        let mut now = Instant::now();
        let mut budget = Budget::new(mode, now);
        (0..10_000).find(|_| {
            let end = now + ms(cost_ms);
            let is_refused = budget.limit(now).is_exceeded((now, end), 1, 1);
            budget.charge(
                now,
                end,
                Sent {
                    bytes,
                    time: end - now,
                },
            );
            now += ms(cost_ms + pause_ms);
            is_refused
        })
    }

    #[test]
    fn requested_points_may_take_a_third_of_the_time() {
        assert_eq!(affordable_points(Mode::Requested, 125, 250, 0), None);
        assert_eq!(affordable_points(Mode::Requested, 125, 125, 0), Some(168));
        assert_eq!(
            affordable_points(Mode::Requested, 60_000, 20_000, 0),
            Some(5)
        );
    }

    #[test]
    fn implied_points_may_take_a_fifth_of_the_time() {
        assert_eq!(affordable_points(Mode::Implied, 249, 1000, 0), None);
        assert_eq!(affordable_points(Mode::Implied, 125, 0, 0), Some(4));
    }

    #[test]
    fn only_computation_pays_for_a_burst_of_small_implied_points() {
        for (cpu_ms, expected) in [(0, 4), (10_000, 24)] {
            let start = Instant::now();
            let mut budget = Budget::new(Mode::Implied, start);
            budget.set_cpu_time(ms(cpu_ms));
            let times = (0..).map(|index| start + ms(60_000 + 125 * index));
            let points = times.take_while(|&now| {
                let is_allowed = budget.limit(now).allows(now, 0);
                budget.charge(now, now + ms(125), Sent::default());
                is_allowed
            });
            assert_eq!(points.count(), expected);
        }
    }

    #[test]
    fn only_large_points_use_the_reserve() {
        assert_eq!(affordable_points(Mode::Implied, 1000, 0, 0), Some(1));
        assert_eq!(affordable_points(Mode::Implied, 1000, 0, 1 << 26), Some(5));
        assert_eq!(affordable_points(Mode::Implied, 6000, 0, 1 << 30), Some(0));
    }

    #[test]
    fn a_slow_link_is_noticed_early_and_remembered() {
        let (start, total) = (Instant::now(), 100_000_000);
        let mut budget = Budget::new(Mode::Implied, start);
        let (limit, now) = (budget.limit(start), start + ms(250));
        assert!(limit.allows(start, total));
        assert!(!limit.is_exceeded((start, now), total / 20, total));
        assert!(limit.is_exceeded((start, now), total / 50, total));
        budget.charge(
            start,
            now,
            Sent {
                bytes: total / 50,
                time: ms(250),
            },
        );
        assert!(!budget.limit(now).allows(now, total));
    }

    #[test]
    fn a_slow_point_delays_the_next_optional_one() {
        let start = Instant::now();
        let mut budget = Budget::new(Mode::Requested, start);
        budget.charge(start, start + ms(2000), Sent::default());
        assert!(!budget.is_due(start + ms(90_000), ms(90_000)));
        assert!(budget.is_due(start + ms(100_000), ms(90_000)));
        assert!(!budget.is_due(start + ms(100_000), ms(1000)));
    }

    #[test]
    fn futile_renewals_become_rare() {
        let start = Instant::now();
        let mut budget = Budget::new(Mode::Implied, start);
        let renewals = Vec::from_iter((0..300).filter(|second| {
            let now = start + ms(1000 * second);
            let renews = budget.is_renewal_due(now) && budget.begin_renewal(now, 200_000_000);
            if renews {
                budget.on_failure(now, true);
            }
            renews
        }));
        assert_eq!(renewals, [0, 20, 60, 140]);
    }
}
