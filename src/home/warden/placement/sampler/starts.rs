//! Passes forks and execs under `--workers` to [`Slots`]. The processes of a Python pool are left out,
//! because they announce what they are.

use super::Sampler;
use crate::home::warden::placement::names::name;
use crate::home::warden::placement::slots::{Siblings, Slots, forked_by};
use crate::sys::ids::Pid;
use crate::sys::seccomp::Notification;

impl Sampler {
    /// Like [`Sampler::on_exec`], but also true if the program may have to wait for a slot.
    pub(crate) fn holds_exec(&self, call: &Notification, slots: &Slots, is_pinned: bool) -> bool {
        if is_pinned || !self.expects_workers() {
            return self.on_exec(call) || is_pinned;
        }
        let (pid, Some(program)) = (Pid(call.pid), name(call)) else {
            return false;
        };
        let waits = self.record_exec(call, program.clone());
        slots.on_exec(pid);
        let is_in_pool = self
            .state()
            .running
            .get(&pid)
            .is_some_and(|it| it.is_in_pool);
        !is_in_pool && slots.on_start(pid, Siblings::Program(program), waits) || waits
    }

    /// The same for a new thread, which may be the child of a fork.
    pub(crate) fn holds_fork(&self, tid: Pid, slots: &Slots) -> bool {
        let has_pool = |pid| self.state().running.get(&pid).is_some_and(|it| it.has_pool);
        forked_by(tid)
            .filter(|parent| self.expects_workers() && !has_pool(*parent))
            .is_some_and(|parent| slots.on_start(tid, Siblings::ChildrenOf(parent), false))
    }

    pub(crate) fn assume_worker(&self, pid: Pid) {
        if let Some(sample) = self.state().running.get_mut(&pid) {
            sample.is_assumed_worker = true;
        }
    }
}
