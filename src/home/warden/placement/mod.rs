//! Decides where processes should run: placement at exec (`mosrun -b`), pinned nodes (`-L`),
//! recovery and periodic returns (`--survive`) and random migration for tests.
//!
//! Nothing here migrates a process; decisions are returned to the caller. Under `-b`, mosd places
//! each program that its usage history predicts to be long, and new processes that turn out so.
//! Fork and exec each begin a new usage sample, and migration keeps it. A pin is inherited on fork,
//! kept across exec, and cleared when the process is remote again.

mod cpu_needs;
mod holds;
mod names;
mod pins;
mod point_budget;
mod pool;
mod python;
mod queue;
pub mod recovery;
mod sample;
pub mod sampler;
pub mod scripts;
mod shake;
pub mod slots;
mod survival;
mod trials;

use std::io;
use std::time::{Duration, Instant};

use self::cpu_needs::UsedFeatures;
pub use self::holds::Holds;
pub use self::pins::Pins;
pub use self::point_budget::PointBudget;
pub use self::pool::PoolWorkers;
pub use self::queue::Candidate;
use self::queue::Queue;
pub use self::shake::Shaker;
pub use self::survival::{Renewal, Survivors};
use crate::home::habits::WORTHWHILE;
use crate::home::launch::WardenJob;
use crate::home::mover::capture::shared;
use crate::home::warden::exec::Execs;
use crate::home::warden::placement::sampler::Sampler;
use crate::home::warden::tree::Tree;
use crate::image::Area;
use crate::image::capture::check;
use crate::image::format::shared_anonymous;
use crate::sys::ids::Pid;
use crate::sys::seccomp::Notification;
use crate::sys::{affinity, load, procfs, tracked};
use crate::wire::control::{Begins, Forecast, Frozen, ToMosd};
use crate::wire::hints::Worker;

/// The least CPU time of a worker, which is also what is assumed without a history.
pub const WORKER_MS: u32 = 1000;

pub struct Placement {
    /// Present under `mosrun -b`.
    sampler: Option<Sampler>,
    queue: Queue,
    used_features: UsedFeatures,
}

impl Placement {
    pub fn new(job: &WardenJob) -> io::Result<Placement> {
        let sampler = job.spreads.then(|| Sampler::new(job.habits.clone()));
        Ok(Placement {
            sampler: sampler.transpose()?,
            queue: Queue::default(),
            used_features: UsedFeatures::default(),
        })
    }

    pub fn sampler(&self) -> Option<&Sampler> {
        self.sampler.as_ref()
    }

    pub fn is_enabled(&self) -> bool {
        self.sampler.is_some()
    }

    /// Whether `pid` is a script that is placed together with its commands.
    pub fn is_whole_script(&self, pid: Pid) -> bool {
        self.sampler().is_some_and(|it| it.is_whole_script(pid))
    }

    pub fn is_brief_worker(&self, pid: Pid) -> bool {
        self.sampler().is_some_and(|it| it.is_brief_worker(pid))
    }

    pub fn expects_workers(&self) -> bool {
        self.sampler().is_some_and(Sampler::expects_workers)
    }

    /// Whether `pid` stays at home because it serves workers, or is about to start them.
    pub fn is_coordinator(&self, pid: Pid) -> bool {
        self.sampler().is_some_and(|it| it.is_coordinator(pid))
    }

    /// Whether mosd's balancer may migrate `pid`.
    pub fn may_balance(&self, pid: Pid) -> bool {
        !self.is_coordinator(pid) && !self.sampler().is_some_and(|it| it.is_starting_in_pool(pid))
    }

    pub fn siblings(&self, pid: Pid) -> Option<holds::Siblings> {
        let program = self.sampler()?.program(pid)?;
        Some((Pid(procfs::stat(pid.0).ok()?.ppid), program))
    }

    pub fn record(&self, pid: Pid, begins: Begins) {
        if let Some(sampler) = &self.sampler {
            sampler.record_placement(pid, begins);
        }
    }

    /// The predicted CPU time of a process, if its program has a history.
    pub fn expected(&self, pid: Pid) -> Option<Duration> {
        let milliseconds = self.sampler()?.prediction(pid)?.milliseconds?;
        Some(Duration::from_millis(milliseconds.into()))
    }

    pub fn enqueue(&mut self, pid: Pid, call: Option<Notification>) {
        self.queue.join(Candidate { pid, call }, Instant::now());
    }

    /// Queues the running processes that the sampler has found. mosrun has already placed `root`.
    pub fn enqueue_running(&mut self, root: Pid) {
        let found = self
            .sampler()
            .map(Sampler::take_candidates)
            .unwrap_or_default();
        for pid in found {
            if pid != root && !self.queue.has(pid) {
                self.enqueue(pid, None);
            }
        }
    }

    pub fn is_queued_at_exec(&self, pid: Pid) -> bool {
        self.queue.is_blocked(pid)
    }

    /// Removes `pid` from the queue, and returns its blocked execve(2).
    pub fn withdraw(&mut self, pid: Pid) -> Option<Notification> {
        self.queue.leave(pid)
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.queue.due()
    }

    pub fn end_pause(&mut self, now: Instant) {
        self.queue.wake(now, load::is_crowded);
    }

    /// Takes a candidate for which mosd has not replied in time.
    pub fn next_overdue(
        &mut self,
        now: Instant,
        may_wait: impl FnOnce() -> bool,
    ) -> Option<Candidate> {
        self.queue.late(now, || may_wait() || load::is_crowded())
    }

    /// Takes the next candidate, with a forecast if it may gain from another node.
    pub fn next_candidate(&mut self) -> Option<(Candidate, Option<Forecast>)> {
        let candidate = self.queue.next_to_ask()?;
        let pid = candidate.pid;
        if candidate.call.is_some() && self.sampler().is_some_and(|it| it.awaits_trial(pid)) {
            self.queue.postpone(candidate, Instant::now());
            return None;
        }
        let forecast = self.sampler().and_then(|sampler| {
            let forecast = sampler.forecast(pid);
            let may_gain = candidate.call.is_none() || sampler.may_gain(pid);
            (may_gain && tracked::alive(pid.0)).then_some(forecast)
        });
        Some((candidate, forecast))
    }

    /// Returns the query for mosd.
    pub fn ask(&mut self, id: u64, candidate: Candidate, forecast: Forecast) -> ToMosd {
        self.queue.on_asked(id, candidate, Instant::now());
        let Pid(pid) = candidate.pid;
        ToMosd::Starts { id, pid, forecast }
    }

    pub fn on_reply(&mut self, id: u64, stays_home: bool) -> Option<Candidate> {
        let candidate = self.queue.on_reply(id, Instant::now())?;
        if stays_home
            && Worker::of_query(id).is_none()
            && candidate.call.is_some()
            && self.queue.has_waiting()
        {
            self.throttle(candidate.pid);
        }
        Some(candidate)
    }

    /// Pauses the queue if `pid` starts on an overloaded home node.
    pub fn throttle(&mut self, pid: Pid) {
        if load::is_crowded() {
            let guess = Duration::from_secs_f64(WORTHWHILE);
            let work = self.expected(pid).unwrap_or(guess);
            let cpus = affinity::allowed().map_or(1, |all| all.len() as u32);
            self.queue.pause(work, cpus, Instant::now());
        }
    }
}

fn has_obstacle(tree: &Tree, pid: Pid, areas: &[Area]) -> bool {
    let (filters, fds) = (tree.job().filters, check::Fds::unless_many(pid.0));
    check::apparent_with(pid.0, areas, filters, fds).is_some()
        || shared_anonymous::open_elsewhere(pid.0, areas, filters).is_some()
}

/// Adds the size of a candidate that is already running, or returns `None` if it should stay: a
/// parent forks faster at home, and only a query about a worker can include a declared size.
pub fn complete_forecast(
    candidate: Candidate,
    mut forecast: Forecast,
    is_worker: bool,
    tree: &Tree,
    execs: &Execs,
) -> Option<Forecast> {
    if candidate.call.is_some() {
        return Some(forecast);
    }
    let (process, Pid(pid)) = (tree.get(candidate.pid)?, candidate.pid);
    let may_leave = process.is_home()
        && process.frozen() == Frozen::No
        && process.settings().nmigs == 0
        && (is_worker || process.settings().needmem == 0)
        && !execs.is_deputy(candidate.pid)
        && procfs::children(pid).ok()?.is_empty()
        && !has_obstacle(tree, candidate.pid, &shared::areas_to_check(pid).ok()?);
    let bytes = may_leave.then(|| procfs::own_bytes(pid))?.ok()?;
    forecast.runs_with = Some(u32::try_from(bytes / 1000).unwrap_or(u32::MAX));
    Some(forecast)
}
