//! How many CPUs a process with several threads counts as.
//!
//! Threads that spin at a barrier look busy, so N workers with a thread for each CPU would pass for
//! N times as many CPUs. The jobs of a home that have workers therefore weigh at most their counts of
//! CPUs. Only home knows those, so a server with such guests asks it which part of their threads counts.

use std::collections::HashMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::model::Process;
use crate::gossip::Time;

const QUERY_INTERVAL: Time = 3000;
/// How long a query or a reply is valid. One of either may be lost.
const MAX_AGE: Time = 8000;

/// What the processes of one home want on one node, in hundredths of a CPU.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ThreadUse {
    /// Up to one CPU for each, and beyond that.
    first: u32,
    further: u32,
}

impl ThreadUse {
    pub(crate) fn by_home<'a>(
        processes: impl Iterator<Item = &'a Process>,
        cpus: f64,
    ) -> HashMap<Ipv4Addr, ThreadUse> {
        let mut homes = HashMap::<_, ThreadUse>::new();
        for process in processes {
            let all = (process.demand.min(cpus) * 100.0) as u32;
            let used = homes.entry(process.home).or_default();
            used.first += all.min(100);
            used.further += all.saturating_sub(100);
        }
        homes
    }
}

#[derive(Default)]
pub(crate) struct Weights {
    /// As a home: the last query of each node, and until when it is valid.
    queries: HashMap<Ipv4Addr, (ThreadUse, Time)>,
    /// As a server: the same for the reply of each home, and when to ask it next.
    parts: HashMap<Ipv4Addr, (f64, Time)>,
    next_query: HashMap<Ipv4Addr, Time>,
}

impl Weights {
    /// Whether to send `used` to `home` now. Guests that have one busy thread each cause no traffic.
    pub(crate) fn begin_query(&mut self, home: Ipv4Addr, used: ThreadUse, now: Time) -> bool {
        self.next_query.retain(|_, at| now < *at);
        let is_due = used.further > 0 && !self.next_query.contains_key(&home);
        self.next_query
            .extend(is_due.then_some((home, now + QUERY_INTERVAL)));
        is_due
    }

    /// Returns the part that counts. `limit` is the sum of the jobs' counts, and `workers` has the
    /// number of active workers on each node, which stands for a node that does not ask.
    pub(super) fn on_query(
        &mut self,
        (node, used): (Ipv4Addr, ThreadUse),
        limit: Option<f64>,
        workers: impl Iterator<Item = (Ipv4Addr, f64)>,
        now: Time,
    ) -> f64 {
        self.queries.retain(|_, (_, until)| now < *until);
        self.queries.insert(node, (used, now + MAX_AGE));
        let sum = |part: fn(&ThreadUse) -> u32| {
            let parts = self.queries.values().map(|it| f64::from(part(&it.0)));
            parts.sum::<f64>() / 100.0
        };
        let further = sum(|it| it.further);
        let Some(limit) = limit.filter(|_| further > 0.0) else {
            return 1.0;
        };
        let silent = workers.filter(|it| !self.queries.contains_key(&it.0));
        let first = sum(|it| it.first) + silent.map(|it| it.1).sum::<f64>();
        ((limit - first) / further).clamp(0.0, 1.0)
    }

    pub(crate) fn on_reply(&mut self, home: Ipv4Addr, part: f64, now: Time) {
        self.parts.retain(|_, (_, until)| now < *until);
        self.parts.insert(home, (part, now + MAX_AGE));
    }

    /// The weight of a process on a node with `cpus`. Without word from its home, it is at most 1.
    pub(crate) fn of(&self, process: &Process, cpus: f64, now: Time) -> f64 {
        let part = self.parts.get(&process.home).filter(|it| now < it.1);
        match part.map_or(0.0, |it| it.0) {
            part if part >= 1.0 || process.demand <= 1.0 => process.demand,
            part => 1.0 + part * (process.demand.min(cpus) - 1.0),
        }
    }
}
