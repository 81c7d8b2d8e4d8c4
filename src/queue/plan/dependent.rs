//! Starts the waiting jobs without which a running job may never end: those that it has submitted,
//! and those to which it is connected by a pipe.

use std::collections::HashSet;

use super::{Decision, Plan, lent_cpus};
use crate::queue::capacity::{Claim, Demand, Placer, REPORT_LAG, Resources};
use crate::queue::jobs::rank;
use crate::wire::queue::{Job, State, Ticket};

impl<'a> Plan<'a> {
    /// Nested jobs take turns in the reservation of their parent. Beyond that, one more job starts
    /// if a CPU is idle and no related job has started recently. Applying `max-running` could
    /// deadlock them, so they obey only a hold of the whole queue.
    pub(super) fn start_dependent(&mut self) -> Vec<(Ticket, Decision)> {
        if self.rules.conf.max_running == Some(0) {
            return Vec::new();
        }
        let (jobs, mut decisions) = (self.jobs, Vec::new());
        let piped = self.piped();
        let enclosing = jobs.waiting_nested().flat_map(|job| &job.enclosing);
        let blocked = enclosing
            .chain(piped.iter().flat_map(|it| it.1))
            .copied()
            .collect();
        let mut lent = lent_cpus(jobs);
        let recent = jobs.running().filter(|job| self.is_recent(job));
        let mut progressing: HashSet<Ticket> = recent
            .filter_map(|job| Some(jobs.parent(job)?.ticket))
            .collect();
        for job in jobs.waiting_nested() {
            let Some(parent) = jobs.parent(job) else {
                continue;
            };
            let lent = lent.entry(parent.ticket).or_default();
            let is_used_up = *lent >= parent.reserved_cpus().into();
            if !(is_used_up && progressing.contains(&parent.ticket))
                && let Ok(placer) = self.placer(job)
                && (!is_used_up || placer.has_idle_node())
                && self.borrow(job, parent, &placer, &blocked)
            {
                progressing.insert(parent.ticket);
                *lent += i64::from(job.needs.processes);
                decisions.push((job.ticket, self.force(job)));
            }
        }
        for (job, _) in piped.into_iter().filter(|it| jobs.parent(it.0).is_none()) {
            let is_new =
                |it: &Claim| it.job.uid == job.uid && self.now.abs_diff(it.since) <= REPORT_LAG;
            if !self.claims.iter().any(is_new)
                && self.placer(job).is_ok_and(|it| {
                    it.has_idle_node() && !self.must_wait(&it, &self.free, &blocked)
                })
            {
                decisions.push((job.ticket, self.force(job)));
            }
        }
        decisions
    }

    fn is_recent(&self, job: &Job) -> bool {
        job.reservation()
            .is_some_and(|it| self.now.abs_diff(it.since) <= REPORT_LAG)
    }

    /// The waiting jobs that have pipes to running jobs, in order, and those jobs.
    fn piped(&self) -> Vec<(&'a Job, &'a [Ticket])> {
        let (jobs, mut piped) = (self.jobs, Vec::new());
        for (ticket, details) in &self.rules.details {
            if details.piped_to.iter().any(|it| jobs.get(*it).is_some())
                && let Some(job) = jobs.get(*ticket).filter(|it| it.state == State::Waiting)
            {
                piped.push((job, &details.piped_to[..]));
            }
        }
        piped.sort_by_key(|it| rank(it.0));
        piped
    }

    /// Frees the part of the parent's reservation that `job` needs, unless it must wait even so.
    fn borrow(
        &mut self,
        job: &Job,
        parent: &Job,
        placer: &Placer,
        blocked: &HashSet<Ticket>,
    ) -> bool {
        let Some(at) = self
            .claims
            .iter()
            .position(|it| it.job.ticket == parent.ticket)
        else {
            return false;
        };
        let (mut free, mut slots) = (self.free.clone(), self.claims[at].slots.clone());
        let mut wanted = i64::from(job.needs.processes);
        for (node, cpus) in &mut slots {
            let taken = wanted.min(*cpus);
            free[*node].add(
                taken,
                Demand {
                    gpus: 0,
                    ..self.claims[at].demand
                },
            );
            *cpus -= taken;
            wanted -= taken;
        }
        if self.must_wait(placer, &free, blocked) {
            return false;
        }
        (self.free, self.claims[at].slots) = (free, slots);
        true
    }

    /// A job waits for memory unless only `blocked` jobs hold any, which would be a deadlock.
    fn must_wait(&self, placer: &Placer, free: &[Resources], blocked: &HashSet<Ticket>) -> bool {
        let will_release = |claim: &Claim| {
            claim.demand.mb_per_cpu > 0
                && !blocked.contains(&claim.job.ticket)
                && claim.slots.iter().any(|(node, _)| placer.may_use(*node))
        };
        !placer.has_gpus(free)
            || !placer.has_memory(|at| free[at]) && self.claims.iter().any(will_release)
    }
}
