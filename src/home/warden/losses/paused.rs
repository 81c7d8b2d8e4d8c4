//! Stops the rest of a recipe that has lost a process, until it is known whether its make or ninja
//! has been lost too.
//!
//! The processes of a failed node are found to be lost one by one. Meanwhile an assembler could take
//! the end of its input for that of the program, and close a target that nothing would delete.

use std::time::{Duration, Instant};

use super::command::{Command, stop_all};
use crate::home::warden::tree::is_stopped;
use crate::sys::ids::Pid;
use crate::sys::unix;

/// A tool whose node is not known to be silent has been found lost by then, or is alive.
const PAUSE: Duration = Duration::from_secs(3);

struct Stopped {
    tool: Pid,
    pid: Pid,
    /// It keeps a reused pid from being signalled.
    process: Command,
    until: Instant,
}

impl Drop for Stopped {
    fn drop(&mut self) {
        if self.process.members().contains(&self.pid) {
            // It may have just been killed.
            let _ = unix::kill(self.pid.0, libc::SIGCONT);
        }
    }
}

#[derive(Default)]
pub(super) struct Paused(Vec<Stopped>);

impl Paused {
    /// Stops those processes of `recipe` that `must_run` does not name, and continues those that it does.
    pub(super) fn add(&mut self, tool: Pid, recipe: &Command, must_run: impl Fn(Pid) -> bool) {
        self.0.retain(|it| !must_run(it.pid));
        let is_known = |pid: Pid| self.0.iter().any(|it| it.pid == pid);
        let is_wanted = |it: &Pid| !must_run(*it) && (is_known(*it) || !is_stopped(*it));
        let list = || Vec::from_iter(recipe.members().into_iter().filter(is_wanted));
        let pids = stop_all(list, |pid| drop(unix::kill(pid.0, libc::SIGSTOP)));
        self.0.extend(pids.into_iter().map(|pid| Stopped {
            tool,
            pid,
            process: Command::led_by(&[pid]),
            until: Instant::now() + PAUSE,
        }));
    }

    /// The stopped processes of the recipes of `tool`. They may be orphans by now.
    pub(super) fn of(&self, tool: Pid) -> impl Iterator<Item = Pid> {
        let all = self.0.iter().filter(move |it| it.tool == tool);
        all.flat_map(|it| it.process.members())
    }

    /// Continues the recipes whose tools have outlived the loss.
    pub(super) fn resume(&mut self, is_silent: impl Fn(Pid) -> bool) {
        self.0
            .retain(|it| Instant::now() < it.until || is_silent(it.tool));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
