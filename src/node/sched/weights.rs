//! Weighs the processes that want several CPUs; see `balance::weights`.

use std::time::Instant;

use super::{Action, Context, PeerNote, Scheduler};
use crate::balance::{Process, ThreadUse};
use crate::node::clients::Clients;
use crate::sys::ids::Pid;

impl Scheduler {
    /// The most CPUs that this node's processes weigh, or `None` if no job has had workers. Until
    /// all wardens have registered, each weighs 1.
    pub(super) fn weight_limit(&self, clients: &Clients) -> Option<f64> {
        let counts = clients.iter().filter_map(|(_, it)| it.workers());
        match self.has_recovered() {
            true => counts.map(f64::from).reduce(|a, b| a + b),
            false => Some(0.0),
        }
    }

    /// Replaces the demand of each process by its weight, and asks their homes as necessary.
    pub(super) fn weigh<'a>(
        &mut self,
        cx: Context,
        processes: impl Iterator<Item = &'a mut Process>,
        now: Instant,
    ) {
        let here = cx.cluster.address();
        let (processes, cpus, time) =
            (Vec::from_iter(processes), self.meter.cpus(), self.time(now));
        for (home, used) in ThreadUse::by_home(processes.iter().map(|it| &**it), cpus) {
            if home == here {
                let limit = self.weight_limit(cx.clients);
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
