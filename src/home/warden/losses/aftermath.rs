//! Follows the commands that have lost a process, until they end.

use std::cmp::Reverse;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use super::command::{Command, runs_commands};
use super::pipelines::{unchecked_output, visible_lineage};
use super::programs::is_shell;
use super::recipes;
use super::stall::{Stall, State, Usage, Verdict};
use super::waits::Waits;
use super::watch::{Failure, Harm, Watch};
use crate::home::mover::recovery::Protection;
use crate::home::warden::tree::{Process, Tree, children_of, next_scan};
use crate::sys::ids::Pid;
use crate::sys::ptrace::exit_trap::{self, OnFailure};
use crate::sys::timeout::scaled;
use crate::sys::{procfs, tracked};

const PERIOD: Duration = Duration::from_secs(1);
/// Between attempts to set the exit trap of a process that has another tracer.
const TRAP_PERIOD: Duration = Duration::from_millis(10);

pub(crate) struct Aftermath {
    /// The pipes and sockets that the job was started with.
    inherited: Vec<String>,
    watches: Vec<Watch>,
    terminated: Vec<Command>,
    stalls: Vec<(Command, Stall)>,
    check_at: Instant,
    trap_at: Instant,
}

impl Aftermath {
    pub(crate) fn new(inherited: Vec<String>) -> Aftermath {
        Aftermath {
            inherited,
            watches: Vec::new(),
            terminated: Vec::new(),
            stalls: Vec::new(),
            check_at: Instant::now(),
            trap_at: Instant::now(),
        }
    }

    /// Call while `pid` still has its fds. Returns what must be killed with it.
    pub(crate) fn on_loss(&mut self, tree: &Tree, pid: Pid) -> Option<Failure> {
        let is_inside = |it: &Pid| *it == pid || tree.is_alive(*it);
        let mut lineage = Vec::from_iter(visible_lineage(pid).take_while(is_inside));
        let mut failures = self.pipeline_failures(tree, &lineage);
        // An interactive shell that a recipe has started outlives its commands too.
        if let Some(index) = lineage
            .iter()
            .position(|it| is_shell(*it) && runs_commands(*it))
        {
            lineage.truncate(index);
        }
        failures.extend(recipes::failures(&lineage));
        failures.retain(|it| it.pid != pid || !it.is_harmless_if_killed);
        // Of the commands that fail with one process, the largest contains the others.
        failures.sort_by_cached_key(|it| Reverse(it.command.members().len()));
        let (own, later): (Vec<_>, _) = failures.into_iter().partition(|it| it.pid == pid);
        for mut failure in later {
            if !self.watches.iter().any(|it| it.failure.pid == failure.pid) {
                failure.output =
                    unchecked_output(tree, &self.inherited, failure.pid).or(failure.output);
                match Watch::new(failure) {
                    Ok(watch) => self.watches.push(watch),
                    Err(error) => log::warn!("cannot watch an ancestor of process {pid}: {error}"),
                }
            }
        }
        self.follow(Command::of(tree, pid));
        // Its children leave the command, but can keep its pipes open.
        self.follow(Command::led_by(&Vec::from_iter(children_of(pid))));
        own.into_iter().next()
    }

    fn pipeline_failures(&self, tree: &Tree, lineage: &[Pid]) -> Vec<Failure> {
        let output = |pid| unchecked_output(tree, &self.inherited, pid);
        // The children that are lost with a shell may be orphans by the time they say so.
        let node = |pid| tree.get(pid).and_then(Process::node);
        let is_lost_writer = |child: Pid| {
            node(child) == node(lineage[0])
                && Protection::of(child.0).is_some_and(|it| !it.has_point())
                && output(child).is_some()
        };
        let failure = |&pid: &Pid| {
            let output = output(pid);
            let is_cut = output.is_some()
                || pid == lineage[0] && is_shell(pid) && children_of(pid).any(is_lost_writer);
            is_cut.then(|| Failure {
                pid,
                output,
                command: Command::around_writer(tree, &self.inherited, pid),
                harm: Harm::Output,
                is_harmless_if_killed: false,
                on_failure: OnFailure::Exit,
            })
        };
        lineage.iter().filter_map(failure).collect()
    }

    fn follow(&mut self, command: Command) {
        self.stalls.retain(|it| it.0 != command);
        self.stalls
            .push((command, Stall::new(scaled(PERIOD), Instant::now())));
    }

    /// The pidfds of the watched processes.
    pub(crate) fn fds(&self) -> impl Iterator<Item = (Pid, RawFd)> {
        self.watches.iter().map(|it| (it.failure.pid, it.fd()))
    }

    pub(crate) fn take_watch(&mut self, pid: Pid) -> Option<Watch> {
        self.watches
            .extract_if(.., |it| it.failure.pid == pid)
            .next()
    }

    fn untrapped(&self) -> impl Iterator<Item = &Watch> {
        self.watches
            .iter()
            .filter(|it| !exit_trap::is_set(it.failure.pid))
    }

    /// `is_busy` tells whether another part of mos is about to trace a process.
    pub(crate) fn set_traps(&mut self, is_busy: impl Fn(Pid) -> bool) {
        for watch in self.untrapped().filter(|it| !is_busy(it.failure.pid)) {
            watch.trap.set();
        }
        // A debugger or a stop can last long.
        let pause = |it: &Watch| {
            if is_busy(it.failure.pid) {
                TRAP_PERIOD
            } else {
                PERIOD
            }
        };
        let pause = self.untrapped().map(pause).min();
        self.trap_at = Instant::now() + pause.unwrap_or_default();
    }

    pub(crate) fn kill(&mut self, command: &Command) {
        let members = command.members();
        command.kill(&mut self.terminated);
        self.watches
            .retain(|it| !it.failure.command.is_among(&members));
        self.stalls.retain(|it| it.0 != *command);
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let check = (!self.stalls.is_empty() || !self.watches.is_empty()).then_some(self.check_at);
        self.untrapped().next().map(|_| self.trap_at).or(check)
    }

    pub(crate) fn check(
        &mut self,
        tree: &Tree,
        remote_ns: impl Fn(Pid) -> u64,
    ) -> Vec<(Command, Verdict)> {
        let (now, mut verdicts) = (Instant::now(), Vec::new());
        if now < self.check_at {
            return verdicts;
        }
        let usage = |&pid: &Pid| Usage {
            pid,
            cpu: Duration::from_nanos(tracked::cpu_ns(pid).unwrap_or(0) + remote_ns(pid)),
            bytes: procfs::transfers(pid.0).map_or(0, |(_, bytes)| bytes),
        };
        self.watches.iter_mut().for_each(Watch::check_pipe);
        self.stalls.retain_mut(|(command, stall)| {
            let pids = command.members();
            if stall.on_usage(pids.iter().map(usage).collect(), now) {
                let waits = Waits::of(&pids, &self.inherited);
                let state = waits.as_ref().map_or(State::MayContinue, Waits::state);
                log::trace!("idle after a loss: {state:?}");
                let confirm = || waits.is_some_and(|it| it.is_deadlock(tree.job().filters));
                verdicts.extend(
                    stall
                        .judge(state, now, confirm)
                        .map(|it| (command.clone(), it)),
                );
            }
            !pids.is_empty()
        });
        self.check_at = next_scan(now, scaled(PERIOD));
        verdicts
    }
}
