//! When to take a point that no effect requires, and when to renew the protection. No I/O.

use std::time::{Duration, Instant};

use crate::image::store::journal::{Cost, Mode};

/// Points that can be omitted take one part in this many of the time.
const OPTIONAL_DIVISOR: f64 = 50.0;
const OPTIONAL_BURST: Duration = Duration::from_secs(1);
const MAX_INTERVAL: f64 = 3600.0;
/// A point in a burst protects only a moment. Such points take this share of the time, and this many
/// can be saved up.
const BURST_SHARE: f64 = 0.04;
const MAX_BURST_POINTS: f64 = 128.0;
const POINTS_FOR_WAITS: f64 = 16.0;
const INITIAL_BURST_CREDIT: f64 = 0.1;
/// The CPU time after which a process without effects gets a point.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
/// The pause before an attempt is repeated, and the time over which effects are counted.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(4);
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(120);
/// A renewal was futile unless the protection lasts this many times as long as it took.
const MIN_YIELD: f64 = 10.0;

pub struct Schedule {
    /// When the next optional point is affordable, and when a preferred one is tried again.
    optional_at: Instant,
    preferred_at: Instant,
    /// The seconds that were left for points in bursts at that time.
    burst_credit: (f64, Instant),
    point_at: Instant,
    /// The CPU time at the last point, and that at which the next one is considered.
    last_cpu: Duration,
    due_cpu: Duration,
    /// The earliest time of the next step towards a renewal or a periodic point.
    next_at: Instant,
    backoff: Duration,
    /// The same for a blocked process, whose interruption costs home a process.
    interrupt_at: Instant,
    interrupt_backoff: Duration,
    /// The seconds that have gone into the next renewal.
    invested: f64,
    pays_off_at: Instant,
    /// The effects of the unprotected process since `counted_at`.
    effects: u32,
    counted_at: Instant,
}

impl Schedule {
    pub fn new(mode: Mode, now: Instant) -> Schedule {
        Schedule {
            optional_at: match mode {
                Mode::Requested => now,
                Mode::Implied => now + MIN_INTERVAL,
            },
            preferred_at: now,
            burst_credit: (INITIAL_BURST_CREDIT, now),
            point_at: now,
            last_cpu: Duration::ZERO,
            due_cpu: MIN_INTERVAL,
            next_at: now,
            backoff: Duration::ZERO,
            interrupt_at: now,
            interrupt_backoff: RETRY_INTERVAL,
            invested: 0.0,
            pays_off_at: now,
            effects: 0,
            counted_at: now,
        }
    }

    pub fn on_point(&mut self, now: Instant, cpu: Duration, cost: Cost) {
        let pause = optional_interval(cost.time);
        let latest = self.optional_at.max(now + pause.max(MIN_INTERVAL));
        self.optional_at = latest.min(self.optional_at.max(now) + pause);
        (self.last_cpu, self.due_cpu) = (cpu, cpu + MIN_INTERVAL);
        self.point_at = now;
    }

    pub fn since_point(&self, now: Instant) -> Duration {
        now - self.point_at
    }

    /// Whether a point of this many seconds may be taken in a burst. If so, it is charged. The points that
    /// precede a wait for the disk protect the most, so the others leave some credit for them.
    pub fn claim_burst_point(&mut self, now: Instant, time: f64, is_before_wait: bool) -> bool {
        let (credit, since) = self.burst_credit;
        let earned = BURST_SHARE * (now - since).as_secs_f64();
        let credit = (credit + earned).min(MAX_BURST_POINTS * time);
        let reserve = if is_before_wait {
            0.0
        } else {
            POINTS_FOR_WAITS
        };
        let is_allowed = (reserve + 1.0) * time <= credit;
        self.burst_credit = (if is_allowed { credit - time } else { credit }, now);
        is_allowed
    }

    /// A point was not stored, and the previous one stays.
    pub fn on_refusal(&mut self, now: Instant) {
        self.optional_at = self.optional_at.max(now + MIN_INTERVAL);
        self.preferred_at = now + PAUSE_AFTER_REFUSAL;
        self.retry_in(now, PAUSE_AFTER_REFUSAL);
    }

    pub fn allows_optional(&self, now: Instant) -> bool {
        self.optional_at <= now + OPTIONAL_BURST
    }

    pub fn allows_preferred(&self, now: Instant) -> bool {
        self.preferred_at <= now
    }

    pub fn is_periodic_due(&self, cpu: Duration) -> bool {
        cpu > self.due_cpu
    }

    /// Whether a periodic point is worth this cost. If not, it is postponed.
    pub fn justifies(&mut self, cpu: Duration, cost: Cost) -> bool {
        self.due_cpu = self.last_cpu + optional_interval(cost.time);
        self.is_periodic_due(cpu)
    }

    /// Whether an optional point is cheap, or cheap against the work since the last one.
    pub fn is_worthwhile(&self, cpu: Duration, cost: Cost) -> bool {
        const CHEAP: f64 = 0.05;
        self.last_cpu + optional_interval((cost.time - CHEAP).max(0.0)) <= cpu.max(self.last_cpu)
    }

    pub fn next_at(&self) -> Instant {
        self.next_at
    }

    pub fn interrupt_at(&self) -> Instant {
        self.next_at.max(self.interrupt_at)
    }

    pub fn postpone_interruption(&mut self, now: Instant, was_interrupted: bool) {
        if was_interrupted {
            self.interrupt_backoff = (2 * self.interrupt_backoff).min(MAX_BACKOFF / 4);
        }
        self.interrupt_at = now + self.interrupt_backoff.max(PAUSE_AFTER_REFUSAL / 2);
    }

    pub fn retry_in(&mut self, now: Instant, pause: Duration) {
        self.next_at = self.next_at.max(now + pause);
    }

    /// An attempt has cost much and achieved nothing.
    pub fn back_off(&mut self, now: Instant) {
        self.backoff = (2 * self.backoff).clamp(RETRY_INTERVAL / 4, MAX_BACKOFF);
        let spent = Duration::from_secs_f64(std::mem::take(&mut self.invested));
        self.backoff = self.backoff.max(spent).min(MAX_BACKOFF);
        self.retry_in(now, self.backoff);
    }

    /// The journal cannot be written, or cannot hold the process.
    pub fn on_failure(&mut self, now: Instant) {
        self.retry_in(now, PAUSE_AFTER_FAILURE);
    }

    pub fn invest(&mut self, cost: Cost) {
        self.invested += cost.time.max(cost.link);
    }

    pub fn on_renewal(&mut self, now: Instant) {
        self.burst_credit = (0.0, now);
        self.pays_off_at = now + Duration::from_secs_f64(MIN_YIELD * self.invested);
    }

    /// The protection has ended. It is renewed at once if the last renewal has paid off, since a parent
    /// that waits for its child has no later chance.
    pub fn on_end(&mut self, now: Instant) {
        (self.effects, self.counted_at) = (0, now);
        if now < self.pays_off_at {
            self.back_off(now);
        } else {
            (self.backoff, self.invested) = (Duration::ZERO, 0.0);
            self.interrupt_backoff = RETRY_INTERVAL;
        }
    }

    pub fn on_unprotected_effect(&mut self) {
        self.effects = self.effects.saturating_add(1);
    }

    /// Whether points of this length would have taken at most this share of the recent time.
    pub fn is_calm(&mut self, now: Instant, point_time: f64, share: f64) -> bool {
        let elapsed = (now - self.counted_at).max(RETRY_INTERVAL);
        let demand = f64::from(self.effects) * point_time;
        (self.effects, self.counted_at) = (0, now);
        demand <= share * elapsed.as_secs_f64()
    }
}

/// The time that pays for an optional point of this many seconds.
fn optional_interval(time: f64) -> Duration {
    Duration::from_secs_f64((time * OPTIONAL_DIVISOR).min(MAX_INTERVAL))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn a_slow_point_delays_the_next_optional_one() {
        let start = Instant::now();
        let mut schedule = Schedule::new(Mode::Requested, start);
        schedule.on_point(start, seconds(0), Cost::new(2.0, 0.0));
        assert!(!schedule.allows_optional(start + seconds(90)));
        assert!(schedule.allows_optional(start + seconds(100)));
    }

    #[test]
    fn only_rare_bursts_get_all_their_points() {
        let points_in_last_burst = |interval: u64| {
            let start = Instant::now();
            let mut schedule = Schedule::new(Mode::Implied, start);
            let bursts = (1..9u64).map(|n| {
                let now = start + seconds(n * interval);
                let allowed =
                    (0..35).take_while(|_| schedule.claim_burst_point(now, 0.0039, false));
                allowed.count()
            });
            Vec::from_iter(bursts)[7]
        };
        assert!((10..=11).contains(&points_in_last_burst(1)));
        assert_eq!(points_in_last_burst(4), 35);
    }

    #[test]
    fn a_burst_leaves_points_for_its_waits() {
        let now = Instant::now();
        let mut schedule = Schedule::new(Mode::Implied, now);
        while schedule.claim_burst_point(now, 0.0039, false) {}
        let waits = (0..99).take_while(|_| schedule.claim_burst_point(now, 0.0039, true));
        assert_eq!(waits.count(), 16);
    }

    #[test]
    fn a_compiler_gets_no_periodic_point_for_its_heap() {
        let mut schedule = Schedule::new(Mode::Implied, Instant::now());
        assert!(!schedule.is_periodic_due(seconds(9)) && schedule.is_periodic_due(seconds(11)));
        assert!(!schedule.justifies(seconds(11), Cost::new(1.0, 0.0)));
        assert!(!schedule.is_periodic_due(seconds(49)));
        assert!(schedule.justifies(seconds(51), Cost::new(1.0, 0.0)));
    }

    /// The pauses after renewals of one second each, whose protection lasts this long.
    fn pauses(lasts: u64) -> Vec<u64> {
        let mut schedule = Schedule::new(Mode::Implied, Instant::now());
        let mut pause = || {
            let now = schedule.next_at() + seconds(1);
            schedule.invest(Cost::new(1.0, 0.0));
            schedule.on_renewal(now);
            schedule.retry_in(now, seconds(lasts));
            schedule.on_end(now + seconds(lasts));
            (schedule.next_at() - now).as_secs() - lasts
        };
        (0..9).map(|_| pause()).collect()
    }

    #[test]
    fn only_futile_renewals_become_rare() {
        assert_eq!(pauses(2), [1, 2, 4, 8, 16, 32, 64, 120, 120]);
        assert_eq!(pauses(11), [0; 9]);
    }

    #[test]
    fn a_burst_of_effects_is_forgotten_when_it_ends() {
        let start = Instant::now();
        let mut schedule = Schedule::new(Mode::Implied, start);
        (0..9000).for_each(|_| schedule.on_unprotected_effect());
        assert!(!schedule.is_calm(start + seconds(1), 0.002, 0.1));
        schedule.on_unprotected_effect();
        assert!(schedule.is_calm(start + seconds(1) + RETRY_INTERVAL, 0.002, 0.1));
    }
}
