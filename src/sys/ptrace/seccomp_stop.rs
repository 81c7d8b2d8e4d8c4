//! Syscalls that a filter intercepts with `SECCOMP_RET_TRACE`.
//!
//! The kernel executes such a syscall when its thread is resumed. A sandbox needs the opposite
//! default, so every wait that reports the stop also invalidates the syscall number. The syscall
//! then fails with `ENOSYS` unless the tracer calls [`SeccompStop::allow`].

use std::cell::Cell;
use std::io;

use super::{Stopped, wait_stop};
use crate::sys::regs::{NO_CALL, Regs, is_to_repeat};
use crate::sys::seccomp::{NATIVE, Notification, Verdict};
use crate::sys::status::{EVENT_SECCOMP, Status};

/// The `SECCOMP_RET_DATA` of 64-bit and 32-bit syscalls.
const DATA_64: u16 = 0x6d40;
const DATA_32: u16 = 0x6d20;
const AUDIT_ARCH_I386: u32 = 0x4000_0003;

/// What a wait has read from a thread in its seccomp stop.
#[derive(Clone, Copy)]
struct Entry {
    tid: i32,
    data: u16,
    regs: Regs,
}

thread_local! {
    /// That of this tracer's last wait, until its next ptrace request. It saves three of them.
    static LAST: Cell<Option<Entry>> = const { Cell::new(None) };
}

/// Must precede every ptrace request that may change registers or resume a thread.
pub(super) fn forget_entry() {
    LAST.set(None);
}

/// The kernel reads only the lower half of `orig_rax`, so the upper half can keep the number.
fn invalidated(regs: Regs) -> Regs {
    let orig_rax = regs.orig_rax << 32 | u64::from(u32::MAX);
    Regs { orig_rax, ..regs }
}

/// Must be called once for each status that a wait consumes.
pub(super) fn deny_by_default(tid: i32, status: Status) {
    let task = Stopped::known(tid);
    forget_entry();
    // These fail only for a killed thread, whose syscall the kernel skips.
    if matches!(status, Status::Event(EVENT_SECCOMP, _))
        && let Ok(data @ (DATA_64 | DATA_32)) = task.event_message().map(|data| data as u16)
        && let Ok(regs) = task.regs()
        && task.set_regs(&invalidated(regs)).is_ok()
    {
        LAST.set(Some(Entry { tid, data, regs }));
    }
}

/// A thread in a `PTRACE_EVENT_SECCOMP` stop. Resuming it fails with `ESRCH` if it was killed.
pub struct SeccompStop {
    task: Stopped,
    /// As they were on entry to the syscall.
    regs: Regs,
    /// That of the filter's verdict, if it is known.
    data: Option<u16>,
}

impl SeccompStop {
    /// The filter's verdicts for 64-bit and for 32-bit syscalls.
    pub const VERDICTS: [Verdict; 2] = [Verdict::Trace(DATA_64), Verdict::Trace(DATA_32)];

    /// A wait must have reported the stop.
    pub fn of(tid: i32) -> io::Result<SeccompStop> {
        let task = Stopped::known(tid);
        let mut regs = task.regs()?;
        regs.orig_rax = (regs.orig_rax as i64 >> 32) as u64;
        let data = None;
        Ok(SeccompStop { task, regs, data })
    }

    /// Like [`SeccompStop::of`], but may succeed for a thread that was killed since the wait.
    pub(crate) fn reported(tid: i32) -> io::Result<SeccompStop> {
        match LAST.get().filter(|it| it.tid == tid) {
            Some(Entry { data, regs, .. }) => Ok(SeccompStop {
                task: Stopped::known(tid),
                // The kernel has passed only the lower half to the filter.
                regs: Regs {
                    orig_rax: i64::from(regs.orig_rax as i32) as u64,
                    ..regs
                },
                data: Some(data),
            }),
            None => SeccompStop::of(tid),
        }
    }

    /// The syscall as a listener would receive it. The arguments are those of the 64-bit ABI.
    pub fn describe(&self, id: u64) -> io::Result<Notification> {
        let data = match self.data {
            Some(data) => data,
            None => self.task.event_message()? as u16,
        };
        Ok(Notification {
            id,
            pid: self.task.pid(),
            nr: self.regs.orig_rax as i32,
            arch: match data {
                DATA_64 => NATIVE,
                _ => AUDIT_ARCH_I386,
            },
            ip: self.regs.rip,
            args: self.regs.args(),
        })
    }

    /// Makes the kernel execute the syscall when the thread is resumed.
    pub fn allow(self) -> io::Result<Stopped> {
        self.task.set_regs(&self.regs).map(|()| self.task)
    }

    /// Skips the syscall, and resumes the thread with a result, `-errno` or a restart code.
    pub fn finish(self, result: i64) -> io::Result<()> {
        let (mut task, mut regs) = (self.task, self.regs);
        regs.rax = result as u64;
        if is_to_repeat(result) {
            // A restart needs the syscall number, which can be restored only at syscall exit.
            let running = task.cont_to_syscall()?;
            if wait_stop(running.pid())? != Status::SyscallStop {
                return Err(io::Error::other("cannot restart an intercepted syscall"));
            }
            // That stop has consumed any pending interrupt.
            running.interrupt()?;
            task = Stopped::known(running.pid());
        } else {
            regs.orig_rax = NO_CALL;
        }
        task.set_regs(&regs)?;
        task.cont(0).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::abi::{ENOSYS, ERESTARTNOINTR, SYS_GETPID};
    use crate::sys::ptrace::{EXITKILL, Running, TRACESECCOMP, wait_for};
    use crate::sys::seccomp::{self, Rule};
    use crate::sys::{process, trial};

    #[test]
    fn a_syscall_runs_only_if_it_is_allowed() {
        let rule = Rule {
            nr: SYS_GETPID,
            tests: Vec::new(),
            verdict: SeccompStop::VERDICTS[0],
        };
        let filter = seccomp::program(&[rule], Verdict::Allow, Verdict::Allow);
        let pid = trial::child(|| {
            let own = process::pid();
            process::set_no_new_privs().unwrap();
            let _listener = seccomp::install(&filter).unwrap();
            while process::pid() == -ENOSYS {
                std::thread::yield_now();
            }
            i32::from([(); 3].map(|()| process::pid()) != [-ENOSYS, own, 7])
        });
        Running::seize(pid, EXITKILL | TRACESECCOMP).unwrap();
        let next = || {
            while !matches!(wait_for(pid).unwrap(), Status::Event(EVENT_SECCOMP, _)) {
                Stopped::known(pid).cont(0).unwrap();
            }
            SeccompStop::of(pid).unwrap()
        };
        next().finish(0).unwrap();
        next().task.cont(0).unwrap();
        next().allow().unwrap().cont(0).unwrap();
        next().finish(-ERESTARTNOINTR).unwrap();
        next().finish(7).unwrap();
        assert_eq!(wait_for(pid).unwrap(), Status::Exited(0));
    }
}
