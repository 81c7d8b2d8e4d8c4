//! Decides whether a process may send its memory home now, later or never. This module does no I/O.

use std::collections::HashMap;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::Room;
use crate::sys::ids::Pid;
use crate::sys::room::reserve_for;
use crate::sys::timeout::scaled;
use crate::wire::offer::WAITS_FOR_MEMORY;

/// How long an offer is held before it is refused and repeated, and a wait goes unreported.
const HOLD: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A process whose offer is not repeated within this time has stopped waiting.
const EXPIRY: Duration = Duration::from_secs(10);
/// How often room is made for one process.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long a process waits on an idle home for memory that the job cannot free.
const HOPELESS_WAIT: Duration = Duration::from_secs(20);
/// A process's first turn at home, and the pause after its first failed transfer. Both double.
const TURN: Duration = Duration::from_secs(2);
const MAX_DOUBLINGS: u32 = 8;
/// A required return is given up once it has been admitted and has then failed this often, for this long.
const MAX_ERRORS: u32 = 10;
const MAX_ERROR_TIME: Duration = Duration::from_secs(45);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Urgency {
    /// The process can continue where it is.
    Optional,
    /// It can, but its node recalls all processes.
    Recalled,
    /// It can, but each access to shared memory costs it a round trip.
    Preferred,
    /// It can continue on any other node.
    Evicted,
    Required,
}

impl Urgency {
    pub fn can_stay(self) -> bool {
        !matches!(self, Urgency::Evicted | Urgency::Required)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    /// In bytes; 0 if its host does not tell.
    pub size: u64,
    /// The size that it is expected to reach again; 0 if only its present one counts.
    pub peak: u64,
    pub urgency: Urgency,
}

impl Demand {
    /// The free memory that it needs if home has `present` bytes of it.
    pub fn needed(self, present: u64) -> u64 {
        let missing = self.size.saturating_sub(present);
        (missing.saturating_add(reserve_for(missing))).max(self.peak.saturating_sub(present))
    }

    pub fn largest(self) -> u64 {
        self.size.max(self.peak)
    }
}

/// The workers at home that are expected to allocate again what they have freed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Regrowth {
    All,
    Running,
    Nobody,
}

/// The state of home while a process waits. Amounts are in bytes.
pub(crate) struct Shortage {
    pub needed: u64,
    pub room: Room,
    /// What the job's other processes have, except for the ancestors, which wait for this one.
    pub releasable: u64,
    /// Something computes there, and may finish.
    pub is_busy: bool,
    /// The remote CPU time of the job. While that grows, a parent may yet get results and free memory.
    pub remote_time: Duration,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Decision {
    Wait,
    /// The wait has lasted long enough to be reported.
    Report,
    GiveUp,
}

struct Wait {
    demand: Demand,
    since: Instant,
    offered_at: Instant,
    review_at: Instant,
    idle_since: Instant,
    remote_time: Duration,
    /// The state as mosps shows it.
    text: String,
}

/// An event that has happened `count` times, and when it last did.
#[derive(Clone, Copy, Default)]
struct Backoff {
    count: u32,
    since: Option<Instant>,
}

impl Backoff {
    fn begin(&mut self, now: Instant) {
        (self.since, self.count) = (Some(now), self.count + 1);
    }

    /// Whether this fraction of the period after the last event is over.
    fn has_passed(self, divisor: u32, now: Instant) -> bool {
        let period = TURN * (1 << self.count.saturating_sub(1).min(MAX_DOUBLINGS));
        self.since.is_none_or(|at| now >= at + period / divisor)
    }
}

/// An offer that has no reply yet.
pub(crate) struct Offer {
    pub pid: Pid,
    pub demand: Demand,
    pub connection: TcpStream,
    pub received_at: Instant,
}

#[derive(Default)]
pub(crate) struct Returns {
    held: Vec<Offer>,
    poll_at: Option<Instant>,
    waits: HashMap<Pid, Wait>,
    /// The sizes of the processes that were last admitted.
    admitted: HashMap<Pid, Demand>,
    failures: HashMap<Pid, Backoff>,
    /// How many required returns have failed for other reasons than memory, and when the first did.
    errors: HashMap<Pid, (u32, Instant)>,
    /// The attempts to freeze a process in place of its return.
    failed_freezes: HashMap<Pid, Instant>,
    turns: HashMap<Pid, Backoff>,
    /// When each process was last sent away to make room.
    displaced: HashMap<Pid, Instant>,
    /// The peak sizes that hosts have stated. The kernel at home does not know them.
    peaks: HashMap<Pid, u64>,
    /// When a user last ordered each process home.
    orders: HashMap<Pid, Instant>,
    /// When to look for room for the processes that prefer home.
    turn_at: Option<Instant>,
    /// The CPU clocks of the processes at home in nanoseconds, and when they were read.
    clocks: Option<(HashMap<Pid, u64>, Instant)>,
    sleepers: Vec<Pid>,
    reported_at: Option<Instant>,
}

impl Returns {
    pub fn deadline(&self) -> Option<Instant> {
        self.poll_at.into_iter().chain(self.turn_at).min()
    }

    pub fn on_peak(&mut self, pid: Pid, bytes: u64) {
        let peak = self.peaks.entry(pid).or_default();
        *peak = bytes.max(*peak);
    }

    pub fn peak(&self, pid: Pid) -> u64 {
        self.peaks.get(&pid).copied().unwrap_or(0)
    }

    pub fn on_order(&mut self, pid: Pid, now: Instant) {
        self.orders.retain(|_, at| now < *at + EXPIRY);
        self.orders.insert(pid, now);
    }

    /// Whether a user wants `pid` at home, whatever its peak.
    pub fn is_ordered(&self, pid: Pid, now: Instant) -> bool {
        self.orders.get(&pid).is_some_and(|at| now < *at + EXPIRY)
    }

    /// The processes that wait for a turn, longest wait first, if they are to be examined again.
    pub fn take_turns(&mut self, now: Instant) -> Vec<(Pid, Demand)> {
        if self.turn_at.take_if(|at| *at <= now).is_none() {
            return Vec::new();
        }
        let mut all = Vec::from_iter(self.waits.iter().filter(|(_, it)| {
            it.demand.urgency == Urgency::Preferred && now < it.offered_at + EXPIRY
        }));
        all.sort_by_key(|(_, it)| it.since);
        self.turn_at = all.first().map(|_| now + POLL_INTERVAL);
        Vec::from_iter(all.into_iter().map(|(pid, it)| (*pid, it.demand)))
    }

    /// Takes the CPU clocks of the processes at home. The state of a busy one can be that of sleep,
    /// if it happens to be waiting for the warden.
    pub fn on_clocks(&mut self, clocks: HashMap<Pid, u64>, now: Instant) {
        let (before, at) = self.clocks.take().unwrap_or((HashMap::new(), now));
        let is_idle = |pid: &Pid| {
            let used = before.get(pid).map(|it| clocks[pid].saturating_sub(*it));
            used.is_some_and(|it| Duration::from_nanos(it) < (now - at).min(TURN) / 20)
        };
        self.sleepers = clocks.keys().copied().filter(is_idle).collect();
        self.clocks = Some((clocks, now));
    }

    pub fn has_slept(&self, pid: Pid) -> bool {
        self.sleepers.contains(&pid)
    }

    /// `pid` is asked to return. If that fails, it has to ask for another turn.
    pub fn on_turn(&mut self, pid: Pid) {
        if let Some(wait) = self.waits.get_mut(&pid) {
            wait.demand.urgency = Urgency::Optional;
        }
    }

    /// Keeps an offer until the next poll, or returns it if it must be refused.
    pub fn hold(&mut self, offer: Offer, now: Instant) -> Option<Offer> {
        // An evicted guest may be running, and needs its host.
        if offer.demand.urgency != Urgency::Required || now >= offer.received_at + HOLD {
            return Some(offer);
        }
        self.defer(offer, now);
        None
    }

    /// Keeps an offer of any urgency until the next poll.
    pub fn defer(&mut self, offer: Offer, now: Instant) {
        self.poll_at.get_or_insert(now + POLL_INTERVAL);
        self.held.push(offer);
    }

    /// The held offers, longest wait first, if they are to be examined again.
    pub fn take_due(&mut self, now: Instant) -> Vec<Offer> {
        if self.poll_at.take_if(|at| *at <= now).is_none() {
            return Vec::new();
        }
        self.held
            .sort_by_key(|it| self.waits.get(&it.pid).map(|it| it.since));
        std::mem::take(&mut self.held)
    }

    pub fn admitted(&self, pid: Pid) -> Option<Demand> {
        self.admitted.get(&pid).copied()
    }

    pub fn on_admitted(&mut self, pid: Pid, demand: Demand) {
        self.admitted.insert(pid, demand);
    }

    /// Returns true the first time.
    pub fn on_failed_freeze(&mut self, pid: Pid, now: Instant) -> bool {
        self.failed_freezes.insert(pid, now).is_none()
    }

    /// After a failure, an ordinary return is tried for a while.
    pub fn may_freeze(&self, pid: Pid, now: Instant) -> bool {
        self.failed_freezes
            .get(&pid)
            .is_none_or(|at| now >= *at + EXPIRY / 2)
    }

    /// A transfer has run out of memory, although it seemed to fit.
    pub fn on_out_of_memory(&mut self, pid: Pid, now: Instant) {
        self.failures.entry(pid).or_default().begin(now);
    }

    /// An admitted return has failed for any other reason. Returns whether to give up.
    pub fn on_error(&mut self, pid: Pid, now: Instant) -> bool {
        if self.admitted(pid).map(|it| it.urgency) != Some(Urgency::Required) {
            self.errors.remove(&pid);
            return false;
        }
        let (count, since) = self.errors.entry(pid).or_insert((0, now));
        *count += 1;
        *count >= MAX_ERRORS && now >= *since + scaled(MAX_ERROR_TIME)
    }

    pub fn has_failed(&self, pid: Pid) -> bool {
        self.failures.contains_key(&pid)
    }

    pub fn is_paused(&self, pid: Pid, now: Instant) -> bool {
        self.failures
            .get(&pid)
            .is_some_and(|it| !it.has_passed(1, now))
    }

    pub fn on_returned(&mut self, pid: Pid, now: Instant) {
        let asked_at = self.waits.remove(&pid).map_or(now, |it| it.since);
        self.failures.remove(&pid);
        self.failed_freezes.remove(&pid);
        self.errors.remove(&pid);
        self.admitted.remove(&pid);
        // Processes that need home all the time must not spend it on migrations.
        if self
            .displaced
            .remove(&pid)
            .is_none_or(|at| asked_at > at + EXPIRY)
        {
            self.turns.remove(&pid);
        }
        self.turns.entry(pid).or_default().begin(now);
        self.waits.values_mut().for_each(|it| it.idle_since = now);
    }

    /// Whether `pid` may be sent away to make room. A sleeping process gets only a part of its turn.
    pub fn may_displace(&self, pid: Pid, is_running: bool, now: Instant) -> bool {
        let divisor = if is_running { 1 } else { 32 };
        // If its departure has failed, the others are tried first.
        self.displaced
            .get(&pid)
            .is_none_or(|at| now >= *at + EXPIRY)
            && self
                .turns
                .get(&pid)
                .is_none_or(|it| it.has_passed(divisor, now))
    }

    /// Whether `pid` has returned so recently that it may not have begun its next task.
    pub fn has_just_returned(&self, pid: Pid, now: Instant) -> bool {
        let since = self.turns.get(&pid).and_then(|it| it.since);
        since.is_some_and(|at| now < at + TURN)
    }

    pub fn on_displaced(&mut self, pid: Pid, now: Instant) {
        self.displaced.insert(pid, now);
    }

    /// Records a return that will be asked for again. Returns whether [`Returns::review`] is due.
    pub fn on_shortage(
        &mut self,
        (pid, demand): (Pid, Demand),
        text: String,
        now: Instant,
    ) -> bool {
        // The time in which it could still run does not count towards giving up.
        self.waits.retain(|other, it| {
            now < it.offered_at + EXPIRY
                && (*other != pid || it.demand.urgency.can_stay() == demand.urgency.can_stay())
        });
        if demand.urgency == Urgency::Preferred {
            self.turn_at.get_or_insert(now);
        }
        let wait = self.waits.entry(pid).or_insert(Wait {
            demand,
            since: now,
            offered_at: now,
            review_at: now + POLL_INTERVAL,
            idle_since: now,
            remote_time: Duration::ZERO,
            text: String::new(),
        });
        (wait.demand, wait.offered_at, wait.text) = (demand, now, text);
        now >= wait.review_at
    }

    /// `timeout` limits a wait during which nothing computes.
    pub fn review(
        &mut self,
        (pid, demand): (Pid, Demand),
        shortage: &Shortage,
        timeout: Duration,
        now: Instant,
    ) -> Decision {
        // All reviews together take about as long as that of one process.
        let pause = REVIEW_INTERVAL * (1 + self.waits.len() as u32 / 8);
        let Some(wait) = self.waits.get_mut(&pid) else {
            return Decision::Wait;
        };
        wait.review_at = now + pause;
        let before = std::mem::replace(&mut wait.remote_time, shortage.remote_time);
        if shortage.is_busy || shortage.remote_time > before + pause / 10 {
            wait.idle_since = now;
        }
        let Shortage { needed, room, .. } = *shortage;
        let cannot_be_freed = needed > room.free + room.swap + shortage.releasable;
        // For an evicted process, a server may yet have room.
        let needs_home = demand.urgency != Urgency::Evicted;
        let patience = if needs_home && demand.size > room.limit + room.swap {
            Duration::ZERO
        } else if needs_home && room.is_dedicated && cannot_be_freed {
            HOPELESS_WAIT
        } else {
            timeout.max(HOPELESS_WAIT)
        };
        if now >= wait.idle_since + patience {
            Decision::GiveUp
        } else if now >= wait.since + HOLD && self.may_report(now) {
            Decision::Report
        } else {
            Decision::Wait
        }
    }

    /// Whether to tell the user of a wait now.
    pub fn may_report(&mut self, now: Instant) -> bool {
        const INTERVAL: Duration = Duration::from_secs(300);
        let is_due = self.reported_at.is_none_or(|at| now >= at + INTERVAL);
        if is_due {
            self.reported_at = Some(now);
        }
        is_due
    }

    /// How long `pid` has been unable to run.
    fn waited(&self, pid: Pid, now: Instant) -> Duration {
        let wait = self
            .waits
            .get(&pid)
            .filter(|it| !it.demand.urgency.can_stay());
        wait.map_or(Duration::ZERO, |it| now - it.since)
    }

    pub fn has_waited_long(&self, pid: Pid, now: Instant) -> bool {
        self.waited(pid, now) >= EXPIRY
    }

    /// Whose regrowth keeps `pid` from returning. The others may be waiting for it, asleep or spinning.
    pub fn regrowth(&self, pid: Pid, urgency: Urgency, now: Instant) -> Regrowth {
        const MAX_WAIT: Duration = Duration::from_secs(120);
        match urgency {
            Urgency::Recalled => Regrowth::All,
            Urgency::Optional | Urgency::Preferred => Regrowth::Running,
            // An evicted process would stay at home for good, and not just for a turn.
            Urgency::Required if self.waited(pid, now) >= MAX_WAIT => Regrowth::Nobody,
            _ if self.has_waited_long(pid, now) => Regrowth::Running,
            _ => Regrowth::All,
        }
    }

    pub fn has_waiting(&self, now: Instant) -> bool {
        self.waits.values().any(|it| now < it.offered_at + EXPIRY)
    }

    pub fn describe(&self, pid: Pid, now: Instant) -> Option<String> {
        let wait = self
            .waits
            .get(&pid)
            .filter(|it| now < it.offered_at + EXPIRY)?;
        Some(format!("{WAITS_FOR_MEMORY}: {}", wait.text))
    }

    pub fn forget(&mut self, pid: Pid) {
        self.held.retain(|it| it.pid != pid);
        self.waits.remove(&pid);
        self.admitted.remove(&pid);
        self.failures.remove(&pid);
        self.failed_freezes.remove(&pid);
        self.errors.remove(&pid);
        self.turns.remove(&pid);
        self.displaced.remove(&pid);
        self.peaks.remove(&pid);
        self.orders.remove(&pid);
    }
}

#[cfg(test)]
mod tests;
