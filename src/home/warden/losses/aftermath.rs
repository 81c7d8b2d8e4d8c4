//! Follows the commands that have lost a process, until they end.

use std::cmp::Reverse;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use super::cleanup::Cleanup;
use super::command::{Command, replace_readers, runs_commands};
use super::ignored::ObservedMake;
use super::paused::Paused;
use super::pipelines::{outputs_read_by, unchecked_output, visible_lineage};
use super::programs::{is_build_tool, is_shell};
use super::recipes;
use super::stall::{Stall, State, Usage, Verdict};
use super::unfinished::Unfinished;
use super::waits::Waits;
use super::watch::{Failure, Harm, Watch};
use crate::home::mover::recovery::{Protection, has_point};
use crate::home::warden::tree::{Process, Tree, children_of, lineage, next_scan};
use crate::sys::ids::Pid;
use crate::sys::ptrace::exit_trap::{self, Guard, OnFailure};
use crate::sys::timeout::scaled;
use crate::sys::{procfs, tracked};

const PERIOD: Duration = Duration::from_secs(1);
/// Between attempts to set the exit trap of a process that has another tracer.
const TRAP_PERIOD: Duration = Duration::from_millis(10);
/// How long killed recipes get to complete their last write.
const DEATH_TIMEOUT: Duration = Duration::from_secs(1);
const OTHER_TARGETS: &str = "delete any other target that the lost build had begun to write";

pub(crate) struct Aftermath {
    /// The pipes and sockets that the job was started with.
    inherited: Vec<String>,
    watches: Vec<Watch>,
    makes: Vec<ObservedMake>,
    unfinished: Unfinished,
    /// The build tools whose loss the user has been told of, so that the advice is given once for each.
    abandoned: Vec<Command>,
    paused: Paused,
    cleanup: Cleanup,
    stalls: Vec<(Command, Stall)>,
    check_at: Instant,
    trap_at: Instant,
    /// As a deadline, it is due at once.
    created_at: Instant,
}

impl Aftermath {
    pub(crate) fn new(inherited: Vec<String>) -> Aftermath {
        Aftermath {
            inherited,
            watches: Vec::new(),
            makes: Vec::new(),
            unfinished: Unfinished::new(),
            abandoned: Vec::new(),
            paused: Paused::default(),
            cleanup: Cleanup::default(),
            stalls: Vec::new(),
            check_at: Instant::now(),
            trap_at: Instant::now(),
            created_at: Instant::now(),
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
        let is_at_home = |pid| tree.get(pid).and_then(Process::node).is_none();
        failures.extend(recipes::failures(&lineage, is_at_home));
        for pair in lineage.windows(2).filter(|it| is_build_tool(it[1])) {
            self.on_loss_in_recipe(pair[0], pair[1], is_at_home(pair[1]));
        }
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
        self.pause_recipes(tree, &lineage);
        self.follow(Command::of(tree, pid));
        // Its children leave the command, but can keep its pipes open.
        self.follow(Command::led_by(&Vec::from_iter(children_of(pid))));
        own.into_iter().next()
    }

    /// `lineage` is the lost process and its ancestors.
    fn pause_recipes(&mut self, tree: &Tree, lineage: &[Pid]) {
        let node = |pid| tree.get(pid).and_then(Process::node);
        for pair in lineage.windows(2).filter(|it| is_build_tool(it[1])) {
            let (recipe, tool) = (pair[0], pair[1]);
            // A stopped process can be given no exit trap, and a stopped tool would not report its loss.
            let must_run = |pid: Pid| {
                lineage.contains(&pid)
                    || self.watches.iter().any(|it| it.failure.pid == pid)
                    || is_build_tool(pid)
            };
            if node(tool).is_some_and(|it| node(lineage[0]).is_none_or(|lost| lost == it)) {
                self.paused.add(tool, &Command::led_by(&[recipe]), must_run);
            }
        }
    }

    /// `is_silent` tells whether the node of a process is unreachable, or does not respond.
    pub(crate) fn resume_recipes(&mut self, is_silent: impl Fn(Pid) -> bool) {
        self.paused.resume(is_silent);
    }

    fn on_loss_in_recipe(&mut self, recipe: Pid, tool: Pid, is_at_home: bool) {
        self.unfinished.note(tool, &Command::led_by(&[recipe]));
        let is_terminated = self.cleanup.is_terminated(tool);
        if is_at_home && !is_terminated && recipes::deletes_if_killed(tool, recipe) {
            if !self.makes.iter().any(|it| it.pid == tool) {
                self.makes.push(ObservedMake::new(tool));
            }
            let makes = self.makes.iter().filter(|it| it.pid == tool);
            makes.for_each(|it| it.add_recipe(recipe));
        }
    }

    /// Ends the builds of the lost `pid`, which may be make or ninja itself, and hides its end until
    /// they have cleaned up: its caller may start the next build. Returns the notices for the user.
    ///
    /// The recipes of a tool that is lost with it are killed, and the files that they were writing are
    /// invalidated. That cannot wait for the tool's own report.
    pub(crate) fn abandon_builds(&mut self, tree: &Tree, pid: Pid) -> Vec<String> {
        let node = |pid| tree.get(pid).and_then(Process::node);
        let is_lost = |it: &Pid| *it == pid || node(*it) == node(pid) && !has_point(it.0);
        let mut tools = Command::led_by(&[pid]).members();
        tools.retain(|it| is_build_tool(*it));
        let (lost, mut others): (Vec<_>, Vec<_>) = tools.into_iter().partition(is_lost);
        // The commands of an interactive shell do not depend on it.
        others.retain(|tool| {
            let mut callers = lineage(*tool).skip(1).take_while(|it| *it != pid);
            !runs_commands(pid) && !callers.any(runs_commands)
        });
        self.cleanup.hide_lost(pid, &others);
        let mut notices = Vec::from_iter(lost.iter().flat_map(|it| self.abandon_build(*it)));
        if lost.contains(&pid) && self.mark_abandoned(pid) {
            notices.push(OTHER_TARGETS.to_owned());
        }
        for tool in others {
            if !self.cleanup.is_terminated(tool)
                && let Ok(name) = procfs::comm(tool.0)
            {
                notices.push(format!(
                    "process {tool} ({name}) is killed with its descendants: its caller has been lost"
                ));
                self.kill(&Command::led_by(&[tool]));
            }
        }
        notices
    }

    /// Invalidates the files of those builds in `command` that cannot be relied on to clean up when it is
    /// killed, because their tools `may_be_lost`. Returns the notices for the user.
    pub(crate) fn abandon_builds_in(
        &mut self,
        command: &Command,
        may_be_lost: impl Fn(Pid) -> bool,
    ) -> Vec<String> {
        let mut tools = command.members();
        tools.retain(|it| is_build_tool(*it) && may_be_lost(*it) && !has_point(it.0));
        let mut notices = Vec::from_iter(tools.iter().flat_map(|it| self.abandon_build(*it)));
        tools.retain(|it| self.mark_abandoned(*it));
        if !tools.is_empty() {
            notices.push(OTHER_TARGETS.to_owned());
        }
        notices
    }

    /// Returns whether the user has yet to be told that `tool` is lost. A later tool may reuse its pid.
    fn mark_abandoned(&mut self, tool: Pid) -> bool {
        let tool = Command::led_by(&[tool]);
        let is_new = !self.abandoned.contains(&tool);
        self.abandoned.retain(|it| !it.members().is_empty());
        if is_new {
            self.abandoned.push(tool);
        }
        is_new
    }

    fn abandon_build(&mut self, pid: Pid) -> Vec<String> {
        let recipes = Vec::from_iter(children_of(pid).chain(self.paused.of(pid)));
        let recipes = Command::led_by(&recipes);
        let mut writers = recipes.members();
        writers.retain(|it| !is_build_tool(*it));
        self.unfinished.note(pid, &recipes);
        self.kill(&recipes);
        let deadline = Instant::now() + DEATH_TIMEOUT;
        while writers.iter().any(|it| tracked::alive(it.0)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.unfinished.invalidate(pid)
    }

    /// The builds whose output the lost `pid` was reading. They must be killed: `SIGPIPE` would end
    /// make and its recipes without deleting their targets.
    pub(crate) fn builds_read_by(tree: &Tree, pid: Pid) -> Vec<Command> {
        let mut tools = Command::of(tree, pid).members();
        tools.retain(|it| is_build_tool(*it) && !outputs_read_by(*it, &[pid]).is_empty());
        tools.iter().for_each(|it| replace_readers(*it, &[pid]));
        let is_outermost = |tool: &&Pid| {
            !visible_lineage(**tool)
                .skip(1)
                .any(|it| tools.contains(&it))
        };
        let outermost = tools.iter().filter(is_outermost);
        outermost.map(|it| Command::led_by(&[*it])).collect()
    }

    /// A make that ignores the failure of a recipe after a loss. It waits to be killed.
    pub(crate) fn ignoring_make(&self) -> Option<Command> {
        let make = self.makes.iter().find(|it| it.ignores_failure())?;
        Some(make.command.clone())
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

    /// A watch of one of `members`, whose death would require that more than them be killed.
    pub(crate) fn take_watch_among(&mut self, members: &[Pid]) -> Option<Watch> {
        let is_wider = |Watch { failure, .. }: &mut Watch| {
            members.contains(&failure.pid)
                && !failure.is_harmless_if_killed
                && !failure.command.is_among(members)
        };
        self.watches.extract_if(.., is_wider).next()
    }

    /// Lets the parent of a watched process see its end, unless that must wait for a build.
    pub(crate) fn end_watch(&mut self, watch: Watch) {
        self.cleanup.adopt(watch.failure.pid, watch.trap);
    }

    fn untrapped(&self) -> impl Iterator<Item = (Pid, &Guard)> {
        let watched = self.watches.iter().map(|it| (it.failure.pid, &it.trap));
        let all = watched.chain(self.makes.iter().map(|it| (it.pid, &it.trap)));
        all.filter(|(pid, _)| !exit_trap::is_set(*pid))
    }

    /// `is_busy` tells whether another part of mos is about to trace a process.
    pub(crate) fn set_traps(&mut self, is_busy: impl Fn(Pid) -> bool) {
        self.cleanup.reveal();
        let mut makes = std::mem::take(&mut self.makes);
        makes.retain(|it| self.is_needed(it));
        self.makes = makes;
        for (_, trap) in self.untrapped().filter(|(pid, _)| !is_busy(*pid)) {
            trap.set();
        }
        // A debugger or a stop can last long.
        let pause = |(pid, _)| {
            if is_busy(pid) { TRAP_PERIOD } else { PERIOD }
        };
        let pause = self.untrapped().map(pause).min();
        let pause = self.cleanup.is_hiding().then_some(TRAP_PERIOD).or(pause);
        self.trap_at = Instant::now() + pause.unwrap_or_default();
    }

    /// A watch of the same process shares the trap.
    fn is_needed(&self, make: &ObservedMake) -> bool {
        self.watches.iter().any(|it| it.failure.pid == make.pid)
            || make.has_recipes() && tracked::alive(make.pid.0)
    }

    pub(crate) fn kill(&mut self, command: &Command) {
        let members = command.members();
        for &tool in members.iter().filter(|it| is_build_tool(**it)) {
            self.unfinished.note(tool, &Command::led_by(&[tool]));
        }
        let makes = self.makes.iter();
        makes
            .filter(|it| it.command == *command || members.contains(&it.pid))
            .for_each(ObservedMake::release);
        let is_watched = |pid| self.watches.iter().any(|it| it.failure.pid == pid);
        self.cleanup.kill(command, &members, is_watched);
        self.watches
            .retain(|it| !it.failure.command.is_among(&members));
        self.stalls.retain(|it| it.0 != *command);
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let is_idle = self.stalls.is_empty() && self.watches.is_empty() && self.makes.is_empty();
        let check = (!is_idle || !self.paused.is_empty()).then_some(self.check_at);
        // A trap also hides the end of make from its parent, so it must not outlast its purpose.
        let is_urgent = |it: &ObservedMake| it.ignores_failure() || !self.is_needed(it);
        let urgent = self.makes.iter().any(is_urgent).then_some(self.created_at);
        let has_trap_work = self.untrapped().next().is_some() || self.cleanup.is_hiding();
        urgent.or(has_trap_work.then_some(self.trap_at).or(check))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_build_tool_is_abandoned_once_although_its_pid_is_reused() {
        let pid = Pid(std::process::id().cast_signed());
        let mut aftermath = Aftermath::new(Vec::new());
        aftermath.abandoned.push(Command::of_earlier_process(pid));
        assert!(aftermath.mark_abandoned(pid));
        assert!(!aftermath.mark_abandoned(pid));
        assert!(aftermath.abandoned == [Command::led_by(&[pid])]);
    }
}
