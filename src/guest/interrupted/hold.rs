//! Signals that a waiting call holds back though its thread lets them in: those that `sigsuspend` or `ppoll` blocks while it waits, or that
//! `sigtimedwait` waits for itself. They must not run a handler because the process moves in the middle of the call, so its deputy
//! blocks them as long as the call is to wait, also while it is interrupted.

use std::io;

use crate::guest::process::Guest;
use crate::guest::thread::Holds;
use crate::migrate::tracee;
use crate::sys::regs::Interrupted;
use crate::sys::seccomp::Notification;
use crate::syscall;

impl Guest {
    /// A thread makes a call.
    pub fn hold_back(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let held = self.held_back(t, notification.nr as u64, &notification.args);
        let thread = &mut self.threads[t];
        if held == 0 && thread.holds == Holds::Nothing {
            return Ok(());
        }
        thread.holds = match held {
            0 => Holds::Nothing,
            _ => Holds::Call,
        };
        let mask = thread.mask | held;
        self.set_home_mask(t, mask)?;
        self.take_queued_signals(t)
    }

    /// Which signals a call holds back that its thread's own mask lets in.
    pub fn held_back(&self, t: usize, nr: u64, args: &[u64; 6]) -> u64 {
        syscall::held_back(nr, args, &self.memory(t)) & !self.threads[t].mask
    }

    /// A call has come to its end.
    pub fn let_in(&mut self, t: usize) -> io::Result<()> {
        // A guest that leaves may make it again.
        if self.journey.is_leaving() || self.threads[t].holds == Holds::Nothing {
            return Ok(());
        }
        self.threads[t].holds = Holds::Nothing;
        self.sync_mask(t)?;
        self.take_queued_signals(t)
    }

    /// Whether a stopped thread that goes on makes a call (again) that holds signals back: all of them wait at home then, until it does.
    pub fn holds_all_back(&mut self, t: usize) -> io::Result<bool> {
        let thread = &self.threads[t];
        let regs = tracee::regs(thread.tid)?;
        let call = match regs.interrupted() {
            Interrupted::Repeat { nr } => Some(nr),
            _ => thread.repeats.and_then(|call| call.next(&regs)),
        };
        let holds = call.is_some_and(|nr| self.held_back(t, nr, &regs.args()) != 0);
        if holds {
            self.threads[t].holds = Holds::Repeated;
            self.set_home_mask(t, !0)?;
        }
        Ok(holds)
    }
}
