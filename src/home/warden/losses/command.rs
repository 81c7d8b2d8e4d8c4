//! The part of a job that fails together with a lost process.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::time::{Duration, Instant};

use super::pipelines::{outputs_read_by, unchecked_output, visible_lineage};
use super::programs::{is_build_tool, is_shell};
use super::recipes::keeps_going;
use crate::home::warden::tree::{Tree, children_of, lineage};
use crate::sys::ids::{Fd, Pid};
use crate::sys::ptrace::exit_trap;
use crate::sys::{abi, ancestry, procfs, tracked, unix};

/// How long the death of the other processes is delayed for make to receive its signal.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);

fn is_pending(pid: Pid, signal: i32) -> bool {
    tracked::alive(pid.0)
        && procfs::status(pid.0).is_ok_and(|it| it.shared_pending & abi::bit(signal) != 0)
}

/// Discards the output of a build tool from now on, if it goes to one of `readers`, which are about to die.
/// make announces each target before it deletes it, and would die of `SIGPIPE`.
pub(super) fn replace_readers(tool: Pid, readers: &[Pid]) {
    for Fd(fd) in outputs_read_by(tool, readers) {
        let started = File::open(format!("/proc/{tool}/fd/{fd}")).and_then(|mut pipe| {
            let thread = std::thread::Builder::new().name("discard".to_owned());
            thread.spawn(move || io::copy(&mut pipe, &mut io::sink()))
        });
        if let Err(error) = started {
            log::warn!("cannot read the output of process {tool}: {error}");
        }
    }
}

/// Stops what `list` returns until it returns nothing new. Returns all of them, in that order: a lost
/// parent may die meanwhile, and its stopped children are then no longer listed.
pub(super) fn stop_all(mut list: impl FnMut() -> Vec<Pid>, stop: impl Fn(Pid)) -> Vec<Pid> {
    let (mut seen, mut all) = (HashSet::new(), Vec::new());
    loop {
        let new = Vec::from_iter(list().into_iter().filter(|it| seen.insert(*it)));
        if new.is_empty() {
            return all;
        }
        new.iter().copied().for_each(&stop);
        all.extend(new);
    }
}

/// Whether the children of `pid` are independent commands: it is `mosrun -S`, or an interactive shell.
pub(super) fn runs_commands(pid: Pid) -> bool {
    let has_job_control = |it: procfs::ProcStatus| it.ignored & abi::bit(libc::SIGTTOU) != 0;
    procfs::stat(pid.0).is_ok_and(|stat| {
        matches!(stat.comm.as_str(), "mos" | "mosrun")
            || stat.pgrp == pid.0
                && stat.terminal != 0
                && is_shell(pid)
                && procfs::status(pid.0).is_ok_and(has_job_control)
    })
}

/// The whole job, one line of a command list, one command of an interactive shell, or a script that
/// one of these runs.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Command {
    /// The processes whose parents are outside it, with their start times.
    leaders: Vec<(Pid, u64)>,
}

impl Command {
    /// The command to which `pid` belongs.
    pub(crate) fn of(tree: &Tree, pid: Pid) -> Command {
        let is_inside = |it: &Pid| tree.is_alive(*it) && !runs_commands(*it);
        let top = lineage(pid).skip(1).take_while(is_inside).last();
        let top = top.unwrap_or(pid);
        let group = |pid: Pid| procfs::stat(pid.0).ok().map(|it| it.pgrp);
        let leaders = match lineage(top).nth(1).filter(|it| tree.is_alive(*it)) {
            // An interactive shell gives each pipeline a process group.
            Some(parent) if is_shell(parent) => {
                Vec::from_iter(children_of(parent).filter(|it| group(*it) == group(top)))
            }
            _ => vec![top],
        };
        Command::led_by(&leaders)
    }

    /// What must be killed if the output of `pid` is cut short: the script that has made the pipe, and
    /// the build of which that is a recipe, except under `make -k`. Any other caller gets the script's
    /// status, and may retry.
    pub(super) fn around_writer(tree: &Tree, inherited: &[String], pid: Pid) -> Command {
        let pairs = visible_lineage(pid).zip(visible_lineage(pid).skip(1));
        pairs
            .take_while(|&(_, parent)| tree.is_alive(parent) && !runs_commands(parent))
            .find(|&(child, parent)| {
                let is_subshell =
                    is_shell(parent) && procfs::arguments(child.0) == procfs::arguments(parent.0);
                !is_subshell
                    && (!is_build_tool(parent) || keeps_going(parent, child))
                    && unchecked_output(tree, inherited, child).is_none()
            })
            .map_or_else(
                || Command::of(tree, pid),
                |(top, _)| Command::led_by(&[top]),
            )
    }

    pub(crate) fn led_by(leaders: &[Pid]) -> Command {
        let identify = |pid: Pid| Some((pid, procfs::stat(pid.0).ok()?.start_time));
        Command {
            leaders: leaders.iter().copied().filter_map(identify).collect(),
        }
    }

    /// A command whose leader has exited, and whose `pid` has been reused.
    #[cfg(test)]
    pub(super) fn of_earlier_process(pid: Pid) -> Command {
        Command {
            leaders: vec![(pid, 0)],
        }
    }

    pub(super) fn leaders(&self) -> impl Iterator<Item = Pid> {
        self.leaders.iter().map(|it| it.0)
    }

    pub(super) fn is_among(&self, pids: &[Pid]) -> bool {
        self.leaders.iter().all(|it| pids.contains(&it.0))
    }

    /// Its running processes, parents first.
    pub(crate) fn members(&self) -> Vec<Pid> {
        let leaders = self.leaders.iter().filter(|(pid, start_time)| {
            procfs::stat(pid.0).is_ok_and(|it| it.start_time == *start_time)
        });
        let all = ancestry::subtrees(leaders.map(|it| it.0.0).collect(), |_| true);
        all.filter(|pid| tracked::alive(*pid)).map(Pid).collect()
    }

    /// Stops the processes first, so that none reads the end of a pipe from one that died before it.
    /// `terminated` has the build tools that are cleaning up, which a second signal would interrupt.
    pub(super) fn kill(&self, terminated: &mut Vec<Command>) {
        // A process may have exited.
        let send = |pid: &Pid, signal| drop(unix::kill(pid.0, signal));
        // A shell with job control would report the stop of a leader instead of its death.
        let stop = |pid: Pid| {
            if self.leaders().all(|it| it != pid) {
                send(&pid, libc::SIGSTOP);
            }
        };
        let members = stop_all(|| self.members(), stop);
        let tools = members.iter().filter(|it| is_build_tool(**it));
        tools.for_each(|it| replace_readers(*it, &members));
        let deadline = Instant::now() + SIGNAL_TIMEOUT;
        for pid in &members {
            // make deletes its unfinished targets, which it would later take to be up to date.
            if is_build_tool(*pid) {
                let tool = Command::led_by(&[*pid]);
                if !terminated.contains(&tool) {
                    terminated.push(tool);
                    send(pid, libc::SIGTERM);
                }
                send(pid, libc::SIGCONT);
                // Its handler exits with status 2 if the interrupted `wait` has just reaped a child.
                while is_pending(*pid, libc::SIGTERM) && Instant::now() < deadline {
                    exit_trap::serve();
                    std::thread::sleep(Duration::from_millis(1));
                }
            } else {
                send(pid, libc::SIGKILL);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_process_is_killed_although_it_becomes_an_orphan() {
        let mut lists = [vec![1, 2, 3], vec![1, 4], vec![1]].into_iter();
        let list = || lists.next().unwrap().into_iter().map(Pid).collect();
        assert_eq!(stop_all(list, drop), [1, 2, 3, 4].map(Pid));
    }
}
