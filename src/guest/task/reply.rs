//! The ways in which an intercepted syscall ends or blocks.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::control::MigrationRequest;
use crate::guest::host::Syscall;
use crate::guest::task::pending::ExtraMask;
use crate::guest::task::thread::{Phase, Progress, Sleep, Wait};
use crate::guest::task::{Current, Task};
use crate::sys::abi::{self, EFAULT, ERESTARTNOHAND, ERESTARTNOINTR, ERESTARTSYS};
use crate::sys::mem;
use crate::sys::regs::is_to_repeat;
use crate::sys::seccomp::Response;
use crate::syscall::{Plan, Resume};

/// What a subsystem wants done with a syscall. Handlers that may pass return an `Option`.
#[must_use]
pub enum Action {
    /// Return this result or `-errno`.
    Reply(i64),
    /// Reply, and return home if the syscall has created one of the last fds.
    ReplyCheckingFds(i64),
    /// Let the guest's kernel execute it.
    Native,
    /// Resume with this result after [`Current::stop_in`].
    Resume(i64),
    Block(Wait),
    /// Fail with `EINTR`, and run a handler under this temporary signal mask.
    Interrupt(u64),
    /// Carry out a plan from the syscall table.
    Execute(Box<Plan>, Progress),
    /// Migrate home for this reason, and repeat the syscall there.
    GoHome(&'static str),
    ReplyAndGoHome(i64, &'static str),
    /// Nothing for now: the syscall was sent home or postponed, or the guest has ended.
    Pending,
}

impl Action {
    /// Repeat the syscall after any signal handlers.
    pub const RESTART: Action = Action::Reply(-ERESTARTNOINTR);

    pub fn error(errno: i32) -> Action {
        Action::Reply(-i64::from(errno))
    }

    pub fn execute(plan: Plan) -> Action {
        Action::Execute(Box::new(plan), Progress::default())
    }
}

impl Task {
    /// Dispatches the blocked syscalls again whose wait may be over.
    pub fn retry_blocked(&mut self, is_due: impl Fn(Wait) -> bool) {
        if self.has_ended() || self.is_leaving() {
            return;
        }
        for thread in &mut self.threads {
            if let Phase::Blocked(call, wait) = *thread.phase()
                && is_due(wait)
            {
                thread.enter(Phase::Running);
                self.inbox.requeue([call]);
            }
        }
    }

    /// Runs the timers of all threads.
    pub fn run_timers(&mut self) -> io::Result<()> {
        for index in self.thread_indices() {
            let mut current = self.current(index);
            current.interrupt_deputy_if_due();
            current.check_grace_period()?;
            if let Phase::Blocked(call, Wait::Sleep(sleep)) = *current.thread().phase()
                && Instant::now() >= sleep.until
            {
                current.reply(&call, 0)?;
            }
        }
        Ok(())
    }
}

impl Current<'_> {
    pub fn reply(&mut self, call: &Syscall, result: i64) -> io::Result<()> {
        self.clear_extra_mask()?;
        let result = self.thread_mut().resume.conclude(call.nr, result);
        if is_to_repeat(result) {
            // The kernel restarts only after a signal or a stop. Otherwise the program would see
            // the code.
            if self.thread().extra_mask == ExtraMask::Nothing {
                self.raise_pending()?;
            }
            if self.is_leaving() || !self.has_deliverable() {
                self.thread().interrupt()?;
            }
        }
        self.thread_mut().set_was_blocked(result == -ERESTARTSYS);
        self.respond(
            call,
            match result {
                -4095..0 => Response::Error(-result as i32),
                value => Response::Value(value),
            },
        )
    }

    pub fn run_natively(&mut self, call: &Syscall) -> io::Result<()> {
        self.thread_mut().set_was_blocked(false);
        self.respond(call, Response::Continue)
    }

    fn respond(&mut self, call: &Syscall, response: Response) -> io::Result<()> {
        self.thread_mut().enter(Phase::Running);
        self.prepare_to_run()?;
        self.host.respond(call, response)
    }

    /// Sends the process home to repeat a syscall. Without the fds for that, the syscall fails.
    pub fn go_home(&mut self, call: &Syscall, why: &str) -> io::Result<()> {
        if self.has_fds_to_migrate()? {
            return self.reply_and_leave(call, -ERESTARTNOINTR, MigrationRequest::HOME, why);
        }
        log::warn!(
            "process {} {why}, but has too many open files to return home",
            self.home_pid()
        );
        self.collect_signals()?;
        self.reply(call, -i64::from(abi::EMFILE))
    }

    pub fn reply_and_leave(
        &mut self,
        call: &Syscall,
        result: i64,
        request: MigrationRequest,
        why: &str,
    ) -> io::Result<()> {
        self.report_return(why);
        self.migration.stop(request);
        self.reply(call, result)?;
        self.task.stop_threads(Some(self.index))
    }

    pub fn block(&mut self, call: &Syscall, wait: Wait) -> io::Result<()> {
        self.thread_mut().enter(Phase::Blocked(*call, wait));
        match self.is_leaving() {
            true => self.interrupt_wait(),
            false => self.wake_for_signal(),
        }
    }

    /// Interrupts a blocked syscall if a handler is ready to run.
    pub(super) fn wake_for_signal(&mut self) -> io::Result<()> {
        match *self.thread().phase() {
            _ if !self.has_deliverable() => return Ok(()),
            Phase::Blocked(_, Wait::Lease) => return Ok(()),
            Phase::Blocked(
                call,
                Wait::Sleep(Sleep {
                    until,
                    remainder: Some(address),
                }),
            ) => {
                let left = timespec(until.saturating_duration_since(Instant::now()));
                if mem::write_all(self.tid().0, address, &left).is_err() {
                    return self.reply(&call, -i64::from(EFAULT));
                }
            }
            _ => {}
        }
        self.interrupt_wait()
    }

    /// Ends a wait. Unless a handler runs, the syscall continues here or after the migration.
    pub(super) fn interrupt_wait(&mut self) -> io::Result<()> {
        let Phase::Blocked(call, wait) = *self.thread().phase() else {
            return Ok(());
        };
        let result = match wait {
            Wait::Lease => -ERESTARTNOINTR,
            Wait::Mailbox { restart } => restart,
            Wait::Sleep(sleep) => {
                let left = sleep.until.saturating_duration_since(Instant::now());
                self.thread_mut().resume = Resume::until(call.nr, left);
                -ERESTARTNOHAND
            }
            Wait::Stream { restart, .. } => {
                let runs_handler = self.has_deliverable();
                if runs_handler
                    && !self.is_leaving()
                    && let Some(mask) = self.temporary_mask(&call)
                {
                    return self.interrupt_with_mask(&call, mask);
                }
                match self.thread().resume {
                    Resume::Written { bytes, .. } if runs_handler => {
                        self.thread_mut().resume = Resume::Nothing;
                        bytes as i64
                    }
                    Resume::Written { .. } => -ERESTARTNOINTR,
                    _ => restart,
                }
            }
        };
        self.reply(&call, result)
    }
}

pub fn timespec(time: Duration) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&time.as_secs().to_le_bytes());
    bytes[8..].copy_from_slice(&u64::from(time.subsec_nanos()).to_le_bytes());
    bytes
}
