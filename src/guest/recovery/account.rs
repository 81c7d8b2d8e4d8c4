//! Measures the work for the journal, charges it to the budget, and borrows from the job.

use std::io;
use std::time::{Duration, Instant};

use super::budget::{Budget, Work};
use crate::guest::task::Current;
use crate::image::store::journal::{BUDGET, Cost};
use crate::sys::process;

const MAX_PAUSE: Duration = Duration::from_secs(1);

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
    /// The thread's CPU time, the deputy's request count and the time when work was last charged.
    mark: (i64, u64, Instant),
    uncharged_bytes: u64,
    /// When background work may ask a job that was short again, and the pause until then.
    ask_at: Instant,
    pause: Duration,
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
            uncharged_bytes: 0,
            ask_at: Instant::now(),
            pause: Duration::ZERO,
            spent: Cost::ZERO,
            bytes: 0,
        }
    }

    /// Starts a piece of work, which uses only the current thread's deputy.
    pub fn begin(&mut self, current: &mut Current, priority: Priority) {
        self.mark = mark(current);
        (self.priority, self.spent) = (priority, Cost::ZERO);
    }

    pub fn is_paused(&self) -> bool {
        self.priority != Priority::Background
    }

    /// Charges the work so far. Returns its cost since [`Account::begin`].
    pub fn settle(&mut self, current: &mut Current) -> Cost {
        let now = mark(current);
        let before = std::mem::replace(&mut self.mark, now);
        let work = Work {
            cpu: Duration::from_nanos((now.0 - before.0) as u64),
            requests: now.1 - before.1,
            elapsed: now.2 - before.2,
            bytes: std::mem::take(&mut self.uncharged_bytes),
        };
        let cost = self.budget.cost_of(work, self.is_paused());
        self.budget.charge(Instant::now(), cost);
        self.spent = self.spent + cost;
        self.spent
    }

    /// Times a request that sends `bytes` to the journal.
    pub fn send<T>(&mut self, bytes: u64, request: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = request();
        self.budget.on_request(bytes, start.elapsed());
        self.uncharged_bytes += bytes;
        self.bytes += bytes;
        result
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
        let mode = (self.priority == Priority::Background).into();
        let reply = self.send(0, || current.deputy().ask_warden(BUDGET, mode, loan.pack()))?;
        // The stub keeps what it can do, even if its warden is being restarted.
        self.budget.has_job.get_or_insert(reply >= 0);
        let granted = Cost::unpack(reply.max(0) as u64);
        self.budget.on_loan(granted);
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
