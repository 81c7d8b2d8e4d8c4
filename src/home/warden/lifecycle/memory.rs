//! Sends workers away to make room at home: for a process that waits to return, or before memory
//! runs out.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use super::returns::{SMALL, is_running, resident};
use crate::home::warden::Warden;
use crate::home::warden::link::nodes;
use crate::home::warden::memory::{Demand, Excess, Regrowth, Usage};
use crate::home::warden::migration::admission;
use crate::home::warden::tree::{Process, children_of, next_scan};
use crate::sys::ids::Pid;
use crate::sys::tracked;
use crate::wire::control::{Frozen, Target};
use crate::wire::refuge::{Chooser, Request};

/// The pause after a shortage that no departure can relieve.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Which workers may be sent away for a process that waits.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Displace {
    Any,
    /// The one that waits can also run where it is, and would gain only what another one loses.
    Sleeping,
}

/// Whether a process runs at home, and may be migrated automatically.
fn is_movable(process: &Process) -> bool {
    process.is_home()
        && !process.is_native()
        && !process.settings().locked
        && process.frozen() == Frozen::No
}

impl Warden {
    pub(crate) fn check_memory(&mut self, now: Instant) {
        if self.pressure.deadline().is_some_and(|at| now >= at) {
            self.check_pressure();
        }
        let waiting = self.returns.take_turns(now);
        if !waiting.is_empty() {
            self.give_turn(&waiting, now);
        }
    }

    fn check_pressure(&mut self) {
        let begun = Instant::now();
        let mut usage = self.local_usage();
        let large = usage.workers.iter().find(|it| it.1 >= SMALL);
        if large.is_none() && usage.leaving < SMALL && !self.pressure.is_discarding(begun) {
            return self.pressure.suspend();
        }
        let any = large.map_or(self.tree.job().root, |it| it.0);
        let room = self.memory.room_after_writeback(&self.tree, any);
        usage.copies = self.copies().iter().map(|it| it.1).sum();
        usage.buffers = self.movers.iter().map(|it| resident(it.1.own_pid())).sum();
        if let Some(excess) = self.pressure.review(room, &usage, begun) {
            self.discard_copies();
            self.relieve(excess, usage.workers, begun);
        }
        self.pressure.postpone(next_scan(begun, Duration::ZERO));
    }

    fn local_usage(&mut self) -> Usage {
        let mut usage = Usage::default();
        let root = self.tree.job().root;
        // A worker may be running a command, but one with several children serves them.
        let is_worker = |pid| match children_of(pid).take(2).count() {
            0 => !self.placement.is_coordinator(pid),
            count => count == 1,
        };
        for process in self
            .tree
            .iter()
            .filter(|it| is_movable(it) && it.pid() != root)
        {
            let bytes = self.memory.used_by(&self.tree, [process.pid()]);
            if matches!(process.target(), Some(Target::Node(_))) {
                usage.leaving += bytes;
            } else if bytes < SMALL || is_worker(process.pid()) {
                usage.workers.push((process.pid(), bytes));
            }
        }
        usage
    }

    /// The private memory that remote processes have at home.
    fn copies(&mut self) -> Vec<(Pid, u64)> {
        let remote = self.tree.iter().filter(|it| !it.is_home());
        Vec::from_iter(remote.map(|it| (it.pid(), self.memory.used_by(&self.tree, [it.pid()]))))
    }

    /// Does not wait for the periodic measurement of a process that has just left.
    fn discard_copies(&mut self) {
        let large = Vec::from_iter(self.copies().into_iter().filter(|it| it.1 >= SMALL));
        for (pid, _) in &large {
            self.home_copies.measure(&self.tree, *pid);
        }
        if !large.is_empty() {
            self.send_hosts(self.home_copies.reclaim_all(&self.tree));
        }
    }

    fn relieve(&mut self, mut excess: Excess, mut workers: Vec<(Pid, u64)>, now: Instant) {
        workers.retain(|it| it.1 >= SMALL);
        if excess.choose(&workers).is_none() {
            return;
        }
        let (mut chooser, mut has_sent) = (nodes::chooser(self.home()), false);
        while let Some(at) = excess.choose(&workers) {
            let (pid, bytes) = workers.swap_remove(at);
            if self.may_displace(pid, now) && self.displace(pid, &mut chooser, now) {
                excess.on_departure(bytes);
                has_sent = true;
            }
        }
        if has_sent {
            self.pressure.on_displaced();
            self.summarize(|it| it.note("a worker left home for lack of memory".into()));
        } else {
            self.pressure.postpone(now + RETRY_INTERVAL);
        }
    }

    /// Whether a return that nobody has asked for would undo a departure.
    pub(super) fn would_leave_again(&mut self, pid: Pid, demand: Demand, now: Instant) -> bool {
        let (size, promised) = (demand.needed(resident(pid)), self.promised_bytes(pid));
        let room = || self.memory.room_after_writeback(&self.tree, pid);
        size >= SMALL
            && !self.tree.is(pid, Process::has_request)
            && self.pressure.refuses(size + promised, room, now)
    }

    /// Recalls the first of the `waiting` processes for which there can be room, or makes that room.
    fn give_turn(&mut self, waiting: &[(Pid, Demand)], now: Instant) {
        let is_migrating = |it: &Process| it.has_request() || self.movers.holds(it.pid());
        let any = waiting[0].0;
        if self.tree.iter().any(is_migrating) {
            return;
        }
        let local = self.tree.iter().filter(|it| is_movable(it));
        let clocks = local.filter_map(|it| Some((it.pid(), tracked::cpu_ns(it.pid())?)));
        self.returns.on_clocks(clocks.collect(), now);
        let room = self.memory.room(&self.tree, any);
        let free = (room.free + room.swap).saturating_sub(self.regrowth(Regrowth::Running));
        let sleeping = self.displaceable(Displace::Sleeping, now);
        let copies = self.copies().into_iter().filter(|it| it.1 >= SMALL);
        let releasable: u64 = copies.chain(sleeping).map(|it| it.1).sum();
        let ready = (waiting.iter()).filter(|it| !self.returns.is_paused(it.0, now));
        let mut needs = ready.map(|(pid, it)| (*pid, it.needed(resident(*pid))));
        match needs.find(|it| it.1 <= free + releasable) {
            Some((pid, needed)) if needed <= free => {
                self.returns.on_turn(pid);
                self.recall(pid);
            }
            Some(_) => {
                self.discard_copies();
                self.displace_one(Displace::Sleeping, now);
            }
            None => {}
        }
    }

    /// Sends the largest worker that can migrate to a server, unless a process is leaving already.
    pub(super) fn displace_one(&mut self, which: Displace, now: Instant) {
        if !self.movers.iter().any(|(_, it)| it.departure().is_some())
            && let Some(&(pid, _)) = self.displaceable(which, now).first()
        {
            self.displace(pid, &mut nodes::chooser(self.home()), now);
        }
    }

    /// The childless processes that may leave, with their peak sizes. The largest is first.
    fn displaceable(&mut self, which: Displace, now: Instant) -> Vec<(Pid, u64)> {
        let local = self.tree.iter().filter(|it| is_movable(it));
        let mut sizes =
            Vec::from_iter(local.map(|it| (it.pid(), self.memory.used_by(&self.tree, [it.pid()]))));
        sizes.retain_mut(|(pid, bytes)| {
            *bytes += self.below_peak(*pid);
            *bytes >= SMALL
                && children_of(*pid).next().is_none()
                && (which == Displace::Any || self.is_idle_worker(*pid))
                && self.may_displace(*pid, now)
        });
        sizes.sort_unstable_by_key(|it| Reverse(it.1));
        sizes
    }

    fn is_idle_worker(&self, pid: Pid) -> bool {
        self.returns.has_slept(pid) && !is_running(pid) && !self.placement.is_coordinator(pid)
    }

    fn may_displace(&self, pid: Pid, now: Instant) -> bool {
        !self.checkpoints.is_gathering()
            && self.tree.is(pid, |it| !it.is_busy())
            && self.returns.may_displace(pid, is_running(pid), now)
            && admission::obstacle(&self.tree, &self.movers, pid).is_none()
    }

    /// Returns false if no server has room.
    fn displace(&mut self, pid: Pid, chooser: &mut Chooser, now: Instant) -> bool {
        let bytes = resident(pid) + self.below_peak(pid);
        let server = chooser.choose(&Request::new(pid, bytes.div_ceil(1 << 20)));
        if let Some(node) = server {
            log::debug!("process {pid} leaves for {node} to make room at home");
            self.returns.on_displaced(pid, now);
            self.send_to(pid, Target::Node(node));
        }
        server.is_some()
    }
}
