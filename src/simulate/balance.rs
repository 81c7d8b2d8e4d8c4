//! Policies compared on one workload.

use super::cluster::{Cluster, Policy};
use super::ideal;
use super::workload::Workload;

/// What came of a policy.
#[derive(Clone, Debug)]
pub struct Result {
    pub name: &'static str,
    /// Seconds from the first arrival to the last end.
    pub makespan: f64,
    /// How much longer programs took, on the average, than each alone on the fastest processor.
    pub slowdown: f64,
    pub moves: usize,
    pub refusals: usize,
    pub restarts: usize,
}

/// The policies in the order of the table; the last is the bound.
pub const POLICIES: [(&str, Option<Policy>); 7] = [
    ("at home", Some(Policy::Home)),
    ("round robin", Some(Policy::RoundRobin)),
    ("placed", Some(Policy::Placed)),
    ("started", Some(Policy::Started)),
    ("moved only", Some(Policy::Moved)),
    ("mos", Some(Policy::Balanced)),
    ("bound", None),
];

/// Runs all policies.
pub fn compare(workload: &Workload, seed: u64) -> Vec<Result> {
    POLICIES
        .iter()
        .map(|(name, policy)| simulate(workload, name, *policy, seed))
        .collect()
}

/// Runs one policy; without one, the bound.
pub fn simulate(
    workload: &Workload,
    name: &'static str,
    policy: Option<Policy>,
    seed: u64,
) -> Result {
    let Some(policy) = policy else {
        return result(workload, name, &ideal::ends(workload));
    };
    let mut cluster = Cluster::new(workload, policy, seed);
    cluster.run();
    Result {
        moves: cluster.moves,
        refusals: cluster.refusals,
        restarts: cluster.restarts,
        ..result(workload, name, &cluster.ends)
    }
}

fn result(workload: &Workload, name: &'static str, ends: &[f64]) -> Result {
    let fastest = workload
        .nodes
        .iter()
        .map(|node| node.speed)
        .fold(0.0, f64::max);
    let first = workload.jobs.first().map_or(0.0, |job| job.arrival);
    let slowdowns = workload
        .jobs
        .iter()
        .zip(ends)
        .map(|(job, end)| (end - job.arrival) * fastest / job.work);
    Result {
        name,
        makespan: ends.iter().copied().fold(0.0, f64::max) - first,
        slowdown: slowdowns.sum::<f64>() / workload.jobs.len().max(1) as f64,
        moves: 0,
        refusals: 0,
        restarts: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulate::workload::standard;

    #[test]
    fn a_flood_of_commands_is_spread_evenly() {
        let workload = standard("flood", 2).unwrap();
        let [mos, bound] =
            [Some(Policy::Started), None].map(|policy| simulate(&workload, "", policy, 2).makespan);
        assert!(mos <= 1.2 * bound, "{mos}, the bound is {bound}");
    }
}
