//! Repairs notified syscalls that mos's own ptrace stops interrupt on kernels without
//! `WAIT_KILLABLE_RECV`. On other kernels, these functions do nothing.

use std::io;

use crate::home::handoff::Handoff;
use crate::image::capture;
use crate::migrate::tracee;
use crate::sys::abi::{self, ENOSYS, ERESTARTNOINTR, ERESTARTSYS};
use crate::sys::ptrace::Stopped;
use crate::sys::regs::is_to_repeat;
use crate::sys::seccomp::can_wait_killable;
use crate::sys::status::{EVENT_STOP, Status};

/// Syscalls that the warden may keep waiting, and that natively never fail with `EINTR`.
const NEVER_INTERRUPTED: [u64; 9] = [
    abi::SYS_GETRUSAGE,
    abi::SYS_TIMES,
    abi::SYS_CLOCK_GETTIME,
    abi::SYS_SETSID,
    abi::SYS_EXECVE,
    abi::SYS_FORK,
    abi::SYS_VFORK,
    abi::SYS_CLONE,
    abi::SYS_CLONE3,
];

/// Hides a stop from the program, whichever syscall it has interrupted.
pub fn on_stop(tid: i32) -> io::Result<()> {
    if can_wait_killable() {
        return Ok(());
    }
    let task = Stopped::known(tid);
    let mut regs = task.regs()?;
    if regs.rax as i64 == -ERESTARTSYS && NEVER_INTERRUPTED.contains(&regs.orig_rax) {
        regs.rax = -ERESTARTNOINTR as u64;
        task.set_regs(&regs)?;
    }
    capture::mend_interruption(tid)?;
    Handoff::end(&task)
}

/// An interrupt that was meant for the end of an execve(2) stops the thread before the syscall has
/// run. If so, resumes the thread until its next syscall stop, and returns true.
pub fn resume_execve(tid: i32, status: Status) -> bool {
    if can_wait_killable() || status.is_end() {
        return false;
    }
    let Ok(regs) = on_stop(tid).and_then(|()| tracee::regs(tid)) else {
        return false;
    };
    // The result is `-ENOSYS` at syscall entry.
    let is_pending = is_to_repeat(regs.rax as i64) || regs.rax as i64 == -i64::from(ENOSYS);
    let signo = match status {
        Status::SignalStop(signo) => signo,
        Status::SyscallStop | Status::Event(EVENT_STOP, _)
            if regs.orig_rax == abi::SYS_EXECVE && is_pending =>
        {
            0
        }
        _ => return false,
    };
    Stopped::known(tid).pass_to_syscall(signo).is_ok()
}
