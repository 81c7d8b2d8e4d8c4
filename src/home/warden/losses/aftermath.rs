//! Follows the commands that have lost a process, until they end.

use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use super::command::{Command, is_shell};
use super::pipelines::{Writer, unchecked_output};
use super::stall::{Stall, Usage, Verdict};
use super::waits;
use crate::home::mover::recovery::Protection;
use crate::home::warden::tree::{Process, Tree, children_of, lineage, next_scan};
use crate::sys::ids::Pid;
use crate::sys::timeout::scaled;
use crate::sys::{procfs, tracked};

const PERIOD: Duration = Duration::from_secs(1);

pub(crate) struct Aftermath {
    /// The pipes and sockets that the job was started with.
    inherited: Vec<String>,
    writers: Vec<Writer>,
    stalls: Vec<(Command, Stall)>,
    check_at: Instant,
}

impl Aftermath {
    pub(crate) fn new(inherited: Vec<String>) -> Aftermath {
        Aftermath {
            inherited,
            writers: Vec::new(),
            stalls: Vec::new(),
            check_at: Instant::now(),
        }
    }

    /// Call while `pid` still has its fds. Returns the processes that would take incomplete output
    /// for complete.
    pub(crate) fn on_loss(&mut self, tree: &Tree, pid: Pid) -> Option<Command> {
        let command = Command::of(tree, pid);
        let output = |pid| unchecked_output(tree, &self.inherited, pid);
        // The children that are lost with a shell may be orphans by the time they say so.
        let node = |pid| tree.get(pid).and_then(Process::node);
        let is_lost_too = |child: &Pid| {
            node(*child) == node(pid) && Protection::of(child.0).is_some_and(|it| !it.has_point())
        };
        let is_cut = output(pid).is_some()
            || is_shell(pid) && children_of(pid).any(|it| is_lost_too(&it) && output(it).is_some());
        let failed = is_cut.then(|| Command::around_writer(tree, pid));
        let doomed = failed.as_ref().map(Command::members).unwrap_or_default();
        let ancestors = Vec::from_iter(lineage(pid).skip(1).take_while(|it| tree.is_alive(*it)));
        for &ancestor in &ancestors {
            if !doomed.contains(&ancestor)
                && !self.writers.iter().any(|it| it.pid == ancestor)
                && let Some(fd) = output(ancestor)
            {
                match Writer::watch(ancestor, fd, &Command::around_writer(tree, ancestor)) {
                    Ok(writer) => self.writers.push(writer),
                    Err(_) => return Some(command),
                }
            }
        }
        self.follow(command, &ancestors);
        // They leave the command, but can keep its pipes open.
        let orphans = Vec::from_iter(children_of(pid));
        self.follow(Command::led_by(&orphans), &orphans);
        failed
    }

    fn follow(&mut self, command: Command, relatives: &[Pid]) {
        let known = self.stalls.iter().position(|it| it.0 == command);
        let index = known.unwrap_or_else(|| {
            let stall = Stall::new(scaled(PERIOD), Instant::now());
            self.stalls.push((command, stall));
            self.stalls.len() - 1
        });
        self.stalls[index].1.on_loss(relatives);
    }

    /// The pidfds of the writers.
    pub(crate) fn fds(&self) -> impl Iterator<Item = (Pid, RawFd)> {
        self.writers.iter().map(|it| (it.pid, it.fd()))
    }

    /// The reader sees the end of the output when the result is dropped.
    pub(crate) fn take_writer(&mut self, pid: Pid) -> Option<Writer> {
        self.writers.extract_if(.., |it| it.pid == pid).next()
    }

    pub(crate) fn on_killed(&mut self, command: &Command) {
        self.writers.retain(|it| it.command != *command);
        self.stalls.retain(|it| it.0 != *command);
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        (!self.stalls.is_empty() || !self.writers.is_empty()).then_some(self.check_at)
    }

    pub(crate) fn check(&mut self, remote_ns: impl Fn(Pid) -> u64) -> Vec<(Command, Verdict)> {
        let (now, mut verdicts) = (Instant::now(), Vec::new());
        let usage = |&pid: &Pid| Usage {
            pid,
            cpu: Duration::from_nanos(tracked::cpu_ns(pid).unwrap_or(0) + remote_ns(pid)),
            bytes: procfs::transfers(pid.0).map_or(0, |(_, bytes)| bytes),
        };
        self.writers.iter_mut().for_each(Writer::check_pipe);
        self.stalls.retain_mut(|(command, stall)| {
            let pids = command.members();
            if stall.on_usage(pids.iter().map(usage).collect(), now)
                && let Some(members) = waits::examine(&pids, &self.inherited)
            {
                log::trace!("idle after a loss: {members:?}");
                verdicts.extend(stall.judge(&members, now).map(|it| (command.clone(), it)));
            }
            !pids.is_empty()
        });
        self.check_at = next_scan(now, scaled(PERIOD));
        verdicts
    }
}
