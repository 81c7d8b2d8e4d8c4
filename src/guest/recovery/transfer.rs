//! Sends memory to the journal while the process runs, so that the next point is small.
//!
//! As in pre-copy, each round sends what the previous one has left dirty.

use std::io;
use std::time::{Duration, Instant};

use super::Protection;
use super::account::Priority;
use super::budget::Pending;
use super::gap::Gap;
use super::journal::{Log, PointError};
use super::point::while_paused;
use super::schedule::RETRY_INTERVAL;
use super::start::is_renewable;
use crate::guest::cputime::CpuAccount;
use crate::guest::mm::{Memory, program_vmas};
use crate::guest::task::{Current, Task};
use crate::image::format::ranges::{Range, common, sorted};
use crate::image::store::journal::{Cost, Mode};
use crate::image::transfer::copier::is_anonymous;
use crate::sys::run_times::RunTimes;
use crate::sys::{abi, procfs};

/// A process of this size, or a point of this many seconds, needs no rounds.
const SMALL_PROCESS: u64 = 1 << 20;
const SHORT_POINT: f64 = 0.02;
/// A renewal with less new memory does not wait for the process to stop growing.
const MIN_AWAITED: u64 = 4 << 20;

#[derive(Default)]
pub struct Transfer {
    /// The pause that a point would have taken before the current round.
    round: Option<f64>,
    /// Output has been written that a recovery may be unable to undo.
    pub is_wanted: bool,
    /// The task log is to be replaced by a point, if there is credit for all of that.
    is_for_log: bool,
}

impl Protection {
    /// When [`Protection::advance`] has work, or a blocked process is to be interrupted for that.
    pub fn deadline(&self, task: &Task) -> Option<Instant> {
        if task.is_replaying() {
            return self.replay_deadline();
        }
        let quiet_at = self.quiet_deadline(task);
        match (task.has_journal(), task.idle_thread()) {
            (false, _) if self.tasks.replaces_points() => None,
            (true, idle) if self.is_in_gap() => idle.and(self.gap.as_ref()).map(Gap::deadline),
            (false, None) => Some(self.schedule.interrupt_at()),
            (false, Some(_)) => Some(self.schedule.next_at()),
            (true, None) => quiet_at.map(|at| at.max(self.schedule.interrupt_at())),
            (true, Some(_)) if self.has_work() => Some(self.schedule.next_at()),
            (true, Some(_)) => quiet_at.map(|at| at.max(self.schedule.next_at())),
        }
    }

    /// Whether a protected process has a transfer to continue or to begin.
    fn has_work(&self) -> bool {
        self.transfer.round.is_some()
            || self.transfer.is_wanted
            || self.schedule.is_periodic_due(self.cpu)
    }

    /// A blocked process is still unprotected.
    pub fn postpone_interruption(&mut self, was_interrupted: bool) {
        self.schedule
            .postpone_interruption(Instant::now(), was_interrupted);
    }

    /// A blocked process is about to be interrupted for its renewal, or for a point that replaces its log.
    pub fn on_blocked(&mut self, task: &Task) {
        self.transfer.is_wanted |= self.claim_quiet_attempt(task);
        self.growth.on_blocked();
    }

    pub fn postpone(&mut self) {
        let now = Instant::now();
        self.schedule.retry_in(now, RETRY_INTERVAL);
        if let Some(gap) = &mut self.gap {
            gap.postpone(now + RETRY_INTERVAL);
        }
    }

    /// Takes one step towards a renewal, a periodic point or the end of a gap. Returns true if that is
    /// to follow now.
    pub fn advance(
        &mut self,
        current: &mut Current,
        mm: &mut Memory,
        cpu: &CpuAccount,
    ) -> io::Result<bool> {
        if let Some(gap) = &mut self.gap {
            return Ok(gap.is_over(Instant::now(), self.account.budget.affordable_interval()));
        }
        self.account.begin(current, Priority::Background);
        if self.claim_quiet_attempt(current) {
            // It may be rewriting its memory, so that a transfer without enough credit would never end.
            self.transfer.is_for_log = self.account.affords(current, self.expected_point())?;
        }
        if current.has_journal() && !self.has_work() && !self.transfer.is_for_log {
            return Ok(false);
        }
        let result = self.step(current, mm, cpu);
        let cost = self.account.settle(current);
        if !current.has_journal() {
            self.schedule.invest(cost);
        }
        result.or_else(|error| self.on_error(current, &error, false).map(|()| false))
    }

    fn step(
        &mut self,
        current: &mut Current,
        mm: &mut Memory,
        cpu: &CpuAccount,
    ) -> Result<bool, PointError> {
        let is_protected = current.has_journal();
        let size = procfs::own_bytes(current.live_tid().0)?;
        if !is_protected && self.awaits_growth(current, size, cpu) {
            self.transfer.round = None;
            self.postpone();
            return Ok(false);
        }
        let has_queue = self.log.as_ref().is_some_and(|it| it.has_queue());
        if has_queue && self.transfer.round.is_some() {
            return self.send_piece(current).map(|()| false);
        }
        if !is_protected && !self.may_renew(current, mm)? {
            self.postpone();
            return Ok(false);
        }
        let is_urgent = !is_protected && self.mode() == Mode::Requested;
        if !self.account.has_job(current)? || size <= SMALL_PROCESS || is_urgent {
            return Ok(true);
        }
        let (_, pending) = self.survey(current, mm)?;
        self.plan_round(current, pending)
    }

    fn awaits_growth(&mut self, task: &Task, size: u64, cpu: &CpuAccount) -> bool {
        if self.mode() == Mode::Requested {
            return false;
        }
        let cpu = Duration::from_nanos(cpu.local_ns());
        let is_large = |log: &Log| log.pending().new >= MIN_AWAITED;
        let queued = Duration::from_nanos(RunTimes::of_thread(task.live_tid().0).wait_ns);
        self.growth.is_fast(Instant::now(), cpu, queued, size)
            && self.log.as_ref().is_some_and(is_large)
    }

    /// Whether the protection is likely to last. If so, the process has a journal afterwards.
    fn may_renew(&mut self, current: &mut Current, mm: &mut Memory) -> io::Result<bool> {
        let budget = &self.account.budget;
        let (point, share) = (budget.usual_time(), budget.share());
        let need = self.margin(current);
        if !is_renewable(current)
            || !self.schedule.is_calm(Instant::now(), point, share)
            || !self.account.affords(current, need)?
        {
            return Ok(false);
        }
        mm.forget_baseline();
        Ok(self.log.is_some() || self.create(current)?)
    }

    /// What a renewal needs besides the memory: each thread's next effect is soon to follow.
    fn margin(&self, task: &Task) -> Cost {
        match task.has_journal() {
            true => Cost::ZERO,
            false => self.account.budget.reserve(task.threads().len()),
        }
    }

    fn plan_round(&mut self, current: &mut Current, pending: Pending) -> Result<bool, PointError> {
        let budget = &self.account.budget;
        let (cost, usual) = (budget.estimate(pending, true), budget.usual_time());
        let previous = self.transfer.round.take();
        let is_optional = current.has_journal() && previous.is_none() && !self.transfer.is_wanted;
        let replaces_log = std::mem::take(&mut self.transfer.is_for_log)
            && self.account.affords(current, Cost::new(cost.time, 0.0))?;
        if is_optional && !replaces_log && !self.schedule.justifies(self.cpu, cost) {
            self.refused_time = cost.time;
            return Ok(false);
        }
        if cost.time > SHORT_POINT + usual && previous.is_none_or(|it| cost.time < it / 2.0) {
            self.transfer.round = Some(cost.time);
            let log = self.log.as_mut().expect("it was surveyed");
            return Ok(log.prepare(current, &mut self.account).map(|()| false)?);
        }
        if self.account.affords(current, cost + self.margin(current))? {
            return Ok(true);
        }
        match previous {
            Some(_) if cost.time > SHORT_POINT + usual => self.schedule.back_off(Instant::now()),
            _ => self.postpone(),
        }
        Ok(false)
    }

    fn send_piece(&mut self, current: &mut Current) -> Result<(), PointError> {
        match (self.account.affords(current, Cost::ZERO)?, &mut self.log) {
            (true, Some(log)) => log.save_piece(current, &mut self.account, true),
            _ => {
                self.postpone();
                Ok(())
            }
        }
    }

    /// Stops the threads for a moment. Also returns the pages that the deputy could save by itself.
    fn survey(
        &mut self,
        current: &mut Current,
        mm: &mut Memory,
    ) -> Result<(Vec<Range>, Pending), PointError> {
        let mut program = current.program().clone();
        let (changes, pending) = while_paused(current, |current, paused| {
            paused?;
            let vmas = program_vmas(current.live_tid(), &program)?;
            mm.capture_vmas(current, vmas, &mut program)?;
            self.take_changes(current, mm, &program, (0, 0))
        })??;
        let vmas = program.areas.iter();
        let readable =
            vmas.filter(|it| is_anonymous(it) && u64::from(it.prot) & abi::PROT_READ != 0);
        let readable = sorted(readable.map(|it| (it.start, it.end)).collect());
        Ok((common(&changes.at_home, &readable), pending))
    }

    /// Has the deputy move its copy of the memory to the journal, without using the link. Later points
    /// do not need that copy.
    pub fn save_home_copy(&mut self, current: &mut Current, mm: &mut Memory) -> io::Result<()> {
        mm.unstash(current)?;
        self.account.begin(current, Priority::Background);
        if self.log.is_some() && self.account.has_job(current)? {
            let saved = self.survey(current, mm).and_then(|(pages, _)| {
                let log = self.log.as_mut().expect("it was surveyed");
                log.save_at_home(current, &mut self.account, &pages)
            });
            saved.or_else(|error| self.on_error(current, &error, false))?;
        }
        mm.forget_home_copy();
        Ok(())
    }
}
