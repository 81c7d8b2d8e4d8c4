//! Short writes to a file or a pipe that other processes have too.
//!
//! An entry for such an *output* makes a recovery depend on its being reproducible. It is therefore logged
//! only if it can be neither undone nor given a point.

use std::io;

use super::{TaskLog, is_pipe, requests};
use crate::guest::host::Syscall;
use crate::guest::recovery::{Output, Protection};
use crate::guest::rollback;
use crate::guest::task::{Current, Medium, Task};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::syscall::Forward;

/// Whether a short write is all or nothing. A point interrupts a logged request that blocks, and a
/// terminal or a socket would then return a smaller count.
pub(super) fn writes_atomically(task: &Task, fd: Fd) -> bool {
    task.fds().get(fd).medium == Some(Medium::File) || is_pipe(task, fd)
}

impl TaskLog {
    /// Whether a syscall is a short write that a replay can omit.
    fn may_hold_output(&self, current: &mut Current, call: &Syscall) -> io::Result<bool> {
        Ok(call.nr == abi::SYS_WRITE
            && self.replay.is_none()
            && !self.inputs.has_examined(call.fd())
            && requests::fds_of(&current.memory(), call)
                .is_some_and(|fds| self.may_hold_syscall(current, &fds))
            && !rollback::may_restore_offset(current, call.fd())?)
    }
}

impl Protection {
    /// Call for a syscall with a final effect that [`Protection::classify_for_log`] has not taken.
    pub(in crate::guest::recovery) fn note_output(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<()> {
        let log = &mut self.task_log;
        if log.output.is_some_and(|it| it != call.id()) {
            log.close_for(current, "an unfinished write");
        }
        log.output = log.may_hold_output(current, call)?.then_some(call.id());
        Ok(())
    }

    /// Whether the log is only the last resort for this syscall.
    pub fn is_output_for_log(&self, call: &Syscall) -> bool {
        self.task_log.output == Some(call.id())
    }

    /// Whether to log an output rather than to begin a gap, which would close the log.
    pub fn prefers_log_to_gap(&self) -> bool {
        self.task_log.expects_entries
    }

    /// Logs an output that has got no point, if a second writer is likely to prevent its undoing. Returns
    /// false otherwise.
    pub fn record_contended(
        &mut self,
        current: &mut Current,
        (call, forward): (&Syscall, &mut Forward),
        output: &Output,
    ) -> io::Result<bool> {
        let Output::File(target) = output else {
            return Ok(false);
        };
        // The workers of a pool are alike, but often only one of their tasks prints.
        Ok(self.task_log.library_fds.is_empty()
            && self.as_loggable(current, call, forward).is_some()
            && self.appends.expects_other_writers(current, target)?
            && self.record(current, call, forward)?)
    }
}
