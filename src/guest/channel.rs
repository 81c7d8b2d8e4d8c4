//! What the deputy says: answers and signals.

use std::io;
use std::time::Instant;

use crate::guest::calls::{Carried, executes};
use crate::guest::fd_reserve;
use crate::guest::informed::Informed;
use crate::guest::journey::Order;
use crate::guest::process::{Ending, Guest};
use crate::guest::step::sends_signals;
use crate::guest::thread::Holds;
use crate::guest::thread::{Awaits, Call, Phase, Thread};
use crate::migrate::deputy::StubFrame;
use crate::sys::abi::{EINTR, ENOENT, ERESTARTSYS};
use crate::sys::errno::is_cut;
use crate::sys::regs::is_to_repeat;
use crate::sys::seccomp::{Notification, Response};
use crate::syscall::{self, After, Change, Portion};
use crate::wire::channel::{ABORTABLE, ABORTED, HEARD_SHIFT, INTERRUPTED, PROGRAM};

impl Guest {
    pub fn channel_readable(&mut self, t: usize) -> io::Result<()> {
        match self.threads[t].deputy.read_frame() {
            Ok(StubFrame::Signal(info)) => {
                self.disturb();
                if let Some(call) = self.threads[t].call_mut() {
                    call.signalled = true;
                }
                self.signal_from_home(t, info)
            }
            Ok(StubFrame::Reply { .. }) if self.threads[t].deputy.was_unheeded() => Ok(()),
            Ok(StubFrame::Reply { value, out }) => {
                self.weight.bytes += out.len() as u64;
                self.answered(t, value, &out)?;
                if let Some(out) = self.readahead.keep(out)
                    && let Some(thread) = self.threads.get_mut(t)
                {
                    thread.deputy.reuse(out);
                }
                Ok(())
            }
            Err(error) if is_cut(&error) && matches!(self.threads[t].phase(), Phase::Ending(_)) => {
                self.thread_ended(t)
            }
            Err(error) if is_cut(&error) => {
                self.ending = Some(Ending::HomeGone);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Something has happened of which the program may learn: what home has told before that holds no longer.
    pub fn disturb(&mut self) {
        self.readahead.disturb();
        self.names.disturb();
        if let Some(opened) = &mut self.opened {
            opened.disturb();
        }
    }

    /// Handles signals that arrived while an internal request waited for its answer.
    pub fn take_queued_signals(&mut self, t: usize) -> io::Result<()> {
        while let Some(info) = self.threads[t].deputy.signals.pop_front() {
            self.signal_from_home(t, info)?;
        }
        Ok(())
    }

    /// Those of all threads.
    pub fn take_all_queued_signals(&mut self) -> io::Result<()> {
        let queued = |thread: &Thread| !thread.deputy.signals.is_empty();
        while self.ending.is_none()
            && let Some(t) = self.threads.iter().position(queued)
        {
            self.take_queued_signals(t)?;
        }
        Ok(())
    }

    fn answered(&mut self, t: usize, value: i64, out: &[u8]) -> io::Result<()> {
        let Phase::InCall(call) = self.threads[t].enter(Phase::Running) else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "unexpected syscall reply",
            ));
        };
        // A handler may make other calls before it is executed.
        let is_awaited = self.threads[t].awaited == Some(Awaits::Warden);
        if value > 0 && is_awaited && executes(&call.notification) {
            return self.is_succeeded(&call, value as u64);
        }
        if matches!(value, ABORTED | INTERRUPTED) || value == -i64::from(EINTR) {
            return self.interrupted(t, call, value);
        }
        let memory = self.memory(t);
        let given = call.forward.unpack.finish(&memory, value, out);
        let value = self.has_read(t, &call, value, given);
        let (nr, args) = (call.notification.nr as u64, call.notification.args);
        let home = self.home_for(t, &call.notification);
        match syscall::after(&call.forward, nr, args, &memory, &home, value) {
            After::Done(result) => self.complete_call(t, &call, result),
            After::More(plan) => {
                let moved = matches!(call.forward.step, Portion::Piece { .. });
                let done = call.done + if moved { value.max(0) as u64 } else { 0 };
                let steady = call.steady || moved && self.is_file(t, args[0])?;
                let left = call.left;
                let left = left.map(|left| left.saturating_sub(call.issued.elapsed()));
                let Call {
                    notification,
                    signalled,
                    disturbed,
                    ..
                } = *call;
                self.follow(
                    t,
                    notification,
                    *plan,
                    Carried {
                        done,
                        left,
                        signalled,
                        disturbed,
                        steady,
                    },
                )
            }
        }
    }

    /// The value of a whole call: a transfer that a signal or a stop cut short goes on if the program is not to notice.
    fn complete_call(&mut self, t: usize, call: &Call, result: i64) -> io::Result<()> {
        if let Some(rest) = self.rest_of_transfer(t, call, result) {
            return rest;
        }
        let Notification { nr, args, .. } = call.notification;
        let result = self.threads[t].result_of_wait(nr as u64, args[0], result)?;
        self.doubt_descriptors(&call.notification);
        self.has_not_started(t)?;
        if self.post.is_parked {
            self.mail_stays(t)?;
        }
        if result >= 0 {
            let change = Change::of(nr as u64, &args, result);
            let change = change.filter(|change| self.is_real(&call.notification, change));
            let was_private = self.descriptors.is_private(args[0] as i32);
            self.has_shown(t, &call.notification, result, change.as_ref());
            if let Some(change) = &change
                && self.mail_follows(change)?
            {
                return self.complete_and_go_home(t, call, result);
            }
            self.add_cpu_time(t, call, result)?;
            self.has_opened_or_looked(t, call, result);

            if let Some(Change::Opened(fd)) = change {
                self.has_opened_on_the_way(t, fd)?;
                self.may_have_reopened(t, call, fd)?;
            }
            if self.has_opened(t, call, result)? {
                return self.complete_and_go_home(t, call, result);
            }
            if let Some(change) = &change
                && self.private_follows(t, call, result, (change, was_private))?
            {
                return Ok(());
            }
            if self.follow_home(t, call, result)? {
                return Ok(());
            }
        } else if result == -i64::from(ENOENT) {
            self.has_not_found(t, call);
        }
        if self.journey.is_leaving() || sends_signals(call) {
            self.begin_step(t);
        }
        self.complete_checking_fds(t, &call.notification, result)
    }

    /// Completes a syscall of thread `t`, and sends the guest home if few descriptors are left.
    pub fn complete_checking_fds(
        &mut self,
        t: usize,
        call: &Notification,
        result: i64,
    ) -> io::Result<()> {
        if result >= 0
            && !self.journey.is_leaving()
            && let Some(fd) = fd_reserve::created(call, result, &self.memory(t))
        {
            let threads = self.threads.len();
            let is_low = self
                .fd_reserve
                .is_low(&mut self.threads[t].deputy, fd, threads)?;
            self.take_queued_signals(t)?;
            if is_low && !self.journey.is_leaving() {
                self.comes_back("is running out of file descriptors");
                self.journey.stops(Order {
                    must: false,
                    ..Order::HOME
                });
                self.complete(t, call, result)?;
                return self.stop_all(Some(t));
            }
        }
        self.complete(t, call, result)
    }

    /// Sends a program's call to the deputy. Signals that have come first, with the answer to a request of the host's own, come before it: the
    /// deputy, which has had them, would not be interrupted by them. Nothing interrupts a transfer with a file.
    pub fn issue(&mut self, t: usize, mut call: Call) -> io::Result<()> {
        call.issued = Instant::now();
        self.heard.home_works(call.issued);
        if !call.steady && !self.threads[t].deputy.signals.is_empty() {
            call.signalled = true;
            self.take_queued_signals(t)?;
            return self.interrupted(t, Box::new(call), ABORTED);
        }
        let abortable = if call.steady { 0 } else { ABORTABLE };
        let flags = &mut call.forward.request.flags;
        *flags &= !(u64::from(u16::MAX) << HEARD_SHIFT);
        // What leaves nothing at home does not end the way back.
        let program = if self.has_way_back() { 0 } else { PROGRAM };
        *flags |= program | abortable | self.threads[t].deputy.heard();
        self.threads[t].lent |= call.forward.is_lent();
        self.weight.bytes += call.forward.input.len() as u64;
        match self.threads[t]
            .deputy
            .send(&call.forward.request, &call.forward.input)
        {
            Err(error) if is_cut(&error) => self.ending = Some(Ending::HomeGone),
            other => other?,
        }
        self.threads[t].enter(Phase::InCall(Box::new(call)));
        Ok(())
    }

    /// Gives the guest the result of its call. A guest that is to leave, or to stop, does so on its way out of the kernel.
    pub fn complete(
        &mut self,
        t: usize,
        notification: &Notification,
        result: i64,
    ) -> io::Result<()> {
        self.let_in(t)?;
        if is_to_repeat(result) {
            self.have_repeated(t)?;
        }
        self.threads[t].told_to_restart = result == -ERESTARTSYS;
        let response = match result {
            -4095..0 => Response::Error((-result) as i32),
            value => Response::Value(value),
        };
        self.respond(t, notification, response)
    }

    /// Something must interrupt a call that is to be made again: the program would see the code itself. Signals that have waited, as for the end of
    /// a step, come now.
    fn have_repeated(&mut self, t: usize) -> io::Result<()> {
        if self.threads[t].holds == Holds::Nothing {
            self.send_pending(t)?;
        }
        if self.journey.is_leaving() || !self.has_deliverable(t) {
            self.interrupt(t)?;
        }
        Ok(())
    }

    /// The guest's own kernel executes the call.
    pub fn let_through(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        self.threads[t].told_to_restart = false;
        self.respond(t, notification, Response::Continue)
    }

    fn respond(
        &mut self,
        t: usize,
        notification: &Notification,
        response: Response,
    ) -> io::Result<()> {
        if self.is_halted() || self.journey.is_leaving() && self.threads[t].step.is_none() {
            self.interrupt(t)?;
        }
        self.threads[t].enter(Phase::Running);
        self.informed = Informed::at(Instant::now());
        self.machine.runs(&self.inbox)?;
        // False: the guest is gone, which its wait status tells.
        let listener = &self.machine.listener;
        listener.send(notification.id, response).map(drop)
    }
}
