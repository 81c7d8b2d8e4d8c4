//! Spreads the workers of pools evenly, as they start.
//!
//! Load reports cannot do that: they lag, and do not show a worker that is migrating or waits for its
//! first task. A node's workers are counted here instead, so no reservation is needed.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::Ipv4Addr;

use super::headroom::{self, Headroom};
use super::model::{MEMORY_RESERVE, Process, Site};
use crate::gossip::Time;

/// How long load reports may miss a change.
const REPORT_DELAY: Time = 5000;
/// How long one estimate of a node's other load is used.
const BASELINE_AGE: Time = 10_000;
/// Nodes whose times differ by a smaller factor are equal, so that jitter does not skew a pool.
const EQUAL: f64 = 1.05;

struct Worker {
    node: Ipv4Addr,
    needs_mb: f64,
    /// Its size when it was placed, and what it has added since, if it is at home.
    initial_mb: f64,
    grown_mb: f64,
    /// Until then, its node's report may lack it.
    unreported_until: Time,
    has_left: bool,
    /// It uses no CPU, like those that an earlier pool keeps for later.
    is_idle: bool,
    /// It was placed at home, and has migrated since.
    is_absent: bool,
}

/// A node without the workers that were placed on it.
#[derive(Clone, Copy)]
struct Baseline {
    running: f64,
    room_mb: f64,
    until: Time,
}

#[derive(Clone, Copy, Default)]
struct Usage {
    count: f64,
    /// The same including idle workers.
    present: f64,
    largest_mb: f64,
    needs_mb: f64,
    /// That of the newest worker.
    unreported_until: Time,
}

/// A node that could take one more worker.
struct Choice<Rank> {
    node: Ipv4Addr,
    seconds: f64,
    has_idle_cpu: bool,
    /// Decides between nodes that are about equally fast. Greater is better.
    rank: Rank,
}

#[derive(Default)]
pub(crate) struct Pools {
    workers: HashMap<u64, Worker>,
    /// The nodes of exited workers, and until when reports may include those.
    exited: Vec<(Ipv4Addr, Time)>,
    baselines: HashMap<Ipv4Addr, Baseline>,
    /// The room that each node had before its workers came, in MB.
    capacities: HashMap<Ipv4Addr, f64>,
}

impl Pools {
    /// The one of `sites` that has `needs_mb` to spare and takes the fewest `seconds` beside the
    /// earlier workers. Idle CPUs at `home` come first, and no server gets more workers than CPUs while
    /// another has an idle one.
    pub(super) fn choose(
        &mut self,
        sites: &[Site],
        (home, seconds): (Ipv4Addr, impl Fn(&Site) -> f64),
        needs_mb: f64,
        now: Time,
    ) -> Option<Ipv4Addr> {
        self.baselines.retain(|_, it| now < it.until);
        self.exited.retain(|(_, until)| now < *until);
        let usage = self.usage(|_| true);
        let eligible = self.eligible(sites, home, &usage);
        let rate = |(site, is_eligible): (&Site, bool)| {
            let used = usage.get(&site.node).copied().unwrap_or_default();
            let baseline = self.baseline(site, used, now);
            let running = baseline.running + used.count + 1.0;
            let has_memory = match needs_mb > 0.0 {
                true => used.needs_mb + needs_mb <= baseline.room_mb,
                false => is_eligible,
            };
            let seconds = seconds(&Site {
                running: running - 1.0,
                ..*site
            });
            let is_home = site.node == home;
            let rank = (
                is_home && running <= site.cpus,
                site.cpus / running,
                is_home,
                // The workers of an earlier pool may be idle.
                Reverse(used.present / site.cpus),
                Reverse(used.unreported_until),
            );
            (has_memory && running <= site.most).then_some(Choice {
                node: site.node,
                seconds,
                has_idle_cpu: running <= site.cpus,
                rank,
            })
        };
        let mut rated = Vec::from_iter(sites.iter().zip(eligible).filter_map(rate));
        if rated.iter().any(|it| it.node != home && it.has_idle_cpu) {
            rated.retain(|it| it.node == home || it.has_idle_cpu);
        }
        let least_s = rated.iter().map(|it| it.seconds).reduce(f64::min)?;
        let best = rated
            .into_iter()
            .filter(|it| it.node == home && it.has_idle_cpu || it.seconds <= least_s * EQUAL)
            .reduce(|a, b| if b.rank > a.rank { b } else { a });
        best.map(|it| it.node)
    }

    /// Which of `sites` have the memory for a worker of unknown size.
    fn eligible(
        &mut self,
        sites: &[Site],
        home: Ipv4Addr,
        usage: &HashMap<Ipv4Addr, Usage>,
    ) -> Vec<bool> {
        self.capacities.retain(|node, _| {
            usage.contains_key(node) || self.exited.iter().any(|it| it.0 == *node)
        });
        let describe = |site: &Site| {
            let used = usage.get(&site.node).copied().unwrap_or_default();
            let capacity = self.capacities.entry(site.node).or_default();
            *capacity = capacity.max(site.room());
            Headroom {
                is_home: site.node == home,
                cpus: site.cpus,
                capacity: capacity.min(site.mem_total * (1.0 - MEMORY_RESERVE)),
                workers: used.present,
                largest: used.largest_mb,
            }
        };
        headroom::eligible(&Vec::from_iter(sites.iter().map(describe)))
    }

    /// Whether a node reports a load that no worker explains.
    pub(crate) fn doubts(&self, site: &Site) -> bool {
        site.cluster == 0
            && site.busy_cpus() > 0.0
            && !self.workers.values().any(|it| it.node == site.node)
    }

    pub(super) fn count_at(&self, node: Ipv4Addr) -> f64 {
        let active = self.workers.values().filter(|it| !it.is_idle);
        active.filter(|it| it.node == node).count() as f64
    }

    pub(super) fn count_remote(&self, home: Ipv4Addr) -> f64 {
        self.workers.values().filter(|it| it.node != home).count() as f64
    }

    /// For a worker that [`Pools::choose`] has found no memory for.
    pub(super) fn roomiest(&self, sites: &[Site], needs_mb: f64) -> Option<Ipv4Addr> {
        let usage = self.usage(|_| true);
        let spare = |site: &Site| {
            let needed = usage.get(&site.node).map_or(0.0, |it| it.needs_mb);
            self.baselines.get(&site.node).map_or(0.0, |it| it.room_mb) / (needed + needs_mb)
        };
        sites
            .iter()
            .max_by(|a, b| spare(a).total_cmp(&spare(b)))
            .map(|it| it.node)
    }

    fn usage(&self, counts: impl Fn(&Worker) -> bool) -> HashMap<Ipv4Addr, Usage> {
        let mut nodes = HashMap::<_, Usage>::new();
        for worker in self.workers.values().filter(|it| counts(it)) {
            let usage = nodes.entry(worker.node).or_default();
            usage.count += f64::from(!worker.is_idle);
            usage.present += f64::from(!worker.is_absent);
            usage.largest_mb = usage.largest_mb.max(worker.grown_mb);
            usage.needs_mb += worker.needs_mb;
            usage.unreported_until = usage.unreported_until.max(worker.unreported_until);
        }
        nodes
    }

    fn baseline(&mut self, site: &Site, used: Usage, now: Time) -> Baseline {
        let running = site.busy_cpus();
        let baseline = self.baselines.entry(site.node).or_insert_with(|| {
            let exited = self.exited.iter().filter(|it| it.0 == site.node).count();
            let usable_mb = site.mem_total * (1.0 - MEMORY_RESERVE);
            Baseline {
                running: (running - used.count - exited as f64).max(0.0),
                room_mb: (site.room() + used.needs_mb).min(usable_mb),
                until: now + BASELINE_AGE,
            }
        });
        baseline.running = baseline.running.min(running);
        baseline.room_mb = baseline.room_mb.max(site.room());
        *baseline
    }

    pub(super) fn add(&mut self, process: &Process, node: Ipv4Addr, now: Time) {
        let unreported_until = now + REPORT_DELAY;
        self.workers.insert(
            process.id,
            Worker {
                node,
                needs_mb: process.needs,
                initial_mb: process.memory,
                grown_mb: 0.0,
                unreported_until,
                has_left: false,
                is_idle: false,
                is_absent: false,
            },
        );
    }

    /// Call when a process exits, or is about to be placed again.
    pub(crate) fn remove(&mut self, id: u64, now: Time) {
        if let Some(worker) = self.workers.remove(&id) {
            self.exited.push((worker.node, now + REPORT_DELAY));
        }
    }

    /// Takes the processes that are on this node, `home`, and the reports of the others.
    pub(super) fn update(&mut self, local: &[Process], home: Ipv4Addr, others: &[Site], now: Time) {
        if self.workers.is_empty() {
            return;
        }
        let local: HashMap<u64, &Process> = local.iter().map(|it| (it.id, it)).collect();
        // A pool hands out no task until all its workers exist.
        let is_starting = self.are_leaving(home, now);
        // The load of each node that its newest workers do not account for.
        let unreported = self.usage(|it| now < it.unreported_until);
        let mut busy = HashMap::<_, _>::from_iter(others.iter().map(|it| {
            let newest = unreported.get(&it.node).map_or(0.0, |it| it.count);
            (it.node, it.busy_cpus() - newest)
        }));
        for (id, worker) in &mut self.workers {
            let is_reported = now >= worker.unreported_until;
            worker.grown_mb = local
                .get(id)
                .map_or(0.0, |it| it.memory - worker.initial_mb);
            worker.is_absent = is_reported && worker.node == home && !local.contains_key(id);
            match local.get(id) {
                None if worker.node == home => worker.is_idle = is_reported,
                None => {
                    worker.has_left = true;
                    if let Some(left) = busy.get_mut(&worker.node).filter(|_| is_reported) {
                        worker.is_idle = *left < 1.0 && (worker.is_idle || !is_starting);
                        *left -= 1.0;
                    }
                }
                Some(it) if worker.node != home && !worker.has_left && !it.movable => {
                    worker.unreported_until = now + REPORT_DELAY;
                }
                Some(it) if is_reported && !is_starting => {
                    (worker.node, worker.is_idle) = (home, it.demand < 1.0 - Site::BUSY)
                }
                Some(_) => {}
            }
        }
    }

    /// Whether `id` was placed at `home` so recently that its siblings' departures distort the load.
    pub(super) fn is_settling(&self, id: u64, home: Ipv4Addr, now: Time) -> bool {
        self.workers
            .get(&id)
            .is_some_and(|it| now < it.unreported_until)
            && self.are_leaving(home, now)
    }

    pub(crate) fn are_leaving(&self, home: Ipv4Addr, now: Time) -> bool {
        self.workers
            .values()
            .any(|it| it.node != home && now < it.unreported_until)
    }

    /// Adds the workers that the reports of other nodes may lack.
    pub(crate) fn correct(&self, sites: &mut [Site], now: Time) {
        let unreported = self.usage(|it| now < it.unreported_until);
        for site in sites {
            let count = unreported.get(&site.node).map_or(0.0, |it| it.count);
            site.running = site.running.max(count);
        }
    }
}
