//! Which guests may return home, provided that they have little memory to send.
//!
//! A guest's size says little about the cost of its return, because home still has its clean pages.
//! One that mostly waits for home therefore gets a *limit*: the bytes whose transfer would take as
//! long as it has already lost here. Its host returns it once its dirty memory is within that.

use std::collections::HashMap;

use super::migrating::{LEAST_DEMAND, Round};
use super::{Asking, BETTER, Balancer, Subject};
use crate::balance::RESERVATION_MS;
use crate::balance::estimate::{Estimate, Offer, Step};
use crate::balance::model::Process;
use crate::gossip::Time;
use crate::wire::hints::ReturnLimit;

/// After this many rounds with a limit, a guest can also return in the ordinary way.
const MAX_ROUNDS: u32 = 4;
/// A long read may be the only one before a long computation. It is abandoned only for a home that has
/// fewer processes for each CPU.
const CROWDED: f64 = 2.5;

#[derive(Default)]
pub(crate) struct Returns {
    /// The limits of the last round.
    limits: HashMap<u64, ReturnLimit>,
    /// In how many rounds each guest has had one since it began to wait.
    rounds: HashMap<u64, u32>,
    /// Until when each guest has a reservation at home.
    reserved: HashMap<u64, Time>,
}

impl Returns {
    /// Takes a reservation for a migration. Returns the limit if it is for such a return.
    pub(crate) fn on_granted(&mut self, id: u64, now: Time) -> Option<ReturnLimit> {
        let limit = *self.limits.get(&id)?;
        self.reserved.insert(id, now + RESERVATION_MS);
        Some(limit)
    }

    /// The guests that home expects, with their present limits.
    pub(crate) fn granted(&self) -> impl Iterator<Item = (u64, ReturnLimit)> {
        let limits = self.limits.iter().map(|(id, limit)| (*id, *limit));
        limits.filter(|(id, _)| self.reserved.contains_key(id))
    }

    pub(super) fn has_waited(&self, id: u64) -> bool {
        self.rounds.get(&id).is_some_and(|it| *it >= MAX_ROUNDS)
    }

    pub(super) fn has_limit(&self, id: u64) -> bool {
        self.limits.contains_key(&id)
    }
}

impl Balancer {
    pub(super) fn expire_returns(&mut self, now: Time) {
        let (returns, asked, observed) = (&mut self.returns, &self.asked, &self.links.observed);
        returns.reserved.retain(|_, until| now < *until);
        (returns.rounds).retain(|id, _| observed.get(id).is_some_and(|it| it.work.is_some()));
        // The reply to an earlier request must not pass for one without a limit.
        (returns.limits).retain(|id, _| asked.iter().any(|it| it.what == Subject::Move(*id)));
    }

    /// Takes the processes that stay otherwise. Returns the reservations to request.
    pub(super) fn limit_returns(
        &mut self,
        round: &mut Round,
        staying: &[&Process],
        now: Time,
    ) -> Vec<Asking> {
        let is_slowed = |it: &&Process| self.is_slowed(it);
        let slowed = Vec::from_iter(staying.iter().copied().filter(is_slowed));
        let mut asking = Vec::new();
        for process in &slowed {
            let Some(at) = (round.others.iter()).position(|it| it.site.node == process.home) else {
                continue;
            };
            let mut home = round.others[at].site;
            let is_reserved = self.returns.reserved.contains_key(&process.id);
            let Some((seconds, speed)) =
                self.spare_s(process, &round.without(process), &round.others[at])
            else {
                continue;
            };
            // The others would use the link too, whether they return or not.
            let sharers = slowed.iter().filter(|it| it.home == process.home).count();
            let mb_per_s = self.links.costs(home.node, self.costs).move_mb_per_s / sharers as f64;
            let limit = ReturnLimit {
                bytes: (seconds * mb_per_s * 1e6) as u64,
                counts_unread: home.running < CROWDED * home.cpus,
            };
            self.returns.limits.insert(process.id, limit);
            *self.returns.rounds.entry(process.id).or_default() += 1;
            if !is_reserved {
                asking.push(self.ask(Subject::Move(process.id), &home, process, speed, now));
            }
            home.running += process.load_on(&home);
            home.mem_free -= process.size();
            round.others[at] = Offer::marginal(&home);
        }
        asking
    }

    pub(super) fn is_slowed(&self, process: &Process) -> bool {
        (self.links.observed.get(&process.id)).is_some_and(|it| it.work.is_some())
    }

    pub(super) fn mostly_waits(&self, process: &Process, stay: Estimate) -> bool {
        self.is_slowed(process) && stay.io_s > stay.cpu_s
    }

    /// What a guest that mostly waits has lost here beyond the fixed cost of a return, and the speed
    /// that home must offer for that.
    fn spare_s(&self, process: &Process, here: &Offer, home: &Offer) -> Option<(f64, f64)> {
        let stay = self.time_on(process, (here.site.node, Step::Stay), here, home);
        let go = Estimate {
            pause_s: self.links.costs(process.home, self.costs).move_s * home.weight(),
            ..self.time_on(process, (here.site.node, Step::Migrate), home, home)
        };
        let gains = process.demand >= LEAST_DEMAND
            && self.mostly_waits(process, stay)
            && go.total_s() * BETTER < stay.total_s()
            && self.takes(&home.site, process);
        let seconds = (stay.total_s() - go.total_s()) / home.weight();
        let home = &self.offer_to(process, home);
        gains.then(|| (seconds, go.least_speed(home, stay.total_s() / BETTER)))
    }
}
