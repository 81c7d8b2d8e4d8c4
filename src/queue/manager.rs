//! The manager's side of the protocol. All its jobs are copies, which the homes send when they join.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;

use super::capacity::Node;
use super::control::{self, Outbox};
use super::scheduler::Scheduler;
use crate::config::QueueConf;
use crate::wire::queue::ext::ToManagerExt;
use crate::wire::queue::{Caller, Job, Listing, Millis, Query, Reply, Ticket, ToHome, ToManager};

/// How long scheduling is suspended for a live home that has jobs and has not joined.
const JOIN_TIMEOUT: Millis = 15_000;
/// How long the jobs of a disconnected home are kept, unless they run on other nodes.
const HOME_TIMEOUT: Millis = 45_000;

pub struct Manager {
    address: Ipv4Addr,
    scheduler: Scheduler,
    warnings: Vec<String>,
    now: Millis,
    is_suspended: bool,
    joined: HashSet<Ipv4Addr>,
    /// Joined homes that have not been sent [`ToHome::Ready`].
    unconfirmed: HashSet<Ipv4Addr>,
    /// Live homes that have jobs and have not joined, and since when.
    awaited: HashMap<Ipv4Addr, Millis>,
    /// Disconnected homes, and since when.
    lost: HashMap<Ipv4Addr, Millis>,
    /// How long jobs on other nodes wait for an unreachable home.
    outage_timeout: Millis,
    outbox: Outbox,
}

impl Manager {
    pub fn new(address: Ipv4Addr) -> Manager {
        Manager {
            address,
            scheduler: Scheduler::default(),
            warnings: Vec::new(),
            now: 0,
            is_suspended: false,
            joined: HashSet::new(),
            unconfirmed: HashSet::new(),
            awaited: HashMap::new(),
            lost: HashMap::new(),
            outage_timeout: HOME_TIMEOUT,
            outbox: Outbox::new(),
        }
    }

    /// Whether the passing of time alone can change nothing.
    pub fn is_idle(&self) -> bool {
        self.unconfirmed.is_empty() && self.scheduler.jobs().next().is_none()
    }

    pub fn configure(&mut self, conf: QueueConf, warnings: Vec<String>) {
        self.scheduler.set_conf(conf);
        self.warnings = warnings;
    }

    /// Takes the time, the usable nodes, and the live homes that report having jobs.
    pub fn observe(&mut self, now: Millis, nodes: &[Node], homes: &[Ipv4Addr]) {
        self.now = now;
        self.scheduler.set_nodes(nodes.to_vec());
        self.scheduler.set_time(now);
        let absent = homes.iter().filter(|home| !self.joined.contains(home));
        let since = |home| self.awaited.get(home).copied().unwrap_or(now);
        self.awaited = absent.map(|home| (*home, since(home))).collect();
        let is_usable = |address| nodes.iter().any(|node| node.address == address);
        for (home, since) in self.lost.clone() {
            let absence = now.abs_diff(since);
            if absence <= HOME_TIMEOUT {
                continue;
            }
            let is_back_without_jobs = is_usable(home) && !homes.contains(&home);
            if absence > self.outage_timeout || is_back_without_jobs {
                self.lost.remove(&home);
                self.forget(home);
            } else {
                self.retain(home, |job| {
                    let mut cpus = job.reservation().into_iter().flat_map(|it| &it.cpus);
                    cpus.any(|(node, _)| *node != home && is_usable(*node))
                });
            }
        }
    }

    pub(crate) fn set_outage_timeout(&mut self, timeout: Millis) {
        self.outage_timeout = timeout;
    }

    /// While a node recovers no job starts, because later jobs would pass those that need that node.
    pub fn set_suspended(&mut self, is_suspended: bool) {
        self.is_suspended = is_suspended;
    }

    pub fn disconnected(&mut self, home: Ipv4Addr) {
        if self.joined.remove(&home) {
            self.unconfirmed.remove(&home);
            self.awaited.insert(home, self.now);
            self.lost.insert(home, self.now);
            self.scheduler.set_reachable(home, false);
            self.outbox.retain(|(to, _)| *to != home);
        }
    }

    pub fn receive(&mut self, home: Ipv4Addr, message: ToManager) {
        match message {
            ToManager::Jobs(jobs) => {
                self.forget(home);
                self.lost.remove(&home);
                self.awaited.remove(&home);
                self.joined.insert(home);
                self.unconfirmed.insert(home);
                jobs.into_iter().for_each(|job| self.put(home, job));
            }
            _ if !self.joined.contains(&home) => {}
            ToManager::Put(job) => self.put(home, job),
            ToManager::Remove(ticket) | ToManager::Declined(ticket)
                if self.is_foreign(home, ticket) => {}
            ToManager::Remove(ticket) => self.scheduler.remove(ticket),
            ToManager::Declined(ticket) => self.scheduler.decline(ticket),
            ToManager::Query(number, caller, query) => {
                let reply = self.answer(caller, query);
                self.outbox.push((home, ToHome::Reply(number, reply)));
            }
        }
    }

    pub(crate) fn receive_ext(&mut self, home: Ipv4Addr, message: ToManagerExt) {
        let ToManagerExt::Detailed(base, details) = message;
        if let Some(base) = base {
            self.receive(home, base);
        }
        for (ticket, details) in details {
            if self
                .scheduler
                .get(ticket)
                .is_some_and(|job| job.home == home)
            {
                self.scheduler.set_details(ticket, details);
            }
        }
    }

    pub(crate) fn set_gpus(&mut self, gpus: HashMap<Ipv4Addr, u16>) {
        self.scheduler.set_gpus(gpus);
    }

    /// Starts the jobs that may start, and returns all messages for the homes.
    pub fn poll(&mut self) -> Vec<(Ipv4Addr, ToHome)> {
        self.schedule();
        std::mem::take(&mut self.outbox)
    }

    fn schedule(&mut self) {
        let is_expected = |since: &Millis| self.now.abs_diff(*since) < JOIN_TIMEOUT;
        if self.awaited.values().any(is_expected) {
            return;
        }
        self.outbox
            .extend(self.unconfirmed.drain().map(|home| (home, ToHome::Ready)));
        if self.is_suspended {
            return;
        }
        for job in self.scheduler.schedule() {
            self.outbox.push((job.home, ToHome::Update(job)));
        }
    }

    fn answer(&mut self, caller: Caller, query: Query) -> Reply {
        self.schedule();
        match query {
            Query::List => Reply::Listing(Listing {
                manager: self.address,
                jobs: self.scheduler.entries(),
                shares: self.scheduler.shares(),
                warnings: self.warnings.clone(),
            }),
            Query::Control(action, jobs) => control::apply(
                &mut self.scheduler,
                caller,
                (action, jobs),
                &mut self.outbox,
            )
            .map_or_else(Reply::Failed, |()| Reply::Done),
        }
    }

    fn is_foreign(&self, home: Ipv4Addr, ticket: Ticket) -> bool {
        self.scheduler
            .get(ticket)
            .is_some_and(|job| job.home != home && self.joined.contains(&job.home))
    }

    fn put(&mut self, home: Ipv4Addr, job: Job) {
        if !self.is_foreign(home, job.ticket) {
            self.scheduler.put(Job { home, ..job });
        }
    }

    fn forget(&mut self, home: Ipv4Addr) {
        self.retain(home, |_| false);
        self.scheduler.set_reachable(home, true);
    }

    fn retain(&mut self, home: Ipv4Addr, keep: impl Fn(&Job) -> bool) {
        let jobs = self
            .scheduler
            .jobs()
            .filter(|job| job.home == home && !keep(job));
        for ticket in jobs.map(|job| job.ticket).collect::<Vec<_>>() {
            self.scheduler.remove(ticket);
        }
    }
}
