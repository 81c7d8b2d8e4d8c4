//! Weighs the processes that want several CPUs; see `balance::weights`.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::{Action, PeerNote, Scheduler};
use crate::balance::{Process, ThreadUse};
use crate::node::clients::{ClientId, Clients};
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::wire::hints::Worker;

/// A job may contain a `mosrun --workers` with another count.
const MAX_AGE: Duration = Duration::from_secs(10);

/// For each job that has had workers, its count of CPUs or 0 if it has none, and when that was read.
#[derive(Default)]
pub struct PoolSizes(HashMap<ClientId, (u32, Instant)>);

impl PoolSizes {
    pub fn on_worker(&mut self, warden: ClientId, worker: Pid, now: Instant) {
        if (self.0.get(&warden)).is_none_or(|(_, at)| now >= *at + MAX_AGE) {
            self.record(warden, count_of(worker), now);
        }
    }

    /// Takes a result of [`count_of`]. A worker may have overwritten its environment, so only
    /// another count replaces a known one.
    fn record(&mut self, warden: ClientId, count: Option<u32>, now: Instant) {
        if let Some(count) = count {
            let known = self.0.get(&warden).filter(|_| count == 0);
            let count = known.map_or(count, |it| it.0);
            self.0.insert(warden, (count, now));
        }
    }

    /// Takes any process of a job whose workers an earlier mosd may have placed.
    fn adopt(&mut self, warden: ClientId, count: impl FnOnce() -> Option<u32>, now: Instant) {
        if !self.0.contains_key(&warden) {
            self.record(warden, count().filter(|it| *it > 0), now);
        }
    }

    pub fn forget(&mut self, warden: ClientId) {
        self.0.remove(&warden);
    }

    /// `None` if no job has had workers.
    fn total(&self) -> Option<f64> {
        (self.0.values().map(|it| f64::from(it.0))).reduce(|a, b| a + b)
    }
}

/// 0 if the process has no count, and `None` if its environment cannot be read.
fn count_of(pid: Pid) -> Option<u32> {
    // Reading the memory of a process in state D could block.
    procfs::stat(pid.0).ok().filter(|it| it.state != b'D')?;
    let environment = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let value = environment.split(|it| *it == 0).find_map(|it| {
        it.strip_prefix(Worker::COUNT_VARIABLE.as_bytes())?
            .strip_prefix(b"=")
    });
    let count = value.and_then(|it| str::from_utf8(it).ok()?.parse().ok());
    (!environment.is_empty()).then_some(count.unwrap_or(0))
}

impl Scheduler {
    /// Reads the counts of the jobs that were running before a restart.
    pub(super) fn recover_pool_sizes(&mut self, clients: &Clients, now: Instant) {
        let local = self.workload.samples().filter(|(_, it)| it.home.is_none());
        let roots = clients.iter().filter_map(|(id, it)| Some((id, it.root()?)));
        for (warden, pid) in local.map(|(id, it)| (id, Pid(it.pid))).chain(roots) {
            self.pool_sizes.adopt(warden, || count_of(pid), now);
        }
    }

    /// The most CPUs that this node's processes weigh. Until the counts are known, each weighs 1.
    pub(super) fn weight_limit(&self) -> Option<f64> {
        match self.has_recovered() {
            true => self.pool_sizes.total(),
            false => Some(0.0),
        }
    }

    /// Replaces the demand of each process by its weight, and asks their homes as necessary.
    pub(super) fn weigh<'a>(
        &mut self,
        here: Ipv4Addr,
        processes: impl Iterator<Item = &'a mut Process>,
        now: Instant,
    ) {
        let (processes, cpus, time) =
            (Vec::from_iter(processes), self.meter.cpus(), self.time(now));
        for (home, used) in ThreadUse::by_home(processes.iter().map(|it| &**it), cpus) {
            if home == here {
                let limit = self.weight_limit();
                let part = self.balancer.on_threads(here, used, limit, time);
                self.balancer.weights.on_reply(here, part, time);
            } else if self.balancer.weights.begin_query(home, used, time) {
                self.actions
                    .push(Action::Note(home, PeerNote::Threads(used)));
            }
        }
        for process in processes {
            process.demand = self.balancer.weights.of(process, cpus, time);
            (self.workload).set_load(Pid::from_arg(process.id), process.demand.min(cpus));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_read_changes_nothing() {
        let (mut sizes, warden, now) = (PoolSizes::default(), ClientId(1), Instant::now());
        let totals = [None, Some(8), None, Some(0), Some(4)].map(|count| {
            sizes.record(warden, count, now);
            sizes.total()
        });
        assert_eq!(totals, [None, Some(8.0), Some(8.0), Some(8.0), Some(4.0)]);
    }

    #[test]
    fn after_a_restart_only_a_job_with_a_count_is_taken_for_a_pool() {
        let (mut sizes, warden, now) = (PoolSizes::default(), ClientId(1), Instant::now());
        let totals = [None, Some(0), Some(8), Some(4)].map(|count| {
            sizes.adopt(warden, || count, now);
            sizes.total()
        });
        assert_eq!(totals, [None, None, Some(8.0), Some(8.0)]);
    }
}
