//! The budget from which a job's hosts borrow for recovery points under `--workers`. No I/O.
//!
//! It grows with the work that a loss would destroy, so a young job can afford only cheap points.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::image::store::journal::Cost;

const INITIAL: Cost = Cost::new(0.1, 0.05);
/// Between these ages, the shares rise from their minimum to their maximum.
const YOUNG: Duration = Duration::from_secs(4);
const MATURE: Duration = Duration::from_secs(10);
/// The share of the job's remote CPU time. A process spends its own share without asking, and takes
/// that from here only with its next loan.
const CPU_SHARE: f64 = 0.1;
/// A job that waits, or computes at home, gains this share of its elapsed time, up to a limit.
const ELAPSED_SHARE: f64 = 0.02;
const MAX_FROM_ELAPSED: f64 = 0.5;
const MAX_FROM_STARTUP: f64 = 0.5;
/// The share of the link's time.
const MIN_LINK_SHARE: f64 = 0.05;
const MAX_LINK_SHARE: f64 = 0.33;
/// A long quiet phase must not pay for a long wasteful one.
const MAX_CREDIT: Cost = Cost::new(30.0, 5.0);
/// What background transfers leave for the points of protected processes.
const RESERVE: Cost = Cost::new(0.05, 0.03);
/// The wait for a CPU is averaged over at least this many timeslices.
const MIN_TIMESLICES: u64 = 16;
/// The fastest transfer from a node shows the speed of its link, but counts half as much after this time.
const SPEED_HALF_LIFE: Duration = Duration::from_secs(60);

struct Speed {
    kilobytes_per_second: u64,
    measured_at: Instant,
}

impl Speed {
    fn at(&self, now: Instant) -> u64 {
        let half_lives = (now - self.measured_at).div_duration_f64(SPEED_HALF_LIFE);
        (self.kilobytes_per_second as f64 / half_lives.exp2()) as u64
    }
}

pub struct PointBudget {
    started_at: Instant,
    credit: Cost,
    since: Instant,
    /// Seconds of remote CPU time, and what they have added to the credit.
    cpu: f64,
    earned: f64,
    has_startup_time: bool,
    /// The last result of [`PointBudget::cpu_delay`], and the counters from which it came.
    delay: Duration,
    counters: (u64, u64),
    speeds: HashMap<Ipv4Addr, Speed>,
}

impl PointBudget {
    pub fn new(now: Instant) -> PointBudget {
        PointBudget {
            started_at: now,
            credit: INITIAL,
            since: now,
            cpu: 0.0,
            earned: 0.0,
            has_startup_time: false,
            delay: Duration::ZERO,
            counters: (0, 0),
            speeds: HashMap::new(),
        }
    }

    pub fn add_remote_time(&mut self, time: Duration) {
        self.cpu += time.as_secs_f64();
    }

    /// Adds the share of what the job's first process has computed at home before the first loan, such as a script's
    /// imports. New workers need it, since their first points are their largest.
    pub fn add_startup_time(&mut self, cpu_time: impl FnOnce() -> Duration) {
        if !std::mem::replace(&mut self.has_startup_time, true) {
            self.credit.time += MAX_FROM_STARTUP.min(CPU_SHARE * cpu_time().as_secs_f64());
        }
    }

    /// Takes as much of `wanted` as there is.
    pub fn lend(&mut self, now: Instant, wanted: Cost, is_background: bool) -> Cost {
        self.earn(now);
        let reserve = if is_background { RESERVE } else { Cost::ZERO };
        let loan = wanted.min(self.credit - reserve).max(Cost::ZERO);
        self.credit = self.credit - loan;
        loan
    }

    /// The recent wait for a CPU per timeslice, from the warden's totals. Hosts need it to tell a busy
    /// home from a slow link.
    pub fn cpu_delay(&mut self, wait_ns: u64, timeslices: u64) -> Duration {
        let count = timeslices.saturating_sub(self.counters.1);
        if count >= MIN_TIMESLICES {
            self.delay = Duration::from_nanos(wait_ns.saturating_sub(self.counters.0) / count);
            self.counters = (wait_ns, timeslices);
        }
        self.delay
    }

    /// Records a transfer from `node`, and returns the best recent speed, in kB/s. Transfers that overlap
    /// or wait for a CPU are slow, but do not use the link for any longer.
    pub fn best_speed(&mut self, node: Ipv4Addr, kilobytes_per_second: u64, now: Instant) -> u64 {
        self.speeds.retain(|_, it| it.at(now) > 0);
        let best = self.speeds.get(&node).map_or(0, |it| it.at(now));
        if kilobytes_per_second > best {
            self.speeds.insert(
                node,
                Speed {
                    kilobytes_per_second,
                    measured_at: now,
                },
            );
        }
        best.max(kilobytes_per_second)
    }

    /// From 0 for a young job to 1.
    fn maturity(&self, at: Instant) -> f64 {
        let age = (at - self.started_at).saturating_sub(YOUNG);
        age.div_duration_f64(MATURE - YOUNG).min(1.0)
    }

    fn earn(&mut self, now: Instant) {
        let elapsed = now - self.since;
        let middle = self.maturity(self.since + elapsed / 2);
        let link_share = MIN_LINK_SHARE + (MAX_LINK_SHARE - MIN_LINK_SHARE) * middle;
        let room = (MAX_FROM_ELAPSED - self.credit.time).max(0.0);
        let from_elapsed = (ELAPSED_SHARE * elapsed.as_secs_f64()).min(room);
        // The CPU time of its youth counts too, later.
        let earned = CPU_SHARE * self.maturity(now) * self.cpu;
        let time = from_elapsed + earned - std::mem::replace(&mut self.earned, earned);
        let income = Cost::new(time, link_share * elapsed.as_secs_f64());
        (self.credit, self.since) = ((self.credit + income).min(MAX_CREDIT), now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_as_fast_as_its_best_recent_transfer() {
        let (now, [near, far]) = (Instant::now(), [2, 3].map(|it| Ipv4Addr::new(10, 0, 0, it)));
        let mut budget = PointBudget::new(now);
        assert_eq!(budget.best_speed(near, 900, now), 900);
        assert_eq!(budget.best_speed(near, 5, now), 900);
        assert_eq!(budget.best_speed(far, 5, now), 5);
        assert_eq!(budget.best_speed(near, 7, now + SPEED_HALF_LIFE), 450);
        assert_eq!(budget.best_speed(near, 7, now + 8 * SPEED_HALF_LIFE), 7);
    }

    const ALL: Cost = Cost::new(1e9, 1e9);

    /// What a job with this many busy remote workers can borrow up to this age.
    fn total(workers: u64, seconds: u64) -> Cost {
        let start = Instant::now();
        let mut budget = PointBudget::new(start);
        (1..=seconds).fold(Cost::ZERO, |sum, second| {
            budget.add_remote_time(Duration::from_secs(workers));
            sum + budget.lend(start + Duration::from_secs(second), ALL, false)
        })
    }

    #[test]
    fn a_young_job_gets_little_however_many_processes_it_has() {
        let cost = total(128, 4);
        assert!(cost.time < 0.2 && cost.link < 0.3, "{cost:?}");
    }

    #[test]
    fn a_tenth_of_the_startup_at_home_counts_once() {
        let start = Instant::now();
        let mut budget = PointBudget::new(start);
        for _ in 0..2 {
            budget.add_startup_time(|| Duration::from_secs(2));
        }
        let loan = budget.lend(start, ALL, false);
        assert!((loan.time - INITIAL.time - 0.2).abs() < 1e-9, "{loan:?}");
    }

    #[test]
    fn time_grows_with_the_workers_and_the_link_does_not() {
        let (few, many) = (total(4, 100), total(128, 100));
        assert!((40.0..43.0).contains(&few.time), "{few:?}");
        assert!((0.095..0.101).contains(&(many.time / 12_800.0)), "{many:?}");
        assert!(few.link == many.link && (30.0..33.0).contains(&many.link));
    }

    #[test]
    fn the_cpu_delay_follows_the_recent_load() {
        let mut budget = PointBudget::new(Instant::now());
        let totals = [(0, 0), (300, 100), (390, 101), (400, 1100)];
        let delays = totals.map(|(ms, count)| budget.cpu_delay(ms * 1_000_000, count).as_micros());
        assert_eq!(delays, [0, 3000, 3000, 100]);
    }

    #[test]
    fn a_background_transfer_leaves_a_reserve_and_idle_time_buys_little() {
        let start = Instant::now();
        let (mut budget, now) = (PointBudget::new(start), start + Duration::from_secs(86_400));
        assert!(budget.lend(now, ALL, true).time < MAX_FROM_ELAPSED);
        assert!(budget.lend(now, ALL, true).time < 1e-9);
        assert!((budget.lend(now, ALL, false).time - RESERVE.time).abs() < 1e-9);
    }
}
