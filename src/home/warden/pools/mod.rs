//! Serves the Python hook's requests about process pools. A new warden starts without this state.

mod admission;
mod creations;
mod workers;

use std::time::{Duration, Instant};

use self::admission::{Admission, Request, Usage};
use self::creations::Creations;
use self::workers::Workers;
use crate::home::mover::roles::TaskRole as Role;
use crate::home::warden::tree::children_of;
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::sys::seccomp::Response;
use crate::wire::warden::WorkerOp;

#[derive(Default)]
pub(super) struct Pools {
    admission: Admission,
    pub(super) workers: Workers,
    pub(super) creations: Creations,
}

impl Pools {
    pub(super) fn on_worker_request(&mut self, op: WorkerOp, worker: Pid, count: u64) -> Response {
        match op {
            WorkerOp::Exempt => self.workers.set_role(worker, Role::Exempt),
            // Only the hooks of earlier releases send `New`.
            WorkerOp::Revoke | WorkerOp::New => self.workers.set_role(worker, Role::Plain),
            WorkerOp::Watch => self.workers.set_role(worker, Role::Watched),
            WorkerOp::Flushes => self.workers.set_flushed_files(worker, count as usize),
            _ => {}
        }
        if op != WorkerOp::Repeated && op != WorkerOp::Ask {
            self.creations.forget(worker);
        }
        let errno = match self.workers.is_replaced(worker) {
            true => libc::EOWNERDEAD,
            false => libc::EEXIST,
        };
        Response::Error(errno)
    }

    pub(super) fn admit(
        &mut self,
        pid: Pid,
        percent: u32,
        stalled_seconds: u32,
        remote_ns: impl Fn(Pid) -> u64,
    ) -> Response {
        let request = Request {
            percent,
            stalled_seconds,
        };
        self.admission
            .retain(|it| procfs::stat(it.0).is_ok_and(|it| !it.exiting));
        match (self.admission).decide(pid, request, Instant::now(), || usage(pid, remote_ns)) {
            true => Response::Error(libc::EEXIST),
            false => Response::Error(libc::EAGAIN),
        }
    }
}

fn usage(owner: Pid, remote_ns: impl Fn(Pid) -> u64) -> Usage {
    let (mut usage, mut pending) = (Usage::default(), vec![owner]);
    while let Some(pid) = pending.pop() {
        if let Ok(it) = procfs::stat(pid.0) {
            let at_home = it.utime_ns + it.stime_ns + it.child_utime_ns + it.child_stime_ns;
            usage.cpu += Duration::from_nanos(at_home + remote_ns(pid));
            usage.is_runnable |= it.state == b'R';
            pending.extend(children_of(pid));
        }
    }
    usage
}
