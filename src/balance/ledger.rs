//! What this node knows of the others beyond their load reports: whom it has sent there, and what
//! they have replied. Every decision sees the nodes through [`Ledger::expected`].
//!
//! A start or an ordinary migration has a reservation, which the target's reply includes. A worker,
//! and a process that must have another node, go without one and have a [`Claim`] here instead.

mod workers;

use std::collections::HashMap;
use std::net::Ipv4Addr;

use super::model::Site;
use super::promises::Answer;
use crate::gossip::Time;
use workers::Worker;

/// How long load reports may miss a change.
const REPORT_DELAY: Time = 5000;
/// How much longer they may miss memory, which a new worker has yet to allocate.
const ALLOCATION_DELAY: Time = 5000;
/// How long one estimate of a node's other load is used.
const BASELINE_AGE: Time = 10_000;
/// How long a node comes last for a process that has failed to get there.
const REFUSAL_AGE: Time = 120_000;
/// How long the growth of a process that has left for room is kept free. Its new node needs up to
/// half of that to measure it.
const DEPARTURE_AGE: Time = 60_000;

/// What a process takes of a node.
#[derive(Clone, Copy)]
pub(super) struct Need {
    pub cpus: f64,
    pub megabytes: f64,
}

struct Claim {
    id: u64,
    need: Need,
    /// Until then, its node's report may lack it.
    unreported_until: Time,
    /// The outcome of its transfer is awaited.
    is_in_transit: bool,
    /// The claim of a worker lasts until it exits.
    worker: Option<Worker>,
}

/// What a node has said of itself.
#[derive(Clone, Copy)]
pub(super) struct Reply {
    running: f64,
    free_mb: f64,
    /// Until then, it replaces the node's report.
    pub until: Time,
    /// The program that it was asked for, and how often it has refused that one.
    pub start: Option<u64>,
    pub refusals: u32,
}

#[derive(Default)]
struct Account {
    claims: Vec<Claim>,
    /// For each process that has exited, until when reports may include it.
    exits: Vec<Time>,
    reply: Option<Reply>,
    /// The load without the claims, and until when that is used.
    other_cpus: Option<(f64, Time)>,
    /// The least memory in use without the claims, since the reports last showed all of them.
    other_mb: Option<f64>,
    /// The room that the node had before its workers came.
    capacity_mb: f64,
}

#[derive(Default)]
pub(crate) struct Ledger {
    accounts: HashMap<Ipv4Addr, Account>,
    /// The node of each claim.
    nodes: HashMap<u64, Ipv4Addr>,
    /// The nodes that each process has failed to reach, the latest last, and until when that counts.
    refusals: HashMap<u64, (Vec<Ipv4Addr>, Time)>,
    /// The expected growth of each process that has left this node for room, and until when that counts.
    departed: HashMap<u64, (f64, Time)>,
    now: Time,
}

impl Claim {
    fn cpus(&self) -> f64 {
        match self.worker.is_some_and(|it| it.is_idle) {
            true => 0.0,
            false => self.need.cpus,
        }
    }

    fn lacks_memory(&self, now: Time) -> bool {
        now < self.unreported_until + ALLOCATION_DELAY
    }
}

impl Reply {
    pub fn new(answer: &Answer, until: Time) -> Reply {
        Reply {
            running: f64::from(answer.running) / 100.0,
            free_mb: f64::from(answer.free),
            until,
            start: None,
            refusals: 0,
        }
    }
}

impl Account {
    fn megabytes(&self, counts: impl Fn(&Claim) -> bool) -> f64 {
        let claims = self.claims.iter().filter(|it| counts(it));
        claims.map(|it| it.need.megabytes).sum()
    }

    fn unreported_cpus(&self, now: Time) -> f64 {
        let claims = self.claims.iter().filter(|it| now < it.unreported_until);
        claims.map(Claim::cpus).sum()
    }

    fn other_mb(&self, site: &Site, now: Time) -> f64 {
        let other_mb = site.mem_total - site.mem_free - self.megabytes(|it| !it.lacks_memory(now));
        let is_open = self.claims.iter().any(|it| it.lacks_memory(now));
        (self.other_mb.filter(|_| is_open)).map_or(other_mb, |it| it.min(other_mb))
    }

    /// Subtracting the claims from the report would count each twice once it has arrived.
    fn free_mb(&self, site: &Site, now: Time) -> f64 {
        let unreported_mb = self.megabytes(|it| it.lacks_memory(now));
        if unreported_mb == 0.0 || site.mem_total == 0.0 {
            return site.mem_free;
        }
        let used_mb = self.other_mb(site, now).max(0.0) + self.megabytes(|_| true);
        (site.mem_total - used_mb).clamp(site.mem_free - unreported_mb, site.mem_free)
    }

    fn is_empty(&self) -> bool {
        self.claims.is_empty()
            && self.exits.is_empty()
            && self.reply.is_none()
            && self.other_cpus.is_none()
    }
}

impl Ledger {
    /// Sets the time, and forgets what has expired.
    pub(crate) fn advance(&mut self, now: Time) {
        if std::mem::replace(&mut self.now, now) == now {
            return;
        }
        self.refusals.retain(|_, (_, until)| now < *until);
        self.departed.retain(|_, (_, until)| now < *until);
        self.accounts.retain(|_, account| {
            let is_over = |it: &mut Claim| it.worker.is_none() && !it.lacks_memory(now);
            for claim in account.claims.extract_if(.., is_over) {
                self.nodes.remove(&claim.id);
                // It is part of the other load from now on.
                account.other_cpus = None;
            }
            if !account.claims.iter().any(|it| it.lacks_memory(now)) {
                account.other_mb = None;
            }
            account.exits.retain(|until| now < *until);
            account.reply.take_if(|it| now >= it.until);
            account.other_cpus.take_if(|(_, until)| now >= *until);
            !account.is_empty()
        });
    }

    /// A node as its report or a newer reply describes it.
    pub(super) fn reported(&self, site: &Site) -> Site {
        self.reply(site.node).map_or(*site, |it| Site {
            running: it.running,
            mem_free: it.free_mb,
            ..*site
        })
    }

    /// The same with the claims that it may lack.
    pub(crate) fn expected(&self, site: &Site) -> Site {
        let site = self.reported(site);
        self.accounts.get(&site.node).map_or(site, |account| Site {
            running: site.running.max(account.unreported_cpus(self.now)),
            mem_free: account.free_mb(&site, self.now),
            ..site
        })
    }

    /// Like [`Ledger::expected`], for a node that may be claimed next.
    pub(super) fn observe(&mut self, site: &Site) -> Site {
        let reported = self.reported(site);
        let account = self.accounts.entry(site.node).or_default();
        account.other_mb = Some(account.other_mb(&reported, self.now));
        self.expected(site)
    }

    /// The load of an observed node once all who claim it compute, and those that have exited do not.
    pub(super) fn claimed_load(&mut self, site: &Site) -> f64 {
        let (account, busy) = (
            self.accounts.entry(site.node).or_default(),
            site.busy_cpus(),
        );
        let claimed: f64 = account.claims.iter().map(Claim::cpus).sum();
        let unexplained = (busy - claimed - account.exits.len() as f64).max(0.0);
        let (other, _) = (account.other_cpus).get_or_insert((unexplained, self.now + BASELINE_AGE));
        *other = other.min(busy);
        *other + claimed
    }

    /// The memory of the claims that a present measurement of `node` may lack: those in transit, and
    /// those of new workers.
    pub(super) fn unallocated_mb(&self, node: Ipv4Addr) -> f64 {
        let counts =
            |it: &Claim| it.lacks_memory(self.now) && (it.is_in_transit || it.worker.is_some());
        let account = self.accounts.get(&node);
        account.map_or(0.0, |it| it.megabytes(counts))
    }

    /// A process leaves this node for room. Its new node does not know of its growth yet, and would
    /// send it back if this one is faster.
    pub(super) fn keep_growth(&mut self, id: u64, megabytes: f64, now: Time) {
        self.departed.insert(id, (megabytes, now + DEPARTURE_AGE));
    }

    /// What this node keeps out of its replies for such processes.
    pub(super) fn departed_mb(&self, now: Time) -> f64 {
        let recent = self.departed.values().filter(|it| now < it.1);
        recent.map(|it| it.0).sum()
    }

    pub(super) fn reply(&self, node: Ipv4Addr) -> Option<Reply> {
        self.accounts.get(&node)?.reply
    }

    pub(super) fn on_reply(&mut self, node: Ipv4Addr, reply: Reply) {
        self.accounts.entry(node).or_default().reply = Some(reply);
    }

    /// Takes the reply to a query for the load, which replaces the node's report until then.
    pub(crate) fn on_load(&mut self, node: Ipv4Addr, answer: &Answer, until: Time) {
        self.on_reply(node, Reply::new(answer, until));
    }

    /// A program that the reply of `node` has counted has ended.
    pub(super) fn on_end(&mut self, node: Ipv4Addr) {
        if let Some(reply) = (self.accounts.get_mut(&node)).and_then(|it| it.reply.as_mut()) {
            reply.running = (reply.running - 1.0).max(0.0);
        }
    }

    /// Claims `node` until its reports show the process, or the transfer has taken `longest`.
    pub(super) fn claim(&mut self, id: u64, node: Ipv4Addr, need: Need, longest: Time) {
        let claim = Claim {
            id,
            need,
            unreported_until: self.now + longest,
            is_in_transit: true,
            worker: None,
        };
        self.insert(node, claim);
    }

    fn insert(&mut self, node: Ipv4Addr, claim: Claim) {
        self.remove(claim.id);
        self.nodes.insert(claim.id, node);
        self.accounts.entry(node).or_default().claims.push(claim);
    }

    /// Call when a process exits, or is about to be placed again.
    pub(crate) fn remove(&mut self, id: u64) {
        if let Some(account) = (self.nodes.remove(&id)).and_then(|it| self.accounts.get_mut(&it))
            && let Some(at) = account.claims.iter().position(|it| it.id == id)
            && !account.claims.swap_remove(at).is_in_transit
        {
            account.exits.push(self.now + REPORT_DELAY);
        }
    }

    /// The node of a process whose transfer has not ended.
    pub(crate) fn destination(&self, id: u64) -> Option<Ipv4Addr> {
        let node = *self.nodes.get(&id)?;
        let mut claims = self.accounts.get(&node)?.claims.iter();
        (claims.any(|it| it.id == id && it.is_in_transit)).then_some(node)
    }

    /// The transfer of a process has succeeded, if it had one.
    pub(crate) fn on_arrival(&mut self, id: u64) {
        let account = (self.nodes.get(&id)).and_then(|it| self.accounts.get_mut(it));
        let mut claims = account.into_iter().flat_map(|it| &mut it.claims);
        if let Some(claim) = claims.find(|it| it.id == id && it.is_in_transit) {
            (claim.is_in_transit, claim.unreported_until) = (false, self.now + REPORT_DELAY);
            self.refusals.remove(&id);
        }
    }

    /// The transfer of a process has failed, if it had one.
    pub(crate) fn on_failure(&mut self, id: u64) {
        self.departed.remove(&id);
        if let Some(node) = self.destination(id) {
            self.remove(id);
            self.on_refusal(id, node);
        }
    }

    pub(super) fn on_refusal(&mut self, id: u64, node: Ipv4Addr) {
        let (nodes, until) = self.refusals.entry(id).or_default();
        nodes.retain(|it| *it != node);
        nodes.push(node);
        *until = self.now + REFUSAL_AGE;
    }

    /// Orders the nodes by how recently a process has failed to get there. `None` is least.
    pub(super) fn refusal(&self, id: u64, node: Ipv4Addr) -> Option<usize> {
        self.refusals.get(&id)?.0.iter().position(|it| *it == node)
    }
}
