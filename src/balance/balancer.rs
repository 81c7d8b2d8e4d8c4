//! One node's decisions: which process, where to, and when.

use std::collections::HashMap;
use std::net::Ipv4Addr;

use super::links::Links;
use super::model::{Costs, MEMORY_RESERVE, Process, Site};
use super::pools::Pools;
use super::promises::{Answer, Ask, Promises};
use super::sharing::Sharing;
use super::stream::Stream;
use crate::gossip::Time;
use crate::wire::refusal::Retry;

mod starting;

/// The most transfer time, in seconds, of the migrations in progress. All share this node's uplink.
const MAX_BACKLOG_S: f64 = 4.0;
/// The least that one of them counts, for the CPU time that it takes.
const MIN_TRANSFER_S: f64 = 0.02;
/// This many are allowed whatever their size, because the link may be faster than assumed.
const MIN_CONCURRENT: usize = 4;
/// Bounds the time that one round takes from the event loop.
const MAX_COMPARISONS: usize = 1_000_000;
/// After it has said that it takes none from there, a node is not asked again for so many milliseconds.
const SHUT: Time = 10_000;
/// A question without answer is given up after so many milliseconds.
const ANSWER_WAIT: Time = 1500;
/// A move that is not over after so many milliseconds does not count any more.
const MOVE_WAIT: Time = 60_000;
/// After a move, or a refusal of the kernel to have it moved, a process is let be for so many milliseconds.
const REST: Time = 30_000;
/// The same after a refusal whose reason passes.
const SHORT_REST: Time = 2000;
/// A process must have been here for so many times of what its move costs.
const STAY_FACTOR: f64 = 3.0;
/// The gain must be so many times the cost of the move, and such a share of the time that is left.
const GAIN_FACTOR: f64 = 1.0;
const GAIN_SHARE: f64 = 0.1;
/// A process must be worth so much more elsewhere.
const BETTER: f64 = 1.1;
/// What a target must offer, of what its report made one expect.
const AS_REPORTED: f64 = 0.95;
/// Seconds that a process is taken to gain at least when this node has no memory left.
const LEAST_GAIN: f64 = 0.1;
/// Processes that compute less of their time than this stay: they wait for something else.
const LEAST_DEMAND: f64 = 0.3;
/// What a node without memory is worth: it swaps.
const SWAPPING: f64 = 0.1;

/// What an open question is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A running process.
    Move(u64),
    /// A program that waits for its start; the caller's number of it.
    Start(u64),
}

/// A question to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asking {
    pub to: Ipv4Addr,
    pub ask: Ask,
}

/// What was agreed, or not.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Granted {
    pub what: Subject,
    pub to: Ipv4Addr,
    pub yes: bool,
    /// Processes that run there, and its free megabytes, as the target says itself.
    pub running: f64,
    pub free: f64,
}

/// Where a program is to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Here,
    Ask(Asking),
    /// No node has the memory.
    Nowhere,
}

#[derive(Clone, Copy, Debug)]
struct Open {
    what: Subject,
    to: Ipv4Addr,
    home: Ipv4Addr,
    id: u32,
    until: Time,
    /// Of a young process: seconds for which it would be on its way.
    way: Option<f64>,
}

/// What a node has said of itself when it was asked for a program: newer than its report.
#[derive(Clone, Copy, Debug)]
struct Heard {
    start: u64,
    /// How often it has refused that one.
    refusals: u32,
    running: f64,
    free: f64,
    until: Time,
}

/// One node's policy.
pub struct Balancer {
    costs: Costs,
    /// The caller keeps the measurements current.
    pub(crate) links: Links,
    promises: Promises,
    asked: Vec<Open>,
    /// Processes on their way out: demand and memory, and until when they count as such.
    leaving: HashMap<u64, (f64, f64, Time)>,
    /// Until when a process is let be.
    resting: HashMap<u64, Time>,
    /// Nodes that take no processes of a home, and until when that is believed.
    shut: HashMap<(Ipv4Addr, Ipv4Addr), Time>,
    /// What nodes have said lately when they were asked for programs of this node.
    heard: HashMap<Ipv4Addr, Heard>,
    /// The transfer time of each process that was considered for leaving.
    transfers: HashMap<u64, f64>,
    pub(crate) pools: Pools,
    stream: Stream,
    /// An input, which the caller keeps current.
    pub(crate) sharing: Sharing,
    last: u32,
    /// Not all that runs here is known yet.
    unaware: bool,
}

impl Balancer {
    pub fn new(costs: Costs) -> Balancer {
        Balancer {
            costs,
            links: Links::default(),
            promises: Promises::default(),
            asked: Vec::new(),
            leaving: HashMap::new(),
            resting: HashMap::new(),
            shut: HashMap::new(),
            heard: HashMap::new(),
            transfers: HashMap::new(),
            pools: Pools::default(),
            stream: Stream::default(),
            sharing: Sharing::default(),
            last: 0,
            unaware: false,
        }
    }

    /// The policy of a node that goes on where a former one has ended: what runs there, and what was promised, it does not know. Until it
    /// does ([`Balancer::aware`]) it takes nothing and gives nothing away: others would see an idle node, and all come.
    pub fn taking_over(costs: Costs) -> Balancer {
        Balancer {
            unaware: true,
            ..Balancer::new(costs)
        }
    }

    /// All that runs here is known now.
    pub fn aware(&mut self) {
        self.unaware = false;
    }

    pub fn is_aware(&self) -> bool {
        !self.unaware
    }

    /// This node as it will be when all who are to come have come, and those have gone who are to go.
    pub fn expected(&self, here: &Site) -> Site {
        let mut place = self.promises.upon(here);
        for (demand, memory, _) in self.leaving.values() {
            place.running = (place.running - demand).max(0.0);
            place.mem_free += memory;
        }
        place
    }

    /// What to ask others, some processes being better off with them. `view`: other nodes, by fresh reports.
    pub fn consider(
        &mut self,
        here: &Site,
        processes: &[Process],
        view: &[Site],
        now: Time,
    ) -> Vec<Asking> {
        self.forget(now);
        self.links.begin_round(here, now);
        if self.unaware {
            return Vec::new();
        }
        let mut here = self.expected(here);
        let mut view: Vec<Site> = view.to_vec();
        self.pools.update(processes, here.node, &view, now);
        let mut candidates: Vec<&Process> = processes
            .iter()
            .filter(|process| self.may_move(process, &here))
            .filter(|it| swaps(&here) || !self.pools.is_settling(it.id, here.node, now))
            .collect();
        let mut asking = Vec::new();
        let most = (MAX_COMPARISONS / (candidates.len() * view.len()).max(1)).max(MIN_CONCURRENT);
        while asking.len() < most
            && (self.transfers.len() < MIN_CONCURRENT || self.backlog_s() < MAX_BACKLOG_S)
        {
            let Some((at, to)) = self.best(&here, &candidates, &view) else {
                break;
            };
            let process = candidates.swap_remove(at);
            let place = view[to];
            let [staying, going] = self.costs_for(process, &here, &place);
            let least = least_worth(
                self.worth_here(&here),
                process,
                (&here, &staying),
                (&place, &going),
            )
            .max(place.worth(0.0) * AS_REPORTED);
            asking.push(self.ask(Subject::Move(process.id), &place, process, least, now));
            let sent_mb = self.sharing.towards(process, place.node).memory;
            let seconds = sent_mb / going.move_mb_per_s;
            self.transfers
                .insert(process.id, seconds.max(MIN_TRANSFER_S));
            view[to].running += process.demand;
            view[to].mem_free -= self.sharing.towards(process, place.node).size();
            here.running -= process.demand;
            here.mem_free += self.sharing.freed_by(process);
        }
        asking
    }

    fn backlog_s(&self) -> f64 {
        self.transfers.values().sum()
    }

    fn may_move(&self, process: &Process, here: &Site) -> bool {
        let asked = self
            .asked
            .iter()
            .any(|open| open.what == Subject::Move(process.id));
        let busy = asked
            || self.leaving.contains_key(&process.id)
            || self.resting.contains_key(&process.id);
        let least_cost = self.costs.of_moving(self.sharing.freed_by(process));
        process.movable && !busy && process.stayed >= min_stay(process, here, least_cost)
    }

    /// What one of the processes is worth at this node; next to nothing when memory is exhausted.
    fn worth_here(&self, here: &Site) -> f64 {
        let share = if swaps(here) { SWAPPING } else { 1.0 };
        here.worth(-1.0) * share
    }

    /// The costs for a process if it stays `here`, and if it migrates `there`.
    fn costs_for(&self, process: &Process, here: &Site, there: &Site) -> [Costs; 2] {
        [here, there].map(|at| {
            self.links
                .costs_for(process, (here.node, at.node), self.costs)
        })
    }

    /// The process and the place with the greatest gain.
    fn best(&self, here: &Site, candidates: &[&Process], view: &[Site]) -> Option<(usize, usize)> {
        let short = MEMORY_RESERVE * here.mem_total - here.mem_free;
        // Logarithms are taken once, however many processes there are.
        let stay = self.worth_here(here);
        let backlog_s = self.backlog_s();
        let worths: Vec<f64> = view.iter().map(|place| place.worth(0.0)).collect();
        let mut best: Option<((bool, f64), usize, usize)> = None;
        for (at, process) in candidates.iter().enumerate() {
            for (to, place) in view.iter().enumerate() {
                let Some(mut gain) =
                    self.gain((here, stay), process, (place, worths[to]), backlog_s)
                else {
                    continue;
                };
                let mut suffices = false;
                if here.mem_total > 0.0 && short > 0.0 {
                    // Memory first: the smallest that suffices, else the largest.
                    let relief = self.sharing.freed_by(process) / short;
                    suffices = relief >= 1.0;
                    gain *= if suffices {
                        1.0 / relief
                    } else {
                        relief * relief
                    };
                }
                let value = (suffices, gain);
                if best.is_none_or(|(other, ..)| value > other) {
                    best = Some((value, at, to));
                }
            }
        }
        best.map(|(_, at, to)| (at, to))
    }

    /// Seconds that a process gains by a move, if that is worth it. Each place comes with what the process is worth there.
    fn gain(
        &self,
        (here, stay): (&Site, f64),
        process: &Process,
        (place, go): (&Site, f64),
        backlog_s: f64,
    ) -> Option<f64> {
        let swapping = swaps(here);
        let [staying, going] = self.costs_for(process, here, place);
        if go < least_worth(stay, process, (here, &staying), (place, &going))
            || process.busy(here, &staying) < LEAST_DEMAND && !swapping
            || place.node == here.node
            || !self.takes(place, process)
        {
            return None;
        }
        let sent = self.sharing.towards(process, place.node);
        let is_safe = swapping
            || place.node == process.home
            || self.links.affords_migration(&sent, &going, &self.costs);
        if !is_safe || process.stayed < min_stay(process, here, self.costs.of_moving(sent.memory)) {
            return None;
        }
        // Only what a slower link adds to the backlog counts: `MAX_BACKLOG_S` bounds the rest.
        let queued_s = backlog_s * (1.0 - going.move_mb_per_s / self.costs.move_mb_per_s);
        let (left, cost) = (process.left(), going.of_moving(sent.memory) + queued_s);
        let stay = left / (stay * process.away(here, &staying));
        let gain = stay - cost - left / (go * process.away(place, &going));
        if swapping {
            // Whatever it gains itself: the others gain.
            return Some(gain.max(LEAST_GAIN));
        }
        (gain > GAIN_FACTOR * cost && gain > GAIN_SHARE * stay).then_some(gain)
    }

    fn ask(
        &mut self,
        what: Subject,
        place: &Site,
        process: &Process,
        worth: f64,
        now: Time,
    ) -> Asking {
        let process = &self.sharing.towards(process, place.node);
        self.last = self.last.wrapping_add(1);
        self.asked.push(Open {
            what,
            to: place.node,
            home: process.home,
            id: self.last,
            until: now + ANSWER_WAIT,
            way: process.is_young().then(|| process.way(&self.costs)),
        });
        Asking {
            to: place.node,
            ask: Ask {
                id: self.last,
                demand: (process.demand * 1000.0) as u16,
                memory: process.size().ceil() as u32,
                start: matches!(what, Subject::Start(_)) && !process.is_young(),
                home: process.home,
                worth: (worth * 1000.0) as u32,
            },
        }
    }

    /// As far as is known, the process may go to that node, and there is room.
    fn takes(&self, place: &Site, process: &Process) -> bool {
        let shut = || self.shut.contains_key(&(place.node, process.home));
        (self.shut.is_empty() || !shut())
            && !place.blocked
            && process.may_go(place)
            && fits(place, &self.sharing.towards(process, place.node))
            && place.below_mark(process.demand)
    }

    /// Another node asks.
    pub fn asked(&mut self, from: Ipv4Addr, ask: &Ask, here: &Site, now: Time) -> Answer {
        let most = if self.unaware { 0.0 } else { here.most };
        // Those who are to leave are not gone yet: they may have to stay.
        self.promises.asked(from, ask, &Site { most, ..*here }, now)
    }

    /// Another node answers; `None` if nobody has asked it, or no longer waits.
    pub fn answered(&mut self, from: Ipv4Addr, answer: &Answer, now: Time) -> Option<Granted> {
        let at = self
            .asked
            .iter()
            .position(|open| open.id == answer.id && open.to == from)?;
        let open = self.asked.swap_remove(at);
        if let Subject::Start(start) = open.what {
            self.hear(start, from, answer, now);
        }
        if let Some(seconds) = open.way.filter(|_| answer.yes) {
            self.stream.leaves(seconds, now);
        }
        if let (Subject::Move(process), true) = (open.what, answer.yes) {
            self.links.on_departure(process, from);
        }
        if answer.shut {
            self.shut.insert((from, open.home), now + SHUT);
        }
        Some(Granted {
            what: open.what,
            to: from,
            yes: answer.yes,
            running: f64::from(answer.running) / 100.0,
            free: f64::from(answer.free),
        })
    }

    /// The move of a process begins.
    pub fn leaves(&mut self, process: &Process, now: Time) {
        let leaving = (
            process.demand,
            self.sharing.freed_by(process),
            now + MOVE_WAIT,
        );
        self.leaving.insert(process.id, leaving);
    }

    /// A process that was to leave is gone.
    pub fn left(&mut self, process: u64) {
        self.leaving.remove(&process);
    }

    /// A process that was to leave has refused.
    pub fn stayed(&mut self, process: u64, retry: Retry, now: Time) {
        self.leaving.remove(&process);
        self.links.on_failure(process);
        let rest = match retry {
            Retry::Soon => SHORT_REST,
            Retry::AfterChange => REST,
        };
        self.resting.insert(process, now + rest);
    }

    /// A process has come, or was started here: a promise is kept.
    pub fn arrived(&mut self) {
        self.promises.kept();
    }

    /// Forgets what is no longer valid. A start that waits for an answer in vain is kept: somebody must be told.
    fn forget(&mut self, now: Time) {
        self.promises.expire(now);
        self.leaving.retain(|_, (.., until)| *until > now);
        self.resting.retain(|_, until| *until > now);
        self.shut.retain(|_, until| *until > now);
        self.heard.retain(|_, heard| heard.until > now);
        let is_start = |open: &Open| matches!(open.what, Subject::Start(_));
        self.asked.retain(|open| open.until > now || is_start(open));
        self.transfers.retain(|id, _| {
            self.leaving.contains_key(id)
                || self.asked.iter().any(|it| it.what == Subject::Move(*id))
        });
    }

    /// Forgets what is no longer valid; what has waited for an answer in vain.
    pub fn expire(&mut self, now: Time) -> Vec<Subject> {
        let late = self.asked.extract_if(.., |open| open.until <= now);
        let lost = late.map(|open| open.what).collect();
        self.forget(now);
        lost
    }
}

/// The least utility `there` for which a process with the utility `stay` migrates. The cost of its
/// syscalls on each node counts, unless this node is out of memory.
fn least_worth(
    stay: f64,
    process: &Process,
    (here, staying): (&Site, &Costs),
    (there, going): (&Site, &Costs),
) -> f64 {
    let ratio = match swaps(here) {
        true => 1.0,
        false => process.away(here, staying) / process.away(there, going),
    };
    stay * ratio * BETTER
}

/// The seconds for which a process must have been here before a migration that takes `cost`. A pause
/// costs it less where it gets under half of a CPU.
fn min_stay(process: &Process, here: &Site, cost: f64) -> f64 {
    match process.home == here.node {
        true => STAY_FACTOR * cost * (2.0 * here.rate(-1.0) / here.speed).min(1.0),
        false => STAY_FACTOR * cost,
    }
}

/// Memory is as good as used up.
fn swaps(here: &Site) -> bool {
    here.mem_total > 0.0 && here.mem_free < MEMORY_RESERVE / 2.0 * here.mem_total
}

/// It can be there, and the memory suffices, as far as it is known.
fn fits(place: &Site, process: &Process) -> bool {
    let room = place.mem_total == 0.0 || process.size() <= place.room();
    room && (process.home == place.node || place.suits(process.bound.as_ref()))
}

#[cfg(test)]
mod tests;
