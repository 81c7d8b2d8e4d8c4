//! Free CPUs and memory, from the nodes' load reports and the reservations of running jobs.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::Ipv4Addr;

use crate::wire::queue::ext::Terms;
use crate::wire::queue::{Allowed, Job, Millis, Reason};

/// How long load reports may lag behind the start or end of a job.
pub const REPORT_LAG: Millis = 10_000;
/// On a node that runs jobs, other load counts only when it has lasted this long.
const SUSTAINED: Millis = 3_000;
/// How long a new job is assumed not to have allocated its memory.
const ALLOCATION_TIME: Millis = 30_000;

/// Which jobs a node accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    OwnCluster,
    Partner,
    /// It takes no guests.
    HomeOnly,
}

/// Whose batch jobs a node accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchUsers {
    Nobody,
    AllButRoot,
    All,
}

/// A live node, as it last reported itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node {
    pub address: Ipv4Addr,
    pub access: Access,
    pub batch_users: BatchUsers,
    pub speed: u32,
    pub cpus: u16,
    /// CPUs in use by any process, queued or not. `None` if the node has no room for more.
    pub busy_cpus: Option<u16>,
    pub total_mb: u32,
    pub free_mb: u32,
}

/// Resources of one node. They are negative if it is overcommitted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Resources {
    pub cpus: i64,
    pub mb: i64,
    pub gpus: i64,
}

/// What a job needs besides CPUs. A job with GPUs uses one node.
#[derive(Clone, Copy)]
pub struct Demand {
    pub mb_per_cpu: i64,
    pub gpus: i64,
}

impl Demand {
    /// For a reservation of `cpus` CPUs, which may be fewer than the job has processes.
    pub fn of(job: &Job, terms: Terms, cpus: i64) -> Demand {
        let mb = i64::from(job.needs.memory_mb);
        let mb_per_cpu = match (terms.is_threaded, job.needs.single_node) {
            (true, _) => mb / cpus.max(1),
            (false, true) => mb * i64::from(job.needs.processes) / cpus.max(1),
            (false, false) => mb,
        };
        Demand {
            mb_per_cpu,
            gpus: terms.gpus.into(),
        }
    }
}

impl Resources {
    pub fn add(&mut self, cpus: i64, demand: Demand) {
        self.cpus += cpus;
        self.mb = self
            .mb
            .saturating_add(cpus.saturating_mul(demand.mb_per_cpu));
        self.gpus += demand.gpus;
    }

    pub fn subtract(&mut self, cpus: i64, demand: Demand) {
        self.add(
            -cpus,
            Demand {
                gpus: -demand.gpus,
                ..demand
            },
        );
    }

    pub fn min(self, other: Resources) -> Resources {
        Resources {
            cpus: self.cpus.min(other.cpus),
            mb: self.mb.min(other.mb),
            gpus: self.gpus.min(other.gpus),
        }
    }

    /// How many processes fit, given enough CPUs.
    fn memory_slots(self, demand: Demand) -> i64 {
        if self.gpus.max(0) < demand.gpus {
            return 0;
        }
        let slots = self.mb.max(0).checked_div(demand.mb_per_cpu);
        slots.unwrap_or(u16::MAX.into())
    }

    fn slots(self, demand: Demand) -> i64 {
        self.cpus.max(0).min(self.memory_slots(demand))
    }
}

/// Numbers of CPUs, by index of the node.
pub type Slots = Vec<(usize, i64)>;

/// The part of a running job's reservation that its nested jobs do not use.
pub struct Claim<'a> {
    pub job: &'a Job,
    pub demand: Demand,
    pub since: Millis,
    pub slots: Slots,
}

/// Separates the load of processes outside the queue from that of recent jobs.
#[derive(Default)]
struct LoadFilter {
    /// The most CPUs that were reserved within the report lag, and when.
    peak: (i64, Millis),
    /// The estimate, and when a report last supported it.
    other: (i64, Millis),
    rising_since: Option<Millis>,
}

impl LoadFilter {
    fn other_load(&mut self, busy: i64, reserved: i64, now: Millis) -> i64 {
        let has_expired = |(_, at): (i64, Millis)| now.abs_diff(at) > REPORT_LAG;
        if reserved >= self.peak.0 || has_expired(self.peak) {
            self.peak = (reserved, now);
        }
        let excess = (busy - self.peak.0).max(0);
        let is_rising = excess > self.other.0;
        self.rising_since = is_rising.then(|| self.rising_since.unwrap_or(now));
        let is_confirmed = match self.rising_since {
            Some(since) => self.peak.0 == 0 || now.abs_diff(since) >= SUSTAINED,
            // It also seems to fall when the report does not show a new job yet.
            None => excess == self.other.0 || has_expired(self.other),
        };
        if is_confirmed {
            self.other = (excess, now);
        }
        self.other.0 = self.other.0.min(busy);
        self.other.0
    }
}

/// What the running jobs have reserved on one node.
#[derive(Clone, Copy, Default)]
struct Reserved {
    all: Resources,
    unallocated: Resources,
}

/// The live nodes.
#[derive(Default)]
pub struct Capacity {
    /// Sorted by address.
    nodes: Vec<Node>,
    filters: HashMap<Ipv4Addr, LoadFilter>,
    gpus: HashMap<Ipv4Addr, u16>,
}

impl Capacity {
    pub fn set_nodes(&mut self, mut nodes: Vec<Node>) {
        nodes.sort_by_key(|node| node.address);
        self.nodes = nodes;
    }

    pub fn set_gpus(&mut self, gpus: HashMap<Ipv4Addr, u16>) {
        self.gpus = gpus;
    }

    fn gpus(&self, node: &Node) -> i64 {
        self.gpus.get(&node.address).copied().unwrap_or(0).into()
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub fn index(&self, address: Ipv4Addr) -> Option<usize> {
        let found = self.nodes.binary_search_by_key(&address, |it| it.address);
        found.ok()
    }

    /// The free resources of each node.
    pub fn free(&mut self, claims: &[Claim], now: Millis) -> Vec<Resources> {
        let mut reserved = vec![Reserved::default(); self.nodes.len()];
        for claim in claims {
            let age = now.abs_diff(claim.since);
            for &(node, cpus) in &claim.slots {
                reserved[node].all.add(cpus, claim.demand);
                if age < ALLOCATION_TIME {
                    reserved[node].unallocated.add(cpus, claim.demand);
                }
            }
        }
        let mut free = Vec::with_capacity(self.nodes.len());
        for (node, reserved) in self.nodes.iter().zip(&reserved) {
            let filter = self.filters.entry(node.address).or_default();
            let busy = node.busy_cpus.unwrap_or(0).min(node.cpus);
            let other = filter.other_load(busy.into(), reserved.all.cpus, now);
            let cpus = i64::from(node.cpus) - reserved.all.cpus - other;
            free.push(Resources {
                cpus: if node.busy_cpus.is_some() {
                    cpus
                } else {
                    cpus.min(0)
                },
                mb: (i64::from(node.total_mb) - reserved.all.mb)
                    .min(i64::from(node.free_mb) - reserved.unallocated.mb),
                gpus: self.gpus(node) - reserved.all.gpus,
            });
        }
        free
    }
}

/// Chooses nodes for one job.
pub struct Placer<'a> {
    job: &'a Job,
    nodes: &'a [Node],
    candidates: Vec<usize>,
    /// CPUs to reserve: one for each process, or all that the job could ever use.
    width: i64,
    demand: Demand,
}

impl<'a> Placer<'a> {
    /// Fails if the job could not run even on idle nodes.
    pub fn new(
        job: &'a Job,
        terms: Terms,
        capacity: &'a Capacity,
        is_declined: impl Fn(Ipv4Addr) -> bool,
    ) -> Result<Placer<'a>, Reason> {
        let nodes = capacity.nodes();
        let usable = |node: &Node| {
            is_allowed(job, node)
                && !is_declined(node.address)
                && capacity.gpus(node) >= terms.gpus.into()
                && (!terms.is_threaded || node.cpus >= job.needs.processes)
        };
        let candidates = (0..nodes.len()).filter(|at| usable(&nodes[*at])).collect();
        let needs = &job.needs;
        let width = needs.processes.max(1).into();
        let mut placer = Placer {
            job,
            nodes,
            candidates,
            width,
            demand: Demand::of(job, terms, width),
        };
        let idle = |at: usize| Resources {
            cpus: nodes[at].cpus.max(1).into(),
            mb: nodes[at].total_mb.into(),
            gpus: capacity.gpus(&nodes[at]),
        };
        if placer.candidates.is_empty() {
            return Err(Reason::NoNode);
        }
        if !placer.has_memory(idle) {
            return Err(Reason::TooLarge);
        }
        placer.width = width.min(placer.total(|at| idle(at).slots(placer.demand)));
        placer.demand = Demand::of(job, terms, placer.width);
        Ok(placer)
    }

    pub fn demand(&self) -> Demand {
        self.demand
    }

    pub fn may_use(&self, node: usize) -> bool {
        self.candidates.binary_search(&node).is_ok()
    }

    pub fn has_gpus(&self, free: &[Resources]) -> bool {
        self.candidates
            .iter()
            .any(|at| free[*at].gpus.max(0) >= self.demand.gpus)
    }

    fn total(&self, slots: impl Fn(usize) -> i64) -> i64 {
        let each = self.candidates.iter().map(|at| slots(*at));
        match self.job.needs.single_node {
            true => each.max().unwrap_or(0),
            false => each.sum(),
        }
    }

    pub fn has_memory(&self, free: impl Fn(usize) -> Resources) -> bool {
        self.total(|at| free(at).memory_slots(self.demand)) >= self.width
    }

    pub fn has_cpus(&self, free: &[Resources]) -> bool {
        self.total(|at| free[at].cpus.max(0)) >= self.width
    }

    /// Whether some node reports an idle CPU and enough memory for one process, reserved or not.
    pub fn has_idle_node(&self) -> bool {
        self.candidates
            .iter()
            .map(|at| &self.nodes[*at])
            .any(|node| {
                node.busy_cpus.is_some_and(|busy| busy < node.cpus)
                    && node.free_mb >= self.job.needs.memory_mb
            })
    }

    /// Places the job within the free resources, if it fits.
    pub fn fit(&self, free: impl Fn(usize) -> Resources) -> Option<Slots> {
        let slots = |at: usize| free(at).slots(self.demand).min(self.width);
        if self.total(slots) < self.width {
            return None;
        }
        let mut order = self.candidates.clone();
        order.retain(|at| slots(*at) > 0);
        order.sort_by_key(|at| (Reverse(slots(*at)), self.preference(*at)));
        let mut missing = self.width;
        let take = |at: usize| {
            let taken = slots(at).min(missing);
            missing -= taken;
            (taken > 0).then_some((at, taken))
        };
        Some(order.into_iter().map_while(take).collect())
    }

    /// Places the job even if it does not fit: where memory is free, and then by load.
    pub fn force(&self, free: &[Resources]) -> Slots {
        if let Some(slots) = self.fit(|at| free[at]) {
            return slots;
        }
        let needs = &self.job.needs;
        let step = if needs.single_node { self.width } else { 1 };
        let (mut free, mut slots) = (free.to_vec(), Slots::new());
        for _ in 0..self.width / step {
            let cost = |at: &usize| {
                let lacks_memory = free[*at].memory_slots(self.demand) < step;
                let lacks_gpus = free[*at].gpus.max(0) < self.demand.gpus;
                (
                    lacks_gpus,
                    lacks_memory,
                    Reverse(free[*at].cpus),
                    self.preference(*at),
                )
            };
            let Some(best) = self.candidates.iter().copied().min_by_key(cost) else {
                break;
            };
            free[best].subtract(step, self.demand);
            match slots.iter_mut().find(|(at, _)| *at == best) {
                Some((_, cpus)) => *cpus += step,
                None => slots.push((best, step)),
            }
        }
        slots
    }

    /// Lower is better: the own cluster, then fast nodes, then the job's home.
    fn preference(&self, at: usize) -> impl Ord + use<> {
        let node = &self.nodes[at];
        let is_remote = node.address != self.job.home;
        (
            node.access == Access::Partner,
            Reverse(node.speed),
            is_remote,
        )
    }
}

fn is_allowed(job: &Job, node: &Node) -> bool {
    let is_home = node.address == job.home;
    let is_wanted = match &job.needs.allowed {
        Allowed::Anywhere => true,
        Allowed::BatchNodesOf(nodes) if !nodes.contains(&node.address) => false,
        Allowed::BatchNodes | Allowed::BatchNodesOf(_) => match node.batch_users {
            _ if node.access != Access::OwnCluster => false,
            BatchUsers::Nobody => false,
            BatchUsers::AllButRoot => job.uid != 0,
            BatchUsers::All => true,
        },
        Allowed::Home => is_home,
        Allowed::Nodes(nodes) => nodes.contains(&node.address),
    };
    is_wanted && (is_home || node.access != Access::HomeOnly)
}
