//! Calls that the deputy has not made to their end.

use std::io;

use crate::guest::descriptors::Medium;
use crate::guest::process::Guest;
use crate::guest::thread::Call;
use crate::migrate::sockets;
use crate::sys::abi::{self, EINTR, ERESTARTNOINTR};
use crate::sys::seccomp::Notification;
use crate::syscall::interrupted::codes::unheard_code;
use crate::syscall::{self, Resume, SHORT_PIECE};
use crate::wire::channel::ABORTED;

impl Guest {
    /// A blocking transfer that was interrupted by a move (no signal was caught) and made a part: the rest is made where the guest
    /// arrives.
    pub fn rest_of_transfer(
        &mut self,
        t: usize,
        call: &Call,
        result: i64,
    ) -> Option<io::Result<()>> {
        if call.signalled || !call.disturbed || result <= 0 {
            return None;
        }
        let (nr, args) = (call.notification.nr as u64, &call.notification.args);
        let wanted = syscall::whole_transfer(nr, args, &self.memory(t))?;
        if result as u64 >= wanted || !self.journey.is_leaving() {
            return None;
        }
        if syscall::copies(nr) && !self.is_file(t, args[0]).unwrap_or(false) {
            return None;
        }
        self.threads[t].resume = Resume::Written {
            nr,
            bytes: result as u64,
        };
        Some(self.complete(t, &call.notification, -ERESTARTNOINTR))
    }

    /// The call did not run to its end: a signal, a move, or both.
    pub fn interrupted(&mut self, t: usize, call: Box<Call>, value: i64) -> io::Result<()> {
        if value != ABORTED {
            let Notification { nr, args, .. } = call.notification;
            self.threads[t].waited = Some((nr as u64, args[0]));
        }
        let (nr, mask) = (
            call.notification.nr as u64,
            self.temporary_mask(t, &call.notification),
        );
        let in_force = mask.unwrap_or(self.threads[t].mask);
        let by_signal = call.signalled && self.deliverable_under(t, in_force);
        if by_signal && call.done > 0 {
            // Part of a divided transfer has been made: that part is the result, as the kernel would have it.
            return self.complete(t, &call.notification, call.done as i64);
        }
        if by_signal && let Some(mask) = mask {
            return self.interrupted_with_mask(t, &call.notification, mask);
        }
        if by_signal {
            if value == ABORTED {
                self.send_shorter(t, &call)?;
            }
            let code = if value == ABORTED {
                unheard_code(nr, &call.notification.args)
            } else {
                self.code_of_wait(t, &call.notification)?
            };
            return self.complete(t, &call.notification, code);
        }
        if self.journey.is_leaving() {
            return self.abandon(t, &call);
        }
        if value == -i64::from(EINTR) && !call.signalled && call.halted {
            // The home kernel itself says EINTR, as it does after a stop for some calls.
            return self.complete(t, &call.notification, value);
        }
        self.issue_again(t, *call)
    }

    /// A signal has come while much data was on its way: on a stream they go in short pieces from now on, which get through between two signals.
    fn send_shorter(&mut self, t: usize, call: &Call) -> io::Result<()> {
        let (nr, fd) = (call.notification.nr as u64, call.notification.args[0]);
        let long = call.forward.input.len() as u64 > SHORT_PIECE && syscall::sends(nr);
        let medium = self.descriptors.learnt(fd as i32).medium;
        if !long || matches!(medium, Some(Medium::File | Medium::Stream)) {
            return Ok(());
        }
        if sockets::is_stream(&mut self.threads[t].deputy, fd)? {
            self.descriptors.learn(fd as i32).medium = Some(Medium::Stream);
        }
        self.take_queued_signals(t)
    }

    /// The signal mask that holds while a thread's call waits, if it brings one.
    pub fn temporary_mask(&self, t: usize, notification: &Notification) -> Option<u64> {
        syscall::temporary_mask(notification.nr as u64, &notification.args, &self.memory(t))
    }

    fn issue_again(&mut self, t: usize, mut call: Call) -> io::Result<()> {
        let nr = call.notification.nr as u64;
        call.left = self.time_left(t, &call)?;
        if let (Some(wait), Some(left), 0) = (syscall::socket_wait(nr), call.left, call.done) {
            return self.await_socket(t, call.notification, wait, left);
        }
        if let Some(left) = call.left {
            syscall::with_time_left(nr, &mut call.forward, left.as_nanos() as u64);
        }
        call.signalled = false;
        call.halted = false;
        self.issue(t, call)
    }

    /// The guest leaves in the middle of a call that has had no effect: it is made again where the guest arrives.
    fn abandon(&mut self, t: usize, call: &Call) -> io::Result<()> {
        let nr = call.notification.nr as u64;
        if call.done > 0 {
            self.threads[t].resume = Resume::Written {
                nr,
                bytes: call.done,
            };
        } else if call.forward.request.nr == abi::SYS_RESTART_SYSCALL {
            // It is still in the home kernel's restart block.
            self.threads[t].resume = Resume::RestartBlock { nr };
        } else if let Some(left) = self.time_left(t, call)? {
            self.threads[t].resume = Resume::until(nr, left);
        }
        let code = self.code_of_wait(t, &call.notification)?;
        self.complete(t, &call.notification, code)
    }
}
