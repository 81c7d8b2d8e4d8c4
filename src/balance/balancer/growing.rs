//! Sends a process away before its node runs out of memory, if the node's processes keep growing.
//!
//! Only a rising peak counts, because a worker may allocate for each task, and only a steady rise,
//! because a single allocation predicts nothing.

use std::collections::HashMap;
use std::time::Duration;

use super::Balancer;
use super::migrating::{Round, STAY_FACTOR};
use crate::balance::estimate::{Step, has_room};
use crate::balance::model::{Process, Site};
use crate::balance::trend::Trend;
use crate::gossip::Time;

const MEGABYTE: f64 = 1_048_576.0;
/// Growth is steady if it has happened in each of three periods of one of these lengths.
const PERIODS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];
/// How far ahead growth is expected, besides a multiple of the time that the process takes to leave.
const HORIZON_S: f64 = 30.0;
const HORIZON_TRANSFERS: f64 = 3.0;
/// A process that makes up less of a shortage is not worth its migration.
const LEAST_RELIEF: f64 = 0.05;

#[derive(Default)]
struct History {
    peak_mb: f64,
    peaks: Trend<Duration>,
    /// What it is expected to add to its present size.
    expected_mb: f64,
}

#[derive(Default)]
pub(super) struct Growth {
    histories: HashMap<u64, History>,
    now: Time,
}

impl Growth {
    /// Takes all processes of this node, and the bandwidth at which they could leave.
    pub fn observe(&mut self, processes: &[Process], mb_per_s: f64, now: Time) {
        self.now = self.now.max(now);
        let mut known = std::mem::take(&mut self.histories);
        for process in processes {
            let mut it = known.remove(&process.id).unwrap_or_default();
            it.peak_mb = it.peak_mb.max(process.memory);
            (it.peaks).record(
                Duration::from_millis(self.now),
                (it.peak_mb * MEGABYTE) as i64,
            );
            let horizon_s = HORIZON_S + HORIZON_TRANSFERS * process.memory / mb_per_s;
            let per_second = PERIODS.map(|period| it.peaks.project(period, Duration::from_secs(1)));
            it.expected_mb = match per_second.into_iter().max().unwrap_or(0) as f64 / MEGABYTE {
                0.0 => 0.0,
                // It is expected to double at most.
                rate => it.peak_mb - process.memory + (rate * horizon_s).min(it.peak_mb),
            };
            self.histories.insert(process.id, it);
        }
    }

    pub fn of(&self, id: u64) -> f64 {
        self.histories.get(&id).map_or(0.0, |it| it.expected_mb)
    }
}

impl Balancer {
    /// What the processes that stay are expected to add. The pages of mapped files count for a
    /// process but not for its node, so this is at most what the node uses.
    pub(super) fn growth_mb(&self, here: &Site) -> f64 {
        let staying = (self.growth.histories.iter()).filter(|it| !self.leaving.contains_key(it.0));
        let sum: f64 = staying.map(|it| it.1.expected_mb).sum();
        sum.min(here.mem_total - here.mem_free).max(0.0)
    }

    /// A process with the memory that it is expected to need.
    pub(super) fn grown(&self, process: &Process) -> Process {
        let needs = match self.growth.of(process.id) {
            0.0 => process.needs,
            growth_mb => (process.needs).max(self.sharing.freed_by(process) + growth_mb),
        };
        Process { needs, ..*process }
    }

    /// The indexes of a process and of a node for it, if `growth_mb` does not fit here. It is the
    /// smallest that suffices, a growing one if possible, or else the one that helps most.
    pub(super) fn best_relief(
        &self,
        round: &Round,
        candidates: &[&Process],
        growth_mb: f64,
    ) -> Option<(usize, usize)> {
        let short_mb = growth_mb - round.here.site.room();
        if growth_mb <= 0.0 || short_mb <= 0.0 {
            return None;
        }
        let rated = candidates.iter().enumerate().filter_map(|(at, process)| {
            let own_mb = self.growth.of(process.id);
            let rank = match (self.sharing.freed_by(process) + own_mb) / short_mb {
                relief if relief >= 1.0 => (true, own_mb > 0.0, -process.memory),
                relief if relief >= LEAST_RELIEF && own_mb > 0.0 => (false, true, relief),
                _ => return None,
            };
            Some((rank, (at, self.roomy_node(round, process)?)))
        });
        let best = rated.reduce(|a, b| if b.0 > a.0 { b } else { a });
        best.map(|it| it.1)
    }

    /// The fastest of the nodes with room. One that has refused may be growing too, and comes last.
    /// If this node is full, those with room only for the present size come after the others.
    fn roomy_node(&self, round: &Round, process: &Process) -> Option<usize> {
        let (here, home) = (round.here.site.node, round.home_of(process));
        let grown = self.grown(process);
        let rated = round.others.iter().enumerate().filter_map(|(to, target)| {
            let node = target.site.node;
            let go = self.time_on(process, (here, Step::Migrate), target, &home);
            // Home's link may be slow. One between servers may only be untested.
            let is_affordable = process.home != here && process.home != node
                || process.stayed >= STAY_FACTOR * go.pause_s;
            let is_usable = node != here
                && self.login.is_none_or(|it| it.node != node)
                && self.takes(&target.site, process)
                && is_affordable;
            let refusal = self.ledger.refusal(process.id, node);
            is_usable.then(|| ((refusal, !has_room(&target.site, &grown), go.total_s()), to))
        });
        let best = rated.reduce(|a, b| if b.0 < a.0 { b } else { a });
        best.map(|it| it.1)
    }
}
