//! When to check the deputies for stops, tracers, rollbacks and outages. This module does no I/O.
//!
//! The kernel reports a stop only to the parent or tracer. But a process must run in order to stop,
//! continue or exit, so its CPU clock shows cheaply whether `/proc` is worth reading. A sleeping
//! guest need not be stopped on time: it is checked less and less often, until its host reports.
//!
//! An entry lasts while the process is remote or holds leases. It is not inherited on fork.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;
use crate::sys::timeout::scaled;

pub(super) const INTERVAL: Duration = Duration::from_millis(200);
/// Longer than the time after which a host reports that its guest wakes up.
const IDLE_AFTER: Duration = Duration::from_secs(4);
/// Short enough to notice an outage well within the network timeout.
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// The idle interval is one second for this many threads on the machine. That bounds the checks of
/// all wardens together, and keeps the delay short where there are few.
const THREADS_PER_SECOND: u16 = 250;
const FULL_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_FULL_INTERVAL: Duration = Duration::from_secs(120);
/// The most checks between two events.
const BATCH: usize = 256;

/// The least time from one batch of checks to the next, if the first has `used` this CPU time. Checks
/// thus take a fiftieth of a CPU, which delays them only if hundreds of deputies are active.
pub(super) fn pause_after(used: Duration) -> Duration {
    (50 * used).min(2 * FULL_INTERVAL)
}

/// What one check has to cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Nothing,
    /// Only whether the node is reachable.
    Idle,
    /// What a deputy changes by running.
    State,
    /// Also its cgroup, memory and channels.
    Full,
}

struct Entry {
    due: Instant,
    clock: Option<u64>,
    active_at: Instant,
    full_at: Instant,
}

pub(super) struct Polling {
    /// Checks are due at multiples of their interval after this, so that they share wake-ups.
    epoch: Instant,
    idle_interval: Duration,
    entries: HashMap<Pid, Entry>,
    queue: BTreeSet<(Instant, Pid)>,
}

impl Polling {
    pub(super) fn new(epoch: Instant) -> Polling {
        let (entries, queue) = Default::default();
        Polling {
            epoch,
            idle_interval: FULL_INTERVAL,
            entries,
            queue,
        }
    }

    pub(super) fn set_machine_threads(&mut self, threads: u16) {
        let interval = Duration::from_secs((threads / THREADS_PER_SECOND).into());
        self.idle_interval = interval.min(scaled(MAX_INTERVAL)).max(FULL_INTERVAL);
    }

    pub(super) fn count(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.queue.first().map(|(due, _)| *due)
    }

    pub(super) fn due(&self, now: Instant) -> Vec<Pid> {
        let due = self.queue.iter().take_while(|(due, _)| *due <= now);
        due.take(BATCH).map(|(_, pid)| *pid).collect()
    }

    /// Checks `pid` at the full rate for a while. Returns whether it was idle.
    pub(super) fn activate(&mut self, pid: Pid, now: Instant) -> bool {
        let due = self.next_multiple(now, INTERVAL);
        let entry = self.entries.entry(pid).or_insert(Entry {
            due,
            clock: None,
            active_at: now,
            full_at: now,
        });
        let was_idle = now >= std::mem::replace(&mut entry.active_at, now) + IDLE_AFTER;
        if due <= entry.due {
            self.schedule(pid, due);
        }
        was_idle
    }

    /// Checks `pid` again within a second, even if it is idle.
    pub(super) fn keep_checking(&mut self, pid: Pid, now: Instant) {
        let due = self.next_multiple(now, FULL_INTERVAL);
        if self.entries.get(&pid).is_some_and(|it| due < it.due) {
            self.schedule(pid, due);
        }
    }

    /// Like [`Polling::activate`], but the next check does not rely on the CPU clock.
    pub(super) fn invalidate(&mut self, pid: Pid, now: Instant) {
        self.activate(pid, now);
        self.entries.entry(pid).and_modify(|it| it.clock = None);
    }

    pub(super) fn has_run(&self, pid: Pid, clock: Option<u64>) -> bool {
        self.entries.get(&pid).is_some_and(|it| it.clock != clock)
    }

    pub(super) fn forget(&mut self, pid: Pid) {
        if let Some(entry) = self.entries.remove(&pid) {
            self.queue.remove(&(entry.due, pid));
        }
    }

    /// Begins a check, given the CPU clock of the process, and schedules the next one.
    pub(super) fn begin(&mut self, pid: Pid, clock: Option<u64>, now: Instant) -> Check {
        let Some(entry) = self.entries.get_mut(&pid) else {
            return Check::Nothing;
        };
        let has_run = std::mem::replace(&mut entry.clock, clock) != clock || clock.is_none();
        if has_run {
            entry.active_at = now;
        }
        let idle = now - entry.active_at;
        let (interval, full_interval, otherwise) = match idle {
            _ if has_run => (INTERVAL, FULL_INTERVAL, Check::State),
            _ if idle < IDLE_AFTER => (INTERVAL, FULL_INTERVAL, Check::Nothing),
            _ if idle < MAX_INTERVAL => (FULL_INTERVAL, IDLE_FULL_INTERVAL, Check::Idle),
            _ => (self.idle_interval, IDLE_FULL_INTERVAL, Check::Idle),
        };
        let is_full = now >= entry.full_at + full_interval;
        if is_full {
            entry.full_at = now;
        }
        self.schedule(pid, self.next_multiple(now, interval));
        if is_full { Check::Full } else { otherwise }
    }

    fn next_multiple(&self, now: Instant, interval: Duration) -> Instant {
        let past = (now - self.epoch).as_nanos() % interval.as_nanos();
        now + interval - Duration::from_nanos(past as u64)
    }

    fn schedule(&mut self, pid: Pid, due: Instant) {
        if let Some(entry) = self.entries.get_mut(&pid) {
            self.queue
                .remove(&(std::mem::replace(&mut entry.due, due), pid));
            self.queue.insert((due, pid));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_become_rare_until_the_process_or_its_host_is_active() {
        let (start, pid) = (Instant::now(), Pid(7));
        let mut polling = Polling::new(start);
        let step = |polling: &mut Polling, clock| {
            let now = polling.deadline().unwrap();
            assert_eq!(polling.due(now), [pid]);
            let check = polling.begin(pid, Some(clock), now);
            (check, polling.deadline().unwrap() - now)
        };
        assert!(!polling.activate(pid, start));
        for (clock, threads, idle) in [(1, 100, FULL_INTERVAL), (2, 9000, scaled(MAX_INTERVAL))] {
            polling.set_machine_threads(threads);
            let (check, interval) = step(&mut polling, clock);
            assert!(matches!(check, Check::State | Check::Full) && interval == INTERVAL);
            let checks = [(); 30].map(|()| step(&mut polling, clock));
            assert_eq!(checks[0], (Check::Nothing, INTERVAL));
            assert!(checks.contains(&(Check::Full, INTERVAL)));
            assert_eq!(checks[29], (Check::Idle, idle));
        }
        let now = polling.deadline().unwrap() - FULL_INTERVAL;
        assert!(polling.activate(pid, now));
        assert_eq!(polling.deadline(), Some(now + INTERVAL));
        polling.forget(pid);
        assert_eq!(polling.deadline(), None);
    }
}
