//! Decides when to examine a command that is idle after a loss, and what follows. No I/O.
//!
//! Only a deadlock ends a command. One that could continue, however unlikely that is, gets a warning.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;

/// An idle process uses less than one part in this many of a CPU.
const IDLE_DIVISOR: u32 = 100;
/// In idle periods.
const EXAMINE_AFTER: u32 = 5;
const WARN_AFTER: u32 = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    MayContinue,
    /// That depends on these remote processes.
    Unknown(Vec<Pid>),
    /// All threads wait for each other. Each has been scheduled this many times.
    Blocked(Vec<(Pid, u64)>),
}

/// What a process has used so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub pid: Pid,
    pub cpu: Duration,
    pub bytes: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Stuck,
    Idle,
    /// These processes must be examined at home.
    Recall(Vec<Pid>),
}

pub(super) struct Stall {
    period: Duration,
    idle_since: Instant,
    /// At that time.
    usage: Vec<Usage>,
    previous: State,
    /// The earliest time for another attempt to confirm a deadlock.
    confirm_at: Instant,
    recalled: HashSet<Pid>,
    has_warned: bool,
}

impl Stall {
    pub(super) fn new(period: Duration, now: Instant) -> Stall {
        Stall {
            period,
            idle_since: now,
            usage: Vec::new(),
            previous: State::MayContinue,
            confirm_at: now,
            recalled: HashSet::new(),
            has_warned: false,
        }
    }

    /// Returns whether the command has been idle for long enough to be examined.
    pub(super) fn on_usage(&mut self, usage: Vec<Usage>, now: Instant) -> bool {
        let allowed = (now - self.idle_since).max(EXAMINE_AFTER * self.period) / IDLE_DIVISOR;
        let is_idle = |(old, new): (&Usage, &Usage)| {
            (old.pid, old.bytes) == (new.pid, new.bytes) && new.cpu <= old.cpu + allowed
        };
        if usage.len() != self.usage.len() || !self.usage.iter().zip(&usage).all(is_idle) {
            (self.usage, self.idle_since) = (usage, now);
            (self.previous, self.confirm_at) = (State::MayContinue, now);
        }
        now - self.idle_since >= EXAMINE_AFTER * self.period
    }

    /// `confirm` makes the expensive checks of a deadlock. It is repeated ever more rarely.
    pub(super) fn judge(
        &mut self,
        state: State,
        now: Instant,
        confirm: impl FnOnce() -> bool,
    ) -> Option<Verdict> {
        // The threads are not all read at the same instant.
        let is_stable = std::mem::replace(&mut self.previous, state.clone()) == state;
        match state {
            State::Blocked(_) if is_stable && now >= self.confirm_at => {
                if confirm() {
                    return Some(Verdict::Stuck);
                }
                self.confirm_at = now + (now - self.idle_since) / 2;
            }
            State::Unknown(mut pids) if is_stable => {
                pids.retain(|it| self.recalled.insert(*it));
                if !pids.is_empty() {
                    return Some(Verdict::Recall(pids));
                }
            }
            _ => {}
        }
        // A late check must not warn of a command that the next one finds stuck.
        let is_due = is_stable && now - self.idle_since >= WARN_AFTER * self.period;
        (is_due && !std::mem::replace(&mut self.has_warned, true)).then_some(Verdict::Idle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first verdict and its time, for a command that transfers `rate` bytes each second.
    fn verdict(state: fn(u64) -> State, rate: u64, is_confirmed: bool) -> Option<(Verdict, u64)> {
        let start = Instant::now();
        let mut stall = Stall::new(Duration::from_secs(1), start);
        (0..100).find_map(|second| {
            let now = start + Duration::from_secs(second);
            let (pid, cpu, bytes) = (Pid(10), Duration::ZERO, rate * second);
            let is_idle = stall.on_usage(vec![Usage { pid, cpu, bytes }], now);
            let verdict = is_idle.then(|| stall.judge(state(second), now, || is_confirmed));
            Some((verdict??, second))
        })
    }

    fn blocked(wakeups: u64) -> State {
        State::Blocked(vec![(Pid(10), wakeups)])
    }

    #[test]
    fn threads_that_wait_for_each_other_are_stuck() {
        assert_eq!(verdict(|_| blocked(0), 0, true), Some((Verdict::Stuck, 6)));
        assert_eq!(verdict(|_| blocked(0), 1, true), None);
        assert_eq!(verdict(blocked, 0, true), None);
        let recall = Some((Verdict::Recall(vec![Pid(10)]), 6));
        assert_eq!(verdict(|_| State::Unknown(vec![Pid(10)]), 0, true), recall);
    }

    #[test]
    fn a_command_that_could_continue_gets_only_a_notice() {
        let idle = Some((Verdict::Idle, 20));
        assert_eq!(verdict(|_| State::MayContinue, 0, true), idle);
        assert_eq!(verdict(|_| blocked(0), 0, false), idle);
    }
}
