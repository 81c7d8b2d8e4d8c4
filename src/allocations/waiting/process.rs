//! What the manager has seen of one process of node 1.

use std::io;
use std::time::{Duration, Instant};

use super::{BUSY, Input, SETTLE_TIME, SETUP, runs_here};
use crate::sys::procfs;
use crate::wire::control::{Frozen, Place, ProcInfo};
use crate::wire::hints;

#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub since: Instant,
    pub megabytes: u32,
    /// It can go from its file to a node, without passing through this machine's memory.
    pub is_direct: bool,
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
            has_turn: false,
            refusals: 0,
            fitted_at: Instant::now(),
        }
    }
}

#[derive(Default)]
pub(super) struct Process {
    /// The nanoseconds for which it has run or been runnable, and when they were read.
    pub sample: Option<(u64, Instant)>,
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
            (self.sample, self.busy_since) = (None, None);
        }
    }

    /// `is_first`: it may leave but never has, and no other process needs a CPU.
    pub fn sample(&mut self, pid: i32, is_first: bool, now: Instant) -> io::Result<()> {
        let stat = procfs::stat(pid)?;
        // The scheduler's statistics cover only the main thread.
        let waited = procfs::schedule(pid).map_or(0, |it| it.1);
        let wanted = stat.utime_ns + stat.stime_ns + waited;
        let is_busy = match self.sample.replace((wanted, now)) {
            Some((before, at)) => {
                wanted.saturating_sub(before) as f64 >= BUSY * (now - at).as_nanos() as f64
            }
            None => stat.state == b'R',
        };
        let is_setup = is_first && Duration::from_nanos(stat.utime_ns + stat.stime_ns) < SETUP;
        let since = self.busy_since.filter(|_| !is_setup).unwrap_or(now);
        self.busy_since = is_busy.then_some(since);
        Ok(())
    }

    pub fn has_computed_for(&self, time: Duration) -> bool {
        self.busy_since.is_some_and(|it| it.elapsed() >= time)
    }
}
