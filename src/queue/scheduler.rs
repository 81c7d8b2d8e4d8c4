//! The jobs and nodes of a cluster, and the state that lasts from one scheduling pass to the next.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;

use super::capacity::{Access, Capacity, Node};
use super::jobs::Jobs;
use super::plan::{Declined, Extent, Plan, Rules, series};
use crate::config::QueueConf;
use crate::wire::queue::ext::{Details, Mobility};
use crate::wire::queue::{Entry, Job, Millis, Reason, Reservation, Share, State, Ticket};

const USAGE_HALF_LIFE_SECONDS: f64 = 3600.0;
/// How long a declined node is not offered again. Partners tend to refuse for longer.
const RETRY_NODE: Millis = 3_000;
const RETRY_PARTNER: Millis = 30_000;
/// How long the end of a job spares the next ones of its series a trial.
const TRIAL_VALIDITY: Millis = 10_000;

#[derive(Default)]
pub struct Scheduler {
    jobs: Jobs,
    capacity: Capacity,
    rules: Rules,
    now: Millis,
}

impl Scheduler {
    pub fn conf(&self) -> &QueueConf {
        &self.rules.conf
    }

    pub fn set_conf(&mut self, conf: QueueConf) {
        self.rules.conf = conf;
    }

    pub fn set_nodes(&mut self, nodes: Vec<Node>) {
        self.capacity.set_nodes(nodes);
    }

    pub(crate) fn set_gpus(&mut self, gpus: HashMap<Ipv4Addr, u16>) {
        self.capacity.set_gpus(gpus);
    }

    /// The details last until the job is removed.
    pub(crate) fn set_details(&mut self, ticket: Ticket, details: Details) {
        self.rules.details.insert(ticket, details);
    }

    /// Advances the clock, and charges users for the jobs that ran in the meantime.
    pub fn set_time(&mut self, now: Millis) {
        let seconds = now.saturating_sub(self.now) as f64 / 1000.0;
        self.now = now;
        let decay = 0.5f64.powf(seconds / USAGE_HALF_LIFE_SECONDS);
        let charge = (1.0 - decay) * USAGE_HALF_LIFE_SECONDS / std::f64::consts::LN_2;
        let usage = &mut self.rules.usage;
        usage.values_mut().for_each(|used| *used *= decay);
        for job in self.jobs.running() {
            *usage.entry(job.uid).or_default() += charge * f64::from(job.reserved_cpus());
        }
        self.rules
            .passed
            .retain(|_, at| now.abs_diff(*at) < TRIAL_VALIDITY);
        self.rules.declined.retain(|declined, at| {
            let node = self.capacity.index(declined.node);
            match node.map(|node| self.capacity.nodes()[node].access) {
                Some(Access::Partner) => now.abs_diff(*at) < RETRY_PARTNER,
                _ => now.abs_diff(*at) < RETRY_NODE,
            }
        });
    }

    /// The jobs of an unreachable home keep their positions and reservations, but do not start.
    pub fn set_reachable(&mut self, home: Ipv4Addr, reachable: bool) {
        match reachable {
            true => self.rules.unreachable_homes.remove(&home),
            false => self.rules.unreachable_homes.insert(home),
        };
    }

    pub fn is_reachable(&self, home: Ipv4Addr) -> bool {
        !self.rules.unreachable_homes.contains(&home)
    }

    /// Adds or replaces a job.
    pub fn put(&mut self, job: Job) {
        self.jobs.put(job);
    }

    pub fn remove(&mut self, ticket: Ticket) {
        if let Some(job) = self.jobs.remove(ticket)
            && job.reservation().is_some()
            && job.needs.memory_mb > 0
        {
            match self.rules.mobility(&job) {
                Mobility::Bound => self.rules.passed.remove(&series(&job)),
                _ => self.rules.passed.insert(series(&job), self.now),
            };
        }
        self.rules.details.remove(&ticket);
    }

    pub fn get(&self, ticket: Ticket) -> Option<&Job> {
        self.jobs.get(ticket)
    }

    /// In no particular order.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.iter()
    }

    /// Returns a job to its position, because it could not use the reserved node.
    pub fn decline(&mut self, ticket: Ticket) {
        let Some(mut job) = self.jobs.remove(ticket) else {
            return;
        };
        if let Some(node) = job.node() {
            let Job { home, uid, .. } = job;
            self.rules
                .declined
                .insert(Declined { home, uid, node }, self.now);
        }
        job.state = State::Waiting;
        self.jobs.put(job);
    }

    /// Reserves resources for the jobs that may start now, and returns those jobs.
    pub fn schedule(&mut self) -> Vec<Job> {
        let decisions = self.plan().decide(Extent::Starts).into_iter();
        let started: Vec<Job> = decisions
            .filter_map(|(ticket, decision)| self.start(ticket, decision.ok()?))
            .collect();
        if !started.is_empty() {
            // Shows the new reservations to the load filters, in case they end before the next pass.
            self.plan();
        }
        started
    }

    /// Starts a waiting job regardless of its position and of free resources.
    ///
    /// # Errors
    ///
    /// If no available node could ever run it.
    pub fn force(&mut self, job: &Job) -> Result<Option<Job>, Reason> {
        let reservation = self.plan().force(job)?;
        Ok(self.start(job.ticket, reservation))
    }

    /// The running jobs, then the waiting jobs in order.
    pub fn entries(&mut self) -> Vec<Entry> {
        let decisions = self.plan().decide(Extent::AllJobs);
        let mut running: Vec<&Job> = self.jobs.running().collect();
        running.sort_by_key(|job| job.arrival_ns);
        // A job that could start is waiting only because scheduling is suspended.
        let waiting = decisions.into_iter().filter_map(|(ticket, decision)| {
            Some((
                self.jobs.get(ticket)?,
                decision.err().or(Some(Reason::Recovering)),
            ))
        });
        let all = running.into_iter().map(|job| (job, None)).chain(waiting);
        all.map(|(job, reason)| Entry {
            job: job.clone(),
            reason,
        })
        .collect()
    }

    pub fn shares(&self) -> Vec<Share> {
        let mut shares = BTreeMap::new();
        for job in self.jobs.iter() {
            let share = shares.entry(job.uid).or_insert_with(|| Share {
                uid: job.uid,
                weight: self.rules.conf.weight(job.uid),
                recent_cpu_seconds: self.rules.usage.get(&job.uid).copied().unwrap_or(0.0),
                ..Share::default()
            });
            match job.state {
                State::Waiting => share.waiting += 1,
                _ => share.running += 1,
            }
            share.cpus = share.cpus.saturating_add(job.reserved_cpus());
        }
        shares.into_values().collect()
    }

    fn plan(&mut self) -> Plan<'_> {
        Plan::new(&self.jobs, &self.rules, &mut self.capacity, self.now)
    }

    fn start(&mut self, ticket: Ticket, reservation: Reservation) -> Option<Job> {
        let mut job = self.jobs.remove(ticket)?;
        job.state = State::Running(reservation);
        self.jobs.put(job.clone());
        Some(job)
    }
}
