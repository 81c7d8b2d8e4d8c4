//! Knows which process has started each worker of a pool. With a fork server or a template, that is
//! not the worker's parent.

use std::collections::HashMap;

use super::workers::start_time;
use crate::sys::ids::Pid;

struct Ownership {
    owner: Pid,
    /// The worker's.
    start_time: u64,
}

#[derive(Default)]
pub(crate) struct Owners {
    workers: HashMap<Pid, Ownership>,
    /// The number of entries at which those of exited workers are removed.
    prune_at: usize,
}

impl Owners {
    pub(super) fn add(&mut self, owner: Pid, worker: Pid) {
        if self.workers.len() >= self.prune_at {
            self.workers.retain(|pid, _| start_time(*pid).is_some());
            self.prune_at = 2 * self.workers.len() + 64;
        }
        if let Some(start_time) = start_time(worker) {
            self.workers.insert(worker, Ownership { owner, start_time });
        }
    }

    /// The workers of all pools of `owner` that still exist, in the order of their pids.
    pub(crate) fn workers_of(&self, owner: Pid) -> Vec<Pid> {
        let owned = (self.workers.iter())
            .filter(|(pid, it)| it.owner == owner && start_time(**pid) == Some(it.start_time));
        let mut workers = Vec::from_iter(owned.map(|(pid, _)| *pid));
        workers.sort_unstable();
        workers
    }
}
