//! Waits for the exit status of an ancestor of a lost process, which may yet handle the loss.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::{fmt, io};

use super::command::Command;
use crate::sys::ids::{Fd, Pid};
use crate::sys::ptrace::exit_trap::{self, OnFailure};
use crate::sys::{process, procfs, tracked};

/// What would happen if a failure were left to the job.
#[derive(Clone, Copy)]
pub(crate) enum Harm {
    Output,
    Target,
}

impl fmt::Display for Harm {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Harm::Output => "a shell would take its output for complete",
            Harm::Target => "the build would keep an incomplete target",
        })
    }
}

/// If `pid` fails, `command` must be killed.
pub(crate) struct Failure {
    pub pid: Pid,
    /// A pipe whose reader must not see its end before that.
    pub output: Option<Fd>,
    pub command: Command,
    pub harm: Harm,
    /// Its parent prevents the harm if it dies of a signal.
    pub is_harmless_if_killed: bool,
    /// [`OnFailure::Kill`] makes use of that, and so spares `command`.
    pub on_failure: OnFailure,
}

/// Until this is dropped, neither the parent nor the reader sees the end of the process.
pub(crate) struct Watch {
    pub failure: Failure,
    pub name: String,
    pub(super) trap: exit_trap::Guard,
    pidfd: OwnedFd,
    /// The write end, and its name in `/proc`.
    pipe: Option<(OwnedFd, String)>,
    /// At the previous check.
    was_closed: bool,
}

impl Watch {
    pub(super) fn new(failure: Failure) -> io::Result<Watch> {
        let Pid(pid) = failure.pid;
        let copy = |Fd(fd)| {
            tracked::copy_of_descriptor(pid, fd)
                .ok()
                .zip(procfs::descriptor(pid, fd).ok())
        };
        // Where there is a pipe, it delays the reader even without the trap.
        let is_essential = failure.output.is_none() || failure.on_failure == OnFailure::Kill;
        Ok(Watch {
            name: procfs::comm(pid)?,
            pidfd: process::pidfd_open(pid)?,
            trap: exit_trap::Guard::new(failure.pid, is_essential.then_some(failure.on_failure)),
            pipe: failure.output.and_then(copy),
            was_closed: false,
            failure,
        })
    }

    /// Releases the pipe if the process has closed it and keeps running. That takes two checks,
    /// because many programs close their output just before they exit with a failure.
    pub(super) fn check_pipe(&mut self) {
        let (Pid(pid), Some((_, pipe))) = (self.failure.pid, &self.pipe) else {
            return;
        };
        let is_output =
            |(fd, name): &(i32, String)| name == pipe && procfs::writes(pid, *fd).unwrap_or(true);
        let is_closed = procfs::fds(pid).is_ok_and(|it| !it.iter().any(is_output))
            && procfs::stat(procfs::living(pid)).is_ok_and(|it| !it.exiting);
        if std::mem::replace(&mut self.was_closed, is_closed) && is_closed {
            self.pipe = None;
        }
    }

    /// Becomes readable when the process has exited.
    pub(super) fn fd(&self) -> RawFd {
        self.pidfd.as_raw_fd()
    }

    /// This can be unknown if the process had no trap, as when it had another tracer.
    pub(crate) fn has_failed(&self) -> Option<bool> {
        let status = exit_trap::wait_status(self.failure.pid, &self.pidfd)?;
        // After SIGPIPE, the reader has had all that it wanted.
        let is_harmless = matches!(status, 0 | libc::SIGPIPE)
            || self.failure.is_harmless_if_killed && libc::WIFSIGNALED(status);
        Some(!is_harmless)
    }
}
