//! Moves the last busy guests of a node to nodes with idle CPUs, so that its allocation can be released.
//!
//! The guests gain nothing by it, so none may lose either: each needs CPUs of its own, and memory
//! beyond its peak. Sleeping guests stay, and return home when the node is released.

use std::net::Ipv4Addr;

use super::{Asking, BETTER, Balancer, Subject};
use crate::balance::model::{Process, Site};
use crate::balance::promises::{Answer, Ask};
use crate::gossip::Time;
use crate::wire::load::IDLE_LOAD;

/// The room that a busy process is given, as a multiple of its peak size.
const ROOM_TO_GROW: f64 = 1.5;
/// By how much the measured demand of a process may exceed a whole number of CPUs.
const TOLERANCE: f64 = 0.2;
/// By how many CPUs the load of a target may exceed its size. From about 0.1, the balancer would
/// move a process to the emptied node.
const OVERLOAD: f64 = 0.08;
/// A guest must have been here for this many times its pause, and for this many seconds.
const STAY_FACTOR: f64 = 10.0;
const MIN_STAY_S: f64 = 10.0;
const MAX_CONCURRENT: usize = 8;
/// How long a target may need to measure a new guest, and how long it remembers the guest's peak.
const MEASURED_AFTER: Time = 15_000;
const PEAK_AGE: Time = 300_000;

/// A process with all the CPUs that its threads want, whatever it weighs.
#[derive(Clone, Copy)]
pub(crate) struct Tenant {
    pub process: Process,
    pub peak_mb: f64,
}

/// A reservation for packing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Packed {
    pub asking: Asking,
    /// The part of its memory that the target cannot infer from the guest's present size.
    pub spare_mb: u32,
}

/// What a target keeps free for a guest that it cannot measure yet.
#[derive(Clone, Copy)]
pub(super) struct Hold {
    cpus: f64,
    megabytes: f64,
    until: Time,
}

impl Tenant {
    /// A process that wants less counts as sleeping.
    pub(crate) const MIN_DEMAND: f64 = 0.02;

    fn is_busy(&self) -> bool {
        self.process.demand >= Tenant::MIN_DEMAND
    }

    /// One that computes in bursts needs a whole CPU for them.
    fn cpus_on(&self, site: &Site) -> f64 {
        (self.process.load_on(site) - TOLERANCE).ceil().max(1.0)
    }

    fn megabytes(&self) -> f64 {
        (ROOM_TO_GROW * self.peak_mb).max(self.process.size())
    }
}

impl Balancer {
    /// Returns the first reservations to request, if all busy `tenants` of this node fit on `targets`.
    pub(crate) fn pack(
        &mut self,
        here: &Site,
        tenants: &[Tenant],
        targets: &[Site],
        now: Time,
    ) -> Vec<Packed> {
        self.forget(now);
        let is_moving = self
            .asked
            .iter()
            .any(|it| matches!(it.what, Subject::Move(_)));
        let (mut busy, asleep): (Vec<Tenant>, Vec<_>) = tenants.iter().partition(|it| it.is_busy());
        let remaining: f64 = asleep.iter().map(|it| it.process.demand).sum();
        if self.unaware || is_moving || !self.leaving.is_empty() || remaining >= IDLE_LOAD {
            return Vec::new();
        }
        let size = |it: &Tenant| (it.cpus_on(here) as u32, it.megabytes() as u64);
        busy.sort_by_key(|it| std::cmp::Reverse(size(it)));
        let mut sites = Vec::from_iter(targets.iter().map(|it| self.ledger.expected(it)));
        let mut plan = Vec::new();
        for tenant in busy {
            let process = Process {
                demand: tenant.cpus_on(here),
                needs: tenant.megabytes().max(self.grown(&tenant.process).needs),
                ..tenant.process
            };
            let Some(at) = self.tightest_fit(here, &process, &sites) else {
                return Vec::new();
            };
            plan.push((process, sites[at]));
            sites[at].running += process.demand;
            sites[at].mem_free -= process.needs;
        }
        let ask = |(process, site): (Process, Site)| Packed {
            asking: self.ask_for_room(&site, &process, now),
            spare_mb: (process.needs - ROOM_TO_GROW * process.memory) as u32,
        };
        plan.into_iter().take(MAX_CONCURRENT).map(ask).collect()
    }

    fn tightest_fit(&self, here: &Site, process: &Process, sites: &[Site]) -> Option<usize> {
        let rated = sites.iter().enumerate().filter_map(|(at, site)| {
            let pause_s = (self.links.costs(site.node, self.costs)).of_moving(process.memory);
            let idle = site.cpus - site.running - process.demand;
            let fits = idle >= -OVERLOAD
                // The balancer would bring it back otherwise.
                && site.worth_of_each(process.demand, 0.0) * BETTER > here.speed
                && process.stayed >= MIN_STAY_S.max(STAY_FACTOR * pause_s)
                && self.may_move(process, here)
                && self.takes(site, process);
            fits.then(|| ((self.ledger.refusal(process.id, site.node), idle), at))
        });
        let best = rated.reduce(|a, b| if b.0 < a.0 { b } else { a });
        best.map(|it| it.1)
    }

    /// Another node asks for the sake of packing. This node's own busy `tenants` keep their room too.
    pub(crate) fn asked_to_pack(
        &mut self,
        from: Ipv4Addr,
        (ask, spare_mb): (&Ask, u32),
        (here, tenants): (&Site, &[Tenant]),
        now: Time,
    ) -> Answer {
        self.holds.retain(|it| now < it.until);
        let busy = || tenants.iter().filter(|it| it.is_busy());
        let wanted: f64 = busy().map(|it| it.cpus_on(here)).sum();
        let room_mb: f64 = busy().map(|it| it.megabytes() - it.process.memory).sum();
        let held = |part: fn(&Hold) -> f64| self.holds.iter().map(part).sum::<f64>();
        let running = here.running.max(wanted) + held(|it| it.cpus);
        let mut site = Site {
            running,
            mem_free: here.mem_free - room_mb - held(|it| it.megabytes),
            // What is kept free adds no process.
            most: here.most + (running - here.running),
            ..*here
        };
        self.promises.expire(now);
        let cpus = (f64::from(ask.demand) / 1000.0).min(here.cpus);
        if self.promises.upon(&site).running + cpus > here.cpus + OVERLOAD {
            site.most = 0.0;
        }
        let answer = self.asked(from, ask, &site, now);
        if answer.yes {
            let unmeasured = Hold {
                // A new guest counts as one CPU.
                cpus: (f64::from(ask.demand) / 1000.0 - 1.0).max(0.0),
                megabytes: f64::from(ask.memory.saturating_sub(spare_mb)),
                until: now + MEASURED_AFTER,
            };
            let peak = Hold {
                cpus: 0.0,
                megabytes: f64::from(spare_mb),
                until: now + PEAK_AGE,
            };
            self.holds.extend([unmeasured, peak]);
        }
        answer
    }
}
