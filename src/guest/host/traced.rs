//! Intercepts syscalls with ptrace stops on kernels without `WAIT_KILLABLE_RECV`.
//!
//! There, a signal or the cgroup freezer cancels a notification, even one whose reply the kernel
//! has accepted, and the syscall would run twice. Nothing but `SIGKILL` ends a seccomp stop, and
//! signals and interrupts stay pending in it, so the rest of the host sees no difference.
//!
//! Only [`PARK`] is still notified. It has no effect and may be repeated.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::guest::host::filter;
use crate::sys::abi::{EFAULT, ENOENT, ESRCH, SIGSTOP, SYSCALL};
use crate::sys::ids::Pid;
use crate::sys::inject::Notified;
use crate::sys::mem;
use crate::sys::ptrace::{self, SeccompStop, Stopped};
use crate::sys::regs::Regs;
use crate::sys::seccomp::{self, Notification, Response};
use crate::sys::status::{EVENT_SECCOMP, Status};

/// The number and first argument of a nonexistent syscall, in which a thread waits for its host.
pub const PARK: (u64, u64) = (0xfff, 0x006d_6f73);

/// How often to check whether [`PARK`] was interrupted before its notification was received.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Whether a host intercepts with ptrace stops. The conversion of deadlines needs them on any kernel.
pub fn is_enabled() -> bool {
    filter::intercepts_clocks() || !seccomp::can_wait_killable()
}

/// The syscall of a thread whose seccomp stop has just been reported.
pub fn receive(tid: Pid) -> io::Result<Notification> {
    static NEXT_ID: AtomicU64 = AtomicU64::new(0);
    SeccompStop::reported(tid.0)?.describe(NEXT_ID.fetch_add(1, Ordering::Relaxed))
}

pub fn respond(tid: Pid, response: Response) -> io::Result<()> {
    let stop = SeccompStop::reported(tid.0)?;
    match response.result() {
        Some(result) => stop.finish(result),
        None => stop.allow()?.cont(0).map(drop),
    }
}

/// Calls `add_fd` with the ID of a notification from a thread in a seccomp stop, and returns the
/// thread to that stop. `gadget` is the address of a `syscall` instruction.
pub fn with_notification(
    Pid(tid): Pid,
    gadget: u64,
    listener: &dyn Notified,
    add_fd: &dyn Fn(u64) -> io::Result<i32>,
) -> io::Result<i32> {
    if mem::read_vec(tid, gadget, SYSCALL.len())? != SYSCALL {
        return Err(io::Error::from_raw_os_error(EFAULT));
    }
    let task = Stopped::known(tid);
    let (saved, mask) = (task.regs()?, task.sigmask()?);
    task.set_sigmask(!0)?;
    loop {
        // The kernel applies the filter again to a syscall that the tracer has changed.
        let (orig_rax, rdi) = PARK;
        task.set_regs(&Regs {
            orig_rax,
            rdi,
            ..saved
        })?;
        let added = run_parked(tid, listener, add_fd)?;
        // Without its argument, the syscall causes another seccomp stop.
        task.set_regs(&saved.with_call(gadget, PARK.0, [0; 6]))?;
        run_to_seccomp_stop(tid)?;
        if let Some(added) = added {
            task.set_regs(&saved)?;
            task.set_sigmask(mask)?;
            return added;
        }
    }
}

/// Runs [`PARK`] to its exit. Returns the result of `add_fd`, or `None` after an interruption.
fn run_parked(
    tid: i32,
    listener: &dyn Notified,
    add_fd: &dyn Fn(u64) -> io::Result<i32>,
) -> io::Result<Option<io::Result<i32>>> {
    Stopped::known(tid).cont_to_syscall()?;
    let mut added = None;
    while added.is_none() && !ptrace::stop_is_there(tid)? {
        let Some(call) = listener.next_of(tid, POLL_INTERVAL)? else {
            continue;
        };
        added = match add_fd(call.id) {
            Err(error) if matches!(error.raw_os_error(), Some(ENOENT | ESRCH)) => None,
            result => Some(result),
        };
        listener.answer(call.id, Response::Value(0))?;
    }
    ptrace::wait_stop(tid).map(|_| added)
}

fn run_to_seccomp_stop(tid: i32) -> io::Result<()> {
    loop {
        Stopped::known(tid).cont(0)?;
        match ptrace::wait_stop(tid)? {
            Status::Event(EVENT_SECCOMP, _) => return Ok(()),
            Status::SignalStop(signo) if signo != SIGSTOP => {
                return Err(io::Error::from_raw_os_error(EFAULT));
            }
            _ => {}
        }
    }
}
