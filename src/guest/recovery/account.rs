//! Measures the work for the journal, charges it to the budget, and borrows from the job.

use std::io;
use std::time::{Duration, Instant};

use super::activity::ActivityMeter;
use super::budget::{Budget, Work};
use super::link::{self, Sample};
use crate::guest::task::Current;
use crate::image::store::journal::{Cost, Mode};
use crate::sys::process;
use crate::sys::run_times::RunTimes;
use crate::wire::warden;

const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Home's load is measured only when a request was slow, and at most this often.
const LOAD_INTERVAL: Duration = Duration::from_secs(1);
const LOAD_ROUND_TRIPS: u32 = 200;
const SHARE_INTERVAL: Duration = Duration::from_secs(30);

/// How much depends on a piece of work.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum Priority {
    /// The protection ends without it.
    #[default]
    Required,
    /// Without it, a recovery may have to be refused.
    Preferred,
    /// Without it, the task log grows. It leaves the process and the job a reserve for other points.
    Replaceable,
    /// It only shortens a recovery, so no time is borrowed for it.
    Optional,
    /// The process runs meanwhile. It leaves the job a reserve for points.
    Background,
}

pub struct Account {
    pub budget: Budget,
    pub activity: ActivityMeter,
    priority: Priority,
    /// The totals at [`Account::begin`].
    mark: Work,
    /// When work that can wait may ask a job that was short again, and the pause until then.
    ask_at: Instant,
    pause: Duration,
    /// When home's load may be measured again.
    measure_home_at: Instant,
    home_delay: Duration,
    /// When to report a transfer that is not slow, and the job's best speed in bytes per second.
    share_speed_at: Instant,
    best_speed: f64,
    /// Since [`Account::begin`].
    spent: Cost,
    /// All that it has sent.
    pub bytes: u64,
}

impl Account {
    pub fn new(budget: Budget) -> Account {
        Account {
            budget,
            activity: ActivityMeter::new(),
            priority: Priority::default(),
            mark: Work::default(),
            ask_at: Instant::now(),
            pause: Duration::ZERO,
            measure_home_at: Instant::now(),
            home_delay: Duration::ZERO,
            share_speed_at: Instant::now(),
            best_speed: 0.0,
            spent: Cost::ZERO,
            bytes: 0,
        }
    }

    /// The credit and the CPU clock outlast an exec.
    pub fn on_exec(&self) -> Account {
        Account {
            activity: self.activity.clone(),
            ..Account::new(self.budget.clone())
        }
    }

    fn totals(&self, current: &mut Current) -> Work {
        Work {
            cpu: Duration::from_nanos(process::thread_ns() as u64),
            requests: current.deputy().requests,
            bytes: self.bytes,
        }
    }

    /// Starts a piece of work, which uses only the current thread's deputy.
    pub fn begin(&mut self, current: &mut Current, priority: Priority) {
        self.mark = self.totals(current);
        (self.priority, self.spent) = (priority, Cost::ZERO);
    }

    pub fn is_paused(&self) -> bool {
        self.priority != Priority::Background
    }

    /// Charges the work so far. Returns its cost since [`Account::begin`].
    pub fn settle(&mut self, current: &mut Current) -> Cost {
        let (before, now) = (self.mark, self.totals(current));
        let work = Work {
            cpu: now.cpu - before.cpu,
            requests: now.requests - before.requests,
            bytes: now.bytes - before.bytes,
        };
        let cost = self.budget.cost_of(work, self.is_paused());
        self.budget.charge(Instant::now(), cost - self.spent);
        self.spent = cost;
        cost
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
        let is_suspect = self.measure_home_at <= start && self.budget.link().is_slow(sample);
        let proven = sample.proven_speed();
        if is_suspect || proven.is_some() && self.share_speed_at <= start {
            let request = warden::ShareLinkSpeed((proven.unwrap_or(0.0) / 1e3) as u64);
            self.best_speed = 1e3 * current.deputy().call_warden(request)?.unwrap_or(0) as f64;
            self.share_speed_at = start + SHARE_INTERVAL;
        }
        if is_suspect {
            // A warden of an earlier release returns an error.
            let micros = current.deputy().call_warden(warden::CpuDelay)?.unwrap_or(0);
            self.home_delay = Duration::from_micros(micros);
            let interval = LOAD_INTERVAL.max(LOAD_ROUND_TRIPS * self.budget.round_trip());
            self.measure_home_at = Instant::now() + interval;
        }
        (sample.home_delay, sample.best_speed) = (self.home_delay, self.best_speed);
        self.budget.on_request(sample);
        Ok(result)
    }

    /// Whether the work may go on at this further cost.
    pub fn affords(&mut self, current: &mut Current, need: Cost) -> io::Result<bool> {
        self.settle(current);
        // The point may fall between two effects of another thread, whose second then requires one.
        let need = match self.priority == Priority::Preferred && !current.is_single_threaded() {
            true => need + self.budget.reserve(1),
            false => need,
        };
        if self.budget.mode() == Mode::Implied {
            let is_short =
                (self.budget.shortfall(Instant::now(), need)).is_some_and(|it| it.time > 0.0);
            self.budget
                .on_activity(self.activity.take(current, is_short)?);
            self.budget.draw_on_waits(need);
        }
        let Some(shortfall) = self.budget.shortfall(Instant::now(), need) else {
            return Ok(true);
        };
        let may_borrow = match self.priority {
            Priority::Optional => shortfall.time == 0.0,
            Priority::Background | Priority::Replaceable => self.ask_at <= Instant::now(),
            Priority::Required | Priority::Preferred => true,
        };
        if let Some(loan) = self.budget.loan_for(shortfall).filter(|_| may_borrow) {
            self.borrow(current, loan)?;
        }
        let shortfall = self.budget.shortfall(Instant::now(), need);
        if let Some(missing) = shortfall {
            log::trace!(target: "mos::recovery", "process {}: lacks {missing:?} of {need:?} at {:.0} bytes/s",
                current.home_pid(), self.budget.link().speed());
        }
        Ok(shortfall.is_none())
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
        let leaves_reserve = matches!(self.priority, Priority::Background | Priority::Replaceable);
        let start = Instant::now();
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
