//! In a cluster that machines join, freezes evicted guests instead of resuming them at home.

use std::os::fd::OwnedFd;
use std::time::Instant;

use super::movers::cannot_spawn;
use crate::config::{Paths, joining};
use crate::home::mover::freeze_guest::FreezeJob;
use crate::home::warden::Warden;
use crate::home::warden::memory::{Offer, Urgency};
use crate::home::warden::migration::MoverId;
use crate::home::warden::outage::tell_user;
use crate::home::warden::tree::Process;
use crate::sys::ids::Pid;
use crate::wire::control::{Frozen, Outcome, Target};

impl Warden {
    /// `None` if the process is to return in the ordinary way.
    pub(super) fn reason_to_freeze(&self, offer: &Offer, now: Instant) -> Option<Frozen> {
        let process = self.tree.get(offer.pid)?;
        let may_wait = !process.settings().locked && process.settings().freezable;
        let why = match process.target() {
            Some(Target::Freeze { why, kill: None }) => why,
            Some(Target::Gather) if self.checkpoints.thaws.is_planned(offer.pid) => {
                Frozen::Preempted
            }
            Some(to) if to.is_at_home() || to == Target::Node(self.home()) => return None,
            _ if offer.demand.urgency == Urgency::Evicted && may_wait => Frozen::Preempted,
            _ => return None,
        };
        (self.returns.may_freeze(offer.pid, now) && joining::is_thawing(&Paths::from_env()))
            .then_some(why)
    }

    pub(super) fn freeze_guest(&mut self, offer: Offer, why: Frozen) {
        let (pid, bytes) = (offer.pid, offer.demand.size);
        if self.movers.holds(pid) {
            return self.returns.defer(offer, Instant::now());
        }
        self.summarize(|it| it.traffic.read_channels(pid));
        let (id, connection) = (MoverId(self.next_id()), OwnedFd::from(offer.connection));
        let (job, copy) = (
            FreezeJob {
                pid: pid.0,
                why,
                bytes,
            },
            connection.try_clone().ok(),
        );
        let is_evicted = offer.demand.urgency == Urgency::Evicted;
        match self.movers.spawn_freeze(id, &job, is_evicted, connection) {
            Ok(()) => self.summarize(|it| it.traffic.watch(id, pid, copy)),
            Err(error) => {
                self.on_spawn_error(pid, &error);
                self.on_guest_frozen(pid, &cannot_spawn(&error), is_evicted);
            }
        }
    }

    pub(super) fn on_guest_frozen(&mut self, pid: Pid, outcome: &Outcome, reports_failure: bool) {
        let now = Instant::now();
        if outcome.is_done() {
            // A host that outlives a killed mover never reports the outcome.
            if let Some(host) = self.tree.get(pid).and_then(Process::host) {
                self.tree.update(pid, |it| it.withdraw_from(host));
            }
            self.returns.on_returned(pid, now);
            self.leases.release(pid);
            self.accounting().set_remote(pid, false);
            self.on_return(pid);
            self.tree.update(pid, Process::refresh_frozen);
        } else if let Outcome::Stayed(why) = outcome
            && self.returns.on_failed_freeze(pid, now)
            && reports_failure
        {
            let text = format!("process {pid} cannot be frozen as its node leaves: {why}");
            tell_user(&self.tree, pid, &text);
        }
        self.retry(pid);
    }
}
