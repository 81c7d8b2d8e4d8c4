//! Hides the end of a process from its parent while builds delete their unfinished targets. The
//! parent could otherwise start the next build, which would take those targets to be up to date.

use std::time::{Duration, Instant};

use super::command::Command;
use super::programs::is_build_tool;
use crate::home::warden::tree::lineage;
use crate::sys::ids::Pid;
use crate::sys::ptrace::exit_trap::Guard;

const TIMEOUT: Duration = Duration::from_secs(10);

struct Hidden {
    pid: Pid,
    /// Dropping any of them removes the trap.
    traps: Vec<Guard>,
    builds: Vec<Command>,
    deadline: Instant,
}

#[derive(Default)]
pub(super) struct Cleanup {
    /// The build tools that have got `SIGTERM`.
    terminated: Vec<Command>,
    hidden: Vec<Hidden>,
}

fn is_running(build: &Command) -> bool {
    !build.members().is_empty()
}

fn builds(tools: &[Pid]) -> impl Iterator<Item = Command> {
    tools.iter().map(|it| Command::led_by(&[*it]))
}

impl Cleanup {
    pub(super) fn is_terminated(&self, tool: Pid) -> bool {
        self.terminated.contains(&Command::led_by(&[tool]))
    }

    /// Kills the `members` of `command`, and hides the end of its leaders until all builds have cleaned up.
    pub(super) fn kill(
        &mut self,
        command: &Command,
        members: &[Pid],
        is_watched: impl Fn(Pid) -> bool,
    ) {
        let tools = Vec::from_iter(members.iter().copied().filter(|it| is_build_tool(*it)));
        let earlier = self.terminated.iter().filter(|it| is_running(it)).cloned();
        let builds = Vec::from_iter(builds(&tools).chain(earlier));
        let is_free = |it: &Pid| members.contains(it) && !tools.contains(it) && !is_watched(*it);
        for leader in command.leaders().filter(is_free) {
            self.hide(leader, builds.clone());
        }
        command.kill(&mut self.terminated);
    }

    /// Hides the end of a lost process until `tools` have ended, and those that its descendants wait for.
    pub(super) fn hide_lost(&mut self, pid: Pid, tools: &[Pid]) {
        // The tools of a descendant that has died are orphans by now.
        let below = (self.hidden.iter()).filter(|it| lineage(it.pid).any(|it| it == pid));
        let inherited = below.flat_map(|it| it.builds.iter().cloned());
        self.hide(pid, builds(tools).chain(inherited).collect());
    }

    fn hide(&mut self, pid: Pid, mut builds: Vec<Command>) {
        // A build tool waits for its recipes.
        builds.retain(|it| !it.leaders().any(|tool| lineage(pid).any(|it| it == tool)));
        if let Some(hidden) = self.hidden.iter_mut().find(|it| it.pid == pid) {
            hidden.builds.extend(builds);
        } else if !builds.is_empty() {
            let trap = Guard::new(pid, None);
            trap.set();
            self.hidden.push(Hidden {
                pid,
                traps: vec![trap],
                builds,
                deadline: Instant::now() + TIMEOUT,
            });
        }
    }

    /// Drops `trap`, but not while the end of `pid` is hidden.
    pub(super) fn adopt(&mut self, pid: Pid, trap: Guard) {
        if let Some(hidden) = self.hidden.iter_mut().find(|it| it.pid == pid) {
            hidden.traps.push(trap);
        }
    }

    pub(super) fn is_hiding(&self) -> bool {
        !self.hidden.is_empty()
    }

    /// Lets parents see the ends that need no longer be hidden.
    pub(super) fn reveal(&mut self) {
        self.hidden
            .retain(|it| Instant::now() < it.deadline && it.builds.iter().any(is_running));
    }
}
