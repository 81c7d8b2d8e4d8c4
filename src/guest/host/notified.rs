//! Moves a thread from its notification into a ptrace stop and back, while its syscall is still served.
//!
//! A thread that waits for the reply to a notification cannot be stopped, so its registers cannot be
//! read. The host therefore ends the notification with a restart code, and keeps the thread in the stop
//! that precedes the restart. The real result is later written to its registers. A syscall that needs a
//! notification after all is restarted.

use std::io;
use std::time::Duration;

use crate::sys::abi::{self, ERESTARTNOINTR};
use crate::sys::ids::Pid;
use crate::sys::inject::Notified;
use crate::sys::mem::word32;
use crate::sys::process::tgkill;
use crate::sys::ptrace::{self, Running, Stopped};
use crate::sys::regs::{Interrupted, Regs};
use crate::sys::seccomp::{Listener, Notification, Response};
use crate::sys::status::Status;

/// How often to check whether a restarted thread has stopped before its notification was received.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Stops the caller of a received notification. Returns false if it no longer waits for that.
///
/// The stop consumes any pending `PTRACE_INTERRUPT`, and precedes the delivery of signals.
pub(super) fn stop(listener: &Listener, Pid(tid): Pid, id: u64) -> io::Result<bool> {
    Running::inherited(tid).interrupt()?;
    if !listener.send(id, Response::Error(ERESTARTNOINTR as i32))? {
        return Ok(false);
    }
    ptrace::wait_stop(tid).map(|_| true)
}

/// Resumes a stopped caller with a result, `-errno` or a restart code.
pub(super) fn finish(Pid(tid): Pid, result: i64) -> io::Result<()> {
    let task = Stopped::known(tid);
    task.set_regs(&Regs {
        rax: result as u64,
        ..task.regs()?
    })?;
    task.cont(0).map(drop)
}

/// False for a call through the vsyscall page, from which the kernel has already returned.
pub(super) fn can_restart(Pid(tid): Pid) -> io::Result<bool> {
    Ok(Stopped::known(tid).regs()?.interrupted() != Interrupted::No)
}

/// Makes a stopped caller in process `pid` repeat `call`, and returns the ID of the new notification.
/// No handler runs meanwhile. Its signals and any interrupt are pending again afterwards.
pub(super) fn restart(pid: Pid, call: &Notification, listener: &dyn Notified) -> io::Result<u64> {
    let (tid, mut signals, mut was_interrupted) = (call.pid, Vec::new(), false);
    Stopped::known(tid).cont(0)?;
    let repeated = loop {
        if ptrace::stop_is_there(tid)? {
            match ptrace::wait_stop(tid)? {
                Status::SignalStop(signo) if is_fault(tid, signo)? => return Err(code_changed()),
                Status::SignalStop(signo) => signals.push(signo),
                _ => was_interrupted = true,
            }
            Stopped::known(tid).cont(0)?;
        } else if let Some(repeated) = listener.next_of(tid, POLL_INTERVAL)? {
            break repeated;
        }
    };
    // The host may allow only the syscall that it has examined.
    let id = repeated.id;
    if repeated != (Notification { id, ..*call }) {
        return Err(code_changed());
    }
    for signo in signals {
        tgkill(pid.0, tid, signo)?;
    }
    if was_interrupted {
        Running::inherited(tid).interrupt()?;
    }
    Ok(id)
}

fn is_fault(tid: i32, signo: i32) -> io::Result<bool> {
    let code = word32(&Stopped::known(tid).siginfo()?, abi::SI_CODE) as i32;
    Ok(code > 0
        && matches!(
            signo,
            abi::SIGSEGV | abi::SIGBUS | abi::SIGILL | abi::SIGTRAP
        ))
}

fn code_changed() -> io::Error {
    io::Error::other("the program has changed the code of a syscall in progress")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::ptrace::EXITKILL;
    use crate::sys::seccomp;
    use crate::sys::status::EVENT_STOP;
    use crate::sys::{process, trial};

    /// A traced [`trial::notified_getpid`], which is stopped in its syscall.
    fn stopped_caller(expected: Option<i32>) -> (Pid, Listener, Notification) {
        let (pid, listener, call) = trial::notified_getpid(expected);
        Running::seize(pid, EXITKILL).unwrap();
        assert!(stop(&listener, Pid(pid), call.id).unwrap());
        (Pid(pid), listener, call)
    }

    #[test]
    fn a_stopped_caller_gets_its_result() {
        if !seccomp::can_wait_killable() {
            return;
        }
        let (pid, _listener, call) = stopped_caller(Some(7));
        assert_eq!(Stopped::known(pid.0).regs().unwrap().rip, call.ip);
        finish(pid, 7).unwrap();
        assert_eq!(ptrace::wait_for(pid.0).unwrap(), Status::Exited(0));
    }

    #[test]
    fn signals_and_interrupts_follow_a_restarted_syscall() {
        if !seccomp::can_wait_killable() {
            return;
        }
        let (pid, listener, call) = stopped_caller(None);
        let task = || Stopped::known(pid.0);
        tgkill(pid.0, pid.0, libc::SIGUSR1).unwrap();
        Running::inherited(pid.0).interrupt().unwrap();
        assert!(can_restart(pid).unwrap());
        let id = restart(pid, &call, &listener).unwrap();
        assert!(listener.send_reliably(id, Response::Continue).unwrap());
        let next = || ptrace::wait_for(pid.0).unwrap();
        assert!(matches!(next(), Status::Event(EVENT_STOP, _)));
        assert_eq!(task().regs().unwrap().rax, pid.arg());
        task().cont(0).unwrap();
        assert_eq!(next(), Status::SignalStop(libc::SIGUSR1));
        task().cont(0).unwrap();
        assert_eq!(next(), Status::Exited(0));
    }

    #[test]
    fn another_syscall_is_not_taken_for_the_restarted_one() {
        if !seccomp::can_wait_killable() {
            return;
        }
        let (pid, listener, call) = stopped_caller(None);
        let task = Stopped::known(pid.0);
        let regs = task.regs().unwrap();
        task.set_regs(&Regs { rsi: 1, ..regs }).unwrap();
        assert!(restart(pid, &call, &listener).is_err());
        process::kill(pid.0, libc::SIGKILL).unwrap();
        assert!(ptrace::wait_for(pid.0).unwrap().is_end());
    }
}
