//! Has the warden interrupt a syscall in which a deputy is blocked.
//!
//! That syscall may return first. The interruption would then shorten a later blocking transfer, so
//! the thread's next syscall is held until the warden has confirmed every request.

use std::time::{Duration, Instant};

use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, Task};
use crate::sys::ids::Pid;
use crate::wire::ctl::FromHost;

/// An interruption can arrive just before the syscall that it is for, so it is repeated.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);

impl Task {
    /// The warden has confirmed one request for the deputy with this tid.
    pub(crate) fn on_interruption_confirmed(&mut self, tid: Pid) {
        if let Some(thread) = self.threads.iter_mut().find(|it| it.home_tid() == tid) {
            match thread.interruptions {
                0 | 1 => self.on_deputies_interrupted(|other| other == tid),
                _ => thread.interruptions -= 1,
            }
        }
    }

    /// The warden has interrupted the deputies with matching tids, or never will.
    pub fn on_deputies_interrupted(&mut self, matches: impl Fn(Pid) -> bool) {
        for thread in self.threads.iter_mut().filter(|it| matches(it.home_tid())) {
            thread.interruptions = 0;
            self.inbox.requeue(thread.held.take());
        }
    }
}

impl Current<'_> {
    /// Has the forwarded syscall interrupted, and then repeated by the thread, as after a failed migration.
    pub(crate) fn request_restart(&mut self) {
        if let Some(sent) = self.thread_mut().forwarded_mut() {
            sent.progress.migrating = true;
            self.interrupt_deputy();
        }
    }

    pub(super) fn interrupt_deputy_if_due(&mut self) {
        let is_needed = self.is_leaving() && self.thread().forwarded().is_some();
        let thread = self.thread_mut();
        if !is_needed {
            thread.interrupt_at = None;
        } else if thread.interrupt_at.is_none_or(|at| at <= Instant::now()) {
            thread.interrupt_at = Some(Instant::now() + INTERRUPT_INTERVAL);
            if thread.interruptions == 0 {
                self.interrupt_deputy();
            }
        }
    }

    fn interrupt_deputy(&mut self) {
        self.thread_mut().interruptions += 1;
        let pid = self.thread().home_tid().0;
        self.control().send(&FromHost::Interrupt { pid });
    }

    /// Postpones a syscall if the deputy may still be interrupted.
    pub(crate) fn hold_during_interruption(&mut self, call: &Syscall) -> Option<Action> {
        let thread = self.thread_mut();
        (thread.interruptions > 0).then(|| {
            log::debug!("holding syscall {} of {}", call.nr, thread.home_tid());
            thread.held = Some(*call);
            Action::Pending
        })
    }
}
