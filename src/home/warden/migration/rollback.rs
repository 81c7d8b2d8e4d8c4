//! Traces a thread that its stub rolls back into a wait.

use crate::home::mover::interrupted::{rollback, transfers_back};
use crate::home::warden::link::{NOT_FOUND, Notifications};
use crate::sys::ids::Pid;
use crate::sys::ptrace::Running;
use crate::sys::seccomp::{Notification, Response};

/// Returns a response only if the thread cannot be traced. It then repeats its syscall.
pub fn resume_wait(
    calls: &Notifications,
    call: &Notification,
    pid: Pid,
    code: u32,
) -> Option<Response> {
    let trace = || {
        let thread = Running::seize(call.pid, 0)?;
        thread.interrupt()?;
        calls.send(call.id, NOT_FOUND)?;
        match calls.stop_past_signals(thread)? {
            Some(task) => rollback::resume_wait(pid.0, task, code),
            None => Ok(()),
        }
    };
    let result = transfers_back::apart_from(|| vec![call.pid], trace);
    let error = result.and_then(|result| result).err()?;
    log::debug!("cannot resume the wait of thread {}: {error}", call.pid);
    Some(NOT_FOUND)
}
