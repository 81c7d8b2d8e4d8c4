//! The part of a job that fails together with a lost process.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use super::pipelines::may_ignore_status;
use crate::home::warden::tree::{Tree, children_of, lineage};
use crate::sys::ids::Pid;
use crate::sys::{abi, ancestry, procfs, tracked, unix};

const SHELLS: [&str; 12] = [
    "sh", "ash", "bash", "dash", "ksh", "ksh93", "mksh", "yash", "zsh", "csh", "tcsh", "fish",
];

/// How long the death of the other processes is delayed for make to receive its signal.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);

/// A script's process has the name of the script, and a restarted one may have mos as its executable.
fn is_one_of(pid: Pid, names: &[&str]) -> bool {
    let program = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    names.contains(&name.trim_end_matches(" (deleted)"))
        || procfs::comm(pid.0).is_ok_and(|it| names.contains(&it.as_str()))
}

pub(super) fn is_shell(pid: Pid) -> bool {
    is_one_of(pid, &SHELLS) || is_one_of(pid, &["busybox"])
}

fn is_make(pid: Pid) -> bool {
    is_one_of(pid, &["make", "gmake"])
}

fn is_pending(pid: Pid, signal: i32) -> bool {
    tracked::alive(pid.0)
        && procfs::status(pid.0).is_ok_and(|it| it.shared_pending & abi::bit(signal) != 0)
}

/// Whether the children of `pid` are independent commands: it is `mosrun -S`, or an interactive shell.
fn runs_commands(pid: Pid) -> bool {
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

    /// What must be killed if the output of `pid` is cut short: its command, or only the part below
    /// the nearest ancestor that may retry.
    pub(super) fn around_writer(tree: &Tree, pid: Pid) -> Command {
        let pairs = lineage(pid).zip(lineage(pid).skip(1));
        pairs
            .take_while(|&(_, parent)| tree.is_alive(parent) && !runs_commands(parent))
            .find(|&(child, parent)| {
                !is_shell(parent) && !is_make(parent) && !may_ignore_status(parent, child)
            })
            .map_or_else(
                || Command::of(tree, pid),
                |(top, _)| Command::led_by(&[top]),
            )
    }

    pub(super) fn led_by(leaders: &[Pid]) -> Command {
        let identify = |pid: Pid| Some((pid, procfs::stat(pid.0).ok()?.start_time));
        Command {
            leaders: leaders.iter().copied().filter_map(identify).collect(),
        }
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
    pub(crate) fn kill(&self) {
        // A process may have exited.
        let send = |pid: &Pid, signal| drop(unix::kill(pid.0, signal));
        // A shell with job control would report the stop of a leader instead of its death.
        let mut seen = HashSet::<Pid>::from_iter(self.leaders.iter().map(|it| it.0));
        let mut members = self.members();
        while members.iter().any(|it| !seen.contains(it)) {
            let new = members.iter().filter(|it| seen.insert(**it));
            new.for_each(|it| send(it, libc::SIGSTOP));
            members = self.members();
        }
        let deadline = Instant::now() + SIGNAL_TIMEOUT;
        for pid in &members {
            // make deletes its unfinished targets, which it would later take to be up to date.
            if is_make(*pid) {
                send(pid, libc::SIGTERM);
                send(pid, libc::SIGCONT);
                // Its handler exits with status 2 if the interrupted `wait` has just reaped a child.
                while is_pending(*pid, libc::SIGTERM) && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(1));
                }
            } else {
                send(pid, libc::SIGKILL);
            }
        }
    }
}
