//! Threads that the last point lacks. A recovery removes them, so their start and end need no point.

use std::io;

use super::{TaskLog, inputs};
use crate::guest::host::Syscall;
use crate::guest::recovery::classify::is_plain_exit;
use crate::guest::rollback;
use crate::guest::task::Current;
use crate::sys::abi;
use crate::syscall::fork;

/// The C library reserves these two. Only a thread of the same process sends them, which needs a point.
const LIBRARY_SIGNALS: [i32; 2] = [32, 33];

impl TaskLog {
    pub(super) fn is_new_thread(&self, call: &Syscall) -> bool {
        (self.old_threads.as_ref()).is_some_and(|old| !old.contains(&call.tid()))
    }

    /// Whether a syscall only creates a thread, or names or ends a new one.
    pub(super) fn is_for_new_thread(&self, current: &Current, call: &Syscall) -> io::Result<bool> {
        Ok(match call.nr {
            abi::SYS_CLONE | abi::SYS_CLONE3 => {
                self.old_threads.is_some()
                    && fork::parse(call.nr, &call.args, &current.memory())
                        .is_ok_and(|it| it.flags & fork::CLONE_THREAD != 0)
            }
            abi::SYS_EXIT => {
                self.is_new_thread(call) && leaves_no_signal(current) && is_plain_exit(current)?
            }
            _ => inputs::sets_name(call) && self.is_new_thread(call),
        })
    }
}

/// Whether the thread's deputy has caught no signal since the last point, and can catch none. A recovery
/// would not find one after the deputy's exit. C libraries block all signals in a thread that ends.
fn leaves_no_signal(current: &Current) -> bool {
    let exempt = [libc::SIGKILL, libc::SIGSTOP]
        .iter()
        .chain(&LIBRARY_SIGNALS);
    let blocked = exempt.fold(current.thread().mask(), |mask, it| mask | abi::bit(*it));
    blocked == u64::MAX && !current.thread().has_signals() && !rollback::has_signals(current)
}
