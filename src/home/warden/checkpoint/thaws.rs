//! The processes that a checkpoint or a restart freezes, because home lacks the memory for all of them.
//!
//! They are thawed when the job continues. A new warden reads them from a record that the supervisor holds.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::record::Record;
use crate::sys::ids::Pid;
use crate::wire::hints;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// It belongs to a restart that may still fail.
    Restoring,
    /// It was recorded by an earlier warden, whose mover may still be freezing it.
    Inherited,
    /// It is to be frozen on its way home, or when it has arrived.
    Planned,
    /// It is frozen, unless that has failed.
    Waiting,
    Leaving,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Thaw {
    pub stage: Stage,
    pub bytes: u64,
    /// The server that it has come from.
    pub node: Option<Ipv4Addr>,
}

pub struct Thaws {
    all: BTreeMap<Pid, Thaw>,
    record: Record,
    /// Since when the next one has waited for memory.
    blocked_since: Option<Instant>,
    longest_wait: Duration,
    /// The last warning: whether processes were thawed despite the shortage.
    reported: Option<bool>,
}

impl Thaws {
    pub(super) fn new(mut record: Record) -> Thaws {
        let mut all: BTreeMap<Pid, Thaw> = record.read();
        for thaw in all.values_mut().filter(|it| it.stage != Stage::Restoring) {
            thaw.stage = Stage::Inherited;
        }
        Thaws {
            all,
            record,
            blocked_since: None,
            longest_wait: Duration::ZERO,
            reported: None,
        }
    }

    fn write(&self) {
        if let Err(error) = self.record.write(&self.all) {
            log::warn!("a new warden would not thaw the processes of a checkpoint: {error}");
        }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn list(&self) -> BTreeMap<Pid, Thaw> {
        self.all.clone()
    }

    pub fn stage(&self, pid: Pid) -> Option<Stage> {
        Some(self.all.get(&pid)?.stage)
    }

    pub fn is_planned(&self, pid: Pid) -> bool {
        self.stage(pid) == Some(Stage::Planned)
    }

    /// Call before the process is frozen.
    pub fn insert(&mut self, pid: Pid, thaw: Thaw) {
        self.all.insert(pid, thaw);
        self.write();
    }

    /// Returns whether it was known.
    pub fn remove(&mut self, pid: Pid) -> bool {
        let was_known = self.all.remove(&pid).is_some();
        if was_known {
            self.write();
        }
        if self.all.is_empty() {
            (self.blocked_since, self.longest_wait, self.reported) = Default::default();
        }
        was_known
    }

    pub fn set_stage(&mut self, pid: Pid, stage: Stage) {
        if let Some(&thaw) = self.all.get(&pid) {
            self.insert(pid, Thaw { stage, ..thaw });
        }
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
