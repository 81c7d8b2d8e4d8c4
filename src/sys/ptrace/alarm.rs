//! Reads the timer of alarm(2) and setitimer(2) in another process. `/proc` does not show it.

use std::io;

use super::{Running, Stopped};
use crate::sys::abi::{EINTR, ERESTARTNOHAND, RED_ZONE, SYS_GETITIMER};
use crate::sys::errno::gone;
use crate::sys::ids::Pid;
use crate::sys::inject::Injector;
use crate::sys::mem;
use crate::sys::regs::{SYSCALL_LEN, is_to_repeat};

const TIMER_LEN: usize = size_of::<libc::itimerval>();

/// Thread `tid` must be blocked in a syscall that can be restarted from its beginning.
pub(crate) fn is_armed(Pid(tid): Pid) -> io::Result<bool> {
    let task = Running::seize(tid, 0)?
        .stop_past_signals()?
        .ok_or_else(gone)?;
    let result = read(task);
    Stopped::known(tid).detach(0).and(result)
}

fn read(task: Stopped) -> io::Result<bool> {
    let (tid, mut regs) = (task.pid(), task.regs()?);
    let is_in_syscall = regs.orig_rax as i64 >= 0;
    // The kernel does not restart epoll_wait(2) after a stop.
    if is_in_syscall && regs.rax as i64 == -i64::from(EINTR) {
        regs.rax = -ERESTARTNOHAND as u64;
        task.set_regs(&regs)?;
    }
    if !is_in_syscall || !is_to_repeat(regs.rax as i64) {
        return Err(io::ErrorKind::Interrupted.into());
    }
    // Not every language leaves room below its stack pointer, so the contents are restored.
    let buffer = regs.rsp.wrapping_sub(RED_ZONE + TIMER_LEN as u64);
    let saved = mem::read_vec(tid, buffer, TIMER_LEN)?;
    let mut injector = Injector::new(task, regs.rip - SYSCALL_LEN)?;
    injector.call(
        SYS_GETITIMER,
        [libc::ITIMER_REAL as u64, buffer, 0, 0, 0, 0],
    )?;
    let timer = mem::read_vec(tid, buffer, TIMER_LEN)?;
    mem::write_all(tid, buffer, &saved)?;
    injector.finish()?;
    Ok(timer.iter().any(|it| *it != 0))
}
