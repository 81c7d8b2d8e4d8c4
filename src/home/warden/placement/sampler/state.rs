//! The samples of the job's programs, and the thread's rounds over them.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use crate::home::habits::{Habits, Prospect, WORTHWHILE};
use crate::home::warden::placement::python;
use crate::home::warden::placement::sample::Sample;
use crate::home::warden::placement::trials::Trials;
use crate::sys::ids::Pid;
use crate::sys::{procfs, tracked};
use crate::wire::control::Begins;

/// The minimum sampling interval, so that many short programs cost one wakeup.
const MIN_INTERVAL: Duration = Duration::from_millis(8);
/// How long a parent of workers is sampled at the minimum interval.
const FORK_WINDOW: Duration = Duration::from_secs(3);
/// That interval grows by `MIN_INTERVAL` for this many children.
const CHILDREN_PER_STEP: u32 = 16;

#[derive(Default)]
pub(super) struct State {
    pub history: Habits,
    pub running: HashMap<Pid, Sample>,
    /// The time of the next sample, if anything runs.
    pub wake_at: Option<Instant>,
    pub candidates: Vec<Pid>,
    /// Present under `--workers`.
    pub trials: Option<Trials>,
    /// The programs whose history is only that of an instance that is still running.
    unfinished: HashSet<Vec<u8>>,
    pub has_pools: bool,
}

impl State {
    /// A forked child can announce itself before the thread has found it.
    pub fn find_or_add(&mut self, pid: Pid) -> Option<&mut Sample> {
        if !self.running.contains_key(&pid) {
            let parent = Pid(procfs::stat(pid.0).ok()?.ppid);
            self.running
                .insert(pid, self.running.get(&parent)?.on_fork(parent));
        }
        self.running.get_mut(&pid)
    }

    /// Whether `pid` is a Python interpreter whose parent has a pool.
    pub fn is_spawned_by_pool(&self, pid: Pid, program: &[u8]) -> bool {
        let parent = || self.running.get(&Pid(procfs::stat(pid.0).ok()?.ppid));
        self.has_pools && python::is_interpreter(program) && parent().is_some_and(|it| it.has_pool)
    }

    pub fn consider_trial(&mut self, new: &Sample, now: Instant) {
        if let Some(trials) = &mut self.trials
            && !new.is_in_pool
            && (self.history.expected(&new.program).is_none()
                || self.unfinished.contains(&new.program))
        {
            let others = self.running.values().filter(|it| it.program == new.program);
            let count = || match others.clone().any(|it| it.has_children) {
                true => 0,
                false => others.count(),
            };
            trials.on_instance(&new.program, count, now);
        }
    }

    pub fn end_trial(&mut self, program: &[u8]) {
        self.unfinished.remove(program);
        self.trials.iter_mut().for_each(|it| it.end(program));
    }

    pub fn awaits_trial(&self, sample: &Sample) -> bool {
        self.trials
            .as_ref()
            .is_some_and(|it| it.is_pending(&sample.program))
    }

    pub fn is_worker(&self, sample: &Sample) -> bool {
        sample.is_assumed_worker
            || !sample.is_in_pool
                && self
                    .trials
                    .as_ref()
                    .is_some_and(|it| it.is_worker(&sample.program))
    }

    /// Offers the running instances of each program that has passed its trial.
    fn advance_trials(&mut self, now: Instant) {
        for program in self.trials.iter_mut().flat_map(|it| it.advance(now)) {
            for (pid, sample) in &mut self.running {
                if sample.program == program && !sample.is_in_pool && sample.begins != Begins::There
                {
                    sample.set_placed_for(f64::INFINITY);
                    self.candidates.push(*pid);
                }
            }
        }
    }

    pub fn record_all(&mut self) {
        let now = Instant::now();
        for (_, sample) in std::mem::take(&mut self.running) {
            sample.record(&mut self.history, sample.final_usage(now));
        }
    }

    /// Takes the samples that are due, and returns the time of the next one.
    pub fn measure(&mut self, epoch: Instant, now: Instant) -> Option<Instant> {
        let due = self
            .running
            .iter()
            .filter(|(_, sample)| sample.next_at <= now);
        for pid in due.map(|(pid, _)| *pid).collect::<Vec<Pid>>() {
            let Some(mut sample) = self.running.remove(&pid) else {
                continue;
            };
            if sample.skip_if_idle(pid, epoch, now) {
                self.running.insert(pid, sample);
                continue;
            }
            let detailed = sample.needs_detail(now);
            // A zombie still has a clock, and other instances may be waiting for its result.
            let is_new = self.history.expected(&sample.program).is_none();
            let has_exited = is_new && detailed && !tracked::alive(pid.0);
            if !sample.measure(pid, now, detailed) || has_exited {
                sample.record(&mut self.history, sample.final_usage(now));
                self.end_trial(&sample.program);
                continue;
            }
            if sample.take_overrun() {
                let is_placed = self.awaits_trial(&sample) || self.is_worker(&sample);
                if !is_placed && self.history.prospect(&sample.program) != Prospect::ForksWorkers {
                    self.candidates.push(pid);
                }
                // Other instances need not wait for its exit.
                let known = self.history.expected(&sample.program);
                if known.is_none() {
                    self.history.learn(&sample.program, sample.used());
                    self.unfinished.insert(sample.program.clone());
                }
                if let Some(parent) = sample
                    .parent
                    .and_then(|parent| self.running.get_mut(&parent))
                {
                    (parent.forked_at, parent.next_at) = (Some(now), now);
                }
            }
            if detailed && sample.is_new_script(&self.history) {
                sample.record(&mut self.history, sample.used());
            }
            // Few workers have workers of their own.
            if detailed || sample.parent.is_none() || sample.forked_at.is_some() {
                self.find_children(pid, &mut sample, now);
            }
            self.running.insert(pid, sample);
        }
        self.advance_trials(now);
        let next = self.running.values().map(|sample| sample.next_at).min();
        next.map(|next| next.max(now + MIN_INTERVAL))
    }

    /// Whether a process or a descendant is placed on its own.
    fn is_placed(&self, pid: Pid) -> bool {
        self.running.get(&pid).is_some_and(|sample| {
            sample.commands.are_placed()
                || sample.used().seconds >= WORTHWHILE
                || self.history.prospect(&sample.program) != Prospect::Short
        })
    }

    /// Finds children that have not executed a program.
    fn find_children(&mut self, pid: Pid, sample: &mut Sample, now: Instant) {
        let children = sample.children(pid, |it| self.running.contains_key(it));
        let interval = MIN_INTERVAL * (1 + children.len() as u32 / CHILDREN_PER_STEP);
        sample.has_children = !children.is_empty();
        if sample.has_children {
            self.end_trial(&sample.program);
            let long = children.iter().any(|child| self.is_placed(*child));
            sample
                .commands
                .record_interval(long, sample.next_at.saturating_duration_since(now));
        }
        for child in children {
            if self.running.contains_key(&child) {
                continue;
            }
            sample.seconds_at_fork = sample.used().seconds;
            let mut new = sample.on_fork(pid);
            if sample.is_helper {
                new.await_announcement();
            }
            self.consider_trial(&new, now);
            let expected = match self.is_worker(&new) {
                true => Some(f64::INFINITY),
                false => self.history.expected(&new.program).map(|used| used.seconds),
            };
            if self.awaits_trial(&new) {
                sample.forked_at = Some(now);
            } else if let Some(seconds) = expected.filter(|it| *it >= WORTHWHILE && !new.is_in_pool)
            {
                new.set_placed_for(seconds);
                self.candidates.push(child);
                sample.forked_at = Some(now);
            }
            self.running.insert(child, new);
        }
        if sample.forked_at.is_some_and(|at| now < at + FORK_WINDOW) {
            sample.next_at = sample.next_at.min(now + interval);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::spawn::fresh;
    use crate::sys::trial::{Crowd, count_reads};

    #[test]
    fn the_children_of_an_idle_process_are_read_again_only_if_one_has_exited() {
        let (crowd, mut state, now) = (Crowd::start(), State::default(), Instant::now());
        let (parent, member) = (crowd.parent(), crowd.member());
        let mut sample = Sample::on_exec(b"/bin/a".to_vec(), None, None);
        let mut reads = |state: &mut State| {
            count_reads(|| state.find_children(parent, &mut sample, now)) - count_reads(|| ())
        };
        assert!(reads(&mut state) > 0);
        assert_eq!(state.running.len(), Crowd::SIZE);
        assert_eq!(reads(&mut state), 0);
        state.running.remove(&member);
        assert!(reads(&mut state) > 0);
    }

    #[test]
    fn a_new_child_is_found_once_its_parent_has_run() {
        let (pid, mut state) = (Pid(std::process::id() as i32), State::default());
        let mut sample = Sample::on_exec(b"/bin/a".to_vec(), None, None);
        let mut find = |state: &mut State| {
            sample.measure(pid, Instant::now(), false);
            state.find_children(pid, &mut sample, Instant::now());
        };
        find(&mut state);
        let mut child = fresh("sleep").arg("1000").spawn().unwrap();
        // The list can omit a child while other tests reap theirs.
        let until = Instant::now() + Duration::from_secs(30);
        while !state.running.contains_key(&Pid(child.id() as i32)) && Instant::now() < until {
            find(&mut state);
        }
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(state.running.contains_key(&Pid(child.id() as i32)));
    }
}
