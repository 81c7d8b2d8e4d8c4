//! Which running processes migrate, and where to.

use std::collections::HashSet;

use super::{AS_REPORTED, Asking, BETTER, Balancer, Subject, least_speed};
use crate::balance::estimate::{Offer, Step, is_swapping};
use crate::balance::model::{MEMORY_RESERVE, Process, Site};
use crate::gossip::Time;

/// The most transfer time, in seconds, of the migrations in progress. All share this node's uplink.
const MAX_BACKLOG_S: f64 = 4.0;
/// The least that one of them counts, for the CPU time that it takes.
const MIN_TRANSFER_S: f64 = 0.02;
/// This many are allowed whatever their size, because the link may be faster than assumed.
const MIN_CONCURRENT: usize = 4;
/// Bounds the time that one round takes from the event loop.
const MAX_COMPARISONS: usize = 1_000_000;
/// A process must have been here for this many times the pause of its migration.
pub(super) const STAY_FACTOR: f64 = 3.0;
/// The seconds that any process is taken to gain when this node is out of memory.
const LEAST_GAIN: f64 = 0.1;
/// A process that computes for less of its time waits for something else, and stays.
pub(super) const LEAST_DEMAND: f64 = 0.3;

/// The nodes, as one round expects them after its decisions so far.
pub(super) struct Round {
    /// This node without one process.
    pub here: Offer,
    pub others: Vec<Offer>,
}

/// A migration that is worth its pause.
#[derive(Clone, Copy)]
struct Gain {
    seconds: f64,
    /// What the target must offer.
    least_speed: f64,
}

impl Round {
    /// This node without `process`.
    pub fn without(&self, process: &Process) -> Offer {
        without_further_threads(&self.here, process)
    }

    pub fn home_of(&self, process: &Process) -> Offer {
        let here = self.without(process);
        let mut all = std::iter::once(&here).chain(&self.others);
        let home = all.find(|it| it.site.node == process.home);
        home.map_or_else(|| Offer::idle_like(&here.site), |it| *it)
    }
}

impl Balancer {
    /// Returns the reservations to request for processes that gain elsewhere. `view` has the other
    /// nodes with fresh reports.
    pub fn consider(
        &mut self,
        here: &Site,
        processes: &[Process],
        view: &[Site],
        now: Time,
    ) -> Vec<Asking> {
        self.forget(now);
        self.links.begin_round(here, now);
        self.expire_returns(now);
        if self.unaware {
            return Vec::new();
        }
        self.growth.observe(processes, self.typical_mb_per_s(), now);
        let (mut growth_mb, mut here) = (self.growth_mb(here), self.expected(here));
        // A full node cannot wait for a target that has room for the growth too.
        let processes = &match is_swapping(&here) {
            true => processes.to_vec(),
            false => Vec::from_iter(processes.iter().map(|it| self.grown(it))),
        };
        let view = Vec::from_iter(view.iter().map(|it| self.ledger.expected(it)));
        self.ledger.update(processes, here.node, &view);
        let settling: HashSet<u64> = self.ledger.settling(here.node).collect();
        let mut candidates: Vec<&Process> = processes
            .iter()
            .filter(|process| self.may_move(process, &here))
            .filter(|it| is_swapping(&here) || !settling.contains(&it.id))
            .collect();
        let mut round = Round {
            here: without_one(&here),
            others: view.iter().map(Offer::marginal).collect(),
        };
        let mut asking = Vec::new();
        let most = (MAX_COMPARISONS / (candidates.len() * view.len()).max(1)).max(MIN_CONCURRENT);
        while asking.len() < most
            && (self.transfers.len() < MIN_CONCURRENT || self.backlog_s() < MAX_BACKLOG_S)
        {
            let relief = self.best_relief(&round, &candidates, growth_mb);
            let gain = || {
                self.best(&round, &candidates)
                    .map(|it| (it.0, it.1, Some(it.2)))
            };
            let Some((at, to, gain)) = relief.map(|(at, to)| (at, to, None)).or_else(gain) else {
                break;
            };
            let (process, mut target) = (candidates.swap_remove(at), round.others[to].site);
            asking.push(match gain {
                Some(it) => self.ask(
                    Subject::Move(process.id),
                    &target,
                    process,
                    it.least_speed,
                    now,
                ),
                None => self.ask_for_room(&target, process, now),
            });
            growth_mb -= self.growth.of(process.id);
            let sent = self.sharing.towards(process, target.node);
            let seconds = sent.memory / self.links.costs(target.node, self.costs).move_mb_per_s;
            self.transfers
                .insert(process.id, seconds.max(MIN_TRANSFER_S));
            target.running += process.load_on(&target);
            target.mem_free -= sent.size();
            here.running -= process.load_on(&here);
            here.mem_free += self.sharing.freed_by(process);
            (round.here, round.others[to]) = (without_one(&here), Offer::marginal(&target));
        }
        asking.extend(self.limit_returns(&mut round, &candidates, now));
        asking
    }

    fn backlog_s(&self) -> f64 {
        self.transfers.values().sum()
    }

    pub(super) fn may_move(&self, process: &Process, here: &Site) -> bool {
        let subject = Subject::Move(process.id);
        let is_busy = self.asked.iter().any(|open| open.what == subject)
            || self.leaving.contains_key(&process.id)
            || self.resting.contains_key(&process.id);
        let megabytes = self.sharing.freed_by(process);
        process.movable && !is_busy && self.has_stayed(process, &without_one(here), megabytes)
    }

    /// Whether a process has been here long enough to send this much. A pause costs it less where
    /// it gets under half of a CPU.
    fn has_stayed(&self, process: &Process, here: &Offer, megabytes: f64) -> bool {
        let share = match process.home == here.site.node {
            true => (2.0 * here.site.rate(0.0) / here.site.speed).min(1.0),
            false => 1.0,
        };
        let pause_s = self.costs.move_s + megabytes / self.links.best_mb_per_s(self.costs);
        process.stayed >= STAY_FACTOR * pause_s * share
    }

    /// The indexes of the process and the node with the greatest gain.
    fn best(&self, round: &Round, candidates: &[&Process]) -> Option<(usize, usize, Gain)> {
        let here = &round.here.site;
        let short = MEMORY_RESERVE * here.mem_total - here.mem_free;
        let backlog_s = self.backlog_s();
        let mut best: Option<((bool, f64), _)> = None;
        for (at, process) in candidates.iter().enumerate() {
            let home = round.home_of(process);
            for (to, target) in round.others.iter().enumerate() {
                let Some(gain) = self.gain(process, round, (target, &home), backlog_s) else {
                    continue;
                };
                let mut rank = (false, gain.seconds);
                if here.mem_total > 0.0 && short > 0.0 {
                    // Memory first: the smallest that suffices, or else the largest.
                    rank = match self.sharing.freed_by(process) / short {
                        relief if relief >= 1.0 => (true, gain.seconds / relief),
                        relief => (false, gain.seconds * relief * relief),
                    };
                }
                if best.is_none_or(|(other, _)| rank > other) {
                    best = Some((rank, (at, to, gain)));
                }
            }
        }
        best.map(|(_, choice)| choice)
    }

    fn gain(
        &self,
        process: &Process,
        round: &Round,
        (target, home): (&Offer, &Offer),
        backlog_s: f64,
    ) -> Option<Gain> {
        let (here, node) = (&round.here.site, target.site.node);
        if node == here.node || !self.takes(&target.site, process) {
            return None;
        }
        let sent = self.sharing.towards(process, node);
        let [staying, going] =
            [here.node, node].map(|at| self.links.costs_for(process, (here.node, at), self.costs));
        let observed = self.links.observed.get(&process.id);
        let stay = self.time_on(
            process,
            (here.node, Step::Stay),
            &round.without(process),
            home,
        );
        let mut go = self.time_on(process, (here.node, Step::Migrate), target, home);
        // Only what a slower link adds to the backlog counts: `MAX_BACKLOG_S` bounds the rest.
        go.pause_s += backlog_s * (1.0 - going.move_mb_per_s / self.costs.move_mb_per_s).max(0.0);
        let seconds = stay.total_s() - go.total_s();
        let target = &self.offer_to(process, target);
        let gain = if is_swapping(here) {
            // Whatever it gains itself, the others gain.
            (go.cpu_s * BETTER <= stay.cpu_s).then(|| Gain {
                seconds: seconds.max(LEAST_GAIN),
                least_speed: target.rated() * AS_REPORTED.max(BETTER * go.cpu_s / stay.cpu_s),
            })
        } else {
            let demand = observed.map_or(process.busy(here, &staying), |_| process.demand);
            let may_return_cheaply = node == process.home
                && self.mostly_waits(process, stay)
                && !self.returns.has_waited(process.id);
            let is_worthwhile = demand >= LEAST_DEMAND
                && !may_return_cheaply
                && seconds > go.pause_s
                && go.total_s() * BETTER < stay.total_s()
                && (node == process.home || self.links.affords_migration(&sent, node, self.costs));
            is_worthwhile.then(|| Gain {
                seconds,
                least_speed: least_speed(go, target, stay.total_s()),
            })
        };
        gain.filter(|_| self.has_stayed(process, &round.here, sent.memory))
    }
}

pub(super) fn without_one(site: &Site) -> Offer {
    Offer::marginal(&Site {
        running: site.running - 1.0,
        ..*site
    })
}

/// Takes the result of [`without_one`].
pub(super) fn without_further_threads(here: &Offer, process: &Process) -> Offer {
    match process.load_on(&here.site) - 1.0 {
        further if further > 0.0 => Offer::marginal(&Site {
            running: here.site.running - further,
            ..here.site
        }),
        _ => *here,
    }
}
