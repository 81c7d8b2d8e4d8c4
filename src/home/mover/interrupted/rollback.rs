//! Resumes the wait in which a thread has left home, if its stub rolls it back after the mover has exited.
//!
//! `rt_sigreturn` alone would run the handler of a pending signal first and then repeat the syscall, so the
//! signal could neither end the wait nor be blocked by it. The stub therefore has the warden trace it.

use std::io;

use super::{lasting, transfers_back, waits};
use crate::image::Thread;
use crate::sys::abi::{ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTNOINTR};
use crate::sys::ptrace::{Now, Stopped};
use crate::sys::regs::{NO_CALL, Regs};
use crate::sys::stub::rest::RESTART_CODE;
use crate::sys::{mem, process};
use crate::syscall::interrupted::codes::in_call;

/// Makes the stub of a thread that is in a wait ask for [`resume_wait`].
pub(crate) fn prepare(pid: i32, thread: &Thread) -> io::Result<()> {
    let code = match lasting::restart_code(thread)?.map(|code| -code) {
        None | Some(ERESTARTNOINTR) => return Ok(()),
        // `rt_sigreturn` clears the restart block.
        Some(ERESTART_RESTARTBLOCK) => ERESTARTNOHAND,
        Some(code) => code,
    };
    if transfers_back::read(pid, thread.stub)?.open != 0 {
        // The stub repeats this syscall itself.
        return Ok(());
    }
    set_code(pid, thread.stub, code as u32)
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
