//! Finds the fds whose syscalls the log may hold: the worker's own pipes, and busy ones.

use std::io;

use super::{is_pipe, is_transfer, requests};
use crate::guest::host::Syscall;
use crate::guest::recovery::{Protection, classify};
use crate::guest::rollback;
use crate::guest::task::Current;
use crate::image::store::journal::Mode;
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::sys::mem::word32;
use crate::syscall::GuestMemory;

impl Protection {
    /// Call before the point of a request that the log has not taken.
    pub fn before_required_point(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<()> {
        let fd = call.fd();
        if self.mode() == Mode::Implied
            && is_transfer(call)
            && requests::fds_of(&current.memory(), call).is_some()
            && !current.is_regular_file(fd)?
            && is_pipe(current, fd)
        {
            let log = &mut self.task_log;
            log.busy_pipes
                .on_point(fd, self.account.budget.borrowed_time());
            log.expects_entries |= log.busy_pipes.has(fd);
        }
        Ok(())
    }

    /// Call when a syscall has succeeded.
    pub(super) fn track_fds(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        result: i64,
    ) -> io::Result<()> {
        let (is_undone, log) = (
            current.has_journal() && !self.logs(current, call),
            &mut self.task_log,
        );
        let created = match call.nr {
            abi::SYS_WAIT4 | abi::SYS_WAITID => {
                self.account.activity.on_wait_for_child();
                return Ok(());
            }
            _ if !log.expects_entries => return Ok(()),
            abi::SYS_CLOSE => {
                for fds in [&mut log.pipes, &mut log.library_fds, &mut log.new_fds] {
                    fds.remove(&call.fd());
                }
                // The file cache may use that fd now.
                return match log.candidate == Some(call.id()) && current.may_batch_opens() {
                    true => rollback::after_open(current, call.fd()),
                    false => Ok(()),
                };
            }
            abi::SYS_PIPE | abi::SYS_PIPE2 => {
                let ends = current
                    .memory()
                    .read_vec(call.args[0], 8)
                    .unwrap_or_default();
                let ends = Vec::from_iter(ends.chunks(4).map(|it| Fd(word32(it, 0) as i32)));
                log.pipes.extend(&ends);
                ends
            }
            nr if classify::creates_private_fds(nr) => vec![Fd(result as i32)],
            _ => return Ok(()),
        };
        for fd in created.into_iter().filter(|_| is_undone) {
            log.new_fds.insert(fd);
            rollback::after_open(current, fd)?;
        }
        Ok(())
    }
}
