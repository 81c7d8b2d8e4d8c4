//! Keeps children traceable under `kernel.yama.ptrace_scope` 1 in an unprivileged cluster.
//!
//! `PR_SET_PTRACER` is not inherited, so it is injected into each child. The parent is traced from
//! the notification to the fork, and the child from there to its first instruction.

use std::io;
use std::time::{Duration, Instant};

use crate::home::warden::link::Notifications;
use crate::home::warden::migration::Movers;
use crate::migrate::tracee;
use crate::sys::errno::is_gone;
use crate::sys::ids::Pid;
use crate::sys::inject::Injector;
use crate::sys::process::{self, PR_SET_PTRACER};
use crate::sys::ptrace::{Running, Stopped, TRACECLONE, TRACEFORK, TRACEVFORK};
use crate::sys::regs::SYSCALL_LEN;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::status::{EVENT_CLONE, EVENT_FORK, EVENT_VFORK, Status};
use crate::sys::{abi, mem, procfs};

/// After this time the parent is interrupted, to find out whether the fork has failed.
const FORK_TIMEOUT: Duration = Duration::from_millis(20);

pub fn is_clone(nr: u64) -> bool {
    [
        abi::SYS_FORK,
        abi::SYS_VFORK,
        abi::SYS_CLONE,
        abi::SYS_CLONE3,
    ]
    .contains(&nr)
}

/// A program that changes the arguments of clone3(2) meanwhile gets a child that cannot migrate.
fn makes_thread(notification: &Notification) -> bool {
    const CLONE_THREAD: u64 = 0x1_0000;
    let mut flags = [0; 8];
    notification.nr as u64 == abi::SYS_CLONE3
        && mem::read_exact(notification.pid, notification.args[0], &mut flags).is_ok()
        && u64::from_le_bytes(flags) & CLONE_THREAD != 0
}

/// Lets a fork proceed. Returns false, without replying, if it must wait for a mover to detach.
pub fn on_clone(
    call: &Notification,
    pid: Pid,
    movers: &Movers,
    listener: &Notifications,
) -> io::Result<bool> {
    let seized = (!makes_thread(call))
        .then(|| Running::seize(call.pid, TRACEFORK | TRACEVFORK | TRACECLONE));
    if matches!(seized, Some(Err(_))) && movers.has(pid) {
        return Ok(false);
    }
    listener.respond(call, Response::Continue)?;
    if matches!(seized, Some(Ok(_)))
        && let Err(error) = follow_fork(Pid(call.pid))
        && !is_gone(&error)
    {
        log::info!("a child of {pid} cannot be migrated: {error}");
    }
    Ok(true)
}

/// Waits for the result of the fork, and detaches from parent and child.
fn follow_fork(parent: Pid) -> io::Result<()> {
    let status = match tracee::wait_until(parent.0, Instant::now() + FORK_TIMEOUT)? {
        Some(status) => status,
        None => {
            tracee::interrupt(parent.0)?;
            tracee::wait(parent.0)?
        }
    };
    let task = Stopped::known(parent.0);
    match status {
        Status::Event(EVENT_FORK | EVENT_VFORK | EVENT_CLONE, _) => {
            let child = task.event_message()? as i32;
            let declared = set_ptracer(Pid(child));
            task.detach(0)?;
            declared
        }
        // The syscall failed, or is restarted after the handler.
        Status::SignalStop(signo) => task.detach(signo),
        Status::Exited(_) | Status::Signaled(..) => Ok(()),
        _ => task.detach(0),
    }
}

/// Allows the supervisor and its descendants to trace a new process.
fn set_ptracer(child: Pid) -> io::Result<()> {
    let Some(task) = Running::inherited(child.0).stop_past_signals_by(Running::wait)? else {
        return Ok(());
    };
    if procfs::status(child.0)?.group != child.0 {
        // Threads share the setting.
        return task.detach(0);
    }
    // It is returning from the syscall that created it.
    let call = task.regs()?.rip.wrapping_sub(SYSCALL_LEN);
    let mut injector = Injector::new(task, call)?;
    let supervisor = process::parent() as u64;
    let declared = injector.call(abi::SYS_PRCTL, [PR_SET_PTRACER, supervisor, 0, 0, 0, 0]);
    injector.finish()?.detach(0)?;
    declared.map(drop)
}
