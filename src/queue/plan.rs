//! One scheduling pass: decides which waiting jobs start now, and why the others do not.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet};
use std::net::Ipv4Addr;

use super::capacity::{Capacity, Claim, Node, Placer, REPORT_LAG, Resources, Slots};
use super::jobs::{Jobs, Rank, rank};
use crate::config::QueueConf;
use crate::wire::queue::{
    Allowed, Job, Millis, Needs, Reason, Reservation, Ticket, URGENT_PRIORITY,
};

pub type Decision = Result<Reservation, Reason>;

/// A node that a user's job from a home could not use.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Declined {
    pub home: Ipv4Addr,
    pub uid: u32,
    pub node: Ipv4Addr,
}

/// The inputs of a pass, other than jobs and nodes.
#[derive(Default)]
pub struct Rules {
    pub conf: QueueConf,
    /// Recently reserved CPU seconds, by uid.
    pub usage: HashMap<u32, f64>,
    /// With the time of the refusal.
    pub declined: HashMap<Declined, Millis>,
    pub unreachable_homes: HashSet<Ipv4Addr>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// Stop as soon as no further job can start.
    Starts,
    AllJobs,
}

/// Resources held for the first jobs that do not fit.
struct Hold {
    /// When the earliest is expected to start, if the jobs that it waits for have a duration.
    start: Option<Millis>,
    /// What will be left on each node at that time.
    spare: Vec<Resources>,
    /// One of the jobs may use any node. Until then, later jobs need their own hold on the other nodes.
    is_complete: bool,
}

#[derive(Clone, Copy, Default)]
struct UserLoad {
    jobs: u32,
    /// CPUs of the running jobs, and of the waiting ones that this pass has considered.
    cpus: u64,
}

pub struct Plan<'a> {
    jobs: &'a Jobs,
    rules: &'a Rules,
    nodes: &'a [Node],
    now: Millis,
    claims: Vec<Claim<'a>>,
    free: Vec<Resources>,
    hold: Option<Hold>,
    users: HashMap<u32, UserLoad>,
    running: u32,
    urgent: u32,
    /// Saves repeating the placement for thousands of equal jobs.
    rejected: HashMap<(Ipv4Addr, u32, &'a Needs), Reason>,
}

impl<'a> Plan<'a> {
    pub fn new(jobs: &'a Jobs, rules: &'a Rules, capacity: &'a mut Capacity, now: Millis) -> Self {
        let claims = claims(jobs, capacity);
        let free = capacity.free(&claims, now);
        let mut plan = Plan {
            jobs,
            rules,
            nodes: capacity.nodes(),
            now,
            claims: Vec::new(),
            free,
            hold: None,
            users: HashMap::new(),
            running: 0,
            urgent: 0,
            rejected: HashMap::new(),
        };
        claims.into_iter().for_each(|claim| plan.count(claim));
        plan
    }

    /// The decisions, in the order in which the jobs were considered.
    pub fn decide(mut self, extent: Extent) -> Vec<(Ticket, Decision)> {
        let mut decisions = self.start_nested();
        let nested: HashSet<Ticket> = decisions.iter().map(|(ticket, _)| *ticket).collect();
        let remaining = |job: &&Job| !nested.contains(&job.ticket);
        let queues = self.jobs.waiting_by_user();
        let mut queues: Vec<_> = queues.map(|it| it.filter(remaining).peekable()).collect();
        let mut heads = BinaryHeap::new();
        for (user, queue) in queues.iter_mut().enumerate() {
            heads.extend(queue.peek().map(|job| Reverse((self.order(job), user))));
        }
        while let Some(Reverse((_, user))) = heads.pop() {
            let Some(job) = queues[user].next() else {
                continue;
            };
            if extent == Extent::Starts && !self.could_start(job) {
                continue;
            }
            let decision = self.admit(job).map(|slots| self.start(job, slots));
            if matches!(decision, Err(Reason::Cpus | Reason::JobLimit)) && self.is_full() {
                self.users.entry(job.uid).or_default().cpus += u64::from(job.needs.processes);
            }
            if decision.is_ok() || extent == Extent::AllJobs {
                decisions.push((job.ticket, decision));
            }
            heads.extend(
                queues[user]
                    .peek()
                    .map(|job| Reverse((self.order(job), user))),
            );
        }
        decisions
    }

    /// Starts a job regardless of its position and of free resources.
    pub fn force(&mut self, job: &'a Job) -> Decision {
        let slots = self.placer(job)?.force(&self.free);
        Ok(self.start(job, slots))
    }

    /// Starts nested jobs in the reservations of their parents, which may be waiting for them.
    ///
    /// Nested jobs may also wait for each other, as in a pipeline. So if none has started recently
    /// and a CPU is idle, one more starts even though the parent's reservation is used up.
    fn start_nested(&mut self) -> Vec<(Ticket, Decision)> {
        let (jobs, mut decisions) = (self.jobs, Vec::new());
        let mut lent = lent_cpus(jobs);
        let is_recent = |job: &&Job| {
            job.reservation()
                .is_some_and(|it| self.now.abs_diff(it.since) <= REPORT_LAG)
        };
        let recent = jobs.running().filter(is_recent);
        let mut progressing: HashSet<Ticket> = recent
            .filter_map(|job| Some(jobs.parent(job)?.ticket))
            .collect();
        for job in jobs.waiting_nested() {
            let Some(parent) = jobs.parent(job) else {
                continue;
            };
            let lent = lent.entry(parent.ticket).or_default();
            let is_used_up = *lent >= parent.reserved_cpus().into();
            if is_used_up && progressing.contains(&parent.ticket)
                || !self
                    .placer(job)
                    .is_ok_and(|it| !is_used_up || it.has_idle_node())
            {
                continue;
            }
            progressing.insert(parent.ticket);
            let mut wanted = i64::from(job.needs.processes);
            *lent += wanted;
            let claim = self
                .claims
                .iter_mut()
                .find(|it| it.job.ticket == parent.ticket);
            for (node, cpus) in claim.into_iter().flat_map(|claim| &mut claim.slots) {
                let taken = wanted.min(*cpus);
                self.free[*node].add(taken, &parent.needs);
                *cpus -= taken;
                wanted -= taken;
            }
            decisions.push((job.ticket, self.force(job)));
        }
        decisions
    }

    /// Lower goes first. Fair share compares present use, and then recent use.
    fn order(&self, job: &Job) -> (u16, [u64; 2], Rank) {
        let mut share = [0; 2];
        if self.rules.conf.fair_share {
            let weight = f64::from(self.rules.conf.weight(job.uid));
            let recent = self.rules.usage.get(&job.uid).copied().unwrap_or(0.0);
            share = [self.user(job).cpus as f64, recent].map(|used| (used * 1e6 / weight) as u64);
        }
        (job.priority, share, rank(job))
    }

    fn user(&self, job: &Job) -> UserLoad {
        self.users.get(&job.uid).copied().unwrap_or_default()
    }

    fn is_urgent(&self, job: &Job) -> bool {
        job.priority == URGENT_PRIORITY && self.urgent < self.rules.conf.urgent
    }

    fn has_allowance(&self, job: &Job) -> bool {
        self.user(job).jobs < self.rules.conf.out_of_order
    }

    fn is_at_limit(&self) -> bool {
        let limit = self.rules.conf.max_running;
        limit.is_some_and(|limit| self.running >= limit)
    }

    fn is_full(&self) -> bool {
        self.is_at_limit() || self.free.iter().all(|free| free.cpus <= 0)
    }

    /// If this is false, it is false for the user's later jobs too.
    fn could_start(&self, job: &Job) -> bool {
        self.is_urgent(job) || !self.is_full() || self.has_allowance(job) && !self.is_at_limit()
    }

    fn placer(&self, job: &'a Job) -> Result<Placer<'a>, Reason> {
        let Job { home, uid, .. } = *job;
        if self.rules.unreachable_homes.contains(&home) {
            return Err(Reason::HomeUnreachable);
        }
        let declined = &self.rules.declined;
        Placer::new(job, self.nodes, |node| {
            declined.contains_key(&Declined { home, uid, node })
        })
    }

    fn admit(&mut self, job: &'a Job) -> Result<Slots, Reason> {
        let kind = (job.home, job.uid, &job.needs);
        if let Some(reason) = self.rejected.get(&kind) {
            return Err(*reason);
        }
        self.place(job).inspect_err(|reason| {
            self.rejected.insert(kind, *reason);
        })
    }

    fn place(&mut self, job: &'a Job) -> Result<Slots, Reason> {
        let placer = self.placer(job)?;
        if self.is_urgent(job) {
            return Ok(placer.force(&self.free));
        }
        if self.is_at_limit() {
            return Err(Reason::JobLimit);
        }
        let free = |at: usize| self.free[at];
        let slots = match &self.hold {
            Some(hold) if hold.outlasted_by(job, self.now) => {
                placer.fit(|at| free(at).min(hold.spare[at]))
            }
            _ => placer.fit(free),
        };
        if let Some(slots) = slots {
            return Ok(slots);
        }
        if self.has_allowance(job) && placer.has_memory(free) {
            return Ok(placer.force(&self.free));
        }
        if placer.fit(free).is_some() {
            return Err(Reason::EarlierJob);
        }
        if !self.hold.as_ref().is_some_and(|hold| hold.is_complete)
            && let Some(hold) = self.hold_for(job, &placer)
        {
            self.hold = Some(hold.including(self.hold.take()));
        }
        Err(match placer.has_cpus(&self.free) {
            true => Reason::Memory,
            false => Reason::Cpus,
        })
    }

    /// Finds the earliest time at which the job fits. There is none while processes outside the
    /// queue use the resources, and holding any would then only leave them idle.
    fn hold_for(&mut self, job: &Job, placer: &Placer) -> Option<Hold> {
        let end = |claim: &Claim| expected_end(claim.job, claim.since);
        self.claims
            .sort_by_key(|claim| (end(claim).unwrap_or(Millis::MAX), claim.since));
        let mut spare = self.free.clone();
        for claim in &self.claims {
            for &(node, cpus) in &claim.slots {
                spare[node].add(cpus, &claim.job.needs);
            }
            if let Some(slots) = placer.fit(|at| spare[at]) {
                for (node, cpus) in slots {
                    spare[node].add(-cpus, &job.needs);
                }
                let start = end(claim);
                return Some(Hold {
                    start,
                    spare,
                    is_complete: job.needs.allowed == Allowed::Anywhere,
                });
            }
        }
        None
    }

    fn start(&mut self, job: &'a Job, slots: Slots) -> Reservation {
        let since = self.now;
        let mut hold = self.hold.as_mut().filter(|it| it.outlasted_by(job, since));
        let mut cpus = Vec::new();
        for &(node, count) in &slots {
            self.free[node].add(-count, &job.needs);
            if let Some(hold) = &mut hold {
                hold.spare[node].add(-count, &job.needs);
            }
            cpus.push((self.nodes[node].address, count as u16));
        }
        self.count(Claim { job, since, slots });
        Reservation { cpus, since }
    }

    fn count(&mut self, claim: Claim<'a>) {
        let user = self.users.entry(claim.job.uid).or_default();
        user.jobs += 1;
        user.cpus += claim
            .slots
            .iter()
            .map(|(_, cpus)| *cpus as u64)
            .sum::<u64>();
        self.running += 1;
        self.urgent += u32::from(claim.job.priority == URGENT_PRIORITY);
        self.claims.push(claim);
    }
}

impl Hold {
    fn including(mut self, earlier: Option<Hold>) -> Hold {
        if let Some(earlier) = earlier {
            self.start = self.start.min(earlier.start);
            for (spare, earlier) in self.spare.iter_mut().zip(earlier.spare) {
                *spare = spare.min(earlier);
            }
        }
        self
    }

    /// Whether a job started now may still be running when the held resources are needed.
    fn outlasted_by(&self, job: &Job, now: Millis) -> bool {
        let times = expected_end(job, now).zip(self.start);
        times.is_none_or(|(end, start)| end > start)
    }
}

fn expected_end(job: &Job, start: Millis) -> Option<Millis> {
    Some(start.saturating_add(Millis::from(job.needs.expected_seconds?) * 1000))
}

/// The CPUs of running nested jobs, by parent.
fn lent_cpus(jobs: &Jobs) -> HashMap<Ticket, i64> {
    let mut lent = HashMap::new();
    for job in jobs.running() {
        if let Some(parent) = jobs.parent(job) {
            *lent.entry(parent.ticket).or_default() += i64::from(job.reserved_cpus());
        }
    }
    lent
}

fn claims<'a>(jobs: &'a Jobs, capacity: &Capacity) -> Vec<Claim<'a>> {
    let lent = lent_cpus(jobs);
    let claim = |job: &'a Job| {
        let Reservation { cpus, since } = job.reservation()?;
        let mut lent = lent.get(&job.ticket).copied().unwrap_or(0);
        let kept = |&(node, cpus): &(Ipv4Addr, u16)| {
            let taken = lent.min(cpus.into());
            lent -= taken;
            Some((capacity.index(node)?, i64::from(cpus) - taken))
        };
        let (since, slots) = (*since, cpus.iter().filter_map(kept).collect());
        Some(Claim { job, since, slots })
    };
    jobs.running().filter_map(claim).collect()
}
