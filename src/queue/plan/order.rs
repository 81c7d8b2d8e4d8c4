//! Merges the users' queues.

use super::Plan;
use crate::queue::jobs::{Rank, rank};
use crate::wire::queue::Job;

/// The position of a user's next job. Amounts are divided by the user's weight.
pub(super) struct Position {
    priority: u16,
    /// The user's CPUs, without and with this job.
    before: u64,
    after: u64,
    recent_use: u64,
    rank: Rank,
}

impl Plan<'_> {
    pub(super) fn position(&self, job: &Job) -> Position {
        let conf = &self.rules.conf;
        let weighted = |used: f64| match conf.fair_share {
            true => (used * 1e6 / f64::from(conf.weight(job.uid))) as u64,
            false => 0,
        };
        let cpus = self.user(job).cpus as f64;
        Position {
            priority: job.priority,
            before: weighted(cpus),
            after: weighted(cpus + f64::from(job.needs.processes)).max(weighted(cpus) + 1),
            recent_use: weighted(self.rules.usage.get(&job.uid).copied().unwrap_or(0.0)),
            rank: rank(job),
        }
    }
}

/// Removes the entry whose job is to be considered next.
///
/// A user waits for another who would have no more CPUs even with one more job. Among the rest,
/// recent use decides, so that a share of a fraction of a job is met over time.
pub(super) fn take_next<T>(heads: &mut Vec<(Position, T)>) -> Option<T> {
    let positions = || heads.iter().map(|it| &it.0);
    let bound = positions().map(|it| (it.priority, it.after)).min()?;
    let (index, _) = positions()
        .enumerate()
        .filter(|(_, it)| (it.priority, it.before) < bound)
        .min_by_key(|(_, it)| (it.recent_use, it.before, it.rank))?;
    Some(heads.swap_remove(index).1)
}
