//! What the manager has seen of one process of node 1.

use std::io;
use std::time::{Duration, Instant};

use super::jobs::{Job, Sample};
use super::{BUSY, Input, SETTLE_TIME, SETUP, runs_here};
use crate::sys::procfs;
use crate::sys::run_times::OtherThreads;
use crate::wire::control::{Frozen, Place, ProcInfo};
use crate::wire::hints;

#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub since: Instant,
    pub megabytes: u32,
    /// It can go from its file to a node, without passing through this machine's memory.
    pub is_direct: bool,
    /// The manager has frozen it while it ran here. A restart freezes processes that do not fit.
    pub has_fitted: bool,
    /// A guest has been frozen to make room for it.
    pub has_turn: bool,
    pub refusals: u32,
    /// When the reports last showed a node that could hold it, or no node at all.
    pub fitted_at: Instant,
}

impl Wait {
    pub fn new(megabytes: u32) -> Wait {
        Wait {
            since: Instant::now(),
            megabytes,
            is_direct: false,
            has_fitted: false,
            has_turn: false,
            refusals: 0,
            fitted_at: Instant::now(),
        }
    }
}

#[derive(Clone, Copy)]
struct Counters {
    at: Instant,
    ran: Duration,
    /// Of its first thread, for a CPU.
    waited: Duration,
    reaped: Duration,
}

#[derive(Default)]
pub(super) struct Process {
    counters: Option<Counters>,
    threads: OtherThreads,
    /// How long its job had computed here without a node when it began.
    job_age: Option<Duration>,
    pub busy_since: Option<Instant>,
    pub away_since: Option<Instant>,
    /// Nothing computed when its node began to leave, so it needs no new one.
    pub is_idle: bool,
    /// Set while it is frozen for lack of a node.
    pub wait: Option<Wait>,
    pub exempt_until: Option<Instant>,
    /// Why it was last not frozen, or not migrated.
    pub refusal: Option<String>,
}

impl Process {
    pub fn follow(&mut self, info: &ProcInfo, input: &Input, now: Instant) {
        self.wait.take_if(|_| info.frozen != Frozen::Preempted);
        if let Some(megabytes) = info.stays.as_deref().and_then(hints::frozen_guest_mb) {
            let wait = self.wait.get_or_insert(Wait::new(megabytes));
            (wait.megabytes, wait.is_direct) = (megabytes, true);
        }
        if let Some(megabytes) = info.stays.as_deref().and_then(hints::frozen_at_home_mb)
            && info.frozen == Frozen::Preempted
        {
            self.wait.get_or_insert(Wait::new(megabytes));
        }
        let is_away = matches!(info.place, Place::Away(_));
        self.away_since = is_away.then(|| self.away_since.unwrap_or(now));
        // Processes in transit do not count as work, so a node that drains tells nothing.
        if runs_here(info) || (input.servers.iter()).any(|it| info.place == Place::Away(it.address))
        {
            let has_settled = self.away_since.is_some_and(|it| now - it >= SETTLE_TIME);
            self.is_idle = has_settled && input.has_work == Some(false);
        }
        if !runs_here(info) {
            self.forget_samples();
        }
    }

    pub fn forget_samples(&mut self) {
        (self.counters, self.threads, self.busy_since) = Default::default();
    }

    pub fn sample(&mut self, pid: i32, now: Instant) -> io::Result<Sample> {
        let stat = procfs::stat(pid)?;
        let ran_ns = stat.utime_ns + stat.stime_ns;
        let (first_ns, waited_ns) = procfs::schedule(pid).unwrap_or((ran_ns, 0));
        let counters = Counters {
            at: now,
            ran: Duration::from_nanos(ran_ns),
            waited: Duration::from_nanos(waited_ns),
            reaped: Duration::from_nanos(stat.child_utime_ns + stat.child_stime_ns),
        };
        let before = self.counters.replace(counters).unwrap_or(counters);
        let (interval, ran) = (now - before.at, counters.ran.saturating_sub(before.ran));
        let others = (self.threads).measure(pid, ran_ns.saturating_sub(first_ns), interval);
        // Threads that wait for a lock in turn would add up to much more than they could use.
        let waited = (counters.waited.saturating_sub(before.waited)).max(others.longest_wait);
        let is_busy = match interval.is_zero() {
            true => stat.state == b'R',
            false => ran + waited >= interval.mul_f64(BUSY),
        };
        self.busy_since = is_busy.then(|| self.busy_since.unwrap_or(now));
        Ok(Sample {
            pid,
            parent: stat.ppid,
            is_busy,
            ran,
            reaped: counters.reaped.saturating_sub(before.reaped),
        })
    }

    /// Whether it is still within the time that its job has to start workers.
    pub fn is_setup(&mut self, job: Job) -> bool {
        *self.job_age.get_or_insert(job.computed) < SETUP
            && self.counters.is_some_and(|it| it.ran < SETUP)
    }

    pub fn has_computed_for(&self, time: Duration) -> bool {
        self.busy_since.is_some_and(|it| it.elapsed() >= time)
    }
}
