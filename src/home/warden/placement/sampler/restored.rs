//! What the sampler knows of a process's part in a pool, for a checkpoint and after a restart.

use std::os::unix::ffi::OsStringExt;
use std::time::Instant;

use super::Sampler;
use crate::home::mover::roles::Role;
use crate::home::warden::placement::sample::Sample;
use crate::home::warden::tree::children_of;
use crate::sys::ids::Pid;

impl Sampler {
    pub(crate) fn describe(&self, role: &mut Role) {
        if let Some(sample) = self.state().running.get(&Pid(role.pid)) {
            (role.has_pool, role.is_helper) = (sample.has_pool, sample.is_helper);
        }
    }

    pub(crate) fn on_restored(&self, role: &Role) {
        let (pid, now) = (Pid(role.pid), Instant::now());
        let program = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
        let mut sample = Sample::on_exec(program.into_os_string().into_vec(), None, None);
        sample.is_restored = true;
        (sample.has_pool, sample.is_helper) = (role.has_pool, role.is_helper);
        sample.has_children = children_of(pid).next().is_some();
        sample.forked_at = sample.has_children.then_some(now);
        if role.is_worker || role.has_migrated {
            sample.set_placed_for(f64::INFINITY);
        }
        let mut state = self.state();
        state.has_pools |= role.has_pool;
        state.wake_at = Some(sample.next_at);
        state.running.insert(pid, sample);
        self.0.rescheduled.notify_one();
    }
}
