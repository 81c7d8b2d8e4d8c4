//! Marks the processes of a job, so that its warden can recognize one whose parent has exited.
//!
//! The kernel does not show which seccomp filter a process has, and intercepting `fork` or `exit`
//! would let them fail with `EINTR`. The mark is therefore a huge soft `RLIMIT_LOCKS`, which every
//! descendant inherits and Linux does not enforce.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::sys::ids::Pid;
use crate::sys::limits;

const LOWEST: u64 = 1 << 62;

fn value(job: u64) -> u64 {
    LOWEST + job % LOWEST
}

/// Sets or removes the mark of this process. A limit that the user has set is kept.
pub(crate) fn set(job: Option<u64>) {
    let old = getrlimit(Resource::Locks);
    if old.current.is_none_or(|it| it >= LOWEST) {
        let current = job.map(value);
        // An orphan without a mark is found at its first intercepted syscall.
        let _ = setrlimit(Resource::Locks, Rlimit { current, ..old });
    }
}

pub(crate) fn is_on(pid: Pid, job: u64) -> bool {
    limits::of(pid.0, libc::RLIMIT_LOCKS).is_ok_and(|(soft, _)| soft == value(job))
}
