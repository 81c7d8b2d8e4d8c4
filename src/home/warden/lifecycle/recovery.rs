//! Starts the recovery of a process that has lost its host.

use std::net::Ipv4Addr;
use std::time::Instant;

use crate::config;
use crate::home::mover::OutJob;
use crate::home::mover::recovery::{self, Protection, RecoveryJob};
use crate::home::warden::Warden;
use crate::home::warden::link::nodes;
use crate::home::warden::losses::Command;
use crate::home::warden::memory::Journals;
use crate::home::warden::migration::MoverId;
use crate::home::warden::outage::tell_user;
use crate::home::warden::placement::recovery::{Failure, GiveUp, Loss};
use crate::image::format::error::ImageError;
use crate::sys::ids::Pid;
use crate::sys::ptrace::exit_trap;
use crate::sys::{abi, pagemap, procfs, room};
use crate::wire::events::{Change, Event};
use crate::wire::refusal::{Refusal, Retry};

impl Warden {
    /// Each deputy that has lost its channel repeats this request until a mover serves it.
    pub(super) fn recover(&mut self, pid: Pid) {
        let now = Instant::now();
        self.register(pid);
        // A mover may be waiting for an execve(2) that the host has announced.
        self.cancel_start(pid);
        if self.movers.holds(pid)
            || self.movers.is_saturated()
            || self.recoveries.is_paused(pid, now)
        {
            return;
        }
        let Some(protection) = Protection::of(pid.0).filter(|it| it.has_point()) else {
            return;
        };
        let before = self.recoveries.describe(pid);
        match self.choose_node(pid, protection, now) {
            Ok(Some(node)) => self.start_recovery(pid, node),
            Ok(None) => {
                if let Some(state) = self
                    .recoveries
                    .describe(pid)
                    .filter(|it| before.as_ref() != Some(it))
                {
                    self.report_wait(pid, &state);
                }
            }
            Err(why) => {
                tell_user(
                    &self.tree,
                    pid,
                    &format!("process {pid} cannot be recovered: {why}"),
                );
                recovery::abandon(pid.0);
            }
        }
    }

    /// Whether a recovery is pending, and its mover is still at work. The process may already have exited.
    pub(crate) fn is_being_recovered(&self, pid: Pid) -> bool {
        self.recoveries.is_pending(pid) && self.movers.holds(pid)
    }

    fn choose_node(
        &mut self,
        pid: Pid,
        protection: Protection,
        now: Instant,
    ) -> Result<Option<Ipv4Addr>, GiveUp> {
        if Journals::is_discarded(pid, protection.journal) {
            return Err(GiveUp::Discarded);
        }
        if let Some(process) = self
            .tree
            .get(pid)
            .filter(|_| !self.recoveries.is_pending(pid))
        {
            let loss = Loss {
                node: process.node(),
                is_out_of_memory: self.losses.is_out_of_memory(process),
                has_failed_write: self.losses.has_failed_write(process),
                is_locked: process.settings().locked,
                needs_mb: (protection.size >> 20).max(process.settings().needmem.into()),
            };
            self.recoveries
                .begin(pid, loss, now, config::outage::timeout_for_room())?;
        }
        // A host cannot reuse the deputy's stale pages.
        let room_mb = match protection.has_task_log {
            true => free_bytes(pid) >> 20,
            false => home_room_mb(pid),
        };
        let room_mb = room_mb.min(self.memory.unused_share(&self.tree) >> 20);
        let mut chooser = nodes::chooser(self.home());
        match (self.recoveries).next(pid, room_mb, |it| chooser.choose(it), now)? {
            None if has_termination_request(pid) => Err(GiveUp::Cancelled),
            None => Ok(None),
            choice => self.check_followers(pid).map(|()| choice),
        }
    }

    fn check_followers(&mut self, pid: Pid) -> Result<(), GiveUp> {
        // The mover reports a journal that cannot be read.
        for file in recovery::appended_files(pid.0).unwrap_or_default() {
            self.refresh_active();
            if !self.followers.may_truncate(&self.tree, pid, &file) {
                return Err(GiveUp::Followed(file.path));
            }
        }
        Ok(())
    }

    fn start_recovery(&mut self, pid: Pid, node: Ipv4Addr) {
        let Some(job) = self.mover_job(pid, node, None) else {
            return;
        };
        // The mover must not block on pages that were about to be stashed.
        self.readers.release(pid);
        self.journals.compactor.cancel(pid);
        let job = RecoveryJob {
            process: OutJob {
                executes: false,
                executor: None,
                ..job
            },
            is_at_home: node == self.home(),
        };
        let id = MoverId(self.next_id());
        match exit_trap::yield_to(pid, || self.movers.spawn_recovery(id, &job)) {
            Ok(()) => self.summarize(|it| it.traffic.watch(id, pid, None)),
            Err(error) => {
                self.on_spawn_error(pid, &error);
                log::warn!("cannot recover process {pid} yet: {error}");
            }
        }
    }

    /// Standard error may be one of the files that a recovery of `pid` must truncate.
    pub(super) fn may_write_stderr(&self, pid: Pid) -> bool {
        let stderr = self.tree.stderr().id();
        recovery::appended_files(pid.0).is_ok_and(|all| all.iter().all(|it| Some(it.id) != stderr))
    }

    /// A mover has failed to resume `pid` on `node`.
    pub(super) fn on_recovery_failed(&mut self, pid: Pid, node: Ipv4Addr, refusal: &Refusal) {
        let failure = Failure {
            node: config::host_label(node),
            why: refusal.why.clone(),
            is_final: node == self.home()
                && refusal.retry == Retry::AfterChange
                && refusal.why != ImageError::HomeOutOfMemory.to_string(),
        };
        self.recoveries.on_failure(pid, failure, Instant::now());
    }

    fn report_wait(&mut self, pid: Pid, state: &str) {
        let text = format!("has lost its node; {state}");
        if self.may_write_stderr(pid) && self.recoveries.count_waiting() == 1 {
            tell_user(&self.tree, pid, &format!("process {pid} {text}"));
        }
        Event::of(pid, Change::Warning(text)).report();
    }

    pub(super) fn on_recovered(&mut self, pid: Pid, node: Ipv4Addr) {
        if let Some(loss) = self.recoveries.finish(pid) {
            self.report_recovery(pid, loss.node, node);
            if node == self.home() {
                Event::RecoveredAtHome(pid.0).report();
            }
        }
        if !self.followers.on_recovered(&self.tree, pid) {
            let why =
                format!("it may have read data that the recovery of process {pid} has undone");
            self.kill_command(&Command::of(&self.tree, pid), &why);
        }
    }

    pub(super) fn report_recovery(&mut self, pid: Pid, lost: Option<Ipv4Addr>, node: Ipv4Addr) {
        self.summarize(|it| it.on_loss(pid, lost, true));
        let lost = lost.map_or("its node".to_owned(), config::host_label);
        let place = match node == self.home() {
            true => "at home".to_owned(),
            false => format!("on {}", config::host_label(node)),
        };
        self.summarize(|it| it.note(format!("a process was recovered after its loss on {lost}")));
        let text = format!("has no connection to {lost} and continues {place}");
        Event::of(pid, Change::Warning(text)).report();
    }
}

fn free_bytes(pid: Pid) -> u64 {
    const RESERVE: u64 = 64 << 20;
    room::without_swap(pid.0)
        .unwrap_or(u64::MAX)
        .saturating_sub(RESERVE)
}

/// The size up to which `pid` may return.
pub(super) fn home_room_mb(pid: Pid) -> u64 {
    let free = free_bytes(pid);
    // Its stale pages are reused, except for those that it shares with its parent.
    let stale = procfs::own_bytes(pid.0).unwrap_or(0);
    (free + stale.saturating_sub(pagemap::estimate_inherited(pid.0).unwrap_or(stale))) >> 20
}

/// A deputy blocks all signals while it waits.
fn has_termination_request(pid: Pid) -> bool {
    let signals: u64 = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM]
        .map(abi::bit)
        .iter()
        .sum();
    procfs::status(pid.0)
        .is_ok_and(|it| (it.pending | it.shared_pending) & !it.ignored & signals != 0)
}
