//! Children of programs that may be traced by their declared tracer only (`kernel.yama.ptrace_scope` 1, in a cluster of the user's own): they do
//! not inherit that, so each declares it when it is made.
//!
//! The parent is traced from the notification of its call to the birth, and the child from there to its first instruction.

use std::io;
use std::time::{Duration, Instant};

use crate::home::warden::state::Warden;
use crate::migrate::tracee;
use crate::sys::errno::is_gone;
use crate::sys::inject::Injector;
use crate::sys::process::{PR_SET_PTRACER, parent};
use crate::sys::ptrace::{Running, Stopped, TRACECLONE, TRACEFORK, TRACEVFORK};
use crate::sys::regs::SYSCALL_LEN;
use crate::sys::seccomp::Notification;
use crate::sys::status::{EVENT_CLONE, EVENT_FORK, EVENT_VFORK, Status};
use crate::sys::{abi, mem, procfs};

/// How long a birth may take before the parent is asked whether there is one. A large process takes longer, and is only asked.
const SOON: Duration = Duration::from_millis(20);

/// Whether the call makes a process, or a thread.
pub fn is_birth(nr: u64) -> bool {
    [
        abi::SYS_FORK,
        abi::SYS_VFORK,
        abi::SYS_CLONE,
        abi::SYS_CLONE3,
    ]
    .contains(&nr)
}

/// `clone3` says in memory what it makes. (A program that changes that meanwhile has a child that cannot be moved.)
fn makes_thread(notification: &Notification) -> bool {
    const CLONE_THREAD: u64 = 0x1_0000;
    let mut flags = [0; 8];
    notification.nr as u64 == abi::SYS_CLONE3
        && mem::read_exact(notification.pid, notification.args[0], &mut flags).is_ok()
        && u64::from_le_bytes(flags) & CLONE_THREAD != 0
}

impl Warden {
    /// Lets the call be made, and has the child declare its tracer.
    pub fn birth(&mut self, notification: Notification, pid: i32) -> io::Result<()> {
        if makes_thread(&notification) {
            return self.go_on(&notification);
        }
        let tid = notification.pid;
        let seized = Running::seize(tid, TRACEFORK | TRACEVFORK | TRACECLONE);
        if seized.is_err() && self.has_mover(pid) {
            // It makes the call again when its mover has let go of it.
            self.hold_for_mover(notification, pid);
            return Ok(());
        }
        self.go_on(&notification)?;
        if seized.is_ok()
            && let Err(error) = attend(tid)
            && !is_gone(&error)
        {
            log::info!("a child of {pid} cannot be migrated: {error}");
        }
        Ok(())
    }
}

/// Waits for the birth, or for whatever else comes of the call, and lets go of both.
fn attend(parent: i32) -> io::Result<()> {
    let status = match tracee::wait_until(parent, Instant::now() + SOON)? {
        Some(status) => status,
        None => {
            tracee::interrupt(parent)?;
            tracee::wait(parent)?
        }
    };
    let task = Stopped::known(parent);
    match status {
        Status::Event(EVENT_FORK | EVENT_VFORK | EVENT_CLONE, _) => {
            let child = task.event_message()? as i32;
            let declared = declare(child);
            task.detach(0)?;
            declared
        }
        // The call failed, or begins anew after the handler.
        Status::SignalStop(signo) => task.detach(signo),
        Status::Exited(_) | Status::Signaled(..) => Ok(()),
        _ => task.detach(0),
    }
}

/// Has a process that has just been made say who may trace it: the warden's guard, and with it all that the guard has started.
fn declare(child: i32) -> io::Result<()> {
    let Some(task) = Running::inherited(child).stop_past_signals_by(Running::wait)? else {
        return Ok(());
    };
    if procfs::status(child)?.group != child {
        // A thread is its process.
        return task.detach(0);
    }
    // It is on its way out of the call that made it.
    let call = task.regs()?.rip.wrapping_sub(SYSCALL_LEN);
    let mut injector = Injector::new(task, call)?;
    let guard = parent() as u64;
    let declared = injector.call(abi::SYS_PRCTL, [PR_SET_PTRACER, guard, 0, 0, 0, 0]);
    injector.finish()?.detach(0)?;
    declared.map(drop)
}
