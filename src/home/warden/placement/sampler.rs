//! A thread that samples the job's programs at growing intervals and maintains the usage history. It needs
//! no notification of forks or exits.

mod restored;
mod starts;
mod state;

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use self::state::State;
use crate::config::{read_text, save};
use crate::home::habits::{Prospect, WORTHWHILE};
use crate::home::program::Tool;
use crate::home::program::{BUILD_TOOLS, has_name};
use crate::home::warden::exec::ToolExec;
use crate::home::warden::placement::WORKER_MS;
use crate::home::warden::placement::names::name;
use crate::home::warden::placement::python;
use crate::home::warden::placement::sample::Sample;
use crate::home::warden::placement::trials::Trials;
use crate::sys::ids::Pid;
use crate::sys::seccomp::Notification;
use crate::sys::{affinity, poll};
use crate::wire::control::{Begins, Expected, Forecast};

pub use super::names::program_of;

/// Above this many CPU seconds, the cost of a migration is negligible.
const BRIEF_SECONDS: f64 = 2.0;
/// How many instances of an unknown program start without waiting.
const MAX_TRIALS: usize = 8;
/// The history is also saved when the job ends.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The CPU seconds after which a job is no longer expected to start workers soon.
const MAX_SETUP_SECONDS: f64 = 30.0;
/// A parent that uses more after starting its workers has work of its own.
const MAX_SERVING_SECONDS: f64 = 5.0;

#[derive(Clone)]
pub struct Sampler(Arc<Shared>);

struct Shared {
    eventfd: File,
    state: Mutex<State>,
    rescheduled: Condvar,
    /// The usage history.
    file: Option<PathBuf>,
}

impl Sampler {
    /// `file` holds the user's usage history.
    pub fn new(file: Option<PathBuf>) -> io::Result<Sampler> {
        Ok(Sampler(Arc::new(Shared {
            eventfd: poll::counter()?,
            state: Mutex::default(),
            rescheduled: Condvar::new(),
            file,
        })))
    }

    /// An fd that is readable when [`Sampler::take_candidates`] has results.
    pub fn fd(&self) -> RawFd {
        self.0.eventfd.as_raw_fd()
    }

    /// Takes the local processes that may gain from another node.
    pub fn take_candidates(&self) -> Vec<Pid> {
        // The counter may be zero.
        let _ = (&self.0.eventfd).read(&mut [0; 8]);
        std::mem::take(&mut self.state().candidates)
    }

    /// Starts the thread.
    pub fn spawn(&self) -> io::Result<()> {
        let sampler = self.clone();
        let thread = std::thread::Builder::new().name("sampler".to_owned());
        thread.spawn(move || sampler.run()).map(drop)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an execve(2). Returns true if it must wait for placement: the program may gain from another
    /// node, or several instances of it are being measured. A [`ToolExec`] waits too.
    pub fn on_exec(&self, call: &Notification) -> bool {
        name(call).is_some_and(|program| self.record_exec(call, program))
    }

    fn record_exec(&self, call: &Notification, program: Vec<u8>) -> bool {
        let (pid, now) = (Pid(call.pid), Instant::now());
        let is_wrapped = Tool::named(Path::new(OsStr::from_bytes(&program))).is_some()
            && ToolExec::of(call).is_some();
        // A resource tracker starts before its parent has a pool, and must not be placed as a new program.
        let is_tracker = python::is_interpreter(&program)
            && self.expects_workers()
            && python::starts_tracker(call);
        let mut state = self.state();
        // A program that was never sampled may have failed to execute.
        let mut previous = state.running.remove(&pid);
        if let Some(previous) = previous.as_mut().filter(|previous| previous.was_sampled()) {
            previous.measure(pid, now, true);
            previous.record(&mut state.history, previous.used());
        }
        if let Some(previous) = previous.as_ref().filter(|it| it.program != program) {
            state.end_trial(&previous.program);
        }
        let expected = state.history.expected_in_all(&program);
        let mut sample = Sample::on_exec(program, previous.as_ref(), expected);
        sample.is_in_pool = is_tracker || state.is_spawned_by_pool(pid, &sample.program);
        if sample.is_in_pool {
            sample.await_announcement();
        }
        state.consider_trial(&sample, now);
        if state.wake_at.is_none_or(|wake_at| wake_at > sample.next_at) {
            state.wake_at = Some(sample.next_at);
            self.0.rescheduled.notify_one();
        }
        let waits = match expected {
            _ if sample.is_in_pool => false,
            _ if state.is_worker(&sample) || state.awaits_trial(&sample) => true,
            Some(used) => state.history.may_gain(&sample.program, used),
            None => {
                let same_program = |other: &&Sample| other.program == sample.program;
                state.running.values().filter(same_program).count() >= MAX_TRIALS
            }
        };
        state.running.insert(pid, sample);
        waits || is_wrapped
    }

    /// Whether the program of a process is known to gain elsewhere.
    pub fn may_gain(&self, pid: impl Into<Pid>) -> bool {
        let state = self.state();
        let sample = state.running.get(&pid.into());
        sample.is_some_and(|sample| {
            let expected = state.history.expected_in_all(&sample.program);
            state.is_worker(sample)
                || expected.is_some_and(|used| state.history.may_gain(&sample.program, used))
        })
    }

    pub(crate) fn expect_workers(&self) {
        let cpus = affinity::allowed().map_or(1, |all| all.len());
        self.state().trials.get_or_insert_with(|| Trials::new(cpus));
    }

    pub(crate) fn expects_workers(&self) -> bool {
        self.state().trials.is_some()
    }

    /// The workers of `parent` will announce themselves.
    pub(crate) fn on_pool(&self, parent: Pid) {
        let mut state = self.state();
        state.has_pools = true;
        if let Some(it) = state.find_or_add(parent) {
            (it.has_pool, it.seconds_at_fork) = (true, it.used().seconds);
        }
    }

    /// A worker has announced itself, and is not to be placed again.
    pub(crate) fn on_worker(&self, pid: Pid) {
        if let Some(sample) = self.state().find_or_add(pid) {
            sample.set_placed_for(f64::INFINITY);
            // The first worker of a pool may have forked its template.
            sample.has_pool = false;
        }
    }

    pub(crate) fn on_helper(&self, pid: Pid) {
        if let Some(sample) = self.state().find_or_add(pid) {
            (sample.is_helper, sample.has_pool) = (true, true);
        }
    }

    pub(crate) fn awaits_trial(&self, pid: Pid) -> bool {
        let state = self.state();
        state
            .running
            .get(&pid)
            .is_some_and(|it| state.awaits_trial(it))
    }

    /// Whether `pid` has workers, is make or ninja or, under `--workers`, is still the only process that computes.
    pub(crate) fn is_coordinator(&self, pid: Pid) -> bool {
        let state = self.state();
        let Some(sample) = state.running.get(&pid) else {
            return false;
        };
        let is_peer = |(other, it): (&Pid, &Sample)| {
            *other != pid
                && !it.has_children
                && (it.program == sample.program || it.used().seconds >= WORTHWHILE)
        };
        let is_alone =
            || sample.used().seconds < MAX_SETUP_SECONDS && !state.running.iter().any(is_peer);
        let is_serving = || sample.used().seconds < sample.seconds_at_fork + MAX_SERVING_SECONDS;
        match sample.has_children {
            _ if sample.is_helper => true,
            _ if has_name(&String::from_utf8_lossy(&sample.program), &BUILD_TOOLS) => true,
            true => (sample.has_pool || sample.forked_at.is_some()) && is_serving(),
            // If it left between two pools, it would fork the next one on a single node.
            false if state.trials.is_some() && sample.has_pool && is_serving() => true,
            false => state.trials.is_some() && sample.begins == Begins::Unasked && is_alone(),
        }
    }

    pub(crate) fn is_starting_in_pool(&self, pid: Pid) -> bool {
        let running = &self.state().running;
        running.get(&pid).is_some_and(Sample::is_starting_in_pool)
    }

    pub(crate) fn program(&self, pid: Pid) -> Option<Vec<u8>> {
        Some(self.state().running.get(&pid)?.program.clone())
    }

    /// Records a placement decision.
    pub fn record_placement(&self, pid: Pid, begins: Begins) {
        if let Some(sample) = self.state().running.get_mut(&pid) {
            sample.begins = begins;
        }
    }

    /// Whether a process is a forked child that is predicted to exit soon.
    pub fn is_brief_worker(&self, pid: impl Into<Pid>) -> bool {
        let state = self.state();
        let sample = state
            .running
            .get(&pid.into())
            .filter(|sample| sample.parent.is_some());
        let expected = sample.and_then(|sample| state.history.expected(&sample.program));
        expected.is_some_and(|used| used.seconds < BRIEF_SECONDS)
    }

    /// Whether a process is a script that is placed with its commands.
    pub fn is_whole_script(&self, pid: Pid) -> bool {
        let state = self.state();
        let sample = state.running.get(&pid);
        sample.is_some_and(|sample| state.history.prospect(&sample.program) == Prospect::Whole)
    }

    /// The prediction that mosps shows.
    pub fn prediction(&self, pid: Pid) -> Option<Expected> {
        let state = self.state();
        let sample = state.running.get(&pid)?;
        let expected = state.history.expected_in_all(&sample.program);
        Some(Expected {
            milliseconds: expected.map(|used| (used.seconds * 1000.0).round() as u32),
            begins: sample.begins,
        })
    }

    /// What the program of a process is expected to use.
    pub fn forecast(&self, pid: impl Into<Pid>) -> Forecast {
        let state = self.state();
        let Some(sample) = state.running.get(&pid.into()) else {
            return Forecast::default();
        };
        let mut forecast = sample.forecast(state.history.expected_in_all(&sample.program));
        if state.is_worker(sample) {
            // Its syscalls so far are mostly those of its start, so they are not scaled.
            forecast.milliseconds = forecast.milliseconds.max(WORKER_MS);
        }
        forecast
    }

    /// Records the total remote CPU time of a process.
    pub fn record_remote_time(&self, pid: Pid, total: u64) {
        if let Some(sample) = self.state().running.get_mut(&pid) {
            sample.remote_ns = sample.remote_ns.max(total);
        }
    }

    /// Saves the history at the end of the job.
    pub fn finish(&self) {
        self.state().record_all();
        self.save();
    }

    /// Saves the history if it has changed.
    fn save(&self) {
        let Some(file) = &self.0.file else {
            return;
        };
        if !self.state().history.are_new() {
            return;
        }
        self.load();
        let text = self.state().history.write();
        if let Err(error) = save(file, &text, 0o600) {
            log::info!("cannot save the usage history: {error}");
        }
    }

    fn load(&self) {
        // The file may not exist.
        if let Some(file) = &self.0.file
            && let Ok(Some(text)) = read_text(file)
        {
            self.state().history.read(&text);
        }
    }

    fn run(&self) {
        self.load();
        let epoch = Instant::now();
        let mut save_at = epoch + SAVE_INTERVAL;
        loop {
            let now = Instant::now();
            if now >= save_at {
                save_at = now + SAVE_INTERVAL;
                self.save();
            }
            let mut state = self.state();
            state.wake_at = state.measure(epoch, now);
            if !state.candidates.is_empty() {
                // A full counter is readable too.
                let _ = (&self.0.eventfd).write(&1u64.to_ne_bytes());
            }
            let wake_at = state.wake_at;
            let same = |state: &mut State| state.wake_at == wake_at;
            // Poisoning is ignored.
            match wake_at.map(|wake_at| wake_at.saturating_duration_since(now)) {
                Some(wait) => drop(self.0.rescheduled.wait_timeout_while(state, wait, same)),
                None => drop(self.0.rescheduled.wait_while(state, same)),
            }
        }
    }
}
