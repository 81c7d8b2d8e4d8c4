//! One node's decisions: which process, where to, and when.

use std::collections::HashMap;
use std::net::Ipv4Addr;

use super::estimate::{Estimate, Offer, Plan, Step, estimate, has_room, work_of};
use super::ledger::{Ledger, Reply};
use super::links::Links;
use super::model::{Costs, Process, Site};
use super::promises::{Answer, Ask, Promises};
use super::sharing::Sharing;
use super::stream::Stream;
use super::weights::{ThreadUse, Weights};
use crate::gossip::Time;
use crate::wire::refusal::Retry;

mod growing;
mod migrating;
mod packing;
mod refuge;
mod returning;
mod stakes;
mod starting;

pub(crate) use packing::Tenant;
pub(crate) use stakes::{Interest, Stake};

/// After it has said that it takes none from there, a node is not asked again for so many milliseconds.
const SHUT: Time = 10_000;
/// A question without answer is given up after so many milliseconds.
const ANSWER_WAIT: Time = 1500;
/// A move that is not over after so many milliseconds does not count any more.
pub(super) const MOVE_WAIT: Time = 60_000;
/// After a move, or a refusal of the kernel to have it moved, a process is let be for so many milliseconds.
const REST: Time = 30_000;
/// The same after a refusal whose reason passes.
const SHORT_REST: Time = 2000;
/// What a node has answered is taken to be newer than its report for so many milliseconds.
const HEARD: Time = 1000;
/// Another node must be this many times as fast.
const BETTER: f64 = 1.1;
/// What a target must offer, of what its report made one expect.
const AS_REPORTED: f64 = 0.95;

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
    /// The process would not gain by the move, and may try another node after a refusal.
    is_for_room: bool,
}

/// A node on which processes should not compute. Its load has been raised accordingly.
#[derive(Clone, Copy)]
pub(crate) struct LoginNode {
    pub node: Ipv4Addr,
    /// The most that one process is offered there, lest its many CPUs outweigh that load.
    pub cpus: f64,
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
    /// The transfer time of each process that was considered for leaving.
    transfers: HashMap<u64, f64>,
    pub(crate) ledger: Ledger,
    pub(crate) returns: returning::Returns,
    stream: Stream,
    holds: Vec<packing::Hold>,
    growth: growing::Growth,
    pub(crate) weights: Weights,
    /// An input, which the caller keeps current.
    pub(crate) login: Option<LoginNode>,
    /// An input, which the caller keeps current.
    pub(crate) sharing: Sharing,
    /// [`ANSWER_WAIT`], unless the caller changes it.
    pub(crate) answer_wait: Time,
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
            transfers: HashMap::new(),
            ledger: Ledger::default(),
            returns: returning::Returns::default(),
            stream: Stream::default(),
            holds: Vec::new(),
            growth: growing::Growth::default(),
            weights: Weights::default(),
            login: None,
            sharing: Sharing::default(),
            answer_wait: ANSWER_WAIT,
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

    /// The bandwidth at which a process can expect to leave this node.
    pub(crate) fn typical_mb_per_s(&self) -> f64 {
        self.links.mean_mb_per_s(self.costs)
    }

    /// This node as it will be when all who are to come have come, and those have gone who are to go.
    pub fn expected(&self, here: &Site) -> Site {
        let mut place = self.promises.upon(here);
        for (demand, memory, _) in self.leaving.values() {
            place.running = (place.running - demand.min(here.cpus)).max(0.0);
            place.most -= (demand.min(here.cpus) - 1.0).max(0.0);
            place.mem_free += memory;
        }
        place
    }

    /// Takes what this node's processes want on `node`, and returns the part of their further threads
    /// that counts. `limit` is the sum of the counts of the jobs that have workers.
    pub(crate) fn on_threads(
        &mut self,
        node: Ipv4Addr,
        used: ThreadUse,
        limit: Option<f64>,
        now: Time,
    ) -> f64 {
        (self.weights).on_query((node, used), limit, self.ledger.active_workers(), now)
    }

    /// The CPUs of `site` that a process is offered.
    fn threads_on(&self, process: &Process, site: &Site) -> f64 {
        let login = self.login.filter(|it| it.node == site.node);
        (process.load_on(site)).min(login.map_or(f64::INFINITY, |it| it.cpus))
    }

    /// Turns an offer to a process with one thread into one to `process`.
    fn offer_to(&self, process: &Process, offer: &Offer) -> Offer {
        offer.with_threads(self.threads_on(process, &offer.site))
    }

    fn ask(
        &mut self,
        what: Subject,
        place: &Site,
        process: &Process,
        least_speed: f64,
        now: Time,
    ) -> Asking {
        let process = &self.sharing.towards(process, place.node);
        self.last = self.last.wrapping_add(1);
        self.asked.push(Open {
            what,
            to: place.node,
            home: process.home,
            id: self.last,
            until: now + self.answer_wait,
            way: process.is_young().then(|| process.way(&self.costs)),
            is_for_room: false,
        });
        Asking {
            to: place.node,
            ask: Ask {
                id: self.last,
                demand: (self.threads_on(process, place) * 1000.0) as u16,
                memory: process.size().ceil() as u32,
                start: matches!(what, Subject::Start(_)) && !process.is_young(),
                home: process.home,
                worth: (least_speed * 1000.0) as u32,
            },
        }
    }

    /// Asks for room at any speed.
    fn ask_for_room(&mut self, place: &Site, process: &Process, now: Time) -> Asking {
        let asking = self.ask(Subject::Move(process.id), place, process, 0.0, now);
        if let Some(open) = self.asked.last_mut() {
            open.is_for_room = true;
        }
        asking
    }

    /// The time that a process on the node `here` takes on `at`. Starts, migrations and evacuations compare these.
    fn time_on(
        &self,
        process: &Process,
        (here, step): (Ipv4Addr, Step),
        at: &Offer,
        home: &Offer,
    ) -> Estimate {
        let node = at.site.node;
        let sent = match node == here {
            true => *process,
            false => self.sharing.towards(process, node),
        };
        // A guest's I/O may only be that of loading its input, or saving its result.
        let observed = self.links.observed.get(&process.id).and_then(|it| it.work);
        let costs = self.links.costs_for(process, (here, node), self.costs);
        let plan = Plan::new(step, observed.unwrap_or_else(|| work_of(process)), costs);
        estimate(&sent, &plan, &self.offer_to(process, at), home)
    }

    /// As far as is known, the process may go to that node, and there is room.
    fn takes(&self, place: &Site, process: &Process) -> bool {
        let shut = || self.shut.contains_key(&(place.node, process.home));
        (self.shut.is_empty() || !shut())
            && !place.blocked
            && process.may_go(place)
            && has_room(place, &self.sharing.towards(process, place.node))
            && (process.home == place.node || place.suits(process.bound.as_ref()))
            && place.below_mark(process.demand)
    }

    /// Another node asks.
    pub fn asked(&mut self, from: Ipv4Addr, ask: &Ask, here: &Site, now: Time) -> Answer {
        let most = if self.unaware { 0.0 } else { here.most };
        // Those who are to leave are not gone yet: they may have to stay.
        let mem_free = here.mem_free - self.growth_mb(here) - self.ledger.departed_mb(now);
        (self.promises).asked(
            from,
            ask,
            &Site {
                most,
                mem_free,
                ..*here
            },
            now,
        )
    }

    /// Another node answers; `None` if nobody has asked it, or no longer waits.
    pub fn answered(&mut self, from: Ipv4Addr, answer: &Answer, now: Time) -> Option<Granted> {
        let at = self
            .asked
            .iter()
            .position(|open| open.id == answer.id && open.to == from)?;
        let open = self.asked.swap_remove(at);
        match open.what {
            Subject::Start(start) => self.hear(start, from, answer, now),
            Subject::Move(id) if answer.yes => {
                if open.is_for_room {
                    self.ledger.keep_growth(id, self.growth.of(id), now);
                }
                self.ledger.on_reply(from, Reply::new(answer, now + HEARD));
            }
            Subject::Move(id) if open.is_for_room => self.ledger.on_refusal(id, from),
            Subject::Move(_) => {}
        }
        if let Some(seconds) = open.way.filter(|_| answer.yes) {
            self.stream.leaves(seconds, now);
        }
        if let (Subject::Move(process), true) = (open.what, answer.yes)
            && !self.returns.has_limit(process)
        {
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
        self.ledger.on_arrival(process);
        self.leaving.remove(&process);
    }

    /// A process that was to leave has refused.
    pub fn stayed(&mut self, process: u64, retry: Retry, now: Time) {
        self.leaving.remove(&process);
        self.links.on_failure(process);
        self.ledger.on_failure(process);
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
        self.ledger.advance(now);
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

/// The speed that a reservation asks of a node: about what its report has promised, and enough to be
/// better than an alternative that takes `other_s`.
fn least_speed(estimate: Estimate, offer: &Offer, other_s: f64) -> f64 {
    let needed = estimate.least_speed(offer, other_s / BETTER);
    needed.max(offer.rated() * AS_REPORTED)
}

#[cfg(test)]
mod tests;
