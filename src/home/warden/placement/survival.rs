//! `mosrun --survive`: the history of each process's protection.
//!
//! A process whose host takes no recovery points periodically returns home and leaves again. That refreshes the
//! state to which it rolls back, and gives it a new journal if it can have one.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::home::mover::recovery::Protection;
use crate::home::warden::tree::{Process, Tree};
use crate::image::store::journal::{IN_BURST, Mode};
use crate::sys::ids::Pid;

/// The minimum remote time while rollback is possible, and after a side effect has ruled it out.
const PROTECTED: Duration = Duration::from_secs(60);
const UNPROTECTED: Duration = Duration::from_millis(500);
/// The delay for a process that is migrating or stopped.
const RETRY: Duration = Duration::from_secs(1);
/// The assumed speed of a round trip, until one has been measured.
const BYTES_PER_SECOND: f64 = (256 << 20) as f64;
/// A process stays remote at least this many times as long as a round trip takes.
const TRIP_FACTOR: u32 = 20;
const MAX_DOUBLINGS: u32 = 6;
/// Gaps in implied protection are reported once a process has been found unprotected this many times
/// more often than protected. Those of a young job are shorter.
const NOTICE_SAMPLES: u32 = 8;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

pub enum Renewal {
    /// Migrate the process home and back to this node.
    RoundTrip(Ipv4Addr),
    /// Report that it is still unprotected, for this reason.
    Overdue(String),
}

#[derive(Default)]
pub struct Survivors {
    processes: HashMap<Pid, Survival>,
    /// The job runs under `--workers`, without `--no-survive`.
    is_implied: bool,
    has_given_notice: bool,
    has_note: bool,
    has_burst_note: bool,
}

impl Survivors {
    pub fn imply(&mut self) {
        self.is_implied = true;
    }

    pub fn is_implied(&self) -> bool {
        self.is_implied
    }

    /// Learns from a process that had left under an earlier warden whether protection is implied.
    pub fn adopt(&mut self, tree: &Tree, pid: Pid, nmigs: u32) {
        self.is_implied |= tree.is(pid, |it| self.mode(it).is_none())
            && Protection::of(pid.0).is_some_and(|it| it.is_renewed_by_host(nmigs));
    }

    pub fn mode(&self, process: &Process) -> Option<Mode> {
        match process.settings().survives {
            true => Some(Mode::Requested),
            false => self.is_implied.then_some(Mode::Implied),
        }
    }

    pub fn on_arrival(&mut self, tree: &Tree, pid: Pid) {
        let home = Some(tree.job().home);
        let remote = tree.get(pid).filter(|it| it.node() != home);
        if let Some(mode) = remote.and_then(|it| self.mode(it)) {
            let (survival, now) = (self.processes.entry(pid).or_default(), Instant::now());
            match mode {
                Mode::Requested => survival.on_departure(now),
                Mode::Implied => survival.due = Some(now + SAMPLE_INTERVAL),
            }
        }
    }

    /// `why` names the syscall. It is empty if the process is exiting.
    pub fn on_side_effect(&mut self, tree: &Tree, pid: Pid, why: &str, bytes: u64) {
        log::debug!("process {pid} can no longer roll back: {why}");
        if tree.contains(pid) && !why.is_empty() {
            let survival = self.processes.entry(pid).or_default();
            survival.why = Some(why.to_owned());
            if tree.is(pid, |it| it.settings().survives) {
                survival.on_side_effect(Instant::now(), bytes);
            } else {
                survival.due.get_or_insert(Instant::now() + SAMPLE_INTERVAL);
            }
        }
    }

    pub fn is_first_notice(&mut self) -> bool {
        !std::mem::replace(&mut self.has_given_notice, true)
    }

    /// The same for the summary. A burst does not hide the reason for which the protection ends later.
    pub fn is_first_note(&mut self, why: &str) -> bool {
        match why {
            IN_BURST => !self.has_note && !std::mem::replace(&mut self.has_burst_note, true),
            _ => !std::mem::replace(&mut self.has_note, true),
        }
    }

    /// For mosps: whether and why a process under `--survive` would be lost with its node.
    pub fn describe(&self, process: &Process) -> Option<String> {
        let is_exposed = self.mode(process).is_some()
            && !process.is_home()
            && Protection::of(process.pid().0)?.has_ended();
        is_exposed.then(|| self.describe_exposed(process))?
    }

    /// Like [`Survivors::describe`], for a remote process that is known to be unprotected.
    pub fn describe_exposed(&self, process: &Process) -> Option<String> {
        let why = self
            .processes
            .get(&process.pid())
            .and_then(|it| it.why.as_ref());
        self.mode(process).map(|_| {
            why.map_or("unprotected".to_owned(), |why| {
                format!("unprotected: {why}")
            })
        })
    }

    pub fn on_failure(&mut self, pid: Pid) {
        self.processes.entry(pid).and_modify(Survival::on_failure);
    }

    pub fn forget(&mut self, pid: Pid) {
        self.processes.remove(&pid);
    }

    pub fn deadlines(&self) -> impl Iterator<Item = (Pid, Instant)> {
        self.processes
            .iter()
            .filter_map(|(pid, it)| Some((*pid, it.due?)))
    }

    pub fn on_due(&mut self, tree: &Tree, pid: Pid, now: Instant) -> Option<Renewal> {
        let survival = self.processes.get_mut(&pid)?;
        survival.due = None;
        let process = tree.get(pid).filter(|process| process.is_alive())?;
        let node = process.node()?;
        let protection = Protection::of(pid.0)?;
        if !process.settings().survives {
            return survival.on_sample(now, protection.has_ended());
        }
        if protection.is_renewed_by_host(process.settings().nmigs) {
            return None;
        }
        if process.has_request() || process.is_guest_stopped() {
            survival.due = Some(now + RETRY);
            return None;
        }
        survival.on_recall(now);
        Some(Renewal::RoundTrip(node))
    }
}

#[derive(Default)]
struct Survival {
    due: Option<Instant>,
    departed: Option<Instant>,
    recalled: Option<Instant>,
    round_trip: Duration,
    /// The number of consecutive departures that a side effect followed at once.
    doublings: u32,
    /// What last ended its protection.
    why: Option<String>,
    /// The samples in which it was unprotected, minus the later ones in which it was not.
    exposure: u32,
}

impl Survival {
    fn on_sample(&mut self, now: Instant, is_exposed: bool) -> Option<Renewal> {
        self.exposure = (self.exposure + 2 * u32::from(is_exposed)).saturating_sub(1);
        if self.exposure < NOTICE_SAMPLES {
            self.due = (self.exposure > 0).then_some(now + SAMPLE_INTERVAL);
            return None;
        }
        let why = self
            .why
            .as_deref()
            .unwrap_or("it has no recovery point yet");
        Some(Renewal::Overdue(why.to_owned()))
    }

    fn on_departure(&mut self, now: Instant) {
        if let Some(recalled) = self.recalled.take() {
            self.round_trip = now - recalled;
        }
        self.departed = Some(now);
        self.due = Some(now + self.pause(PROTECTED));
    }

    fn on_side_effect(&mut self, now: Instant, bytes: u64) {
        if self.round_trip.is_zero() {
            self.round_trip = Duration::from_secs(1).mul_f64(bytes as f64 / BYTES_PER_SECOND);
        }
        let delay = self.pause(UNPROTECTED);
        let remote_for = self
            .departed
            .map_or(Duration::ZERO, |departed| now - departed);
        self.doublings = match remote_for < delay / 2 {
            true => (self.doublings + 1).min(MAX_DOUBLINGS),
            false => 0,
        };
        self.due = Some(now + (delay * (1 << self.doublings)).min(self.pause(PROTECTED)));
    }

    fn pause(&self, minimum: Duration) -> Duration {
        minimum.max(self.round_trip * TRIP_FACTOR)
    }

    fn on_recall(&mut self, now: Instant) {
        self.recalled = Some(now);
        // Try again later if this fails.
        self.due = Some(now + self.pause(PROTECTED));
    }

    /// A failed trip is not measured.
    fn on_failure(&mut self) {
        self.recalled = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_side_effects_cause_backoff() {
        let mut now = Instant::now();
        let mut one = Survival::default();
        let mut pauses = Vec::new();
        for _ in 0..8 {
            one.on_departure(now);
            one.on_side_effect(now, 0);
            let due = one.due.unwrap();
            pauses.push((due - now).as_secs());
            now = due;
            one.on_recall(now);
            now += Duration::from_millis(20);
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 32, 32]);
        // After an isolated side effect, protection is restored quickly.
        one.on_departure(now);
        now += Duration::from_secs(10);
        one.on_side_effect(now, 0);
        assert_eq!(one.due, Some(now + UNPROTECTED));
    }

    #[test]
    fn only_a_process_that_is_mostly_unprotected_is_reported() {
        let first_notice = |pattern: &[bool]| {
            let (mut one, samples) = (Survival::default(), pattern.iter().cycle());
            samples
                .take(100)
                .position(|it| one.on_sample(Instant::now(), *it).is_some())
        };
        assert_eq!(first_notice(&[true]), Some(7));
        assert_eq!(first_notice(&[true, true, false]), Some(19));
        assert_eq!(first_notice(&[true, false]), None);
    }

    #[test]
    fn a_long_burst_leaves_the_note_for_what_follows() {
        let mut survivors = Survivors::default();
        let reasons = [IN_BURST, IN_BURST, "too slow", "disk full", IN_BURST];
        let noted = reasons.map(|why| survivors.is_first_note(why));
        assert_eq!(noted, [true, false, true, false, false]);
    }

    #[test]
    fn trips_take_a_small_part_of_the_time() {
        let now = Instant::now();
        let mut large = Survival::default();
        large.on_departure(now);
        large.on_side_effect(now, 1 << 30);
        assert_eq!(large.due, Some(now + Duration::from_secs(80)));
        let mut one = Survival::default();
        one.on_recall(now);
        let there = now + Duration::from_secs(10);
        one.on_departure(there);
        assert_eq!(one.due, Some(there + Duration::from_secs(200)));
        one.on_side_effect(there, 0);
        assert_eq!(one.due, Some(there + Duration::from_secs(200)));
    }

    #[test]
    fn a_trip_that_failed_does_not_count() {
        let now = Instant::now();
        let mut one = Survival::default();
        one.on_recall(now);
        one.on_failure();
        let later = now + Duration::from_secs(50);
        one.on_departure(later);
        assert_eq!(one.due, Some(later + PROTECTED));
    }
}
