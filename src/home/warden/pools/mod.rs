//! Serves the Python hook's requests about process pools. A new warden starts without this state.

mod admission;
mod creations;
mod workers;

use std::time::{Duration, Instant};

use self::admission::{Admission, Request, Usage};
use self::creations::Creations;
use self::workers::{Role, Workers};
use crate::home::warden::tree::children_of;
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::sys::seccomp::Response;

/// Fails with `EAGAIN` if a pool must not start all of its workers yet, and otherwise with `EEXIST`
/// (`applets/workers/_mos_warden.py`).
pub(super) const ADMIT: &str = "mosadmit";
/// The mode is a count, 22 bits for a worker's pid, and three bits for one of the next requests
/// (`applets/workers/_mos_warden.py`). Fails with `EOWNERDEAD` if the worker was lost and may be replaced.
pub(super) const WORKER: &str = "mosworker";
const EXEMPT: u64 = 0;
const REVOKE: u64 = 1;
const WATCH: u64 = 2;
const REPEATED: u64 = 3;
const ASK: u64 = 4;
const NEW: u64 = 5;
const FLUSHES: u64 = 6;
const PID_MASK: u64 = (1 << 22) - 1;

#[derive(Default)]
pub(super) struct Pools {
    admission: Admission,
    pub(super) workers: Workers,
    pub(super) creations: Creations,
}

impl Pools {
    /// Also returns whether the caller has repeated a task.
    pub(super) fn on_worker_request(&mut self, value: u64) -> (Response, bool) {
        let (worker, request) = (Pid::from_arg(value >> 3 & PID_MASK), value & 7);
        match request {
            EXEMPT => self.workers.set_role(worker, Role::Exempt),
            REVOKE => self.workers.set_role(worker, Role::Plain),
            WATCH => self.workers.set_role(worker, Role::Watched),
            NEW => self.workers.set_role(worker, Role::New),
            FLUSHES => (self.workers).set_flushed_files(worker, (value >> 25) as usize),
            _ => {}
        }
        if request != REPEATED && request != ASK {
            self.creations.forget(worker);
        }
        let errno = match self.workers.is_replaced(worker) {
            true => libc::EOWNERDEAD,
            false => libc::EEXIST,
        };
        (Response::Error(errno), request == REPEATED)
    }

    pub(super) fn admit(
        &mut self,
        pid: Pid,
        value: u64,
        remote_ns: impl Fn(Pid) -> u64,
    ) -> Response {
        let request = Request {
            percent: value as u8 as u32,
            stalled_seconds: value as u32 >> 8,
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
