//! Keeps a job's options, and the roles of its processes, across a checkpoint and a restart.

use std::collections::HashMap;

use crate::home::mover::roles::{FromMoverExt, Role, Roles};
use crate::home::warden::Warden;
use crate::home::warden::checkpoint::members;
use crate::home::warden::checkpoint::thaws::{Stage, Thaw};
use crate::home::warden::migration::MoverId;
use crate::home::warden::tree::{Process, Request};
use crate::sys::ids::Pid;
use crate::wire::control::Target;

impl Warden {
    pub(super) fn on_mover_extension(&mut self, id: MoverId, pid: Pid, message: FromMoverExt) {
        match message {
            FromMoverExt::AskRoles => {
                let roles = Roles {
                    has_workers: self.placement.expects_workers() || self.survivors.is_implied(),
                    is_protected: self.survivors.is_implied(),
                    began_ns: self.checkpoints.restarts.began_ns,
                    processes: self.tree.iter().map(|it| self.role(it)).collect(),
                };
                self.movers.send(id, &roles);
            }
            FromMoverExt::Restored(roles) => self.on_job_restored(id, pid, &roles),
            FromMoverExt::Resumed => {
                self.movers.release_others(id);
                self.release_members(pid);
            }
            FromMoverExt::AskMembers => {
                self.refresh();
                let all = members(&self.tree, pid);
                all.iter().for_each(|it| self.hold_late_member(id, *it));
                self.movers.send(id, &all);
            }
            FromMoverExt::AskRoom => {
                let free = self.memory.room(&self.tree, pid).free;
                self.movers.send(id, &free);
            }
            FromMoverExt::Freezes { pid, bytes } => {
                let (stage, node) = (Stage::Restoring, None);
                (self.checkpoints.thaws).insert(Pid(pid), Thaw { stage, bytes, node });
            }
        }
    }

    /// Keeps an orphan that has appeared during a checkpoint at home, like the other members.
    /// The mover cannot stop one that is already migrating.
    fn hold_late_member(&mut self, mover: MoverId, pid: Pid) {
        let is_idle = |it: &Process| it.is_home() && !it.is_native() && !it.has_request();
        if self.tree.is(pid, is_idle) {
            self.movers.extend(mover, pid);
            // Its later requests wait behind this one, which ends with the group.
            self.submit(pid, Request::queued(Target::Gather));
        }
    }

    fn role(&self, process: &Process) -> Role {
        let pid = process.pid();
        let mut role = Role {
            pid: pid.0,
            is_worker: self.pool_workers.has(pid),
            has_migrated: process.settings().nmigs > 0,
            ..Role::default()
        };
        self.pools.workers.describe(&mut role);
        if let Some(sampler) = self.placement.sampler() {
            sampler.describe(&mut role);
        }
        role
    }

    fn on_job_restored(&mut self, mover: MoverId, mosrun: Pid, roles: &Roles) {
        let saved = HashMap::<_, _>::from_iter(roles.processes.iter().map(|it| (it.pid, *it)));
        let sampler = self.placement.sampler().cloned();
        // Any earlier, the warden would have taken mosrun's children for new workers.
        if let Some(sampler) = sampler.as_ref().filter(|_| mosrun == self.tree.job().root) {
            sampler.expect_workers();
        }
        self.placement.on_restart();
        self.checkpoints.restarts.began_ns = roles.began_ns;
        for Pid(pid) in self.checkpoints.restarts.finish(mover) {
            let role = saved.get(&pid).copied().unwrap_or(Role {
                pid,
                ..Role::default()
            });
            self.tree.update(Pid(pid), Process::refresh_frozen);
            self.checkpoints.thaws.set_stage(Pid(pid), Stage::Waiting);
            self.pools.workers.restore(&role);
            sampler.iter().for_each(|it| it.on_restored(&role));
            if role.is_worker || role.has_migrated {
                self.checkpoints.restarts.add_worker(role);
            }
        }
    }

    /// Places the workers of a restarted job, once its mover and its mosrun have let go of them.
    pub(crate) fn place_restarted(&mut self) {
        if self.launcher.fd().is_some() {
            return;
        }
        let movers = &self.movers;
        for role in (self.checkpoints.restarts).take_workers(|pid| !movers.has(pid)) {
            self.ask_for_worker(Pid(role.pid), role.is_worker);
        }
    }
}
