//! Measures the work for the journal, charges it to the budget, and borrows from the job.

use std::io;
use std::time::{Duration, Instant};

use super::budget::{Budget, Work};
use super::link::{self, Sample};
use crate::guest::task::Current;
use crate::image::store::journal::Cost;
use crate::migrate::fault;
use crate::sys::run_times::RunTimes;
use crate::sys::{process, tracked};
use crate::wire::warden;

const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The load of a node is measured only when something was slow or for a loan, and at most this often. For home, that
/// takes a request.
const LOAD_INTERVAL: Duration = Duration::from_secs(1);
const LOAD_ROUND_TRIPS: u32 = 200;

/// How much depends on a piece of work.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum Priority {
    /// The protection ends without it.
    #[default]
    Required,
    /// Without it, a recovery may have to be refused.
    Preferred,
    /// It only shortens a recovery, so no time is borrowed for it.
    Optional,
    /// The process runs meanwhile. It leaves the job a reserve for points.
    Background,
}

pub struct Account {
    pub budget: Budget,
    priority: Priority,
    /// The thread's CPU time, the deputy's request count and the time at [`Account::begin`], and `bytes` then.
    mark: (i64, u64, Instant),
    earlier_bytes: u64,
    /// When background work may ask a job that was short again, and the pause until then.
    ask_at: Instant,
    pause: Duration,
    /// When the loads of this node and of home may be measured again.
    measure_at: Instant,
    measure_home_at: Instant,
    home_delay: Duration,
    /// Since [`Account::begin`].
    spent: Cost,
    /// All that it has sent.
    pub bytes: u64,
}

impl Account {
    pub fn new(budget: Budget) -> Account {
        Account {
            budget,
            priority: Priority::default(),
            mark: (0, 0, Instant::now()),
            earlier_bytes: 0,
            ask_at: Instant::now(),
            pause: Duration::ZERO,
            measure_at: Instant::now(),
            measure_home_at: Instant::now(),
            home_delay: Duration::ZERO,
            spent: Cost::ZERO,
            bytes: 0,
        }
    }

    /// Starts a piece of work, which uses only the current thread's deputy.
    pub fn begin(&mut self, current: &mut Current, priority: Priority) {
        (self.mark, self.earlier_bytes) = (mark(current), self.bytes);
        (self.priority, self.spent) = (priority, Cost::ZERO);
    }

    pub fn is_paused(&self) -> bool {
        self.priority != Priority::Background
    }

    /// Charges the work so far. Returns its cost since [`Account::begin`].
    pub fn settle(&mut self, current: &mut Current) -> Cost {
        // The work is rated as a whole, so that its quick steps make up for a delayed one.
        let (before, now) = (self.mark, mark(current));
        let work = Work {
            cpu: Duration::from_nanos((now.0 - before.0) as u64),
            requests: now.1 - before.1,
            elapsed: now.2 - before.2,
            bytes: self.bytes - self.earlier_bytes,
        };
        if self.is_paused() && self.budget.needs_run_times(work) {
            self.measure_load(current);
        }
        let cost = self.budget.cost_of(work, self.is_paused());
        self.budget.charge(Instant::now(), cost - self.spent);
        self.spent = cost;
        cost
    }

    fn measure_load(&mut self, current: &Current) {
        let now = Instant::now();
        if self.measure_at <= now && fault::point(fault::LOAD_POINT).is_ok() {
            let cpu_ns = tracked::cpu_ns(current.pid()).unwrap_or(0);
            if (self.budget).on_run_times(RunTimes::of_process(current.pid().0, cpu_ns)) {
                self.measure_at = now + LOAD_INTERVAL;
            }
        }
    }

    /// Times a request that sends `bytes` to the journal.
    pub fn send<T>(
        &mut self,
        current: &mut Current,
        bytes: u64,
        request: impl FnOnce(&mut Current) -> T,
    ) -> io::Result<T> {
        let wait_ns = || match link::shows_speed(bytes) {
            true => RunTimes::of_thread(process::gettid()).wait_ns,
            false => 0,
        };
        let (waited, start) = (wait_ns(), Instant::now());
        let result = request(current);
        let mut sample = Sample::new(bytes, start.elapsed());
        sample.host_delay = Duration::from_nanos(wait_ns().saturating_sub(waited));
        self.bytes += bytes;
        if self.measure_home_at <= start && self.budget.link().is_slow(sample) {
            // A warden of an earlier release returns an error.
            let micros = current.deputy().call_warden(warden::CpuDelay)?.unwrap_or(0);
            self.home_delay = Duration::from_micros(micros);
            let interval = LOAD_INTERVAL.max(LOAD_ROUND_TRIPS * self.budget.round_trip());
            self.measure_home_at = Instant::now() + interval;
        }
        sample.home_delay = self.home_delay;
        self.budget.on_request(sample);
        Ok(result)
    }

    /// Whether the work may go on at this further cost.
    pub fn affords(&mut self, current: &mut Current, need: Cost) -> io::Result<bool> {
        self.settle(current);
        let Some(shortfall) = self.budget.shortfall(Instant::now(), need) else {
            return Ok(true);
        };
        let may_borrow = match self.priority {
            Priority::Optional => shortfall.time == 0.0,
            Priority::Background => self.ask_at <= Instant::now(),
            Priority::Required | Priority::Preferred => true,
        };
        if let Some(loan) = self.budget.loan_for(shortfall).filter(|_| may_borrow) {
            self.borrow(current, loan)?;
        }
        Ok(self.budget.shortfall(Instant::now(), need).is_none())
    }

    /// Whether the home node has a job budget, and all that came with it.
    pub fn has_job(&mut self, current: &mut Current) -> io::Result<bool> {
        if self.budget.has_job.is_none() {
            let loan = self.budget.loan_for(Cost::ZERO).unwrap_or_default();
            self.borrow(current, loan)?;
        }
        Ok(self.budget.has_job == Some(true))
    }

    fn borrow(&mut self, current: &mut Current, loan: Cost) -> io::Result<()> {
        let leaves_reserve = self.priority == Priority::Background;
        self.measure_load(current);
        let (loan, start) = (self.budget.job_cost(loan), Instant::now());
        let reply = current
            .deputy()
            .call_warden(warden::TakeBudget(loan, leaves_reserve))?;
        self.budget.on_request(Sample::new(0, start.elapsed()));
        // The stub keeps what it can do, even if its warden is being restarted.
        self.budget.has_job.get_or_insert(reply.is_ok());
        let granted = reply.unwrap_or(Cost::ZERO);
        self.budget.on_job_loan(granted);
        self.pause = match granted.min(loan) == loan {
            true => Duration::ZERO,
            false => (2 * self.pause).clamp(MAX_PAUSE / 8, MAX_PAUSE),
        };
        self.ask_at = Instant::now() + self.pause;
        Ok(())
    }
}

fn mark(current: &mut Current) -> (i64, u64, Instant) {
    (
        process::thread_ns(),
        current.deputy().requests,
        Instant::now(),
    )
}
