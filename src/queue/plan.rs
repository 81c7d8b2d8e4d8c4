//! One scheduling pass: decides which waiting jobs start now, and why the others do not.

mod dependent;
mod order;
mod trial;

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;

use super::capacity::{Capacity, Claim, Demand, Placer, Resources, Slots};
use super::jobs::Jobs;
use crate::config::QueueConf;
use crate::wire::queue::ext::{Details, Mobility, Terms};
use crate::wire::queue::{
    Allowed, Job, Millis, Needs, Reason, Reservation, Ticket, URGENT_PRIORITY,
};
use trial::Series;
pub use trial::series;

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
    /// Of the jobs that have any.
    pub details: HashMap<Ticket, Details>,
    /// The series of which a job has recently ended without being bound to its home, and when.
    pub passed: HashMap<Series, Millis>,
}

impl Rules {
    pub fn mobility(&self, job: &Job) -> Mobility {
        self.details
            .get(&job.ticket)
            .map(|it| it.mobility)
            .unwrap_or_default()
    }

    fn terms(&self, job: &Job) -> Terms {
        self.details
            .get(&job.ticket)
            .map(|it| it.terms)
            .unwrap_or_default()
    }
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
    capacity: &'a Capacity,
    now: Millis,
    claims: Vec<Claim<'a>>,
    free: Vec<Resources>,
    hold: Option<Hold>,
    users: HashMap<u32, UserLoad>,
    running: u32,
    urgent: u32,
    /// Saves repeating the placement for thousands of equal jobs.
    rejected: HashMap<(Series, &'a Needs, Terms), Reason>,
    /// By home and node, the CPUs that jobs have left for a home that is now overcommitted. If more of
    /// its jobs started there, its whole queue could end up running at home.
    vacated: HashMap<(Ipv4Addr, usize), i64>,
}

impl<'a> Plan<'a> {
    pub fn new(jobs: &'a Jobs, rules: &'a Rules, capacity: &'a mut Capacity, now: Millis) -> Self {
        let claims = claims(jobs, rules, capacity);
        let free = capacity.free(&claims, now);
        let vacated = vacated_cpus(&claims, rules, capacity, &free);
        let mut plan = Plan {
            jobs,
            rules,
            capacity,
            vacated,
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
        let mut decisions = self.start_dependent();
        let nested: HashSet<Ticket> = decisions.iter().map(|(ticket, _)| *ticket).collect();
        let remaining = |job: &&Job| !nested.contains(&job.ticket);
        let queues = self.jobs.waiting_by_user();
        let mut queues: Vec<_> = queues.map(|it| it.filter(remaining).peekable()).collect();
        let mut heads = Vec::new();
        for (user, queue) in queues.iter_mut().enumerate() {
            let first = queue
                .peek()
                .filter(|job| extent == Extent::AllJobs || self.could_start(job));
            heads.extend(first.map(|job| (self.position(job), user)));
        }
        while let Some(user) = order::take_next(&mut heads) {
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
            heads.extend(queues[user].peek().map(|job| (self.position(job), user)));
        }
        decisions
    }

    /// Starts a job regardless of its position and of free resources.
    pub fn force(&mut self, job: &'a Job) -> Decision {
        let placer = self.placer(job)?;
        if !placer.has_gpus(&self.free) {
            return Err(Reason::NoNode);
        }
        Ok(self.start(job, placer.force(&self.free)))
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
        Placer::new(job, self.rules.terms(job), self.capacity, |node| {
            declined.contains_key(&Declined { home, uid, node })
        })
    }

    fn admit(&mut self, job: &'a Job) -> Result<Slots, Reason> {
        let kind = (series(job), &job.needs, self.rules.terms(job));
        if let Some(reason) = self.rejected.get(&kind) {
            return Err(*reason);
        }
        self.place(job).inspect_err(|reason| {
            self.rejected.insert(kind, *reason);
        })
    }

    fn place(&mut self, job: &'a Job) -> Result<Slots, Reason> {
        let placer = self.placer(job)?;
        let has_gpus = placer.has_gpus(&self.free);
        if self.is_urgent(job) && has_gpus {
            return Ok(placer.force(&self.free));
        }
        if self.is_at_limit() {
            return Err(Reason::JobLimit);
        }
        if self.lacks_memory_at_home(job) {
            return Err(Reason::Memory);
        }
        let free = |at: usize| {
            let vacated = self
                .vacated
                .get(&(job.home, at))
                .filter(|_| !job.is_relayed());
            Resources {
                cpus: self.free[at].cpus - vacated.unwrap_or(&0),
                ..self.free[at]
            }
        };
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
        if placer.fit(|at| self.free[at]).is_some() {
            return Err(Reason::EarlierJob);
        }
        if !self.hold.as_ref().is_some_and(|hold| hold.is_complete)
            && let Some(hold) = self.hold_for(job, &placer)
        {
            self.hold = Some(hold.including(self.hold.take()));
        }
        Err(match placer.has_cpus(&self.free) {
            _ if !has_gpus => Reason::NoNode,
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
                spare[node].add(cpus, claim.demand);
            }
            if let Some(slots) = placer.fit(|at| spare[at]) {
                for (node, cpus) in slots {
                    spare[node].subtract(cpus, placer.demand());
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
        let demand = Demand::of(
            job,
            self.rules.terms(job),
            slots.iter().map(|it| it.1).sum(),
        );
        let mut hold = self.hold.as_mut().filter(|it| it.outlasted_by(job, since));
        let mut cpus = Vec::new();
        for &(node, count) in &slots {
            self.free[node].subtract(count, demand);
            if let Some(hold) = &mut hold {
                hold.spare[node].subtract(count, demand);
            }
            cpus.push((self.capacity.nodes()[node].address, count as u16));
        }
        self.count(Claim {
            job,
            demand,
            since,
            slots,
        });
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

fn claims<'a>(jobs: &'a Jobs, rules: &Rules, capacity: &Capacity) -> Vec<Claim<'a>> {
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
        let demand = Demand::of(job, rules.terms(job), job.reserved_cpus().into());
        Some(Claim {
            job,
            demand,
            since,
            slots,
        })
    };
    jobs.running().filter_map(claim).collect()
}

fn vacated_cpus(
    claims: &[Claim],
    rules: &Rules,
    capacity: &Capacity,
    free: &[Resources],
) -> HashMap<(Ipv4Addr, usize), i64> {
    let mut vacated = HashMap::new();
    for Claim { job, .. } in claims {
        if let Some(details) = rules.details.get(&job.ticket)
            && capacity
                .index(job.home)
                .is_some_and(|at| free[at].cpus < 0 || free[at].mb < 0)
        {
            for &(node, cpus) in &details.vacated {
                if let Some(at) = capacity.index(node) {
                    *vacated.entry((job.home, at)).or_default() += i64::from(cpus);
                }
            }
        }
    }
    vacated
}
