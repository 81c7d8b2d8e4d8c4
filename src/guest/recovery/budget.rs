//! What a process may spend on recovery points. No I/O.
//!
//! Under `--workers`, a process earns a tenth of its CPU time, and a small allowance by waiting. Its job
//! lends it what other processes have left unspent, and a share of the link. Costs are computed from CPU
//! time, requests and bytes, so that a busy CPU does not make points look expensive.

use std::time::{Duration, Instant};

use super::link::{Link, Sample};
use crate::image::store::journal::{Cost, Mode};

/// Requested protection may save all memory this often in a row, however long that takes.
const DEBT_FACTOR: f64 = 4.0;
/// The most that is borrowed beyond the need. It is lost if the process exits.
const MAX_ADVANCE: Cost = Cost::new(0.25, 0.1);
const MIN_ADVANCE: Cost = Cost::new(0.01, 0.005);
const TASK_CREDIT: Cost = Cost::new(20.0, 4.0);
/// Ending or renewing the protection takes about this many requests.
const SWITCH_REQUESTS: f64 = 12.0;
/// Under `--workers`, a process may spend this share of its CPU time, and save up this many seconds.
const CPU_SHARE: f64 = 0.1;
pub const MAX_CREDIT: f64 = 30.0;
/// This share of a wait refills its allowance, which exceeds its reserve by some points or seconds.
const WAIT_SHARE: f64 = 0.02;
const ALLOWANCE_POINTS: f64 = 2.0;
const MIN_ALLOWANCE: f64 = 0.04;
/// The job's credit is limited too, so it cannot be charged for a long past.
const MAX_UNDECLARED: f64 = 2.0;
/// With `--survive`, a process earns this share of the elapsed time, and can save up this many seconds.
const REQUESTED_SHARE: f64 = 0.5;
const MAX_REQUESTED_CREDIT: f64 = 120.0;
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
/// On any link, compression may take this share of the time between points. A thousand workers may
/// share the link, whereas each rates it by its own requests.
const COMPRESSION_SHARE: f64 = 0.001;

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
}

/// How a process has spent its time.
#[derive(Clone, Copy, Default)]
pub struct Activity {
    pub cpu: Duration,
    /// The CPU time of the children that it has waited for.
    pub children: Duration,
    /// In short requests to a pool's queues. The more workers compete for home, the longer these take.
    pub queued: Duration,
    /// In longer ones, while the pool had no task.
    pub idle: Duration,
    /// In any other wait, except for a CPU.
    pub waited: Duration,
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
    /// Seconds that it has earned by computing, and that the job's credit includes too.
    undeclared: f64,
    /// Seconds that it has earned by waiting since its last point, beyond the allowance.
    for_next_point: f64,
    /// The time of the longest point, and of a usual one with little new memory.
    longest: f64,
    usual: Option<f64>,
    /// The value of `since` at the last point.
    point_at: Instant,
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
            undeclared: 0.0,
            for_next_point: 0.0,
            longest: 0.0,
            usual: None,
            point_at: now,
        }
    }

    /// For another process of the same job and node.
    pub fn for_sibling(&self, now: Instant) -> Budget {
        Budget {
            has_job: self.has_job,
            link: self.link,
            ..Budget::new(self.mode, now)
        }
    }

    /// Forgets all spending since `earlier`, but keeps what has been learnt about the link.
    pub fn refund(&mut self, earlier: Budget) {
        *self = Budget {
            link: self.link,
            ..earlier
        };
    }

    /// A process that has a point from its migration may spend what it would cost to give that up, and
    /// the points that end an operation on a queue.
    pub fn on_arrival(&mut self) {
        self.credit.time += self.reserve(1).time;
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
            Mode::Requested => REQUESTED_SHARE,
            Mode::Implied => CPU_SHARE,
        }
    }

    fn borrows(&self) -> bool {
        self.mode == Mode::Implied && self.has_job != Some(false)
    }

    /// Adds to the credit, up to `max` seconds: a long quiet phase must not pay for a long wasteful one.
    fn add_credit(&mut self, seconds: f64, max: f64) {
        self.credit.time = (self.credit.time + seconds).min(max).max(self.credit.time);
    }

    fn earn(&mut self, now: Instant) {
        let elapsed = now - std::mem::replace(&mut self.since, now);
        // A debt on the link is one of bytes, which take less time at a higher speed.
        let relief = self.credit.link.min(0.0) * (1.0 / self.link.grow_older(elapsed) - 1.0);
        self.credit.link += relief;
        self.add_credit(relief, 0.0);
        if self.mode == Mode::Requested {
            self.add_credit(
                REQUESTED_SHARE * elapsed.as_secs_f64(),
                MAX_REQUESTED_CREDIT,
            );
        }
    }

    /// Under `--workers`, this is a process's only income. Waiting for tasks refills only the reserve, so
    /// that it buys no point that the task log could replace.
    pub fn on_activity(&mut self, activity: Activity) {
        let reserve = self.reserve(1).time;
        let allowance = reserve + MIN_ALLOWANCE.max(ALLOWANCE_POINTS * self.usual_time());
        self.add_credit(
            WAIT_SHARE * (activity.queued + activity.idle).as_secs_f64(),
            reserve,
        );
        let from_waits = WAIT_SHARE * activity.waited.as_secs_f64();
        let unbounded = self.credit.time + from_waits;
        self.add_credit(from_waits, allowance);
        let surplus = unbounded - self.credit.time + WAIT_SHARE * activity.idle.as_secs_f64();
        self.for_next_point = MAX_CREDIT.min(self.for_next_point + surplus);
        let computed = activity.cpu + activity.children;
        self.add_credit(CPU_SHARE * computed.as_secs_f64(), MAX_CREDIT);
        self.undeclared =
            MAX_UNDECLARED.min(self.undeclared + CPU_SHARE * activity.cpu.as_secs_f64());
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

    /// A point that exceeds the allowance must fit after a long enough wait, or a process that hardly
    /// computes would never get one.
    pub fn draw_on_waits(&mut self, need: Cost) {
        let missing = need.time - self.credit.time;
        if (0.0..=self.for_next_point).contains(&missing) {
            self.for_next_point -= missing;
            self.credit.time = need.time;
        }
    }

    /// For how long a thread would have to compute in order to pay for `need`.
    pub fn time_to_earn(&mut self, now: Instant, need: Cost) -> Duration {
        let missing = self.shortfall(now, need).unwrap_or_default();
        Duration::from_secs_f64(missing.time.max(missing.link) / CPU_SHARE)
    }

    /// What to ask the job for. A process that keeps borrowing asks less and less often. One that lacks
    /// time has spent its own earnings, and asks for them too, so that the job does not lend them again.
    pub fn loan_for(&self, shortfall: Cost) -> Option<Cost> {
        let wanted = self.borrowed.max(MIN_ADVANCE).min(MAX_ADVANCE);
        let mut loan = shortfall + (wanted - self.credit.max(Cost::ZERO)).max(Cost::ZERO);
        if loan.time > 0.0 {
            loan.time += self.undeclared;
        }
        self.borrows().then_some(loan)
    }

    /// The job has granted this part of what [`Budget::loan_for`] has returned.
    pub fn on_job_loan(&mut self, granted: Cost) {
        let declared = granted.time.min(self.undeclared);
        self.undeclared -= declared;
        self.on_loan(granted - Cost::new(declared, 0.0));
    }

    pub fn borrowed_time(&self) -> f64 {
        self.borrowed.time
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

    /// A process that `is_paused` waits for the link too.
    pub fn cost_of(&self, work: Work, is_paused: bool) -> Cost {
        let link = work.bytes as f64 / self.link.speed();
        if !is_paused {
            return Cost::new(work.cpu.as_secs_f64(), link);
        }
        let time = work.cpu.as_secs_f64() + link + work.requests as f64 * self.link.round_trip();
        Cost::new(time, link)
    }

    pub fn charge(&mut self, now: Instant, cost: Cost) {
        self.earn(now);
        self.credit = self.credit - cost;
    }

    pub fn on_point(&mut self, cost: Cost, pending: Pending) {
        self.point_at = self.since;
        self.longest = self.longest.max(cost.time);
        self.for_next_point = 0.0;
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
        let is_slow = self.link.speed() < if is_large { FAST_LINK } else { SLOW_LINK };
        let seconds = (pending.new + pending.changed) as f64 * ENCODE_TIME;
        let is_rare = seconds < COMPRESSION_SHARE * (self.since - self.point_at).as_secs_f64();
        self.has_job == Some(true) && (is_slow || is_rare)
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

    /// The credit of a new process after an activity.
    fn earned(activity: Activity) -> f64 {
        let mut budget = Budget::new(Mode::Implied, Instant::now());
        budget.on_activity(activity);
        budget.earn(budget.since + ms(3_600_000));
        budget.credit.time
    }

    #[test]
    fn a_process_earns_a_tenth_of_its_own_and_its_childrens_cpu_time() {
        let (cpu, children) = (ms(2000), ms(3000));
        let activity = Activity {
            cpu,
            children,
            ..Activity::default()
        };
        assert!((earned(activity) - 0.5).abs() < 1e-9);
    }

    #[test]
    fn waiting_refills_only_an_allowance_and_waiting_for_tasks_only_the_reserve() {
        let (hour, nothing) = (ms(3_600_000), Activity::default());
        let reserve = Budget::new(Mode::Implied, Instant::now()).reserve(1).time;
        let waited = |waited| earned(Activity { waited, ..nothing });
        let queued = |queued| earned(Activity { queued, ..nothing });
        assert!((waited(ms(100)) - 0.002).abs() < 1e-9);
        assert_eq!(waited(hour), reserve + MIN_ALLOWANCE);
        assert_eq!(queued(hour), reserve);
        assert_eq!(
            earned(Activity {
                idle: hour,
                ..nothing
            }),
            reserve
        );
    }

    #[test]
    fn a_long_wait_pays_for_one_point_that_exceeds_the_allowance() {
        let mut budget = Budget::new(Mode::Implied, Instant::now());
        let (now, point) = (budget.since, Cost::new(0.3, 0.0));
        let fits_after = |budget: &mut Budget, waited| {
            budget.on_activity(Activity {
                waited,
                ..Activity::default()
            });
            budget.draw_on_waits(point);
            budget.shortfall(now, point).is_none()
        };
        assert!(!fits_after(&mut budget, ms(10_000)));
        assert!(fits_after(&mut budget, ms(3_600_000)));
        budget.charge(now, point);
        budget.on_point(
            point,
            Pending {
                new: 1 << 20,
                changed: 0,
            },
        );
        assert!(!fits_after(&mut budget, ms(10_000)));
    }

    #[test]
    fn the_job_does_not_lend_a_process_what_it_has_spent_already() {
        let mut budget = laptop(Mode::Implied);
        let (now, tenth) = (budget.since, Cost::new(0.1, 0.0));
        budget.on_activity(Activity {
            cpu: ms(1000),
            ..Activity::default()
        });
        budget.charge(now, tenth);
        assert!(budget.loan_for(tenth).unwrap().time > 0.2);
        // The job has earned the same tenth, and grants it in two parts.
        for granted in [0.04, 0.06] {
            budget.on_job_loan(Cost::new(granted, 0.0));
        }
        assert!(budget.credit.time.abs() < 1e-9);
        budget.on_job_loan(tenth);
        assert!((budget.credit.time - 0.1).abs() < 1e-9);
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
    fn a_stalled_point_does_not_prevent_all_later_ones() {
        let mut budget = Budget::new(Mode::Implied, Instant::now());
        let (start, bytes) = (budget.since, 450_000);
        budget.on_request(Sample::new(0, ms(1)));
        budget.on_request(Sample::new(bytes, ms(3000)));
        let work = Work {
            bytes,
            ..Work::default()
        };
        budget.charge(start, budget.cost_of(work, true));
        let debt =
            |budget: &mut Budget, age| budget.shortfall(start + ms(age), Cost::ZERO).unwrap();
        assert!(debt(&mut budget, 10_000).link > 2.9);
        let later = debt(&mut budget, 60_000);
        assert!(later.link < 0.01 && later.time < 0.01);
        // A link that is really slow shows that at once.
        budget.on_request(Sample::new(bytes, ms(3000)));
        assert!(budget.cost_of(work, true).link > 2.9);
    }

    #[test]
    fn a_delayed_request_hardly_raises_the_cost() {
        let mut budget = laptop(Mode::Implied);
        let work = Work {
            cpu: ms(5),
            requests: 2,
            bytes: 600_000,
        };
        assert!((budget.cost_of(work, true).time - 0.155).abs() < 1e-9);
        assert_eq!(budget.cost_of(work, false).time, 0.005);
        budget.on_request(Sample::new(0, ms(900)));
        budget.on_request(Sample::new(450_000, ms(900)));
        assert!(budget.cost_of(work, true).time < 0.17);
    }

    #[test]
    fn a_rare_point_is_compressed_for_any_link() {
        let pending = Pending {
            new: 0,
            changed: 400_000,
        };
        let mut budget = laptop(Mode::Implied);
        budget.on_request(Sample::new(9_000_000, ms(100)));
        let compresses = [10_000, 100].map(|pause| {
            budget.on_point(Cost::ZERO, pending);
            budget.shortfall(budget.since + ms(pause), Cost::ZERO);
            budget.should_compress(pending)
        });
        assert_eq!(compresses, [true, false]);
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
