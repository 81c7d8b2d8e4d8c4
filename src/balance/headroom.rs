//! Which nodes have the memory for a worker whose size is not declared. A pure function.
//!
//! A worker is assumed to need what a typical CPU of the cluster has, since the user has chosen the
//! cluster for the job. A wrong guess costs only time: the balancer later goes by real sizes.

use crate::wire::hints::Worker;

/// The part of the typical memory per CPU that a worker must find at home, which also holds the
/// parent and the deputies, and on a server.
const HOME_PART: f64 = 0.8;
const SERVER_PART: f64 = 0.4;

/// A node. Amounts are in megabytes.
#[derive(Clone, Copy)]
pub(super) struct Headroom {
    pub is_home: bool,
    pub cpus: f64,
    /// Its free memory without any workers.
    pub capacity: f64,
    /// Idle ones count too.
    pub workers: f64,
    /// The most that one of them is known to have allocated.
    pub largest: f64,
}

impl Headroom {
    /// What each worker would have if one more came, or 0 if that is known to be too little.
    fn share(&self) -> f64 {
        Some(self.capacity / (self.workers + 1.0))
            .filter(|it| *it >= self.largest)
            .unwrap_or(0.0)
    }
}

/// Whether each node may take one more worker. At least one may.
pub(super) fn eligible(nodes: &[Headroom]) -> Vec<bool> {
    let (typical, best) = (
        median_per_cpu(nodes),
        nodes.iter().map(Headroom::share).fold(0.0, f64::max),
    );
    let is_eligible = |node: &Headroom| {
        let part = if node.is_home { HOME_PART } else { SERVER_PART };
        node.share() >= (part * typical).min(Worker::ASSUMED_MB.into()).min(best)
    };
    nodes.iter().map(is_eligible).collect()
}

fn median_per_cpu(nodes: &[Headroom]) -> f64 {
    let mut all = Vec::from_iter(nodes.iter().map(|it| (it.capacity / it.cpus, it.cpus)));
    all.sort_by(|a, b| b.0.total_cmp(&a.0));
    let mut left = all.iter().map(|it| it.1).sum::<f64>() / 2.0;
    let median = all.iter().find(|it| {
        left -= it.1;
        left <= 0.0
    });
    median.map_or(0.0, |it| it.0)
}
