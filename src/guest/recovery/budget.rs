//! What a process may spend on recovery points. No I/O.
//!
//! Under `--workers`, a process earns little by itself and borrows the rest from its job, whose
//! warden also accounts for the link. Costs are computed from CPU time, requests and bytes, so that a
//! busy CPU does not make points look expensive. A process counts elapsed time, and its job CPU time.

use std::time::{Duration, Instant};

use super::link::{Link, Sample};
use crate::image::store::journal::{Cost, Mode};
use crate::sys::run_times::RunTimes;

/// Requested protection may save all memory this often in a row, however long that takes.
const DEBT_FACTOR: f64 = 4.0;
/// The most that is borrowed beyond the need. It is lost if the process exits.
const MAX_ADVANCE: Cost = Cost::new(0.25, 0.1);
const MIN_ADVANCE: Cost = Cost::new(0.01, 0.005);
const TASK_CREDIT: Cost = Cost::new(20.0, 4.0);
/// Ending or renewing the protection takes about this many requests.
const SWITCH_REQUESTS: f64 = 12.0;
/// Under `--workers`, a process may lose this share of its time. It earns a part of that as time passes,
/// and the rest for its job by computing.
const IMPLIED_SHARE: f64 = 0.1;
const OWN_SHARE: f64 = 0.02;
/// The share of a CPU that a process gets is measured over at least this much runnable time.
const MIN_RUNNABLE_NS: u64 = 20_000_000;
const MIN_CPU_SHARE: f64 = 0.1;
/// A pause counts with this part of its real length if that is more, but only up to this multiple of its
/// computed cost: the process may have been stopped.
const TOLERATED_DELAY: f64 = 3.0;
const MAX_DELAY_FACTOR: f64 = 10.0;
/// Seconds of CPU time to compare a byte, and to encode and compress a new one.
const COMPARE_TIME: f64 = 0.5e-9;
const ENCODE_TIME: f64 = 5e-9;
/// What compression is assumed to leave of new memory.
const RATIO: f64 = 0.3;
/// In bytes per second: below these, compression saves more time than it takes, and is worth its
/// time for the sake of the link.
const SLOW_LINK: f64 = 40e6;
const FAST_LINK: f64 = 300e6;
const LARGE_BYTES: u64 = 256 << 10;

/// The memory that a point has yet to examine, in bytes.
#[derive(Clone, Copy, Default)]
pub struct Pending {
    /// The journal has no version of it.
    pub new: u64,
    pub changed: u64,
}

/// Work that has been done for the journal.
#[derive(Clone, Copy, Default)]
pub struct Work {
    pub cpu: Duration,
    pub requests: u64,
    pub bytes: u64,
    pub elapsed: Duration,
}

#[derive(Clone)]
pub struct Budget {
    mode: Mode,
    /// Whether the warden has a budget, once it has been asked.
    pub has_job: Option<bool>,
    /// What was left at `since`.
    credit: Cost,
    since: Instant,
    borrowed: Cost,
    has_task_credit: bool,
    link: Link,
    /// The part of its runnable time in which the process has run, and the counters at the end of that.
    cpu_share: f64,
    run_times: RunTimes,
    /// The time of the longest point, and of a usual one with little new memory.
    longest: f64,
    usual: Option<f64>,
}

impl Budget {
    pub fn new(mode: Mode, now: Instant) -> Budget {
        let time = if mode == Mode::Requested { 10.0 } else { 0.0 };
        Budget {
            mode,
            has_job: None,
            credit: Cost::new(time, 0.0),
            since: now,
            borrowed: Cost::ZERO,
            has_task_credit: false,
            link: Link::default(),
            cpu_share: 1.0,
            run_times: RunTimes::default(),
            longest: 0.0,
            usual: None,
        }
    }

    /// For another process of the same job and node.
    pub fn for_sibling(&self, now: Instant) -> Budget {
        Budget {
            has_job: self.has_job,
            link: self.link,
            cpu_share: self.cpu_share,
            ..Budget::new(self.mode, now)
        }
    }

    /// Forgets all spending since `earlier`, but keeps what has been learnt about the link and the load.
    pub fn refund(&mut self, earlier: Budget) {
        *self = Budget {
            link: self.link,
            cpu_share: self.cpu_share,
            run_times: self.run_times,
            ..earlier
        };
    }

    /// A process that has a point from its migration may spend what it would cost to give that up.
    pub fn on_arrival(&mut self) {
        self.credit.time += self.switch_cost().time;
    }

    /// A task that has run at home cannot be repeated, since no host has seen its effects. It gets
    /// credit until it ends.
    pub fn lend_for_task(&mut self) {
        (self.credit, self.has_task_credit) = (TASK_CREDIT, true);
    }

    pub fn end_task_credit(&mut self) {
        if std::mem::take(&mut self.has_task_credit) {
            self.credit = self.credit.min(MIN_ADVANCE);
        }
    }

    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// The share of its time that a process can spend on points in the long run.
    pub fn share(&self) -> f64 {
        match self.mode {
            Mode::Requested => 0.5,
            Mode::Implied => IMPLIED_SHARE,
        }
    }

    fn borrows(&self) -> bool {
        self.mode == Mode::Implied && self.has_job != Some(false)
    }

    /// A long quiet phase must not pay for a long wasteful one.
    fn earn(&mut self, now: Instant) {
        let (rate, max) = match self.mode {
            Mode::Requested => (self.share(), 120.0),
            Mode::Implied if self.borrows() => (OWN_SHARE, 0.5),
            Mode::Implied => (self.share(), 10.0),
        };
        let earned = self.credit.time + rate * (now - self.since).as_secs_f64();
        (self.credit.time, self.since) = (earned.min(max).max(self.credit.time), now);
    }

    /// What is missing to pay for `need`, if anything.
    pub fn shortfall(&mut self, now: Instant, need: Cost) -> Option<Cost> {
        self.earn(now);
        let missing = match self.mode {
            Mode::Requested => Cost::new(-self.credit.time - DEBT_FACTOR * self.longest, 0.0),
            Mode::Implied if self.borrows() => need - self.credit,
            Mode::Implied => Cost::new(need.time - self.credit.time, 0.0),
        };
        Some(missing.max(Cost::ZERO)).filter(|it| *it != Cost::ZERO)
    }

    /// What to ask the job for. A process that keeps borrowing asks less and less often.
    pub fn loan_for(&self, shortfall: Cost) -> Option<Cost> {
        let wanted = self.borrowed.max(MIN_ADVANCE).min(MAX_ADVANCE);
        let advance = (wanted - self.credit.max(Cost::ZERO)).max(Cost::ZERO);
        self.borrows().then_some(shortfall + advance)
    }

    pub fn on_loan(&mut self, loan: Cost) {
        (self.credit, self.borrowed) = (self.credit + loan, self.borrowed + loan);
    }

    pub fn on_request(&mut self, sample: Sample) {
        self.link.on_request(sample);
    }

    pub fn link(&self) -> Link {
        self.link
    }

    /// Returns false if the process has been runnable too briefly since the last call.
    pub fn on_run_times(&mut self, times: RunTimes) -> bool {
        let ran = times.cpu_ns.saturating_sub(self.run_times.cpu_ns);
        // The waits of a thread are forgotten when it exits.
        let runnable = ran + times.wait_ns.saturating_sub(self.run_times.wait_ns);
        if runnable >= MIN_RUNNABLE_NS {
            self.cpu_share = (ran as f64 / runnable as f64).max(MIN_CPU_SHARE);
            self.run_times = times;
        }
        runnable >= MIN_RUNNABLE_NS
    }

    /// What the job is charged for a loan. On a busy node, the process takes longer to earn the job a
    /// second, and gets correspondingly more for one: points may take the same part of its time at any load.
    pub fn job_cost(&self, loan: Cost) -> Cost {
        Cost::new(loan.time * self.cpu_share, loan.link)
    }

    /// The inverse of [`Budget::job_cost`].
    pub fn on_job_loan(&mut self, cost: Cost) {
        self.on_loan(Cost::new(cost.time / self.cpu_share, cost.link));
    }

    /// Whether a pause for this work shows that the node may be busy, or the node was busy before.
    pub fn needs_run_times(&self, work: Work) -> bool {
        const BUSY: f64 = 0.9;
        let computed = Work {
            elapsed: Duration::ZERO,
            ..work
        };
        self.cpu_share < BUSY
            || work.elapsed.as_secs_f64() / TOLERATED_DELAY > self.cost_of(computed, true).time
    }

    /// A process that `is_paused` waits for the link too.
    pub fn cost_of(&self, work: Work, is_paused: bool) -> Cost {
        let link = work.bytes as f64 / self.link.speed();
        if !is_paused {
            return Cost::new(work.cpu.as_secs_f64(), link);
        }
        let time = work.cpu.as_secs_f64() + link + work.requests as f64 * self.link.round_trip();
        // In the rest of its pause, it would have waited for a CPU anyway.
        let delayed = self.cpu_share * work.elapsed.as_secs_f64() / TOLERATED_DELAY;
        Cost::new(delayed.clamp(time, MAX_DELAY_FACTOR * time), link)
    }

    pub fn charge(&mut self, now: Instant, cost: Cost) {
        self.earn(now);
        self.credit = self.credit - cost;
    }

    pub fn on_point(&mut self, cost: Cost, pending: Pending) {
        self.longest = self.longest.max(cost.time);
        if pending.new < LARGE_BYTES {
            let usual = self.usual.unwrap_or(cost.time);
            self.usual = Some(0.75 * usual + 0.25 * cost.time);
        }
    }

    /// The time of a point with little new memory.
    pub fn usual_time(&self) -> f64 {
        self.usual.unwrap_or(0.001 + self.link.round_trip())
    }

    /// Usual points fit the budget if they are this far apart.
    pub fn affordable_interval(&self) -> Duration {
        Duration::from_secs_f64(self.usual_time() / self.share())
    }

    /// What it takes to stay protected for a few effects, and one of each thread, and then to give up.
    pub fn reserve(&self, threads: usize) -> Cost {
        const SPARE_POINTS: usize = 4;
        let points = (threads + SPARE_POINTS) as f64;
        self.switch_cost() + Cost::new(points * self.usual_time(), 0.002)
    }

    /// What a point in a burst must leave, above all for the point that ends the burst.
    pub fn burst_reserve(&self) -> Cost {
        self.reserve(1) + Cost::new(self.longest.min(MAX_ADVANCE.time), 0.0)
    }

    /// The cost of saving this memory, without that of the point itself.
    pub fn estimate(&self, pending: Pending, is_paused: bool) -> Cost {
        let seconds = pending.new as f64 * ENCODE_TIME + pending.changed as f64 * COMPARE_TIME;
        let work = Work {
            cpu: Duration::from_secs_f64(seconds),
            requests: 1,
            bytes: (pending.new as f64 * RATIO) as u64,
            elapsed: Duration::ZERO,
        };
        self.cost_of(work, is_paused)
    }

    pub fn round_trip(&self) -> Duration {
        Duration::from_secs_f64(self.link.round_trip())
    }

    pub fn switch_cost(&self) -> Cost {
        Cost::new(0.005 + SWITCH_REQUESTS * self.link.round_trip(), 0.0)
    }

    pub fn should_compress(&self, pending: Pending) -> bool {
        let is_large = pending.new >= LARGE_BYTES || pending.changed >= 32 * LARGE_BYTES;
        self.has_job == Some(true)
            && self.link.speed() < if is_large { FAST_LINK } else { SLOW_LINK }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// How many points fit without a loan.
    fn affordable_points(mut budget: Budget, cost_ms: u64, pause_ms: u64) -> Option<usize> {
        let (mut now, cost) = (budget.since, Cost::new(ms(cost_ms).as_secs_f64(), 0.0));
        (0..10_000).find(|_| {
            now += ms(pause_ms);
            let is_refused = budget.shortfall(now, cost).is_some();
            budget.charge(now, cost);
            budget.on_point(cost, Pending::default());
            is_refused
        })
    }

    fn laptop(mode: Mode) -> Budget {
        let mut budget = Budget::new(mode, Instant::now());
        budget.has_job = Some(true);
        budget.on_request(Sample::new(0, ms(25)));
        budget.on_request(Sample::new(450_000, ms(100)));
        budget
    }

    #[test]
    fn requested_points_may_take_half_as_long_as_the_work() {
        let budget = || Budget::new(Mode::Requested, Instant::now());
        assert_eq!(affordable_points(budget(), 125, 250), None);
        assert_eq!(affordable_points(budget(), 125, 125), Some(170));
        assert_eq!(affordable_points(budget(), 60_000, 20_000), Some(6));
        assert_eq!(budget().loan_for(Cost::new(1.0, 1.0)), None);
    }

    #[test]
    fn a_process_earns_a_fiftieth_or_without_a_job_a_tenth() {
        let mut budget = Budget::new(Mode::Implied, Instant::now());
        assert_eq!(affordable_points(budget.clone(), 19, 1000), None);
        assert_eq!(affordable_points(budget.clone(), 21, 1000), Some(0));
        budget.has_job = Some(false);
        assert_eq!(affordable_points(budget.clone(), 99, 1000), None);
        assert_eq!(affordable_points(budget, 101, 1000), Some(0));
    }

    #[test]
    fn a_new_program_has_no_credit_of_its_own() {
        let mut budget = laptop(Mode::Implied);
        budget.on_loan(Cost::new(9.0, 9.0));
        let (now, need) = (budget.since, Cost::new(0.5, 0.25));
        assert_eq!(budget.shortfall(now, need), None);
        assert_eq!(budget.for_sibling(now).shortfall(now, need), Some(need));
    }

    #[test]
    fn only_extreme_delays_raise_the_cost() {
        let mut budget = laptop(Mode::Implied);
        let work = Work {
            cpu: ms(5),
            requests: 2,
            bytes: 600_000,
            elapsed: ms(400),
        };
        assert!((budget.cost_of(work, true).time - 0.155).abs() < 1e-9);
        assert_eq!(budget.cost_of(work, false).time, 0.005);
        let after = |millis| {
            budget
                .cost_of(
                    Work {
                        elapsed: ms(millis),
                        ..work
                    },
                    true,
                )
                .time
        };
        assert!((after(1500) - 0.5).abs() < 1e-9 && (after(3_600_000) - 1.55).abs() < 1e-9);
        budget.on_request(Sample::new(0, ms(900)));
        budget.on_request(Sample::new(450_000, ms(900)));
        assert!(budget.cost_of(work, true).time < 0.17);
    }

    /// Reports a further second in which the process was runnable.
    fn run_for(budget: &mut Budget, cpu_ms: u64) {
        let before = budget.run_times;
        assert!(budget.on_run_times(RunTimes {
            cpu_ns: before.cpu_ns + cpu_ms * 1_000_000,
            wait_ns: before.wait_ns + (1000 - cpu_ms) * 1_000_000,
            ..before
        }));
    }

    #[test]
    fn a_pause_on_a_busy_server_counts_with_the_share_of_a_cpu() {
        let mut budget = Budget::new(Mode::Implied, Instant::now());
        let work = Work {
            cpu: ms(2),
            elapsed: ms(30),
            ..Work::default()
        };
        assert!(budget.needs_run_times(work));
        // With a whole CPU, the delay has another cause, such as a slow disk at home.
        for (cpu_ms, cost) in [(1000, 0.01), (250, 0.0025), (0, 0.002), (1000, 0.01)] {
            run_for(&mut budget, cpu_ms);
            assert!((budget.cost_of(work, true).time - cost).abs() < 1e-9);
        }
        assert!(!budget.on_run_times(budget.run_times));
    }

    #[test]
    fn points_may_take_a_tenth_of_the_time_at_any_load() {
        for cpu_ms in [1000, 500, 250, 100] {
            let mut budget = laptop(Mode::Implied);
            let earlier = budget.clone();
            run_for(&mut budget, cpu_ms);
            budget.refund(earlier);
            let earned = Cost::new((IMPLIED_SHARE - OWN_SHARE) * ms(cpu_ms).as_secs_f64(), 0.0);
            budget.on_job_loan(earned);
            assert!((budget.job_cost(budget.credit).time - earned.time).abs() < 1e-9);
            budget.earn(budget.since + ms(1000));
            assert!((budget.credit.time - 0.1).abs() < 1e-9, "{cpu_ms}");
        }
    }

    #[test]
    fn a_slow_link_costs_a_busy_server_as_much_as_an_idle_one() {
        let mut budget = laptop(Mode::Implied);
        let work = Work {
            cpu: ms(5),
            requests: 2,
            bytes: 600_000,
            elapsed: ms(1500),
        };
        run_for(&mut budget, 100);
        assert!((budget.cost_of(work, true).time - 0.155).abs() < 1e-9);
    }

    #[test]
    fn small_points_are_compressed_only_for_a_slow_link() {
        let [small, large] = [4096, 1 << 20].map(|new| Pending { new, changed: 0 });
        let mut budget = laptop(Mode::Implied);
        assert!(budget.should_compress(small));
        budget.on_request(Sample::new(9_000_000, ms(100)));
        assert!(!budget.should_compress(small) && budget.should_compress(large));
        budget.has_job = Some(false);
        assert!(!budget.should_compress(large));
    }
}
