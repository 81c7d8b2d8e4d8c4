//! Decides when workers must leave, because home is about to run out of memory. This module does no I/O.
//!
//! Memory is free only once a worker has left, so the decision rests on the growth that is expected
//! meanwhile. A worker's own allocations count only if they are sustained: each of its tasks may
//! begin with a large one.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::Room;
use crate::balance::Trend;
use crate::sys::ids::Pid;

/// The bytes per second at which home is assumed to fill between two checks.
const ALLOCATION_RATE: f64 = 1e9;
const MIN_INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_secs(2);
/// What a departure takes besides its transfer, including the discarding of the home copy.
const LATENCY: Duration = Duration::from_secs(3);
const MAX_HORIZON: Duration = Duration::from_secs(120);
/// Growth is sustained if it has happened in each of three periods of this length.
const PERIOD: Duration = Duration::from_secs(2);
/// The same for steady growth outside the workers, which must be noticed sooner.
const SHORT_PERIOD: Duration = Duration::from_millis(1250);
/// What a departure can take on a busy home, which saves the copy of a protected worker to its
/// journal before discarding it.
const SLOW_DEPARTURE: Duration = Duration::from_secs(14);
/// Growth is expected to continue for at most this multiple of what it has been.
const CONTINUATION: u64 = 2;
/// A single allocation is no reason for a longer transfer, which would end too late.
const QUICK_TRANSFER_S: u64 = 10;
/// The most transfer time of the departures in progress, when another one begins.
const MAX_BACKLOG_S: u64 = 4;
/// How long home copies are expected to take to disappear.
const DISCARD_TIME: Duration = Duration::from_secs(2);
/// How long no worker returns of its own accord after a shortage.
const HOLD: Duration = Duration::from_secs(30);

fn sudden_growth(trend: &Trend<Instant>) -> u64 {
    CONTINUATION * trend.growth(LATENCY, Duration::ZERO)
}

/// What sustained growth will add within `horizon`.
fn sustained_growth(trend: &Trend<Instant>, horizon: Duration) -> u64 {
    let projected = trend.project(PERIOD, horizon);
    projected.min(CONTINUATION * trend.growth(horizon, Duration::ZERO))
}

/// The private memory of a job's processes at home, in bytes.
#[derive(Default)]
pub(crate) struct Usage {
    pub workers: Vec<(Pid, u64)>,
    /// Of those that are migrating from home.
    pub leaving: u64,
    /// Of remote processes.
    pub copies: u64,
    /// Of the movers, which hold a part of each process that returns.
    pub buffers: u64,
}

/// The bytes by which home will be short, unless more workers leave.
#[derive(Debug)]
pub(crate) struct Excess {
    /// If sudden growth continues too.
    sudden: u64,
    sustained: u64,
    leaving: u64,
    bytes_per_s: u64,
}

impl Excess {
    /// The index of the next worker to leave: the smallest that suffices, or else the largest.
    pub fn choose(&self, workers: &[(Pid, u64)]) -> Option<usize> {
        let missing = |bytes| match bytes <= QUICK_TRANSFER_S * self.bytes_per_s {
            true => self.sudden,
            false => self.sustained,
        };
        let rank = |bytes: u64| match bytes >= missing(bytes) {
            true => (true, u64::MAX - bytes),
            false => (false, bytes),
        };
        let useful = (workers.iter().enumerate()).filter(|(_, it)| missing(it.1) > 0);
        let best = useful.max_by_key(|(_, it)| rank(it.1))?;
        (self.leaving <= MAX_BACKLOG_S * self.bytes_per_s).then_some(best.0)
    }

    pub fn on_departure(&mut self, bytes: u64) {
        self.sudden = self.sudden.saturating_sub(bytes);
        self.sustained = self.sustained.saturating_sub(bytes);
        self.leaving += bytes;
    }
}

#[derive(Default)]
pub(crate) struct Pressure {
    /// The link's bandwidth. `None` if mosd allows no automatic migration.
    bytes_per_s: Option<u64>,
    check_at: Option<Instant>,
    /// Everything in home's memory but the workers, up to a constant.
    others: Trend<Instant>,
    workers: HashMap<Pid, Trend<Instant>>,
    /// The most that has been free since the last return.
    most_free: Option<u64>,
    short_at: Option<Instant>,
    /// Home copies count as free until then.
    discard_end: Option<Instant>,
    has_displaced: bool,
}

impl Pressure {
    pub fn deadline(&self) -> Option<Instant> {
        self.check_at
    }

    /// mosd has asked for the job's load, which it does whenever a process at home has run.
    pub fn on_round(&mut self, mb_per_s: Option<u16>, now: Instant) {
        self.bytes_per_s = mb_per_s.map(|it| u64::from(it.max(1)) << 20);
        match mb_per_s {
            Some(_) => self.check_at = self.check_at.or(Some(now)),
            None => self.suspend(),
        }
    }

    /// No worker is at home. Checks resume with the next round.
    pub fn suspend(&mut self) {
        (self.check_at, self.others) = (None, Trend::default());
        self.workers.clear();
    }

    /// Whether the home copies of workers that have just left are expected to disappear.
    pub fn is_discarding(&self, now: Instant) -> bool {
        self.discard_end.is_some_and(|at| now < at)
    }

    pub fn postpone(&mut self, until: Instant) {
        self.check_at = self.check_at.map(|at| at.max(until));
    }

    pub fn on_returned(&mut self) {
        self.most_free = Some(0);
    }

    pub fn on_displaced(&mut self) {
        self.has_displaced = true;
    }

    /// Whether a worker of `size` that could stay on its node would probably have to leave again.
    pub fn refuses(&self, size: u64, room: impl FnOnce() -> Room, now: Instant) -> bool {
        let is_tight = |room: Room| room.free < size + (room.limit / 3).min(2 << 30);
        self.has_displaced && (self.short_at.is_some_and(|at| now < at + HOLD) || is_tight(room()))
    }

    /// Takes a measurement. Returns `None` if home has enough memory.
    pub fn review(&mut self, room: Room, usage: &Usage, now: Instant) -> Option<Excess> {
        let bytes_per_s = self.bytes_per_s?;
        let local = usage.workers.iter().map(|it| it.1).sum::<u64>() + usage.leaving;
        (self.others).record(
            now,
            -((room.free + local + usage.copies + usage.buffers) as i64),
        );
        let mut known = std::mem::take(&mut self.workers);
        for &(pid, bytes) in &usage.workers {
            let mut trend = known.remove(&pid).unwrap_or_default();
            trend.record(now, bytes as i64);
            self.workers.insert(pid, trend);
        }
        let horizon =
            (LATENCY + Duration::from_millis(1000 * local / bytes_per_s)).min(MAX_HORIZON);
        let of_workers = self
            .workers
            .values()
            .map(|it| sustained_growth(it, horizon));
        let base = of_workers.sum::<u64>() + self.reserve(room);
        let sustained = base + sustained_growth(&self.others, horizon);
        let sudden = sustained.max(base + sudden_growth(&self.others));
        // A slow departure may use up the reserve.
        let sudden = sudden.max(self.others.project(SHORT_PERIOD, SLOW_DEPARTURE));
        let spare_s = room.free.saturating_sub(sudden) as f64 / ALLOCATION_RATE;
        self.check_at =
            Some(now + Duration::from_secs_f64(spare_s).clamp(MIN_INTERVAL, MAX_INTERVAL));
        if sudden <= room.free {
            return None;
        }
        let is_new = self
            .short_at
            .replace(now)
            .is_none_or(|at| now > at + LATENCY);
        if is_new || usage.leaving > 0 {
            self.discard_end = Some(now + DISCARD_TIME);
        }
        let is_discarding = self.is_discarding(now);
        let free = room.free + usage.leaving + if is_discarding { usage.copies } else { 0 };
        Some(Excess {
            sudden: sudden.saturating_sub(free),
            sustained: sustained.saturating_sub(free),
            leaving: usage.leaving,
            bytes_per_s,
        })
    }

    /// What must stay free. A return that has been admitted is no reason for a departure.
    fn reserve(&mut self, room: Room) -> u64 {
        self.most_free = self.most_free.map(|it| it.max(room.free));
        let after_return = self.most_free.map_or(u64::MAX, |it| it / 2);
        (room.limit / 16).min(1 << 30).min(after_return)
    }
}

#[cfg(test)]
mod tests;
