//! Serves the Python hook's requests about process pools. A new warden starts without this state.

mod admission;

use std::time::{Duration, Instant};

use self::admission::{Admission, Request, Usage};
use crate::home::warden::tree::children_of;
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::sys::seccomp::Response;

/// Fails with `EAGAIN` if a pool must not start all of its workers yet, and otherwise with `EEXIST`
/// (`applets/workers/_mos_growth.py`).
pub(super) const ADMIT: &str = "mosadmit";

#[derive(Default)]
pub(super) struct Pools {
    admission: Admission,
}

impl Pools {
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
