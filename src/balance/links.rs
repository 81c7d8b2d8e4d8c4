//! The costs of the paths to other nodes, and the risk that these add to a decision.
//!
//! The balancer has one rule for all links. A node without a measurement costs what [`Costs::default`]
//! says. What a link costs beyond that is lost if a prediction is wrong, so a job must have run long
//! enough to afford it.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;

use super::model::{Costs, Process, Site};
use crate::gossip::Time;

/// Sequential round trips of a migration, most of them with the process stopped.
const MIGRATION_TRIPS: f64 = 35.0;
/// The same for a remote start, including the dynamic loader's syscalls.
const START_TRIPS: f64 = 70.0;
/// Forwarded operations for each read or write, which are all that the kernel counts at home.
const UNCOUNTED: f64 = 3.0;
/// The share of its run time that a job may lose by a wrong decision.
const TOLERANCE: f64 = 0.1;
/// A start may always be delayed by this many seconds.
const NEGLIGIBLE_S: f64 = 0.25;
/// The limit on what a link adds to a remote start, relative to the program's predicted CPU time.
const MAX_OVERHEAD: f64 = 0.5;
/// Rates a node that should be used only if no other has the memory.
const LAST_RESORT: f64 = 1e-6;
/// Seconds until a guest's syscall rate is known.
const OBSERVATION_S: f64 = 1.5;
/// The minimum time between a process's first two departures. It doubles with each one.
const BACKOFF: Time = 60_000;
const MAX_DOUBLINGS: u32 = 6;
/// The load per CPU from which a node counts as busy.
const BUSY: f64 = 0.75;

/// The run time that is assumed for a job that has no prediction.
const TYPICAL_JOB_S: f64 = 10.0;

/// The path from this node to another.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Link {
    pub round_trip_s: f64,
    pub mb_per_s: f64,
}

impl Link {
    /// The seconds that forwarding these syscalls takes.
    pub fn forwarding_s(self, calls: f64, megabytes: f64) -> f64 {
        calls * self.round_trip_s + megabytes / self.mb_per_s
    }

    pub fn migration_s(self, megabytes: f64) -> f64 {
        Costs::default().move_s + self.forwarding_s(MIGRATION_TRIPS, megabytes)
    }

    fn followed_by(self, next: Link) -> Link {
        Link {
            round_trip_s: self.round_trip_s + next.round_trip_s,
            mb_per_s: self.mb_per_s.min(next.mb_per_s),
        }
    }
}

/// The links that were measured to be slower than the default, and recent departures over them.
#[derive(Default)]
pub(crate) struct Links {
    slow: HashMap<Ipv4Addr, Link>,
    /// Processes whose system time suggests many uncounted syscalls.
    uncertain: HashSet<u64>,
    /// How often a process has left home over a slow link, and when it may do so again.
    departures: HashMap<u64, (u32, Time)>,
    deterred: HashSet<u64>,
    /// When this node last had spare CPU time.
    idle_at: Time,
    now: Time,
}

impl Links {
    /// `None` means that the default costs apply.
    pub fn set(&mut self, node: Ipv4Addr, link: Option<Link>) {
        match link {
            Some(link) => self.slow.insert(node, link),
            None => self.slow.remove(&node),
        };
    }

    pub fn get(&self, node: Ipv4Addr) -> Option<Link> {
        self.slow.get(&node).copied()
    }

    pub fn is_empty(&self) -> bool {
        self.slow.is_empty()
    }

    pub fn set_uncertain(&mut self, processes: HashSet<u64>) {
        self.uncertain = processes;
    }

    pub(super) fn begin_round(&mut self, here: &Site, now: Time) {
        self.now = now;
        if here.running < BUSY * here.cpus {
            self.idle_at = now;
        }
        self.departures
            .retain(|_, (_, until)| now < *until + (BACKOFF << MAX_DOUBLINGS));
    }

    pub(super) fn on_departure(&mut self, process: u64, to: Ipv4Addr) {
        if self.slow.contains_key(&to) {
            let (count, until) = self.departures.entry(process).or_default();
            *until = self.now + (BACKOFF << MAX_DOUBLINGS.min(*count));
            *count += 1;
        }
    }

    /// Whether a process has left over a slow link so recently that it may not leave again.
    pub(crate) fn is_held(&self, process: u64) -> bool {
        self.departures
            .get(&process)
            .is_some_and(|it| self.now < it.1)
    }

    /// Sets the processes that may not leave over a slow link, because a sibling has returned.
    pub(crate) fn set_deterred(&mut self, processes: HashSet<u64>) {
        self.deterred = processes;
    }

    /// The `speed` of `node` for a typical job of `home`, its start included. Between two other
    /// nodes, the path is taken to be slow if this node has a slow link to only one.
    pub(crate) fn speed_for(&self, home: Ipv4Addr, node: Ipv4Addr, speed: u32) -> u32 {
        let link = self.get(home).xor(self.get(node));
        let start_s = link.map_or(0.0, |it| it.forwarding_s(START_TRIPS, 0.0));
        (f64::from(speed) * TYPICAL_JOB_S / (TYPICAL_JOB_S + start_s)) as u32
    }

    pub(super) fn on_failure(&mut self, process: u64) {
        self.departures.remove(&process);
    }

    /// The costs of `node` for a process whose home is this node.
    pub(super) fn costs(&self, node: Ipv4Addr, default: Costs) -> Costs {
        self.get(node).map_or(default, |link| Costs {
            move_s: link.migration_s(0.0),
            start_s: default.start_s + START_TRIPS * link.round_trip_s,
            move_mb_per_s: link.mb_per_s,
            call_s: UNCOUNTED * link.round_trip_s,
            call_mb_per_s: link.mb_per_s,
        })
    }

    /// The same for any process that runs `here`. A guest's syscalls are all counted, and their path
    /// from a third node is at worst the one through this node.
    pub(super) fn costs_for(
        &self,
        process: &Process,
        (here, node): (Ipv4Addr, Ipv4Addr),
        default: Costs,
    ) -> Costs {
        let costs = self.costs(node, default);
        let path = [process.home, node].into_iter().flat_map(|it| self.get(it));
        match path.reduce(Link::followed_by) {
            Some(path) if process.home != here => Costs {
                call_s: path.round_trip_s,
                call_mb_per_s: path.mb_per_s,
                ..costs
            },
            _ => costs,
        }
    }

    /// Whether a process can afford that a migration with these `costs` turns out to be wrong.
    pub(super) fn affords_migration(
        &self,
        process: &Process,
        costs: &Costs,
        default: &Costs,
    ) -> bool {
        let added_s = |megabytes| costs.of_moving(megabytes) - default.of_moving(megabytes);
        let mut risk_s = added_s(0.0);
        if self.uncertain.contains(&process.id) {
            // It may do nothing but wait for syscalls, and then come back.
            let waiting = (1.0 - default.call_s / costs.call_s).max(0.0);
            risk_s += added_s(process.memory) + OBSERVATION_S * waiting;
        }
        let is_held = || self.is_held(process.id) || self.deterred.contains(&process.id);
        risk_s <= 0.0 || risk_s <= TOLERANCE * process.stayed && !is_held()
    }

    /// The speed of a worker at `site`, whose load includes it, from its start to its end. It shares
    /// this node's uplink with `others`, which are assumed to transfer as much.
    pub(super) fn worker_speed(
        &self,
        process: &Process,
        site: &Site,
        others: f64,
        default: Costs,
    ) -> f64 {
        let link = self.get(site.node).unwrap_or(Link {
            round_trip_s: default.call_s,
            mb_per_s: default.call_mb_per_s,
        });
        let alone = 1.0 / site.rate(0.0) + link.forwarding_s(process.calls, process.call_mb);
        let shared = link.forwarding_s(0.0, process.call_mb * (others + 1.0));
        let start = link.forwarding_s(START_TRIPS, 0.0) / process.work.unwrap_or(TYPICAL_JOB_S);
        1.0 / (alone.max(shared) + start)
    }

    /// Like [`Process::started`]. Programs that might lose start at home, and can migrate later.
    pub(super) fn started(&self, process: &Process, at: &Site, rate: f64, default: Costs) -> f64 {
        let costs = self.costs(at.node, default);
        let rate = process.started(at, rate, &costs);
        // The job's age is unknown, so that of the load stands in.
        let busy_s = self.now.saturating_sub(self.idle_at) as f64 / 1000.0;
        let delay = process.way(&costs) - process.way(&default);
        let waiting = process.stretched(&costs) - process.stretched(&default);
        let is_safe = delay <= NEGLIGIBLE_S.max(TOLERANCE * busy_s)
            && process.work.map_or(delay <= NEGLIGIBLE_S, |work| {
                delay / work + waiting <= MAX_OVERHEAD
            });
        if is_safe { rate } else { rate * LAST_RESORT }
    }
}
