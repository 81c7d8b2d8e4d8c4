//! The processes that a checkpoint or a restart freezes, because home lacks the memory for all of them.
//!
//! They are thawed when the job continues. A new warden does not know them, and leaves them frozen.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;
use crate::wire::hints;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// It is to be frozen on its way home, or when it has arrived.
    Planned,
    /// It is frozen, unless that has failed.
    Waiting,
    Leaving,
}

#[derive(Clone, Copy)]
pub struct Thaw {
    pub stage: Stage,
    pub bytes: u64,
    /// The server that it has come from.
    pub node: Option<Ipv4Addr>,
}

#[derive(Default)]
pub struct Thaws {
    pub all: BTreeMap<Pid, Thaw>,
    /// Since when the next one has waited for memory.
    blocked_since: Option<Instant>,
    longest_wait: Duration,
    /// The last warning: whether processes were thawed despite the shortage.
    reported: Option<bool>,
}

impl Thaws {
    pub fn is_planned(&self, pid: Pid) -> bool {
        self.all
            .get(&pid)
            .is_some_and(|it| it.stage == Stage::Planned)
    }

    pub fn set_stage(&mut self, pid: Pid, stage: Stage) {
        self.all.entry(pid).and_modify(|it| it.stage = stage);
        self.blocked_since = None;
    }

    /// The next process does not fit anywhere.
    pub fn on_blocked(&mut self, now: Instant) {
        let waited = now - *self.blocked_since.get_or_insert(now);
        self.longest_wait = self.longest_wait.max(waited);
    }

    /// The longest that any has waited for memory. The others need not wait that long again.
    pub fn longest_wait(&self) -> Duration {
        self.longest_wait
    }

    /// Whether a warning about the shortage would differ from the last one.
    pub fn may_report(&mut self, is_thawed: bool) -> bool {
        self.reported.replace(is_thawed) != Some(is_thawed)
    }

    /// Tells the user, and the manager of a cluster that machines join.
    pub fn describe(&self, pid: Pid) -> Option<String> {
        let thaw = self.all.get(&pid).filter(|it| it.stage == Stage::Waiting)?;
        Some(hints::describe_frozen_at_home(
            (thaw.bytes >> 20) as u32 + 1,
        ))
    }
}
