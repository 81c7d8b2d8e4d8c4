//! The job's process group, and when the job counts as finished.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::batch::protocol::{Outcome, TERMINATING};
use crate::sys::job::Attributes;
use crate::sys::unix::{self, Ended, SIGKILL, SIGTERM, SIGTSTP};
use crate::sys::{ancestry, process, procfs, spawn};

/// How long the other processes of an interrupted job may outlive its leader.
const GRACE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
enum State {
    Running,
    /// A terminating signal was sent, but the leader is still running.
    Interrupted,
    /// The leader exited by itself. Other processes may still produce output.
    Exited(i32),
    /// The leader ended after a signal. The rest of the group is killed at the deadline.
    Terminating(Ended, Instant),
}

/// Which processes the end of the job affects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    Group,
    /// Also the descendants in other groups, if SIGTERM arrives or the link fails.
    Descendants,
    /// Those have been sent SIGTERM.
    Terminated,
}

/// Dropping an unfinished group kills it.
pub struct Group {
    /// The group's ID, as long as there are processes to signal.
    leader: Option<i32>,
    state: State,
    reach: Reach,
    stop_requested: bool,
    /// The caller knows of a stop, and has not sent SIGCONT since.
    stop_reported: bool,
    attributes: Attributes,
}

impl Group {
    pub fn spawn(mut command: Command, attributes: Attributes) -> io::Result<Group> {
        // Not a new session: the kernel does not let SIGTSTP stop an orphaned process group.
        command.process_group(0);
        spawn::dies_with_us(&mut command, SIGKILL);
        attributes.clone().apply_to(&mut command);
        let leader = Some(command.spawn()?.id() as i32);
        Ok(Group {
            leader,
            state: State::Running,
            reach: Reach::Group,
            stop_requested: false,
            stop_reported: false,
            attributes,
        })
    }

    /// Declares that all descendants of this process belong to the job.
    pub fn include_descendants(&mut self) {
        self.reach = Reach::Descendants;
    }

    pub fn signal(&mut self, signal: i32) {
        self.kill(signal);
        if signal == SIGTERM && self.reach != Reach::Group {
            self.reach = Reach::Terminated;
            for (pid, _) in descendants().filter(|(_, group)| Some(*group) != self.leader) {
                let _ = unix::kill(pid, SIGTERM);
            }
        }
        match signal {
            SIGTSTP => self.stop_requested = true,
            unix::SIGCONT => (self.stop_requested, self.stop_reported) = (false, false),
            _ if TERMINATING.contains(&signal) && !self.attributes.ignores(signal) => {
                match self.state {
                    State::Running => self.state = State::Interrupted,
                    State::Exited(_) => self.terminate(Ended::Killed(signal)),
                    State::Interrupted | State::Terminating(..) => {}
                }
            }
            _ => {}
        }
    }

    /// Signals the group, and forgets its ID if it is empty: the ID can then be reused.
    fn kill(&mut self, signal: i32) {
        self.leader.take_if(|leader| {
            unix::kill(-*leader, signal)
                .or_else(|error| match self.state {
                    // The leader may have joined another group.
                    State::Running | State::Interrupted => unix::kill(*leader, signal),
                    _ => Err(error),
                })
                .is_err_and(|error| error.raw_os_error() == Some(libc::ESRCH))
        });
    }

    fn terminate(&mut self, how: Ended) {
        self.state = State::Terminating(how, Instant::now() + GRACE);
    }

    pub fn reap(&mut self) {
        while let Ok(Some((pid, how))) = unix::reap(-1, false) {
            match (self.state, how) {
                _ if Some(pid) != self.leader => {}
                (State::Running, Ended::Exited(status)) => self.state = State::Exited(status),
                _ => self.terminate(how),
            }
        }
        self.kill(0);
    }

    /// Treats a stop that the job's own terminal has caused like a requested one.
    pub fn notice_stop(&mut self) {
        let is_stopped = |pid| procfs::stat(pid).is_ok_and(|stat| stat.state == b'T');
        self.stop_requested |= !self.stop_reported && self.leader.is_some_and(is_stopped);
    }

    /// Returns true once when a SIGTSTP has taken effect.
    pub fn take_stop(&mut self) -> bool {
        let runs = |pid| procfs::stat(pid).is_ok_and(|stat| stat.state != b'T');
        let stopped = self.stop_requested && !self.leader.is_some_and(runs);
        self.stop_requested &= !stopped;
        self.stop_reported |= stopped;
        stopped
    }

    pub fn is_terminating(&self) -> bool {
        matches!(self.state, State::Terminating(..))
    }

    /// The outcome, if the job is over. After a normal exit, detached processes keep running.
    pub fn finish(&mut self, output_closed: bool) -> Option<Outcome> {
        let has_others = || self.reach == Reach::Terminated && descendants().next().is_some();
        let how = match self.state {
            State::Exited(status) if output_closed => Ended::Exited(status),
            State::Terminating(how, deadline)
                if self.leader.is_none() && !has_others() || Instant::now() >= deadline =>
            {
                self.kill(SIGKILL);
                how
            }
            _ => return None,
        };
        self.leader = None;
        if self.reach == Reach::Descendants {
            self.reach = Reach::Group;
        }
        Some(match how {
            Ended::Exited(status) => Outcome::Exited(status),
            Ended::Killed(signal) => Outcome::Killed(signal),
        })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.kill(SIGKILL);
        if self.reach == Reach::Group {
            return;
        }
        // Repeated, because a process may fork between being listed and being killed.
        let mut killed = std::collections::HashSet::new();
        loop {
            let new: Vec<_> = descendants().filter(|it| killed.insert(it.0)).collect();
            if new.is_empty() {
                break;
            }
            new.iter().for_each(|it| drop(unix::kill(it.0, SIGKILL)));
        }
    }
}

/// The pids and process groups of the live descendants. A warden exits after its processes.
fn descendants() -> impl Iterator<Item = (i32, i32)> {
    let is_program = |pid: &i32| !procfs::comm(*pid).is_ok_and(|it| it == "mos-warden");
    let pids = ancestry::subtrees(vec![process::pid()], is_program).skip(1);
    pids.filter_map(|pid| Some((pid, procfs::stat(pid).ok().filter(|it| !it.is_over())?.pgrp)))
}
