//! Runs a futex wait in the guest's kernel with another deadline than the program's.
//!
//! The timeout argument is replaced at the seccomp stop and restored at the syscall-exit stop, which
//! precedes any handler or migration.

use std::io;
use std::time::Duration;

use crate::guest::host::{Syscall, ignore_esrch};
use crate::guest::task::{Action, Current, Thread, timespec};
use crate::migrate::tracee;
use crate::sys::abi::RED_ZONE;
use crate::sys::ptrace::SeccompStop;
use crate::sys::regs::Regs;
use crate::syscall::GuestMemory;

impl Current<'_> {
    /// For a syscall in a seccomp stop whose fourth argument is the timeout.
    pub(crate) fn run_with_deadline(
        &mut self,
        call: &Syscall,
        deadline: Duration,
    ) -> io::Result<Action> {
        let (tid, time) = (self.tid().0, timespec(deadline));
        let r10 = tracee::regs(tid)?
            .rsp
            .wrapping_sub(RED_ZONE + time.len() as u64);
        if self.memory().write(r10, &time).is_err() {
            return Ok(Action::GoHome(
                "has no stack space for the deadline of a wait",
            ));
        }
        self.thread_mut().set_was_blocked(false);
        self.prepare_to_run()?;
        self.thread_mut().replaced_timeout = Some(call.args[3]);
        let stopped = SeccompStop::reported(tid)?.allow()?;
        stopped.set_regs(&Regs {
            r10,
            ..stopped.regs()?
        })?;
        stopped.cont_to_syscall().map(|_| Action::Pending)
    }
}

impl Thread {
    pub(crate) fn on_syscall_exit(&mut self) -> io::Result<()> {
        let (tid, Some(r10)) = (self.tid().0, self.replaced_timeout.take()) else {
            return Ok(());
        };
        ignore_esrch(tracee::regs(tid).and_then(|regs| {
            tracee::set_regs(tid, &Regs { r10, ..regs })?;
            // This stop has consumed any pending interrupt.
            tracee::interrupt(tid)?;
            tracee::cont(tid, 0)
        }))
    }
}
