//! A thread that samples the job's programs at growing intervals and maintains the usage history. It needs
//! no notification of forks or exits.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::config::{read_text, save};
use crate::home::habits::{Habits, Prospect, WORTHWHILE};
use crate::home::warden::placement::sample::Sample;
use crate::home::warden::placement::scripts::is_shell;
use crate::sys::seccomp::Notification;
use crate::sys::{mem, poll, procfs, tracked};
use crate::wire::control::{Begins, Expected, Forecast};

const LONGEST_PATH: usize = 4096;
/// The minimum sampling interval, so that many short programs cost one wakeup.
const PAUSE: Duration = Duration::from_millis(8);
/// How long a parent of workers is sampled at the minimum interval, which grows every `CHILDREN`.
const FORKS_FOR: Duration = Duration::from_secs(3);
const CHILDREN: u32 = 16;
/// Above this many CPU seconds, the cost of a migration is negligible.
const BRIEF: f64 = 2.0;
/// How many instances of an unknown program start without waiting.
const TRIALS: usize = 8;
/// The history is also saved when the job ends.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Sampler(Arc<Shared>);

struct Shared {
    bell: File,
    state: Mutex<State>,
    begun: Condvar,
    /// The usage history.
    file: Option<PathBuf>,
}

#[derive(Default)]
struct State {
    habits: Habits,
    running: HashMap<i32, Sample>,
    /// The time of the next sample, if anything runs.
    wakes: Option<Instant>,
    offered: Vec<i32>,
}

impl Sampler {
    /// `file` holds the user's usage history.
    pub fn new(file: Option<PathBuf>) -> io::Result<Sampler> {
        Ok(Sampler(Arc::new(Shared {
            bell: poll::counter()?,
            state: Mutex::default(),
            begun: Condvar::new(),
            file,
        })))
    }

    /// An fd that is readable when [`Sampler::offered`] has results.
    pub fn bell(&self) -> RawFd {
        self.0.bell.as_raw_fd()
    }

    /// Takes the local processes that may gain from another node.
    pub fn offered(&self) -> Vec<i32> {
        // The counter may be zero.
        let _ = (&self.0.bell).read(&mut [0; 8]);
        std::mem::take(&mut self.state().offered)
    }

    /// Starts the thread.
    pub fn watch(&self) -> io::Result<()> {
        let runs = self.clone();
        let thread = std::thread::Builder::new().name("runs".to_owned());
        thread.spawn(move || runs.run()).map(drop)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an execve(2). Returns true if it must wait for placement: the program may gain from another
    /// node, or several instances of it are being measured.
    pub fn executes(&self, call: &Notification) -> bool {
        let (pid, now) = (call.pid, Instant::now());
        let Some(program) = name(call) else {
            return false;
        };
        let mut state = self.state();
        // A program that was never sampled may have failed to execute.
        let mut former = state.running.remove(&pid);
        if let Some(former) = former.as_mut().filter(|former| former.was_seen()) {
            former.measure(pid, now, true);
            former.record(&mut state.habits, former.used());
        }
        let expected = state.habits.expected_in_all(&program);
        let run = Sample::executed(program, former.as_ref(), expected);
        if state.wakes.is_none_or(|wakes| wakes > run.next) {
            state.wakes = Some(run.next);
            self.0.begun.notify_one();
        }
        let waits = match expected {
            Some(used) => state.habits.may_gain(&run.program, used),
            None => {
                let is_alike = |other: &&Sample| other.program == run.program;
                state.running.values().filter(is_alike).count() >= TRIALS
            }
        };
        state.running.insert(pid, run);
        waits
    }

    /// Whether the program of a process is known to gain elsewhere.
    pub fn may_gain(&self, pid: i32) -> bool {
        let state = self.state();
        let run = state.running.get(&pid);
        run.is_some_and(|run| {
            let expected = state.habits.expected_in_all(&run.program);
            expected.is_some_and(|used| state.habits.may_gain(&run.program, used))
        })
    }

    /// Records a placement decision.
    pub fn placed(&self, pid: i32, begins: Begins) {
        if let Some(run) = self.state().running.get_mut(&pid) {
            run.begins = begins;
        }
    }

    /// Whether a process is a forked child that is predicted to exit soon.
    pub fn is_brief_worker(&self, pid: i32) -> bool {
        let state = self.state();
        let run = state.running.get(&pid).filter(|run| run.parent.is_some());
        let expected = run.and_then(|run| state.habits.expected(&run.program));
        expected.is_some_and(|used| used.seconds < BRIEF)
    }

    /// Whether a process is a script that is placed with its commands.
    pub fn is_whole(&self, pid: i32) -> bool {
        let state = self.state();
        let run = state.running.get(&pid);
        run.is_some_and(|run| state.habits.prospect(&run.program) == Prospect::Whole)
    }

    /// The prediction that mosps shows.
    pub fn told(&self, pid: i32) -> Option<Expected> {
        let state = self.state();
        let run = state.running.get(&pid)?;
        let expected = state.habits.expected_in_all(&run.program);
        Some(Expected {
            milliseconds: expected.map(|used| (used.seconds * 1000.0).round() as u32),
            begins: run.begins,
        })
    }

    /// What the program of a process is expected to use.
    pub fn forecast(&self, pid: i32) -> Forecast {
        let state = self.state();
        let run = state.running.get(&pid);
        run.map(|run| run.forecast(state.habits.expected_in_all(&run.program)))
            .unwrap_or_default()
    }

    /// Records the total remote CPU time of a process.
    pub fn used_away(&self, pid: i32, total: u64) {
        if let Some(run) = self.state().running.get_mut(&pid) {
            run.away = run.away.max(total);
        }
    }

    /// Saves the history at the end of the job.
    pub fn end(&self) {
        self.state().learn_all();
        self.keep();
    }

    /// Saves the history if it has changed.
    fn keep(&self) {
        let Some(file) = &self.0.file else {
            return;
        };
        if !self.state().habits.are_new() {
            return;
        }
        self.read();
        let text = self.state().habits.write();
        if let Err(error) = save(file, &text, 0o600) {
            log::info!("cannot save the usage history: {error}");
        }
    }

    fn read(&self) {
        // The file may not exist.
        if let Some(file) = &self.0.file
            && let Ok(Some(text)) = read_text(file)
        {
            self.state().habits.read(&text);
        }
    }

    fn run(&self) {
        self.read();
        let mut keeps = Instant::now() + SAVE_INTERVAL;
        loop {
            let now = Instant::now();
            if now >= keeps {
                keeps = now + SAVE_INTERVAL;
                self.keep();
            }
            let mut state = self.state();
            state.wakes = state.measure(now);
            if !state.offered.is_empty() {
                // A full counter is readable too.
                let _ = (&self.0.bell).write(&1u64.to_ne_bytes());
            }
            let wakes = state.wakes;
            let same = |state: &mut State| state.wakes == wakes;
            // Poisoning is ignored.
            match wakes.map(|wakes| wakes.saturating_duration_since(now)) {
                Some(wait) => drop(self.0.begun.wait_timeout_while(state, wait, same)),
                None => drop(self.0.begun.wait_while(state, same)),
            }
        }
    }
}

impl State {
    fn learn_all(&mut self) {
        let now = Instant::now();
        for (_, run) in std::mem::take(&mut self.running) {
            run.record(&mut self.habits, run.used_in_all(now));
        }
    }

    /// Takes the samples that are due, and returns the time of the next one.
    fn measure(&mut self, now: Instant) -> Option<Instant> {
        let due = self.running.iter().filter(|(_, run)| run.next <= now);
        for pid in due.map(|(pid, _)| *pid).collect::<Vec<i32>>() {
            let Some(mut run) = self.running.remove(&pid) else {
                continue;
            };
            let detailed = run.needs_detail(now);
            // A zombie still has a clock, and other instances may be waiting for its result.
            let is_new = self.habits.expected(&run.program).is_none();
            let is_over = is_new && detailed && !tracked::alive(pid);
            if !run.measure(pid, now, detailed) || is_over {
                run.record(&mut self.habits, run.used_in_all(now));
                continue;
            }
            if run.has_outgrown() {
                if self.habits.prospect(&run.program) != Prospect::ForksWorkers {
                    self.offered.push(pid);
                }
                // Other instances need not wait for its exit.
                let known = self.habits.expected(&run.program);
                if known.is_none() {
                    self.habits.learn(&run.program, run.used());
                }
                if let Some(parent) = run.parent.and_then(|parent| self.running.get_mut(&parent)) {
                    (parent.forked, parent.next) = (Some(now), now);
                }
            }
            if detailed && run.is_new_script(&self.habits) {
                run.record(&mut self.habits, run.used());
            }
            // Few workers have workers of their own.
            if detailed || run.parent.is_none() || run.forked.is_some() {
                self.find_children(pid, &mut run, now);
            }
            self.running.insert(pid, run);
        }
        let next = self.running.values().map(|run| run.next).min();
        next.map(|next| next.max(now + PAUSE))
    }

    /// Whether a process or a descendant is placed on its own.
    fn is_placed(&self, pid: i32) -> bool {
        self.running.get(&pid).is_some_and(|run| {
            run.commands.are_placed()
                || run.used().seconds >= WORTHWHILE
                || self.habits.prospect(&run.program) != Prospect::Short
        })
    }

    /// Finds children that have not executed a program.
    fn find_children(&mut self, pid: i32, run: &mut Sample, now: Instant) {
        let children = procfs::children(pid).unwrap_or_default();
        let pause = PAUSE * (1 + children.len() as u32 / CHILDREN);
        if !children.is_empty() {
            let long = children.iter().any(|child| self.is_placed(*child));
            run.commands
                .seen(long, run.next.saturating_duration_since(now));
        }
        for child in children {
            if self.running.contains_key(&child) {
                continue;
            }
            let mut new = run.child(pid);
            let expected = self.habits.expected(&new.program);
            if let Some(used) = expected.filter(|used| used.seconds >= WORTHWHILE) {
                new.is_placed_for(used.seconds);
                self.offered.push(child);
                run.forked = Some(now);
            }
            self.running.insert(child, new);
        }
        if run.forked.is_some_and(|at| now < at + FORKS_FOR) {
            run.next = run.next.min(now + pause);
        }
    }
}

/// The absolute path of the file that an execve(2) names.
pub fn program_of(call: &Notification) -> Option<Vec<u8>> {
    let name = mem::read_string(call.pid, call.args[0], LONGEST_PATH).ok()?;
    from_root(call.pid, name)
}

/// The program's name in the usage history, or `None` if the `execve` will fail. A shell that runs a
/// script has the script's name.
fn name(call: &Notification) -> Option<Vec<u8>> {
    let path = mem::read_string(call.pid, call.args[0], LONGEST_PATH).ok()?;
    // `execvp` tries each directory of PATH in turn.
    if !may_execute(call.pid, Path::new(OsStr::from_bytes(&path))) {
        return None;
    }
    let script = is_shell(&path).then(|| script(call)).flatten();
    from_root(call.pid, script.unwrap_or(path))
}

/// Returns false if `path` is known not to be an executable file for process `pid`.
fn may_execute(pid: i32, path: &Path) -> bool {
    // These would resolve to the warden's own files.
    if path.starts_with("/proc") || path.starts_with("/dev/fd") {
        return true;
    }
    let (base, rest) = path
        .strip_prefix("/")
        .map_or(("cwd", path), |rest| ("root", rest));
    let base = PathBuf::from(format!("/proc/{pid}/{base}"));
    match base.join(rest).metadata() {
        Ok(file) => file.is_file() && file.mode() & 0o111 != 0,
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied && !base.exists(),
    }
}

fn from_root(pid: i32, name: Vec<u8>) -> Option<Vec<u8>> {
    if name.starts_with(b"/") {
        return Some(name);
    }
    let directory = std::fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
    let path = directory.join(OsString::from_vec(name));
    Some(path.into_os_string().into_vec())
}

/// The first argument, unless that is an option.
fn script(call: &Notification) -> Option<Vec<u8>> {
    let pointers = mem::read_vec(call.pid, call.args[1], 16).ok()?;
    let first = mem::read_string(call.pid, mem::word64(&pointers, 8), LONGEST_PATH).ok()?;
    let is_name = first.first().is_some_and(|sign| !b"-+".contains(sign));
    is_name.then_some(first)
}
