//! Decides about the new processes that `placement::slots` holds.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::pool::resumption;
use crate::home::warden::Warden;
use crate::home::warden::link::RESTART;
use crate::home::warden::placement::slots::{ASSUMED_BYTES, Occupant, Siblings, Start, Verdict};
use crate::home::warden::tree::{Process, children_of};
use crate::sys::abi::SYS_EXECVE;
use crate::sys::ids::Pid;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{affinity, procfs, tracked};

impl Warden {
    /// Serves an execve(2), or the first syscall of a child. `None` leaves it blocked.
    pub(crate) fn on_start(&mut self, call: &Notification) -> Option<Response> {
        let pid = Pid(call.pid);
        if !self.slots.hold(pid, *call) {
            return self.continue_start(Start {
                pid,
                call: *call,
                needs_warden: true,
            });
        }
        let is_leader = tracked::tgid(pid.0).is_ok_and(|it| it == pid.0);
        // The sampler can find a child, and have it placed, before its first syscall.
        let awaits_mover = call.nr as u64 != SYS_EXECVE
            && !self.mover_awaits(pid, call)
            && self.is_being_placed(pid);
        if is_leader && !self.execs.is_pending(pid) && (awaits_mover || self.may_place(pid)) {
            return None;
        }
        // Handling a mover's message may have restarted the syscall already.
        let start = self.slots.release(pid)?;
        self.continue_start(start)
    }

    fn is_being_placed(&self, pid: Pid) -> bool {
        self.tree
            .is(pid, |it| it.request().is_some_and(|it| it.is_worker))
    }

    fn continue_start(
        &mut self,
        Start {
            pid,
            call,
            needs_warden,
        }: Start,
    ) -> Option<Response> {
        match call.nr as u64 {
            SYS_EXECVE if needs_warden => self.on_execve(&call),
            SYS_EXECVE => Some(Response::Continue),
            _ if self.mover_awaits(pid, &call) => Some(RESTART),
            _ => (!self.pool_workers.block(pid, &call)).then(|| resumption(&call)),
        }
    }

    pub(crate) fn run_slots(&mut self, now: Instant) {
        let mut verdicts = HashMap::new();
        for (pid, siblings) in self.slots.due(now) {
            if matches!(siblings, Siblings::ChildrenOf(_)) && self.is_being_placed(pid) {
                self.slots.poll_again();
                continue;
            }
            let verdict = match verdicts.remove(&siblings) {
                None | Some(Verdict::Continue) => self.judge_start(pid, &siblings),
                Some(same) => same,
            };
            if verdict == Verdict::Wait {
                self.slots.poll_again();
            } else if let Some(mut start) = self.slots.release(pid) {
                if verdict == Verdict::Place {
                    start.needs_warden = true;
                    self.place_as_worker(pid, start.call.nr as u64 == SYS_EXECVE);
                }
                if !self.listener.was_interrupted(&start.call)
                    && let Some(response) = self.continue_start(start)
                {
                    self.listener.reply(&start.call, response);
                }
            }
            verdicts.insert(siblings, verdict);
        }
    }

    fn judge_start(&mut self, pid: Pid, siblings: &Siblings) -> Verdict {
        let (mut group, free) = (
            self.slots.group(siblings),
            self.memory.recent_free(&self.tree, pid),
        );
        let (mut occupants, mut unplaced) = (Vec::new(), Vec::new());
        for &(other, age, is_worker) in &group.members {
            // One that was already running keeps growing at home until it has left.
            let is_away = |it: &Process| {
                !it.is_home() || it.starts_remotely() || is_worker && it.has_request()
            };
            if self.tree.is(other, is_away) {
                group.is_spread = true;
            } else if let Some(occupant) = self.as_occupant(other, age) {
                occupants.push(occupant);
                unplaced.extend((!is_worker).then_some(other));
            }
        }
        let cpus = affinity::allowed().map_or(1, |all| all.len());
        let verdict = group.judge(&occupants, free, cpus);
        if verdict == Verdict::Place {
            log::debug!(
                "process {pid} is a worker: {} siblings are at home, with {free} bytes free",
                occupants.len()
            );
            // mosd must count these first, so that they are the ones that stay.
            for other in unplaced {
                self.place_as_worker(other, self.placement.is_queued_at_exec(other));
            }
        }
        verdict
    }

    fn as_occupant(&mut self, pid: Pid, age: Duration) -> Option<Occupant> {
        if children_of(pid).next().is_some() {
            return None;
        }
        let stat = procfs::stat(pid.0).ok().filter(|it| !it.is_over())?;
        Some(Occupant {
            age,
            cpu_time: Duration::from_nanos(stat.utime_ns + stat.stime_ns),
            is_asleep: stat.state == b'S',
            bytes: self.memory.used_by(&self.tree, [pid]),
        })
    }

    fn place_as_worker(&mut self, pid: Pid, is_in_exec: bool) {
        self.slots.set_worker(pid);
        match self.placement.sampler() {
            Some(sampler) if is_in_exec => sampler.assume_worker(pid),
            _ => {
                self.ask_for_worker(pid, false);
            }
        }
    }

    /// Whether a worker of `size` bytes that a balancer sends home might fill it once it has grown.
    pub(super) fn might_fill_home(&mut self, pid: Pid, size: u64) -> bool {
        /// After this CPU time, a worker is taken to have its final size.
        const GROWN_NS: u64 = 5_000_000_000;
        let is_by_balancer = |it: &Process| !it.has_request() && it.returns().is_none();
        if !self.placement.expects_workers() || !self.tree.is(pid, is_by_balancer) {
            return false;
        }
        let is_local = |it: &&Process| it.is_home() || self.movers.holds(it.pid());
        let local = self.tree.iter().filter(is_local).map(Process::pid);
        let is_worker = |it: &Pid| {
            tracked::alive(it.0)
                && children_of(*it).next().is_none()
                && !self.placement.is_coordinator(*it)
        };
        let workers = local.filter(is_worker).count() as u64;
        let expected = match self.cpu_times.remote_ns(pid) < GROWN_NS {
            true => size.max(ASSUMED_BYTES),
            false => size,
        };
        expected.saturating_mul(workers + 1) > self.memory.room(&self.tree, pid).limit / 4 * 3
    }
}
