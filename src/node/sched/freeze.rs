//! Automatic freezing of local processes under high load, and the files that hold their memory.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Instant;

use super::workload::Sample;
use super::{Context, Scheduler};
use crate::balance::{Candidate, FreezeOrder, FreezeRules, Freezer, Site};
use crate::config::freeze::{FreezePolicy, LoadUnit};
use crate::config::{Config, Member};
use crate::node::clients::{ClientId, Clients, IfBusy, Message};
use crate::node::policy::Origin;
use crate::sys::ids::Pid;
use crate::sys::nameless::{self, as_user};
use crate::sys::unix;
use crate::wire::control::{FromMosd, Frozen, Outcome, Target, Weighed};

#[derive(Default)]
pub struct Freezing {
    freezer: Freezer,
    /// Freeze and thaw requests in progress, by request ID.
    pending: HashMap<u64, Pid>,
    /// A tool has requested a freeze at some time.
    used_manually: bool,
    /// The frozen processes in the last round.
    count: usize,
    /// Some of them were frozen automatically, and wait for the load to drop.
    has_waiting: bool,
}

impl Freezing {
    /// Whether processes must be sampled, in order to freeze them or to count frozen ones.
    pub fn is_active(&self, cx: Context) -> bool {
        self.used_manually
            || self.count > 0
            || cx.policy.has_frozen()
            || cx.cluster.config().freeze.policy.is_some()
    }

    pub fn count(&self) -> usize {
        self.count
    }

    pub fn has_waiting(&self) -> bool {
        self.has_waiting
    }

    /// Ends the backoff after failures.
    pub fn retry(&mut self) {
        self.freezer.retry();
    }

    pub fn on_result(&mut self, id: u64, outcome: &Outcome, time: u64) {
        if let Some(pid) = self.pending.remove(&id)
            && let Outcome::Stayed(why) = outcome
        {
            log::debug!("process {pid}: {why}");
            self.freezer.failed(pid.arg(), time);
        }
    }
}

impl Scheduler {
    pub fn on_manual_freeze(&mut self) {
        self.freezing.used_manually = true;
    }

    pub(super) fn apply_freeze_policy(&mut self, cx: Context, site: &Site, now: Instant) {
        let local = self.workload.samples().filter(|(_, it)| it.home.is_none());
        let local: Vec<Sample> = local.collect();
        let is_waiting = |it: &Weighed| it.frozen == Frozen::Automatic;
        self.freezing.count = local.iter().filter(|(_, it)| it.frozen.is_frozen()).count();
        self.freezing.has_waiting = local.iter().any(|(_, it)| is_waiting(it));
        let Some(policy) = cx.cluster.config().freeze.policy else {
            // Thaw what a removed policy has frozen, one process per round.
            if let Some(sample) = local.iter().find(|(_, it)| is_waiting(it) && it.freezable) {
                self.freeze_or_thaw(cx.clients, sample, Target::Continue);
            }
            return;
        };
        let demand = |pid| self.processes.get(&pid).map_or(0.0, |(_, it)| it.demand);
        let candidates: Vec<Candidate> = local
            .iter()
            .filter(|(_, it)| matches!(it.frozen, Frozen::No | Frozen::Automatic))
            .map(|(_, it)| Candidate {
                id: it.pid as u64,
                frozen: is_waiting(it),
                freezable: it.freezable,
                demand: demand(Pid(it.pid)).min(1.0),
            })
            .collect();
        let (unit, time) = (unit(&policy, site), self.time(now));
        let load = (self.busy_processes(site) - self.shed_guests(cx.cluster.config(), site)) * unit;
        let freezer = &mut self.freezing.freezer;
        for decision in freezer.consider(&rules(&policy), (load, unit), &candidates, time) {
            let (id, to) = match decision {
                FreezeOrder::Freeze(id) => (id, automatic(&policy)),
                FreezeOrder::Continue(id) => (id, Target::Continue),
            };
            if let Some(sample) = local.iter().find(|(_, it)| it.pid as u64 == id) {
                self.freeze_or_thaw(cx.clients, sample, to);
            }
        }
    }

    /// The load of this node as the thresholds count it, with at most one CPU for each process.
    fn busy_processes(&self, site: &Site) -> f64 {
        (site.running - self.workload.profiles().extra_load()).max(0.0)
    }

    /// Evicts guests before local processes are frozen: lowest priority first, then latest arrival.
    /// Returns the number of busy processes removed.
    fn shed_guests(&mut self, config: &Config, site: &Site) -> f64 {
        let mut guests: Vec<_> = self.processes.values().copied().collect();
        guests.retain(|(_, it)| it.home != config.address);
        guests.sort_unstable_by_key(|(host, it)| (Origin::of(config, it.home).priority(), *host));
        let mut removed = 0.0;
        while site.running - removed > site.most
            && let Some((host, guest)) = guests.pop()
        {
            removed += guest.demand.min(1.0);
            self.send(Message::new(host, FromMosd::Evacuate));
        }
        removed
    }

    fn freeze_or_thaw(&mut self, clients: &Clients, (owner, sample): &Sample, to: Target) {
        let (id, pid) = (clients.new_request_id(), Pid(sample.pid));
        self.freezing.pending.insert(id, pid);
        log::debug!("process {pid}: {to:?}");
        // A freeze must not be delayed: the next round decides again from the load at that time.
        let busy = match to {
            Target::Continue => IfBusy::Wait,
            _ => IfBusy::Fail,
        };
        self.send(Message::migrate(*owner, id, pid, to, busy));
    }

    /// Freezes a process that another cluster evicts, if this node is busy. An evicted process always
    /// returns home, so both the home and the cluster threshold apply.
    pub fn on_evicted(
        &self,
        cx: Context,
        warden: ClientId,
        pid: Pid,
        from: Ipv4Addr,
    ) -> Option<Message> {
        let policy = cx.cluster.config().freeze.policy?;
        let site = self.own_site(cx);
        let load = self.busy_processes(&site) * unit(&policy, &site);
        let reached = |limit: Option<f64>| limit.is_some_and(|limit| load >= limit);
        let is_foreign = cx.cluster.config().member(from) != Some(Member::Own);
        (is_foreign && (reached(policy.home) || reached(policy.cluster))).then(|| {
            log::info!("migrating process {pid} home from {from} to freeze it");
            let id = cx.clients.new_request_id();
            Message::migrate(warden, id, pid, automatic(&policy), IfBusy::Fail)
        })
    }
}

fn rules(policy: &FreezePolicy) -> FreezeRules {
    FreezeRules {
        red: policy.red,
        blue: policy.blue,
        min_keep: policy.min_keep as usize,
        max_procs: policy.max_procs.map(|max| max as usize),
        slice: u64::from(policy.slice) * 60_000,
    }
}

/// The load of one busy process, in the unit of the thresholds.
fn unit(policy: &FreezePolicy, site: &Site) -> f64 {
    match policy.unit {
        LoadUnit::Processes => 1.0,
        LoadUnit::Standard => 1.0 / (site.cpus * site.speed),
    }
}

fn automatic(policy: &FreezePolicy) -> Target {
    let (why, kill) = (Frozen::Automatic, Some(policy.kill_memory));
    Target::Freeze { why, kill }
}

/// The number of busy processes above which freezing begins.
pub fn threshold(config: &Config, site: &Site) -> f64 {
    let policy = config.freeze.policy.as_ref();
    let red = policy.and_then(|policy| Some(policy.red? / unit(policy, site)));
    red.unwrap_or(f64::INFINITY)
}

/// Creates a freeze file for a mover, in a directory that it has not `tried` yet.
pub fn create_freeze_file(config: &Config, mover: ClientId, mut tried: Vec<PathBuf>) -> Message {
    let user = config.freeze.uid.unwrap_or_else(unix::euid);
    let mut failed = None;
    while let Some(dir) = config.freeze.choose(&tried, unix::chance()) {
        match as_user(user, || nameless::create(&dir)) {
            Ok(file) => {
                let answer = FromMosd::FreezeFile { dir: Some(dir) };
                return Message::new(mover, answer).with_fd(OwnedFd::from(file));
            }
            Err(error) => {
                let why = format!("cannot freeze to {}: {error}", dir.display());
                log::info!("{why}");
                failed = Some(why);
                tried.push(dir);
            }
        }
    }
    let answer = match failed {
        Some(why) => FromMosd::Error(why),
        None => FromMosd::FreezeFile { dir: None },
    };
    Message::new(mover, answer)
}
