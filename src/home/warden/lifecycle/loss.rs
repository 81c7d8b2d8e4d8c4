//! Reports a process that cannot be recovered, and ends a job that would hide the loss or hang.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::recovery::home_room_mb;
use crate::config::host_label;
use crate::home::mover::inject::stubs;
use crate::home::mover::recovery::Protection;
use crate::home::warden::Warden;
use crate::home::warden::losses::{
    Aftermath, Circumstances, Command, LeftFiles, LostProcess, Notice, Verdict, Watch,
    incomplete_files, incomplete_task_files,
};
use crate::home::warden::migration::Mover;
use crate::home::warden::outage::tell_user;
use crate::home::warden::tree::{Process, children_of, lineage};
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::sys::ptrace::exit_trap;
use crate::wire::ctl_ext::{OUT_OF_MEMORY, WRITE_FAILED};
use crate::wire::events::{Change, Event};

const REPLACE_ALL: &str = "pools can replace such workers and repeat their tasks";

fn remedy(cause: Option<&str>, has_survive: bool, is_worker: bool) -> &'static str {
    match (cause, has_survive) {
        (Some(super::returns::NO_ROOM), _) => {
            "give this node more memory, or avoid the cause of the return"
        }
        (Some(OUT_OF_MEMORY), _) => "declare its memory with -m",
        (Some(cause), _)
            if cause.starts_with(WRITE_FAILED)
                || cause.starts_with(super::returns::RETURN_FAILS) =>
        {
            "correct that, and run the program again"
        }
        (_, false) if is_worker => {
            "use --survive to resume such processes, or --retry-tasks to repeat their tasks"
        }
        (_, false) => "use --survive to resume such processes",
        (_, true) => "see NODE FAILURE in mosrun(1), or take checkpoints with -A",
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
        let command = procfs::comm(pid.0).unwrap_or_default();
        let who = format!("process {pid} ({command})");
        let place = node.map_or("its node".to_owned(), host_label);
        let why = cause.as_deref().unwrap_or("the connection to it has ended");
        let is_replaced = self.pools.workers.on_loss(pid, process.settings().nmigs);
        let (has_survive, is_worker) = (
            process.settings().survives,
            self.pools.workers.contains(pid),
        );
        let (files, remedy) = match is_replaced {
            true => (self.clean_up_task(pid), "its pool can replace it"),
            false => (
                incomplete_files(&self.tree, &[pid]),
                remedy(cause.as_deref(), has_survive, is_worker),
            ),
        };
        let message = format!("{who} was lost on {place}: {why}{files}; {remedy}");
        let is_deferred = node.is_some_and(|node| {
            let circumstances = Circumstances {
                node,
                cause: why.to_owned(),
                remedy: if is_replaced { REPLACE_ALL } else { remedy },
                is_replaced,
            };
            self.defer_notice(
                circumstances,
                &LostProcess {
                    pid,
                    command,
                    files,
                },
            )
        });
        if !is_deferred {
            tell_user(&self.tree, pid, &message);
        }
        if node.is_some() {
            self.summarize(|it| it.note(format!("processes were lost with node {place}")));
        }
        self.summarize(|it| it.on_loss(pid, node, false));
        let change = (node.zip(cause)).map(|(node, cause)| Change::LostOn(node, cause));
        Event::of(pid, change.unwrap_or(Change::Lost(node))).report();
        let failure = self
            .aftermath
            .on_loss(&self.tree, pid)
            .filter(|_| !is_replaced);
        self.interrupt_traced_waits(pid);
        self.trap_watched();
        for build in Aftermath::builds_read_by(&self.tree, pid) {
            self.kill_command(&build, "the reader of its output has been lost");
        }
        for notice in self.aftermath.abandon_builds(&self.tree, pid) {
            tell_user(&self.tree, pid, &notice);
        }
        // Scripts look for this line. The stub prints it too, unless it is killed first.
        if let Some(node) = node.filter(|_| !is_deferred)
            && (failure.is_some() || !self.tree.stderr().is_behind(pid, 2))
        {
            tell_user(&self.tree, pid, &format!("Lost communication with {node}"));
        }
        if let Some(failure) = failure {
            let why = format!("{who} has died, and {}", failure.harm);
            self.kill_command(&failure.command, &why);
        }
    }

    /// Returns whether the loss will be part of a combined message.
    fn defer_notice(&mut self, circumstances: Circumstances, lost: &LostProcess) -> bool {
        let others = self.count_remaining_on(circumstances.node);
        let notices = &mut self.losses.notices;
        let is_deferred = notices.defer(circumstances, lost, others, Instant::now());
        if is_deferred {
            self.tree.stderr().hold(lost.pid);
            // A standard error of its own must still show why it has died.
            if self.tree.stderr().is_behind(lost.pid, 2)
                && let Err(error) = stubs::omit_lost(lost.pid.0)
            {
                log::debug!("cannot remove the message of {}: {error}", lost.pid);
            }
        }
        is_deferred
    }

    fn count_remaining_on(&self, node: Ipv4Addr) -> usize {
        let remains = |it: &&Process| it.node() == Some(node) && !self.losses.contains(it.pid());
        self.tree.iter().filter(remains).count()
    }

    pub(crate) fn report_losses(&mut self, notices: Vec<Notice>) {
        for notice in &notices {
            let node = notice.circumstances.node;
            let mut text = notice.text(&host_label(node));
            if notice.circumstances.is_replaced {
                // Scripts look for these words, which no other message about this loss has.
                text = format!("Lost communication with {node}: {text}");
            }
            tell_user(&self.tree, notice.first_pid, &text);
        }
        if !notices.is_empty() && self.losses.notices.deadline().is_none() {
            self.tree.stderr().release();
        }
    }

    /// Prepares for the repetition of a lost worker's task. Returns the files that it was writing.
    fn clean_up_task(&mut self, worker: Pid) -> LeftFiles {
        let mut files = LeftFiles::default();
        if self.pools.workers.is_exempt(worker) {
            self.refresh_active();
            let removed = self.pools.creations.remove(&self.tree, worker);
            files = incomplete_task_files(&self.tree, worker);
            files.removed.extend(removed);
        }
        // They would compete with those of the repeated task.
        let children = Command::led_by(&Vec::from_iter(children_of(worker)));
        self.aftermath.kill(&children);
        files
    }

    /// An ancestor that is traced for its CPU time gets its trap when it restarts its wait. It must
    /// leave that wait before the lost process dies.
    fn interrupt_traced_waits(&mut self, lost: Pid) {
        let deadline = Instant::now() + Duration::from_secs(2);
        for pid in lineage(lost).filter(|it| exit_trap::is_essential(*it)) {
            self.cpu_times.release(pid);
            while self.cpu_times.is_tracing(pid)
                && procfs::stat(pid.0).is_ok_and(|it| !b"tZ".contains(&it.state))
                && Instant::now() < deadline
            {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }

    fn trap_watched(&mut self) {
        self.aftermath.set_traps(|pid| {
            self.movers.holds(pid)
                || lineage(pid).any(|it| self.movers.of(it).any(Mover::is_working_locally))
                || self.execs.is_pending(pid)
                || self.cpu_times.is_tracing(pid)
        });
    }

    /// A watched ancestor of a lost process has exited.
    pub(crate) fn on_writer_exit(&mut self, pid: Pid) {
        if let Some(watch) = self.aftermath.take_watch(pid) {
            self.kill_if_failed(&watch);
            self.aftermath.end_watch(watch);
        }
    }

    fn kill_if_failed(&mut self, watch: &Watch) {
        let pid = watch.failure.pid;
        let (command, harm) = (&watch.failure.command, watch.failure.harm);
        let who = format!("process {pid} ({})", watch.name);
        let verb = match watch.has_failed() {
            Some(false) => return,
            Some(true) => "has failed",
            None => "may have failed",
        };
        let why = format!("{who} {verb} after the loss, and {harm}");
        match command.members().is_empty() {
            true => tell_user(&self.tree, pid, &why),
            false => self.kill_command(command, &why),
        }
    }

    pub(crate) fn check_stalls(&mut self) {
        while let Some(make) = self.aftermath.ignoring_make() {
            let why = "it ignores the failure of a recipe, and would keep an incomplete target";
            self.kill_command(&make, why);
        }
        self.trap_watched();
        self.aftermath.resume_recipes(|tool| {
            self.outages.describe(tool).is_some() || self.probes.describe(tool).is_some()
        });
        let remote_ns = |pid| self.cpu_times.remote_ns(pid);
        for (command, verdict) in self.aftermath.check(&self.tree, remote_ns) {
            match verdict {
                Verdict::Stuck => {
                    self.kill_command(&command, "it is stuck after the loss of a process")
                }
                Verdict::Idle => {
                    self.report_on(&command, "is idle, and may be waiting for a lost process")
                }
                Verdict::Recall(pids) => self.recall_if_all_fit(&pids),
            }
        }
    }

    fn recall_if_all_fit(&mut self, pids: &[Pid]) {
        let sizes = pids.iter().map(|pid| Some(Protection::of(pid.0)?.size));
        let fits = |total: u64| pids.iter().all(|pid| total >> 20 <= home_room_mb(*pid));
        if sizes.sum::<Option<u64>>().is_some_and(fits) {
            for &pid in pids {
                // It must stay at home until it has been examined.
                self.holds.begin(pid, Instant::now());
                self.recall(pid);
            }
        }
    }

    pub(super) fn kill_command(&mut self, command: &Command, why: &str) {
        // ninja keeps the target of a recipe whose end it has seen.
        while let Some(watch) = self.aftermath.take_watch_among(&command.members()) {
            let (failure, name) = (&watch.failure, &watch.name);
            let why = format!(
                "process {} ({name}) must be killed, and {}",
                failure.pid, failure.harm
            );
            self.kill_command(&failure.command, &why);
            self.aftermath.end_watch(watch);
        }
        let files = incomplete_files(&self.tree, &command.members());
        self.report_on(
            command,
            &format!("is killed with its descendants: {why}{files}"),
        );
        // The caller may see the end of the command before its tools have reported their own loss.
        let may_be_lost = |pid| self.tree.is(pid, |it| self.losses.seems_lost_with_node(it));
        if let Some(&leader) = command.members().first() {
            for notice in self.aftermath.abandon_builds_in(command, may_be_lost) {
                tell_user(&self.tree, leader, &notice);
            }
        }
        self.aftermath.kill(command);
    }

    fn report_on(&self, command: &Command, text: &str) {
        if let Some(&pid) = command.members().first() {
            let name = procfs::comm(pid.0).unwrap_or_default();
            tell_user(&self.tree, pid, &format!("process {pid} ({name}) {text}"));
            Event::of(pid, Change::Warning(text.to_owned())).report();
        }
    }
}
