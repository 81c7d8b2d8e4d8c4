//! Weighs the processes that want several CPUs; see `balance::weights`.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::{Action, PeerNote, Scheduler};
use crate::balance::{Process, ThreadUse};
use crate::node::clients::ClientId;
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::wire::hints::Worker;

/// A job may contain a `mosrun --workers` with another count.
const MAX_AGE: Duration = Duration::from_secs(10);

/// For each job that has had workers, its count of CPUs or else 0, and when that was read.
#[derive(Default)]
pub struct PoolSizes(HashMap<ClientId, (u32, Instant)>);

impl PoolSizes {
    pub fn on_worker(&mut self, warden: ClientId, worker: Pid, now: Instant) {
        if (self.0.get(&warden)).is_none_or(|(_, at)| now >= *at + MAX_AGE) {
            self.0.insert(warden, (count_of(worker).unwrap_or(0), now));
        }
    }

    pub fn forget(&mut self, warden: ClientId) {
        self.0.remove(&warden);
    }

    /// `None` if no job has had workers.
    pub fn total(&self) -> Option<f64> {
        (self.0.values().map(|it| f64::from(it.0))).reduce(|a, b| a + b)
    }
}

fn count_of(worker: Pid) -> Option<u32> {
    // Reading the memory of a process in state D could block.
    procfs::stat(worker.0).ok().filter(|it| it.state != b'D')?;
    let environment = std::fs::read(format!("/proc/{worker}/environ")).ok()?;
    let value = environment.split(|it| *it == 0).find_map(|it| {
        it.strip_prefix(Worker::COUNT_VARIABLE.as_bytes())?
            .strip_prefix(b"=")
    });
    str::from_utf8(value?).ok()?.parse().ok()
}

impl Scheduler {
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
                let part = (self.balancer).on_threads(here, used, self.pool_sizes.total(), time);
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
