//! Turns measurements into the [`Costs`] of a path, and limits what a wrong prediction can lose.
//!
//! Every link adds its round trips to the fixed costs, and has its own bandwidth. What it adds is
//! lost if a prediction is wrong, so a job must have run long enough to afford it.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;

use super::estimate::TYPICAL_WORK;
use super::model::{Costs, Process, Site};
use crate::gossip::Time;
pub(crate) use crate::wire::events::Link;

/// Sequential round trips of a migration, most of them with the process stopped.
const MIGRATION_TRIPS: f64 = 35.0;
/// The same for a remote start, including the dynamic loader's syscalls.
const START_TRIPS: f64 = 70.0;
/// Round trips for each read or write, which are all that the kernel counts at home.
const UNCOUNTED: f64 = 3.0;
/// The share of its run time that a job may lose by a wrong decision.
const TOLERANCE: f64 = 0.1;
/// A job can always afford to lose this many seconds.
const NEGLIGIBLE_S: f64 = 0.25;
/// The limit on what a link adds to a remote start, relative to the program's predicted CPU time.
const MAX_OVERHEAD: f64 = 0.5;
/// The migrations that are lost on a process that does nothing but wait for syscalls, and returns.
const FUTILE_MIGRATIONS: f64 = 4.0;
/// The time between a process's first two departures, if their round trips take a second or more.
/// It doubles with each one.
const BACKOFF: Time = 60_000;
const MAX_DOUBLINGS: u32 = 6;

/// What a path costs a process whose syscalls are all counted. Without a link, these are the `fixed` costs.
fn costs_over(link: Option<Link>, fixed: Costs) -> Costs {
    link.map_or(fixed, |link| Costs {
        move_s: fixed.move_s + MIGRATION_TRIPS * link.round_trip_s,
        start_s: fixed.start_s + START_TRIPS * link.round_trip_s,
        move_mb_per_s: link.mb_per_s,
        call_s: fixed.call_s + link.round_trip_s,
        call_mb_per_s: link.mb_per_s,
    })
}

/// The recent I/O of a guest, as measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observed {
    /// The time that it has waited for home, divided by what its link predicts.
    pub scale: f64,
    /// The standard CPU seconds that it has used since it began to wait noticeably, if it does.
    pub work: Option<f64>,
}

/// What was measured of the links and of their use, and recent departures over them.
#[derive(Default)]
pub(crate) struct Links {
    measured: HashMap<Ipv4Addr, Link>,
    best_mb_per_s: f64,
    pub observed: HashMap<u64, Observed>,
    /// Processes whose system time suggests many uncounted syscalls.
    pub uncertain: HashSet<u64>,
    /// Processes that cross no costly link, because a sibling has returned.
    pub deterred: HashSet<u64>,
    /// How often a process has left, and when it may do so again.
    departures: HashMap<u64, (u32, Time)>,
    /// When this node last had spare CPU time.
    idle_at: Time,
    now: Time,
}

impl Links {
    /// `None` means that only the fixed costs apply.
    pub fn set(&mut self, node: Ipv4Addr, link: Option<Link>) {
        self.best_mb_per_s = link.map_or(0.0, |it| it.mb_per_s).max(self.best_mb_per_s);
        match link {
            Some(link) => self.measured.insert(node, link),
            None => self.measured.remove(&node),
        };
    }

    /// The highest bandwidth that any link has had, and at least the fixed one.
    pub(super) fn best_mb_per_s(&self, fixed: Costs) -> f64 {
        self.best_mb_per_s.max(fixed.move_mb_per_s)
    }

    /// The mean bandwidth of the links, or the fixed one if there are none.
    pub(super) fn mean_mb_per_s(&self, fixed: Costs) -> f64 {
        match self.measured.len() {
            0 => fixed.move_mb_per_s,
            count => self.measured.values().map(|it| it.mb_per_s).sum::<f64>() / count as f64,
        }
    }

    pub fn measured(&self) -> Vec<(Ipv4Addr, Link)> {
        Vec::from_iter(self.measured.iter().map(|(node, link)| (*node, *link)))
    }

    pub fn is_empty(&self) -> bool {
        self.measured.is_empty()
    }

    /// 0 without a measurement.
    pub fn round_trip_s(&self, node: Ipv4Addr) -> f64 {
        self.measured.get(&node).map_or(0.0, |it| it.round_trip_s)
    }

    /// The costs of `node` for a process whose syscalls are all counted.
    pub fn costs(&self, node: Ipv4Addr, fixed: Costs) -> Costs {
        costs_over(self.measured.get(&node).copied(), fixed)
    }

    /// The costs of `node` for a process that runs `here`. The path from a third node to a guest's
    /// home is taken to be like the worse of this node's links to the two.
    pub(super) fn costs_for(
        &self,
        process: &Process,
        (here, node): (Ipv4Addr, Ipv4Addr),
        fixed: Costs,
    ) -> Costs {
        let costs = self.costs(node, fixed);
        if process.home == here {
            let call_s = fixed.call_s + UNCOUNTED * self.round_trip_s(node);
            return Costs { call_s, ..costs };
        }
        let home = self.costs(process.home, fixed);
        let onward = if node == here { home } else { costs };
        let scale = self.observed.get(&process.id).map_or(1.0, |it| it.scale);
        Costs {
            call_s: home.call_s.max(onward.call_s) * scale,
            call_mb_per_s: home.call_mb_per_s.min(onward.call_mb_per_s) / scale,
            ..costs
        }
    }

    /// The `speed` of `node` for a typical job of `home`, its start included. Between two other
    /// nodes, the round trip is at least the difference of those from this node.
    pub fn speed_for(&self, home: Ipv4Addr, node: Ipv4Addr, speed: u32) -> u32 {
        let start_s = START_TRIPS * (self.round_trip_s(home) - self.round_trip_s(node)).abs();
        match start_s > NEGLIGIBLE_S {
            true => (f64::from(speed) * TYPICAL_WORK / (TYPICAL_WORK + start_s)) as u32,
            false => speed,
        }
    }

    pub(super) fn begin_round(&mut self, here: &Site, now: Time) {
        self.now = now;
        if here.running < Site::BUSY * here.cpus {
            self.idle_at = now;
        }
        self.departures
            .retain(|_, (_, until)| now < *until + (BACKOFF << MAX_DOUBLINGS));
    }

    pub(super) fn on_departure(&mut self, process: u64, to: Ipv4Addr) {
        let backoff = (BACKOFF as f64 * self.trips_s(to).min(1.0)) as Time;
        if backoff > 0 {
            let (count, until) = self.departures.entry(process).or_default();
            *until = self.now + (backoff << MAX_DOUBLINGS.min(*count));
            *count += 1;
        }
    }

    pub(super) fn on_failure(&mut self, process: u64) {
        self.departures.remove(&process);
    }

    /// Whether a process has left so recently that it may not leave again.
    pub fn is_held(&self, process: u64) -> bool {
        self.departures
            .get(&process)
            .is_some_and(|it| self.now < it.1)
    }

    /// What the round trips add to a migration.
    fn trips_s(&self, node: Ipv4Addr) -> f64 {
        MIGRATION_TRIPS * self.round_trip_s(node)
    }

    /// Whether `node` is so slow to reach that a job should cross the link only after a trial, and not after a return.
    pub(crate) fn is_costly(&self, node: Ipv4Addr) -> bool {
        START_TRIPS * self.round_trip_s(node) > NEGLIGIBLE_S
    }

    /// Whether a process can afford that its migration to `node` turns out to be wrong.
    pub(super) fn affords_migration(
        &self,
        process: &Process,
        node: Ipv4Addr,
        fixed: Costs,
    ) -> bool {
        let mut risk_s = self.trips_s(node);
        if self.uncertain.contains(&process.id) {
            let pause_s = self.costs(node, fixed).of_moving(process.memory);
            risk_s = FUTILE_MIGRATIONS * risk_s + pause_s - fixed.of_moving(process.memory);
        }
        let is_deterred = self.deterred.contains(&process.id) && self.is_costly(node);
        risk_s <= 0.0
            || risk_s <= TOLERANCE * process.stayed && !self.is_held(process.id) && !is_deterred
    }

    /// The same for a remote start with these `costs`. A program that stays can migrate later.
    pub(super) fn affords_start(&self, process: &Process, costs: &Costs, fixed: &Costs) -> bool {
        // The job's age is unknown, so that of the load stands in.
        let busy_s = self.now.saturating_sub(self.idle_at) as f64 / 1000.0;
        let delay_s = process.way(costs) - process.way(fixed);
        let work = process.work.unwrap_or(0.0);
        let added_s = delay_s + work * (process.stretched(costs) - process.stretched(fixed));
        delay_s <= NEGLIGIBLE_S.max(TOLERANCE * busy_s)
            && added_s <= NEGLIGIBLE_S.max(MAX_OVERHEAD * work)
    }
}
