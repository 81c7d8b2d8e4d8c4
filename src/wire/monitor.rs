//! What a home node reports to monitors (`mosmon --web`): its processes and their migrations.
//!
//! Command arguments are never included, because they may hold secrets.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::control::{Outcome, ProcInfo};

/// The upper bounds of [`Totals::pauses`], in milliseconds.
pub const PAUSE_BUCKETS_MS: [u64; 12] = [2, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

/// One attempt to migrate a process, or to start a program on another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    /// The pid on the home node.
    pub pid: i32,
    /// Empty if the process has exited.
    pub command: String,
    pub from: Ipv4Addr,
    pub to: Ipv4Addr,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recent {
    /// An age instead of a time, so that the clocks of nodes need not agree.
    pub age_ms: u64,
    pub uid: u32,
    pub migration: Migration,
}

/// The migrations of a node's processes since its mosd started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    pub completed: u64,
    pub failed: u64,
    /// The process exited during the attempt.
    pub exited: u64,
    pub bytes: u64,
    /// Pauses per bucket, not cumulative. The last bucket has no upper bound.
    pub pauses: [u64; PAUSE_BUCKETS_MS.len() + 1],
    pub paused_ns: u64,
}

impl Totals {
    pub fn add(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Done | Outcome::Moved(_) => self.completed += 1,
            Outcome::Stayed(_) => self.failed += 1,
            Outcome::Gone => self.exited += 1,
        }
        if let Outcome::Moved(figures) = outcome {
            let bucket = PAUSE_BUCKETS_MS.partition_point(|ms| ms * 1_000_000 < figures.stopped_ns);
            self.pauses[bucket] += 1;
            self.paused_ns = self.paused_ns.saturating_add(figures.stopped_ns);
            self.bytes = self.bytes.saturating_add(figures.bytes);
        }
    }

    pub fn attempts(&self) -> u64 {
        self.completed
            .saturating_add(self.failed)
            .saturating_add(self.exited)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub info: ProcInfo,
    pub command: String,
}

/// The reply to `Opening::Monitor`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// A random number that changes when mosd restarts.
    pub instance: u64,
    /// Whether `mosctl stay` or `lstay` is in effect.
    pub stay: bool,
    /// The processes whose home is this node, including any that `processes` omits.
    pub count: u32,
    /// How many of them run on other nodes.
    pub remote: u32,
    pub processes: Vec<Process>,
    pub totals: Totals,
    /// The latest attempts, oldest first.
    pub recent: Vec<Recent>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::node::Figures;

    #[test]
    fn a_bucket_includes_its_upper_bound() {
        let mut totals = Totals::default();
        for stopped_ns in [2_000_000, 2_000_001, u64::MAX] {
            totals.add(&Outcome::Moved(Figures {
                stopped_ns,
                ..Figures::default()
            }));
        }
        totals.add(&Outcome::Done);
        assert_eq!(totals.pauses, [1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
        assert_eq!(totals.completed, 4);
    }
}
