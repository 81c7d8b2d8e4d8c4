//! Saves and restarts a job that is larger than its home, by keeping its workers frozen meanwhile.

use std::time::{Duration, Instant};

use super::returns::{SMALL, resident};
use crate::config::{Paths, joining};
use crate::home::mover::store::park;
use crate::home::mover::{Freeze, Job};
use crate::home::warden::Warden;
use crate::home::warden::checkpoint::thaws::{Stage, Thaw};
use crate::home::warden::link::nodes;
use crate::home::warden::memory::{Offer, Regrowth, Room};
use crate::home::warden::outage::tell_user;
use crate::home::warden::tree::{Process, Request};
use crate::sys::ids::Pid;
use crate::sys::{room, unix};
use crate::wire::control::{Frozen, Target};
use crate::wire::refuge;

/// A smaller process returns so quickly that a login node does not notice it.
const LOGIN_NODE_LIMIT: u64 = 64 << 20;
/// How long a frozen process waits for a server, if it would take more than half of home's free memory.
const SERVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits before it exceeds the node's share, which may not be enforced, or uses swap space.
const ROOM_TIMEOUT: Duration = Duration::from_secs(10);

impl Warden {
    /// Decides whether a process that returns for a tree checkpoint is to be frozen.
    pub(super) fn plan_freeze(&mut self, offer: &Offer) {
        let (pid, bytes) = (offer.pid, offer.demand.size);
        let is_gathered =
            |it: &&Process| it.target() == Some(Target::Gather) && it.settings().freezable;
        let Some(node) = self.tree.get(pid).filter(is_gathered).map(Process::node) else {
            return;
        };
        if bytes < SMALL || !self.checkpoints.may_freeze_member(pid) {
            return;
        }
        let spares_home = bytes >= LOGIN_NODE_LIMIT && joining::is_thawing(&Paths::from_env());
        if spares_home || !self.has_room_for_job(pid, bytes) {
            let stage = Stage::Planned;
            (self.checkpoints.thaws).insert(pid, Thaw { stage, bytes, node });
        }
    }

    /// Whether all remote processes can return, if each has `bytes` of memory.
    fn has_room_for_job(&mut self, pid: Pid, bytes: u64) -> bool {
        let free = self.memory.room(&self.tree, pid).free;
        let free = free.saturating_sub(self.regrowth(Regrowth::All));
        let fits = |missing: u64| missing.saturating_add(room::reserve_for(missing)) <= free;
        let remote = || self.tree.iter().filter(|it| !it.is_home());
        // Their old pages are reused, but measuring those is slow.
        let missing = remote().map(|it| bytes.saturating_sub(resident(it.pid())));
        fits(bytes.saturating_mul(remote().count() as u64))
            || fits(missing.fold(0, u64::saturating_add))
    }

    /// A member of a tree checkpoint is at home. If its freeze fails, it is saved like any other.
    pub(super) fn hold_member(&mut self, pid: Pid) {
        if !self.checkpoints.thaws.is_planned(pid) {
            return;
        }
        self.checkpoints.on_member_frozen(pid);
        if self.tree.is(pid, |it| it.frozen() == Frozen::No)
            && let Some(job) = self.mover_job(pid, self.home(), None)
        {
            let (why, kill) = (Frozen::Preempted, None);
            self.start_local_mover(pid, &Job::Freeze(job, Freeze { why, kill }));
        }
    }

    /// These processes of a failed restart would otherwise stay frozen.
    pub(super) fn discard_restored(&mut self, pids: Vec<Pid>) {
        for pid in pids {
            if self.checkpoints.thaws.remove(pid) {
                let _ = unix::kill(pid.0, unix::SIGKILL);
            }
        }
    }

    /// Sends the frozen processes to servers. Those that pass through home's memory go one at a time.
    pub(crate) fn thaw_members(&mut self) {
        if self.checkpoints.is_gathering() || self.launcher.fd().is_some() {
            return;
        }
        let has_manager = joining::is_thawing(&Paths::from_env());
        let (mut next, mut is_busy) = (None, false);
        for (pid, thaw) in self.checkpoints.thaws.list() {
            if thaw.stage == Stage::Inherited && self.tree.is_alive(pid) {
                self.tree.update(pid, Process::refresh_frozen);
                if self.tree.is(pid, |it| it.frozen() != Frozen::No) {
                    self.checkpoints.thaws.set_stage(pid, Stage::Waiting);
                }
            } else if self.tree.is(pid, Process::has_request) || self.movers.has(pid) {
                is_busy = true;
            } else if !self.tree.is(pid, |it| it.frozen() == Frozen::Preempted) {
                self.checkpoints.thaws.remove(pid);
            } else if thaw.stage == Stage::Restoring {
                // The previous warden was killed. The job may lack other processes, and must not run then.
                self.checkpoints.thaws.remove(pid);
                let text = format!(
                    "process {pid} stays frozen, because its restart was interrupted; kill the job, and restart it"
                );
                tell_user(&self.tree, pid, &text);
            } else if park::guest_mb(pid.0).is_some() {
                // If its node refuses, the manager finds another.
                self.checkpoints.thaws.remove(pid);
                thaw.node
                    .into_iter()
                    .for_each(|it| self.send_to(pid, Target::Node(it)));
            } else if thaw.stage == Stage::Leaving {
                self.checkpoints.thaws.remove(pid);
                tell_user(
                    &self.tree,
                    pid,
                    &format!("process {pid} cannot be thawed: see \"mos ps\""),
                );
            } else if !has_manager {
                next.get_or_insert((pid, thaw));
            }
        }
        if let Some((pid, thaw)) = next.filter(|_| !is_busy) {
            self.thaw_member(pid, thaw);
        }
    }

    fn thaw_member(&mut self, pid: Pid, Thaw { bytes, node, .. }: Thaw) {
        let may_migrate = self.tree.is(pid, |it| !it.settings().locked);
        let waited = self.checkpoints.thaws.longest_wait();
        let has_room = self.memory.room(&self.tree, pid).free > bytes + room::reserve_for(bytes);
        let may_exceed_share = waited >= ROOM_TIMEOUT && {
            let machine = Room::of(pid);
            machine.free.saturating_add(machine.swap) > bytes
        };
        // mosd takes a repeated request for the failure of its last choice, so only a thaw asks.
        let node = match node {
            None if may_migrate && (has_room || may_exceed_share) => {
                let request = refuge::Request::new(pid, bytes.div_ceil(1 << 20));
                nodes::chooser(self.home()).choose(&request)
            }
            node => node,
        };
        let fits = match node {
            Some(_) => has_room,
            None => self.has_ample_room(pid, bytes) || has_room && waited >= SERVER_TIMEOUT,
        };
        let is_overdue = !fits && waited >= ROOM_TIMEOUT;
        let exceeds_share = is_overdue && may_exceed_share;
        if is_overdue && self.checkpoints.thaws.may_report(exceeds_share) {
            let text = match exceeds_share {
                true => "warning: some processes are thawed although their home is short of memory",
                false => {
                    "some processes stay frozen until a node has the memory for them: see \"mos ps\""
                }
            };
            tell_user(&self.tree, pid, text);
        }
        if fits || exceeds_share {
            self.checkpoints.thaws.set_stage(pid, Stage::Leaving);
            self.send_to(pid, Target::Continue);
            node.into_iter()
                .for_each(|it| self.submit(pid, Request::queued(Target::Node(it))));
            return;
        }
        // Those that have left may still have their old pages here.
        self.send_hosts(self.home_copies.reclaim_all(&self.tree));
        self.checkpoints.thaws.on_blocked(Instant::now());
    }
}
