//! Decides whether a command is stuck after a loss. No I/O.
//!
//! It is stuck if it is idle and its threads wait only for each other. Libraries have threads that
//! wake up regularly or accept local connections, so only *essential* threads must wait without a
//! timeout: the main threads of the lost process's *relatives* (its ancestors or children), and of
//! processes whose parent waits for a child. The latter may poll a shared lock, as idle workers do.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;

/// An idle process uses less than one part in this many of a CPU.
const IDLE_DIVISOR: u32 = 100;
/// A thread that has woken up this often without any result is polling, not waiting for a deadline.
const MIN_WAKEUPS: u64 = 2;
/// The idle periods after which a command is stuck: if no thread has a timeout, and otherwise.
const CERTAIN: u32 = 5;
const LIKELY: u32 = 20;
/// After this many, the user is told of an idle command that may have other reasons to wait.
const DOUBTFUL: u32 = 60;
/// After this many busy periods the loss may have been handled, so only certainty ends the command.
const HANDLED: u32 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    Child,
    /// For a futex, pipe or socket of the command, without a timeout.
    Inside,
    /// The same with a timeout.
    Timed,
    /// For a futex in shared memory, with a timeout.
    TimedLock,
    /// For a connection to a UNIX domain socket.
    LocalClient,
    /// Only its host knows.
    Remote,
    /// For anything else, or for nothing.
    Outside,
}

#[derive(Debug)]
pub(super) struct Thread {
    pub tid: Pid,
    pub wait: Wait,
    pub wakeups: u64,
}

#[derive(Debug)]
pub(super) struct Member {
    pub pid: Pid,
    pub parent: Pid,
    /// It is stopped, or may have a timer.
    pub awaits_signal: bool,
    pub threads: Vec<Thread>,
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
    /// This process must be examined at home.
    Recall(Pid),
}

pub(super) struct Stall {
    period: Duration,
    relatives: HashSet<Pid>,
    /// Since the last loss.
    busy_periods: u32,
    idle_since: Instant,
    /// At that time.
    usage: Vec<Usage>,
    /// When each thread was first examined since then.
    wakeups: HashMap<Pid, u64>,
    /// The previous examination found no thread that could continue.
    was_blocked: bool,
    recalled: HashSet<Pid>,
    has_warned: bool,
}

impl Stall {
    pub(super) fn new(period: Duration, now: Instant) -> Stall {
        Stall {
            period,
            relatives: HashSet::new(),
            busy_periods: 0,
            idle_since: now,
            usage: Vec::new(),
            wakeups: HashMap::new(),
            was_blocked: false,
            recalled: HashSet::new(),
            has_warned: false,
        }
    }

    pub(super) fn on_loss(&mut self, relatives: &[Pid]) {
        self.relatives.extend(relatives);
        self.busy_periods = 0;
    }

    /// Returns whether the command has been idle for long enough to be examined.
    pub(super) fn on_usage(&mut self, usage: Vec<Usage>, now: Instant) -> bool {
        let allowed = (now - self.idle_since).max(CERTAIN * self.period) / IDLE_DIVISOR;
        let is_idle = |(old, new): (&Usage, &Usage)| {
            (old.pid, old.bytes) == (new.pid, new.bytes) && new.cpu <= old.cpu + allowed
        };
        if usage.len() != self.usage.len() || !self.usage.iter().zip(&usage).all(is_idle) {
            (self.usage, self.idle_since, self.was_blocked) = (usage, now, false);
            self.wakeups.clear();
            self.busy_periods += 1;
        }
        now - self.idle_since >= CERTAIN * self.period
    }

    pub(super) fn judge(&mut self, members: &[Member], now: Instant) -> Option<Verdict> {
        let waits_for_child = |it: &&Member| it.threads.iter().any(|it| it.wait == Wait::Child);
        let parents =
            HashSet::<Pid>::from_iter(members.iter().filter(waits_for_child).map(|it| it.pid));
        let (mut is_blocked, mut periods, mut unknown) = (true, CERTAIN, None);
        for member in members {
            let is_relative = self.relatives.contains(&member.pid);
            for thread in &member.threads {
                let is_main = thread.tid == member.pid;
                let is_essential = is_main && (is_relative || parents.contains(&member.parent));
                let before = *self.wakeups.entry(thread.tid).or_insert(thread.wakeups);
                let is_polling = thread.wakeups >= before + MIN_WAKEUPS;
                is_blocked &= !member.awaits_signal;
                match thread.wait {
                    Wait::Child | Wait::Inside => continue,
                    Wait::Remote if is_main || is_relative => unknown = Some(member.pid),
                    Wait::Remote => {}
                    Wait::Timed => is_blocked &= is_polling && !is_essential,
                    Wait::TimedLock => is_blocked &= is_polling && !(is_main && is_relative),
                    Wait::LocalClient => is_blocked &= !is_main && !is_relative,
                    Wait::Outside => is_blocked = false,
                }
                periods = LIKELY;
            }
        }
        // The threads are not all read at the same instant.
        let is_blocked = std::mem::replace(&mut self.was_blocked, is_blocked) && is_blocked;
        let idle = now - self.idle_since;
        let is_conclusive = periods == CERTAIN || self.busy_periods < HANDLED;
        match unknown {
            None if is_blocked && is_conclusive && idle >= periods * self.period => {
                Some(Verdict::Stuck)
            }
            Some(pid) if is_blocked && self.recalled.insert(pid) => Some(Verdict::Recall(pid)),
            _ => (idle >= DOUBTFUL * self.period && !std::mem::replace(&mut self.has_warned, true))
                .then_some(Verdict::Idle),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Wait::*;
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The first verdict on the parent of a lost process and its other child, and its time. Each
    /// second adds `wakeups` and `bytes`.
    fn verdict(waits: [&[Wait]; 2], wakeups: u64, bytes: u64) -> Option<(Verdict, u32)> {
        verdict_after(0, waits, wakeups, bytes)
    }

    /// The same for a command that first works for `busy` seconds.
    fn verdict_after(
        busy: u32,
        waits: [&[Wait]; 2],
        wakeups: u64,
        bytes: u64,
    ) -> Option<(Verdict, u32)> {
        let start = Instant::now();
        let mut stall = Stall::new(SECOND, start);
        stall.on_loss(&[Pid(10)]);
        (0..busy + 100).find_map(|second| {
            let now = start + second * SECOND;
            let [wakeups, bytes] = [wakeups, bytes].map(|it| it * u64::from(second));
            let thread = |(tid, &wait)| Thread { tid, wait, wakeups };
            let members = [(10, waits[0]), (20, waits[1])].map(|(pid, waits)| Member {
                pid: Pid(pid),
                parent: Pid(pid - 10),
                awaits_signal: false,
                threads: (pid..).map(Pid).zip(waits).map(thread).collect(),
            });
            let (pid, cpu) = (Pid(10), (1 + second.min(busy)) * SECOND);
            let is_idle = stall.on_usage(vec![Usage { pid, cpu, bytes }], now);
            Some((is_idle.then(|| stall.judge(&members, now))??, second))
        })
    }

    #[test]
    fn threads_that_wait_for_each_other_are_stuck() {
        let stuck = |second| Some((Verdict::Stuck, second));
        assert_eq!(verdict([&[Child], &[Inside]], 0, 0), stuck(6));
        assert_eq!(verdict([&[Child], &[TimedLock, Remote]], 1, 0), stuck(20));
        assert_eq!(verdict([&[Inside], &[Timed, LocalClient]], 1, 0), stuck(20));
        assert_eq!(verdict([&[Child], &[Inside]], 0, 1), None);
        let recall = Some((Verdict::Recall(Pid(10)), 6));
        assert_eq!(verdict([&[Remote], &[Inside]], 0, 0), recall);
    }

    #[test]
    fn a_command_that_could_continue_gets_only_a_notice() {
        let idle = Some((Verdict::Idle, 60));
        assert_eq!(verdict([&[Child], &[Outside]], 0, 0), idle);
        assert_eq!(verdict([&[Child], &[Timed]], 1, 0), idle);
        assert_eq!(verdict([&[Timed], &[Inside]], 1, 0), idle);
        assert_eq!(verdict([&[Inside, Timed], &[Inside]], 0, 0), idle);
        assert_eq!(verdict([&[Inside, LocalClient], &[Inside]], 0, 0), idle);
        assert_eq!(verdict([&[TimedLock], &[Inside]], 1, 0), idle);
    }

    #[test]
    fn a_command_that_has_worked_since_the_loss_may_poll() {
        let verdict = |wait| verdict_after(100, [&[Child], &[wait]], 1, 0);
        assert_eq!(verdict(TimedLock), Some((Verdict::Idle, 160)));
        assert_eq!(verdict(Inside), Some((Verdict::Stuck, 106)));
    }
}
