//! Serves the announcements of `mosrun --workers` and of the Python hook.

use std::net::Ipv4Addr;
use std::time::Instant;

use crate::home::warden::Warden;
use crate::home::warden::link::RESTART;
use crate::home::warden::placement::slots::Siblings;
use crate::home::warden::placement::{Candidate, WORKER_MS, complete_forecast};
use crate::home::warden::tree::Process;
use crate::sys::ids::Pid;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{abi, procfs, stub};
use crate::wire::control::{Forecast, ToMosd};
use crate::wire::hints::{CommandId, Hint, Worker};
use crate::wire::warden::Announcement;

/// What the kernel would reply. Any other result would pass for an fd.
const DONE: Response = Response::Error(abi::ENOENT);

/// The reply that lets a blocked worker continue.
pub(super) fn resumption(call: &Notification) -> Response {
    match call.nr as u64 {
        abi::SYS_SET_ROBUST_LIST => Response::Continue,
        _ => DONE,
    }
}

impl Warden {
    /// `None` leaves the caller blocked.
    pub(crate) fn on_announcement(
        &mut self,
        call: &Notification,
        pid: Pid,
        what: Announcement,
    ) -> Option<Response> {
        self.summarize(|it| it.on_announcement(pid, what));
        if what == Announcement::Survive {
            self.survivors.imply();
        }
        let Some(sampler) = self.placement.sampler() else {
            return Some(DONE);
        };
        match what {
            Announcement::Job => sampler.expect_workers(),
            Announcement::Survive | Announcement::Unknown => {}
            Announcement::Parent => sampler.on_pool(pid),
            Announcement::Helper => {
                sampler.on_helper(pid);
                self.slots.on_helper(pid);
            }
            Announcement::Finished => {
                for sibling in self.pool_workers.waiting_siblings(pid) {
                    self.release_worker(sibling);
                }
            }
            _ if stub::is_inside(call.ip) => {}
            Announcement::Child => {
                if sampler.expects_workers()
                    && call.pid == pid.0
                    && !self.slots.has(pid)
                    && let Ok(stat) = procfs::stat(pid.0)
                {
                    self.slots
                        .on_start(pid, Siblings::ChildrenOf(Pid(stat.ppid)), false);
                }
                return self.on_start(call);
            }
            Announcement::Forked | Announcement::Spawned => {
                if self.mover_awaits(pid, call) {
                    return Some(RESTART);
                }
                self.ask_for_worker(pid, self.placement.expects_workers());
                return (!self.pool_workers.block(pid, call)).then_some(DONE);
            }
        }
        Some(DONE)
    }

    /// Asks mosd once for each worker. Returns `None` if the worker must stay at home.
    pub(super) fn ask_for_worker(&mut self, pid: Pid, is_lasting: bool) -> Option<()> {
        // A new entry would replace the one that has its blocked announcement.
        if self.pool_workers.has(pid) {
            return Some(());
        }
        let parent = Pid(procfs::stat(pid.0)
            .ok()
            .filter(|_| self.may_place(pid))?
            .ppid);
        let forecast = Forecast {
            milliseconds: WORKER_MS,
            ..Forecast::default()
        };
        let forecast = complete_forecast(
            Candidate { pid, call: None },
            forecast,
            true,
            &self.tree,
            &self.execs,
        )?;
        let worker = Worker {
            needs_mb: self.tree.get(pid)?.settings().needmem,
            is_lasting,
        };
        self.placement.sampler()?.on_worker(pid);
        self.mosd.on_worker(pid);
        let id = worker.query(self.next_id());
        self.pool_workers.add(pid, parent, id, Instant::now());
        if is_lasting {
            let command = procfs::command_line(parent.0);
            (self.mosd).send(&Hint::Pool(CommandId::of(&command)).encode());
        }
        self.mosd
            .send_needs(self.placement.cpu_needs(&self.tree, pid, false));
        self.mosd.send(&ToMosd::Starts {
            id,
            pid: pid.0,
            forecast,
        });
        Some(())
    }

    pub(crate) fn place_worker(&mut self, pid: Pid, node: Ipv4Addr) {
        self.place(Candidate { pid, call: None }, node);
        if !self.tree.is(pid, Process::has_request) {
            self.release_worker(pid);
        }
    }

    pub(super) fn release_worker(&mut self, pid: Pid) {
        if let Some(call) = self.pool_workers.release(pid) {
            self.listener.reply(&call, resumption(&call));
        }
    }
}
