//! Decides when jobs are submitted and cancelled, and when nodes leave. No I/O.
//!
//! Times are seconds since any fixed moment.

pub mod calls;
pub mod jobs;
mod packing;

use std::collections::{BTreeMap, VecDeque};

use super::messages::{Cause, IDLE_LOAD};
use packing::Packer;
pub use packing::Packing;

/// What a drain needs besides the transfer of memory.
const MARGIN_S: f64 = 15.0;
/// Demand counts once it has lasted this long, since a migrating process appears on two nodes.
const RISE_S: f64 = 5.0;
/// It then counts for this long.
const FALL_S: f64 = 30.0;
/// A successor is submitted earlier than its expected wait by this time, or this part of an
/// allocation's. That costs nothing, because its predecessor leaves when it starts.
const LEAD_S: f64 = 20.0;
const LEAD_PART: f64 = 0.05;
/// No job is submitted for less time than this.
const USEFUL_S: f64 = 2.0 * MARGIN_S;
/// A job is replaced when it has been suspended for this long. Gang scheduling resumes it sooner.
const ABSENT_S: f64 = 60.0;
const FIRST_BACKOFF_S: f64 = 5.0;
const MAX_DOUBLINGS: u32 = 6;
/// Consecutive failures that end the submissions: before any node has joined, and afterwards.
const MAX_FAILURES: [u32; 2] = [2, 8];

#[derive(Clone, Copy)]
pub struct Limits {
    /// 0 if no jobs are submitted.
    pub jobs: usize,
    pub cpu_seconds: f64,
    pub idle_s: f64,
}

#[derive(Clone, Copy)]
pub struct Deadline {
    pub started_s: f64,
    /// Infinite without a time limit.
    pub ends_s: f64,
    pub transfer_s: f64,
}

/// A node that has passed its tests.
#[derive(Clone, Copy)]
pub struct Node {
    pub id: u64,
    pub cpus: f64,
    /// The CPUs that its processes use or wait for.
    pub load: f64,
    pub deadline: Deadline,
    /// The time from its submission until it could be used. `None` if the user has started it.
    pub wait_s: Option<f64>,
    pub is_leaving: bool,
    /// For how long it has been silent, if its job is suspended.
    pub suspended_s: Option<f64>,
}

pub struct View<'a> {
    pub now: f64,
    /// The processes at home that compute or are frozen. Infinite until the first node has joined.
    pub demand_at_home: f64,
    /// Submitted jobs that are not among `nodes` yet.
    pub pending: usize,
    pub nodes: &'a [Node],
}

#[derive(Debug, Default, PartialEq)]
pub struct Decision {
    pub submissions: usize,
    pub cancels_pending: bool,
    /// An order with [`Cause::Idle`] is repeated for as long as it holds. The others are final.
    pub drains: Vec<(u64, Cause)>,
    /// Repeated for as long as it holds.
    pub packing: Packing,
}

/// Consecutive setbacks, after each of which the next submission waits twice as long.
#[derive(Default)]
struct Backoff {
    count: u32,
    retry_at: f64,
}

impl Backoff {
    fn on_setback(&mut self, now: f64) {
        // Jobs that were submitted together fail together.
        if now >= self.retry_at {
            self.retry_at = now + FIRST_BACKOFF_S * f64::from(1 << self.count.min(MAX_DOUBLINGS));
            self.count += 1;
        }
    }
}

/// Why no more jobs are submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Halt {
    Failures,
    CpuHours,
}

pub struct Policy {
    limits: Limits,
    now: f64,
    /// Each known node, and when it was last busy.
    busy_at: BTreeMap<u64, f64>,
    /// The recent demand, and the same without its brief rises.
    samples: VecDeque<(f64, f64, f64)>,
    work_at: f64,
    /// The CPUs and the duration of the latest allocation.
    size: Option<(f64, f64)>,
    expected_wait_s: f64,
    used_cpu_s: f64,
    failures: Backoff,
    delays: Backoff,
    halt: Option<Halt>,
    packer: Packer,
}

impl Node {
    fn is_absent(&self) -> bool {
        self.suspended_s.is_some_and(|it| it >= ABSENT_S)
    }
}

impl Deadline {
    /// A node that drained sooner would only receive and send.
    fn earliest_drain(&self) -> f64 {
        self.started_s + (self.ends_s - self.started_s) / 4.0
    }

    /// Whether a drain from then on may take too long.
    pub fn is_too_near(&self) -> bool {
        self.ends_s - self.transfer_s < self.earliest_drain()
    }
}

/// When each node must begin to drain. All share the link to node 1, so they take turns.
pub fn drain_times(deadlines: &[Deadline]) -> Vec<f64> {
    let mut order = Vec::from_iter(0..deadlines.len());
    order.sort_by(|a, b| deadlines[*b].ends_s.total_cmp(&deadlines[*a].ends_s));
    let (mut times, mut next) = (vec![0.0; order.len()], f64::INFINITY);
    for at in order {
        let it = &deadlines[at];
        next = next.min(it.ends_s - MARGIN_S) - it.transfer_s;
        times[at] = next.max(it.earliest_drain());
    }
    times
}

impl Policy {
    pub fn new(limits: Limits) -> Policy {
        Policy {
            limits,
            now: 0.0,
            busy_at: BTreeMap::new(),
            samples: VecDeque::new(),
            work_at: 0.0,
            size: None,
            expected_wait_s: 0.0,
            used_cpu_s: 0.0,
            failures: Backoff::default(),
            delays: Backoff::default(),
            halt: None,
            packer: Packer::default(),
        }
    }

    pub fn halt(&self) -> Option<Halt> {
        self.halt
    }

    pub fn used_cpu_hours(&self) -> f64 {
        self.used_cpu_s / 3600.0
    }

    /// Whether any process has computed or waited lately.
    pub fn has_work(&self) -> bool {
        self.demand() >= IDLE_LOAD
    }

    /// Ends the submissions, because more would fail in the same way.
    pub fn give_up(&mut self) {
        self.halt.get_or_insert(Halt::Failures);
    }

    /// Takes the submissions up again after failures.
    pub fn resume(&mut self) {
        self.halt.take_if(|it| *it == Halt::Failures);
        self.failures = Backoff::default();
    }

    /// A job has ended without becoming a node.
    pub fn on_failure(&mut self, now: f64) {
        self.failures.on_setback(now);
        if self.failures.count >= MAX_FAILURES[usize::from(self.size.is_some())] {
            self.give_up();
        }
    }

    /// Slurm has not provided a job. That never ends the submissions, since an outage may last for days.
    pub fn on_delay(&mut self, now: f64) {
        self.delays.on_setback(now);
    }

    pub fn decide(&mut self, view: &View) -> Decision {
        let arrivals = self.observe(view);
        let deadlines = Vec::from_iter(view.nodes.iter().map(|it| it.deadline));
        let mut decision = Decision::default();
        // The submitted nodes that stay for now, with the times of their drains.
        let (mut own, mut others) = (Vec::new(), Vec::new());
        for (node, drain_at) in view.nodes.iter().zip(drain_times(&deadlines)) {
            if node.is_leaving || node.is_absent() {
            } else if view.now >= drain_at {
                decision.drains.push((node.id, Cause::TimeLimit));
            } else if node.wait_s.is_none() {
                others.push((node, drain_at));
            } else if self.halt == Some(Halt::CpuHours) {
                decision.drains.push((node.id, Cause::CpuHours));
            } else {
                own.push((node, drain_at));
            }
        }
        own.sort_by(|a, b| a.1.total_cmp(&b.1));
        let wanted = self.wanted(others.iter().map(|it| it.0.cpus).sum());
        let surplus = own.len().saturating_sub(wanted.max(1)).min(arrivals);
        let expiring = own
            .iter()
            .take(surplus)
            .take_while(|it| self.is_expiring(it));
        let replaced = (expiring.count()).max(own.len().saturating_sub(self.limits.jobs));
        let replaced = own.drain(..replaced).map(|it| (it.0.id, Cause::Replaced));
        decision.drains.extend(replaced);
        decision.packing = (self.packer).decide(&[&own[..], &others].concat(), wanted, view.now);

        let is_idle = |it: &&(&Node, f64)| view.now - self.busy_at[&it.0.id] >= self.limits.idle_s;
        let idle = (own.iter().filter(is_idle)).take(own.len().saturating_sub(wanted));
        decision
            .drains
            .extend(idle.map(|it| (it.0.id, Cause::Idle)));

        let lasting = own.iter().filter(|it| !self.is_expiring(it)).count();
        if self.halt.is_none() && view.now >= self.failures.retry_at.max(self.delays.retry_at) {
            let missing = wanted.saturating_sub(lasting + view.pending);
            // A suspended job takes the place of a successor.
            let absent = view.nodes.iter().filter(|it| it.is_absent()).count();
            let allowed = (2 * self.limits.jobs).saturating_sub(absent + own.len() + view.pending);
            decision.submissions = missing.min(allowed).min(self.affordable(view));
        }
        // A pending job costs nothing, and would lose its place in the queue.
        let is_unneeded = wanted == 0 && view.now - self.work_at >= self.limits.idle_s;
        decision.cancels_pending =
            view.pending > 0 && (is_unneeded || self.halt == Some(Halt::CpuHours));
        decision
    }

    /// Returns the number of submitted nodes that are new.
    fn observe(&mut self, view: &View) -> usize {
        let (now, mut arrivals) = (view.now, 0);
        let before = std::mem::replace(&mut self.now, now);
        let mut known = std::mem::take(&mut self.busy_at);
        for node in view.nodes {
            let Deadline {
                started_s, ends_s, ..
            } = node.deadline;
            let busy_at = known.remove(&node.id);
            if busy_at.is_none() {
                self.resume();
            }
            if let Some(wait_s) = node.wait_s {
                if node.suspended_s.is_none() {
                    self.used_cpu_s += node.cpus * (now - busy_at.map_or(started_s, |_| before));
                }
                if busy_at.is_none() {
                    // Each early successor costs a handover, so a long wait must not last.
                    let earlier_s = self.expected_wait_s.min(ends_s - started_s);
                    self.expected_wait_s = wait_s.max(earlier_s / 2.0);
                    self.size = Some((node.cpus, ends_s - started_s));
                    self.delays = Backoff::default();
                    arrivals += 1;
                }
            }
            let busy_at = busy_at.filter(|_| node.load < IDLE_LOAD);
            self.busy_at.insert(node.id, busy_at.unwrap_or(now));
        }
        if !known.is_empty() {
            // Slurm may have rejected a job only because that node's existed.
            self.delays = Backoff {
                count: 0,
                retry_at: self.delays.retry_at.min(now + FIRST_BACKOFF_S),
            };
        }
        // No other job can help the processes that wait for a suspended one.
        let present = view.nodes.iter().filter(|it| !it.is_absent());
        let demand = view.demand_at_home + present.map(|it| it.load).sum::<f64>();
        self.samples.retain(|it| now - it.0 <= FALL_S);
        let recent = self.samples.iter().filter(|it| now - it.0 <= RISE_S);
        let lasting = recent.map(|it| it.1).fold(demand, f64::min);
        self.samples.push_back((now, demand, lasting));
        if lasting >= IDLE_LOAD {
            self.work_at = now;
        }
        let is_empty = view.pending == 0 && view.nodes.iter().all(|it| it.wait_s.is_none());
        if self.used_cpu_s >= self.limits.cpu_seconds || is_empty && self.affordable(view) == 0 {
            self.halt = Some(Halt::CpuHours);
        }
        arrivals
    }

    fn demand(&self) -> f64 {
        self.samples.iter().map(|it| it.2).fold(0.0, f64::max)
    }

    /// The number of jobs for the demand that the user's own nodes do not meet.
    fn wanted(&self, other_cpus: f64) -> usize {
        let cpus = self.size.map_or(1.0, |it| it.0);
        let jobs = ((self.demand() - other_cpus - IDLE_LOAD) / cpus).ceil();
        (jobs as usize).min(self.limits.jobs)
    }

    /// Whether its successor is due.
    fn is_expiring(&self, (node, drain_at): &(&Node, f64)) -> bool {
        let usable_s = drain_at - node.deadline.started_s;
        let lead_s = (LEAD_PART * usable_s).max(LEAD_S.min(usable_s / 4.0));
        drain_at.is_finite() && self.now + self.expected_wait_s + lead_s >= *drain_at
    }

    /// How many more jobs could use any of the remaining CPU time.
    fn affordable(&self, view: &View) -> usize {
        let Some((cpus, duration_s)) = self.size.filter(|_| self.limits.cpu_seconds.is_finite())
        else {
            return usize::MAX;
        };
        let own = view
            .nodes
            .iter()
            .filter(|it| it.wait_s.is_some() && !it.is_leaving);
        let committed: f64 = own
            .map(|it| it.cpus * (it.deadline.ends_s - view.now))
            .sum();
        let left = self.limits.cpu_seconds - self.used_cpu_s - committed - cpus * USEFUL_S;
        match left > 0.0 {
            true => ((left / cpus / duration_s) as usize + 1).saturating_sub(view.pending),
            false => 0,
        }
    }
}

#[cfg(test)]
mod tests;
