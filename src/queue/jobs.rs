//! The manager's job table and its indexes.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::wire::queue::{Job, State, Ticket};

/// The position of a waiting job: priority, arrival, and a tie-breaker.
pub type Rank = (u16, u64, Ticket);

pub fn rank(job: &Job) -> Rank {
    (job.priority, job.arrival_ns, job.ticket)
}

#[derive(Default)]
pub struct Jobs {
    all: HashMap<Ticket, Box<Job>>,
    running: BTreeSet<Ticket>,
    /// By uid. No set is empty.
    waiting: BTreeMap<u32, BTreeSet<Rank>>,
    /// The waiting jobs that have enclosing jobs.
    nested: BTreeSet<Rank>,
}

impl Jobs {
    /// Adds or replaces a job.
    pub fn put(&mut self, job: Job) {
        self.remove(job.ticket);
        match job.state {
            State::Unqueued => return,
            State::Running(_) => {
                self.running.insert(job.ticket);
            }
            State::Waiting => {
                self.waiting.entry(job.uid).or_default().insert(rank(&job));
                if !job.enclosing.is_empty() {
                    self.nested.insert(rank(&job));
                }
            }
        }
        self.all.insert(job.ticket, Box::new(job));
    }

    pub fn remove(&mut self, ticket: Ticket) -> Option<Job> {
        let job = self.all.remove(&ticket)?;
        self.running.remove(&ticket);
        self.nested.remove(&rank(&job));
        if let Some(ranks) = self.waiting.get_mut(&job.uid) {
            ranks.remove(&rank(&job));
            if ranks.is_empty() {
                self.waiting.remove(&job.uid);
            }
        }
        Some(*job)
    }

    pub fn get(&self, ticket: Ticket) -> Option<&Job> {
        self.all.get(&ticket).map(Box::as_ref)
    }

    /// In no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &Job> {
        self.all.values().map(Box::as_ref)
    }

    pub fn running(&self) -> impl Iterator<Item = &Job> {
        self.running.iter().filter_map(|ticket| self.get(*ticket))
    }

    /// The waiting jobs of each user, in order.
    pub fn waiting_by_user(&self) -> impl Iterator<Item = impl Iterator<Item = &Job>> {
        self.waiting.values().map(|ranks| self.ranked(ranks))
    }

    pub fn waiting_nested(&self) -> impl Iterator<Item = &Job> {
        self.ranked(&self.nested)
    }

    /// The innermost enclosing job that is still running.
    pub fn parent(&self, job: &Job) -> Option<&Job> {
        let mut enclosing = job.enclosing.iter().filter_map(|ticket| self.get(*ticket));
        enclosing.find(|outer| {
            outer.uid == job.uid && outer.ticket != job.ticket && outer.reservation().is_some()
        })
    }

    fn ranked<'a>(&'a self, ranks: &'a BTreeSet<Rank>) -> impl Iterator<Item = &'a Job> {
        ranks.iter().filter_map(|(_, _, ticket)| self.get(*ticket))
    }
}
