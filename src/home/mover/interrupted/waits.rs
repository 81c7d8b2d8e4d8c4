//! Calls in the middle of which a process comes home, and that are to begin before any signal is let in: those that hold signals back while
//! they wait (`sigsuspend` and `ppoll` by a mask of their own, `sigtimedwait` what it waits for), waits for children, which find what a signal
//! tells of before that interrupts them, and those for messages and semaphores of System V, which may be removed until then. The home kernel
//! would have such a signal run a handler before the call is made again. So the thread leaves its stub, where all signals are blocked, by that
//! very call: its last one there is `rt_sigreturn`, and a tracer makes it the program's when it has begun. Should the tracer end before,
//! `rt_sigreturn` it is, with the same registers and mask.

use std::io;
use std::time::Duration;

use super::transfers_back::is_nothing;
use crate::image::Thread;
use crate::migrate::tracee;
use crate::sys::ptrace::{Now, Stopped};
use crate::sys::regs::{Interrupted, Regs};
use crate::sys::status::Status;
use crate::sys::{abi, ipc, ipc_users, procfs, stub};
use crate::syscall::ProcessMemory;
use crate::syscall::interrupted::codes::comes_first;
use crate::syscall::interrupted::codes::result_of_repeated;

/// Whether a thread, the memory of whose process is complete, comes home in the middle of such a call.
pub fn is_inside(pid: i32, thread: &Thread) -> io::Result<bool> {
    let Some((nr, _)) = thread.interrupted else {
        return Ok(false);
    };
    let args = Regs::from_array(thread.registers()?).args();
    Ok(comes_first(nr, &args, thread.mask, &ProcessMemory(pid)))
}

/// Lets a thread that is on its way out of its stub run to its last call there. A stop that came meanwhile, which cannot be blocked, is given too.
pub fn to_last_call(mut task: Stopped) -> io::Result<(Stopped, i32)> {
    let mut held = 0;
    loop {
        task = match task.cont_to_syscall()?.wait()? {
            Now::Ended(_) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Now::Stopped(task, Status::SignalStop(signo)) => {
                held = signo;
                task
            }
            Now::Stopped(task, Status::SyscallStop) => {
                let regs = task.regs()?;
                if regs.orig_rax == abi::SYS_RT_SIGRETURN && stub::is_inside(regs.rip) {
                    return Ok((task, held));
                }
                task
            }
            Now::Stopped(task, _) => task,
        };
    }
}

/// Has a thread that is stopped in such a call, and that goes on here, make it again before a signal is let in. It is stopped as it begins; to
/// let go of it would interrupt it. `None`: it is in no such call, or takes a signal that cannot wait.
pub fn into_call(pid: i32, tid: i32) -> io::Result<Option<Stopped>> {
    let mut task = Stopped::known(tid);
    let (regs, mask) = (task.regs()?, task.sigmask()?);
    let Interrupted::Repeat { nr } = regs.interrupted() else {
        return Ok(None);
    };

    if !comes_first(nr, &regs.args(), mask, &ProcessMemory(pid)) {
        return Ok(None);
    }
    let mut blocked = mask;
    let mut passed = 0;
    loop {
        task = match task.pass_to_syscall(passed)?.wait()? {
            Now::Ended(_) => return Err(io::ErrorKind::UnexpectedEof.into()),
            // It is pending only because it was blocked, and would end some waits with `EINTR`.
            Now::Stopped(task, Status::SignalStop(signo)) if is_nothing(tid, signo)? => {
                passed = 0;
                task
            }
            Now::Stopped(task, Status::SignalStop(signo)) if signo != abi::SIGSTOP => {
                // The call will find it.
                blocked |= abi::bit(signo);
                task.set_sigmask(blocked)?;
                passed = signo;
                task
            }
            Now::Stopped(task, Status::SyscallStop) => {
                task.set_sigmask(mask)?;

                return Ok(Some(task));
            }
            // Each `SIGCONT` causes this stop, also one that is queued again above.
            Now::Stopped(task, Status::Event(..)) => {
                passed = 0;
                task
            }
            Now::Stopped(task, status) => {
                task.set_sigmask(mask)?;
                let signo = match status {
                    Status::SignalStop(signo) => signo,
                    _ => 0,
                };
                return task.detach(signo).map(|()| None);
            }
        };
    }
}

/// Registers of a thread that has begun a call, from those of one that the kernel would have make it again.
pub fn begun(regs: &Regs) -> Regs {
    Regs {
        rax: -i64::from(abi::ENOSYS) as u64,
        ..*regs
    }
}

/// Lets a thread that is stopped at the beginning of its call make it. It stays traced until this thread ends: to let go would interrupt it.
///
/// Messages and semaphores of System V can be removed up to the moment when it waits for them again, so it is watched until then.
pub fn enter(task: Stopped) -> io::Result<()> {
    const A_LOOK: Duration = Duration::from_micros(100);
    let (tid, nr) = (task.pid(), task.regs()?.orig_rax);
    if !ipc::is_wait(nr) {
        return task.cont(0).map(drop);
    }
    let running = task.cont_to_syscall()?;
    let status = loop {
        match tracee::wait_nohang(tid)? {
            Some(status) => break status,
            None if procfs::stat(tid)?.state == b'S' => return Ok(()),
            None => std::thread::sleep(A_LOOK),
        }
    };
    let Now::Stopped(task, _) = running.after(status) else {
        return Ok(());
    };
    let regs = task.regs()?;
    let rax = match ipc_users::exists(nr, regs.rdi as i32) {
        true => regs.rax,
        false => result_of_repeated(nr, regs.rax as i64) as u64,
    };
    task.set_regs(&Regs { rax, ..regs })?;
    task.detach(0)
}
