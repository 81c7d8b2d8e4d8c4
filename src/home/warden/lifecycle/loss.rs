//! Reports a process that cannot be recovered, and ends a job that would hide the loss or hang.

use std::time::Instant;

use super::recovery::home_room_mb;
use crate::home::mover::recovery::Protection;
use crate::home::warden::Warden;
use crate::home::warden::losses::{Command, Verdict};
use crate::home::warden::outage::tell_user;
use crate::home::warden::tree::children_of;
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::wire::ctl_ext::OUT_OF_MEMORY;
use crate::wire::events::{Change, Event};

fn remedy(cause: Option<&str>, has_survive: bool) -> &'static str {
    match (cause, has_survive) {
        (Some(OUT_OF_MEMORY), _) => "declare its memory with mosrun -m",
        (_, false) => "use mosrun --survive to resume such processes",
        (_, true) => "see NODE FAILURE in mosrun(1), or take checkpoints with mosrun -A",
    }
}

impl Warden {
    /// `pid` is about to be killed, because its channel has failed. Its fds are still open.
    pub(crate) fn record_loss(&mut self, pid: Pid) {
        self.register(pid);
        children_of(pid).for_each(|child| self.register(child));
        let is_new = self.tree.mark_lost(pid);
        let Some(process) = self.tree.get(pid).filter(|_| is_new) else {
            return;
        };
        let (node, cause) = (process.node(), self.losses.add(process));
        let who = format!(
            "process {pid} ({})",
            procfs::comm(pid.0).unwrap_or_default()
        );
        let place = node.map_or("its node".to_owned(), |it| it.to_string());
        let why = cause.as_deref().unwrap_or("the connection to it has ended");
        let remedy = remedy(cause.as_deref(), process.settings().survives);
        tell_user(
            &self.tree,
            pid,
            &format!("{who} was lost on {place}: {why}; {remedy}"),
        );
        if let Some(node) = node {
            self.summarize(|it| it.note(format!("processes were lost with node {node}")));
        }
        let change = (node.zip(cause)).map(|(node, cause)| Change::LostOn(node, cause));
        Event::of(pid, change.unwrap_or(Change::Lost(node))).report();
        let command = self.aftermath.on_loss(&self.tree, pid);
        // Scripts look for this line. The stub prints it too, unless it is killed first.
        if node.is_some() && (command.is_some() || !self.tree.stderr().is_behind(pid, 2)) {
            tell_user(&self.tree, pid, &format!("Lost communication with {place}"));
        }
        if let Some(command) = command {
            let why = format!("a shell would take the output of {who} for complete");
            self.kill_command(&command, &why);
        }
    }

    pub(crate) fn on_writer_exit(&mut self, pid: Pid) {
        let Some(writer) = self.aftermath.take_writer(pid) else {
            return;
        };
        let what = match writer.status() {
            // After SIGPIPE, the reader has had all that it wanted.
            Some(0 | libc::SIGPIPE) => return,
            Some(_) => "has failed",
            None => "may have failed",
        };
        let why = format!(
            "process {pid} ({}) {what} after the loss, and a shell would take its output for complete",
            writer.name
        );
        self.kill_command(&writer.command, &why);
    }

    pub(crate) fn check_stalls(&mut self) {
        for (command, verdict) in self.aftermath.check(|pid| self.cpu_times.remote_ns(pid)) {
            match verdict {
                Verdict::Stuck => {
                    self.kill_command(&command, "it is stuck after the loss of a process")
                }
                Verdict::Idle => {
                    self.report_on(&command, "is idle, and may be waiting for a lost process")
                }
                Verdict::Recall(pid) => {
                    if Protection::of(pid.0).is_some_and(|it| it.size >> 20 <= home_room_mb(pid)) {
                        // It must stay at home until it has been examined.
                        self.holds.begin(pid, Instant::now());
                        self.recall(pid);
                    }
                }
            }
        }
    }

    pub(super) fn kill_command(&mut self, command: &Command, why: &str) {
        self.report_on(command, &format!("is killed with its descendants: {why}"));
        command.kill();
        self.aftermath.on_killed(command);
    }

    fn report_on(&self, command: &Command, text: &str) {
        if let Some(&pid) = command.members().first() {
            let name = procfs::comm(pid.0).unwrap_or_default();
            tell_user(&self.tree, pid, &format!("process {pid} ({name}) {text}"));
            Event::of(pid, Change::Warning(text.to_owned())).report();
        }
    }
}
