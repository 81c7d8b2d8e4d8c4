//! Resumes the wait in which a mover has stopped a thread, if its stub rolls it back.
//!
//! `rt_sigreturn` alone would run the handler of a pending signal first and then repeat the syscall, so the
//! signal could neither end the wait nor be blocked by it. The stub therefore has the warden trace it.

use std::io;

use super::{lasting, waits};
use crate::image::Thread;
use crate::sys::abi::{self, ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTNOINTR};
use crate::sys::ptrace::{Now, Stopped};
use crate::sys::regs::{NO_CALL, Regs};
use crate::sys::stub::rest::RESTART_CODE;
use crate::sys::{mem, process, procfs};
use crate::syscall::ProcessMemory;
use crate::syscall::interrupted::children::waits_for_child;
use crate::syscall::interrupted::codes::in_call;
use crate::syscall::interrupted::timeouts::held_back;

/// Makes the stub of a thread that is in a wait ask for [`resume_wait`]. Call once its frame is written.
pub(crate) fn prepare(pid: i32, thread: &Thread) -> io::Result<()> {
    let code = match lasting::restart_code(thread)?.map(|code| -code) {
        None | Some(ERESTARTNOINTR) => return Ok(()),
        // `rt_sigreturn` clears the restart block.
        Some(ERESTART_RESTARTBLOCK) => ERESTARTNOHAND,
        Some(code) => code,
    };
    set_code(pid, thread.stub, code as u32)
}

/// Whether a signal is pending whose handler must not run before the thread's wait has resumed or ended.
pub(crate) fn defers_pending_signal(pid: i32, thread: &Thread) -> io::Result<bool> {
    let Some((nr, _)) = thread.interrupted else {
        return Ok(false);
    };
    let args = Regs::from_array(thread.registers()?).args();
    let deferred = match waits_for_child(nr) {
        true => abi::bit(abi::SIGCHLD),
        false => held_back(nr, &args, &ProcessMemory(pid)),
    } & !thread.mask;
    Ok(deferred != 0 && {
        let status = procfs::status(thread.tid)?;
        (status.pending | status.shared_pending) & deferred != 0
    })
}

/// Reverses [`prepare`]. Call before replacing the frame of the stub at `base`.
pub(crate) fn cancel(pid: i32, base: u64) -> io::Result<()> {
    set_code(pid, base, 0)
}

fn set_code(pid: i32, base: u64, code: u32) -> io::Result<()> {
    mem::write_all(pid, base + RESTART_CODE, &code.to_le_bytes())
}

/// `task` is stopped in its request. It may stay traced until the calling thread exits.
pub(crate) fn resume_wait(pid: i32, task: Stopped, code: u32) -> io::Result<()> {
    let (tid, regs) = (task.pid(), task.regs()?);
    task.set_regs(&Regs {
        orig_rax: NO_CALL,
        ..regs
    })?;
    let (task, stop_signal) = waits::to_last_call(task)?;
    let Now::Stopped(task, _) = task.cont_to_syscall()?.wait()? else {
        return Ok(());
    };
    // It has the program's mask and registers. After this stop, the kernel handles signals and restart codes.
    let Some(task) = task.stop_again()? else {
        return Ok(());
    };
    let regs = task.regs()?;
    let interrupted = in_call(regs.to_array(), regs.rax, -i64::from(code));
    task.set_regs(&Regs::from_array(interrupted))?;
    if stop_signal != 0 {
        process::kill(pid, stop_signal)?;
    }
    match waits::into_call(pid, tid)? {
        Some(task) => waits::enter(task),
        None => {
            // It may have been detached already.
            let _ = task.detach(0);
            Ok(())
        }
    }
}
