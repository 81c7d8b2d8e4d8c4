//! The processes of a restart, from their restoration until they have been placed.

use std::collections::HashMap;

use crate::home::mover::roles::Role;
use crate::home::warden::migration::MoverId;
use crate::sys::ids::Pid;

#[derive(Default)]
pub struct Restarts {
    restoring: HashMap<Pid, MoverId>,
    workers: Vec<Role>,
    /// See [`crate::home::mover::roles::Roles::began_ns`].
    pub began_ns: i64,
}

impl Restarts {
    pub fn begin(&mut self, mover: MoverId, pid: Pid) {
        self.restoring.insert(pid, mover);
    }

    /// Whether its syscalls are those of a mover.
    pub fn is_restoring(&self, pid: Pid) -> bool {
        self.restoring.contains_key(&pid)
    }

    /// Takes the processes that `mover` has begun to restore.
    pub fn finish(&mut self, mover: MoverId) -> Vec<Pid> {
        let restored = self.restoring.extract_if(|_, it| *it == mover);
        restored.map(|(pid, _)| pid).collect()
    }

    pub fn add_worker(&mut self, role: Role) {
        self.workers.push(role);
    }

    pub fn take_workers(&mut self, is_free: impl Fn(Pid) -> bool) -> Vec<Role> {
        let free = self.workers.extract_if(.., |it| is_free(Pid(it.pid)));
        free.collect()
    }
}
