//! Calls that the guest makes again: what a handler that runs before the repetition makes of them.
//!
//! A call that was interrupted shows one of the kernel's codes (`-ERESTARTSYS`…), and the kernel that starts a handler decides by it
//! between `EINTR` and repetition. Three ways lead there: the host answers a call so; a signal or a stop interrupts a call
//! before the host has heard of it; or the guest has moved in the middle of a call and stands in front of it.

use std::io;
use std::time::Duration;

use crate::guest::filter::is_local;
use crate::guest::process::Guest;
use crate::guest::sleep::join;
use crate::guest::thread::{Call, Thread};
use crate::image::{self};
use crate::migrate::{ipc, sockets, tracee};
use crate::sys::abi::{self, ERESTARTNOHAND, ERESTARTNOINTR, ERESTARTSYS};
use crate::sys::mem;
use crate::sys::regs::{Interrupted, NO_CALL, Regs, SYSCALL_LEN};
use crate::sys::seccomp::Notification;
use crate::syscall::interrupted::codes::{result_of_repeated, unheard_code, waiting_code};
use crate::syscall::interrupted::timeouts::remainder_pointer;
use crate::syscall::{self, Resume};
use crate::wire::channel::{INLINE_IN, Request};

impl Guest {
    /// How the kernel marks a call that was interrupted while it waited: on a socket with a time-out of its own, every handler makes it
    /// fail (signal(7)).
    pub fn code_of_wait(&mut self, t: usize, notification: &Notification) -> io::Result<i64> {
        let nr = notification.nr as u64;
        let code = waiting_code(nr);
        // A connect, too, fails after every handler then.
        let option = match nr {
            abi::SYS_CONNECT => Some(abi::SO_SNDTIMEO),
            _ => syscall::socket_wait(nr).map(|wait| wait.option),
        };
        match option {
            Some(option)
                if self
                    .socket_time_out(t, notification.args[0], option)?
                    .is_some() =>
            {
                Ok(-ERESTARTNOHAND)
            }
            _ => Ok(code),
        }
    }

    /// What is left of the time of a call that was interrupted, if it ends by itself.
    pub fn time_left(&mut self, t: usize, call: &Call) -> io::Result<Option<Duration>> {
        let nr = call.notification.nr as u64;
        let whole = match (call.left, syscall::socket_wait(nr)) {
            (None, Some(wait)) => {
                self.socket_time_out(t, call.notification.args[0], wait.option)?
            }
            (left, _) => left,
        };
        Ok(whole.map(|whole| whole.saturating_sub(call.issued.elapsed())))
    }

    fn socket_time_out(&mut self, t: usize, fd: u64, option: u64) -> io::Result<Option<Duration>> {
        let time = sockets::option(&mut self.threads[t].deputy, fd, option)?;
        self.take_queued_signals(t)?;
        Ok(time)
    }
}

impl Thread {
    /// It makes a call: whatever it was to continue, it does so now or no more.
    pub fn call_begins(&mut self, nr: u64) {
        self.repeats = None;
        self.timed = None;
        self.waited = self.waited.filter(|(waited, _)| *waited == nr);
        if self.resume.nr() != Some(nr) {
            self.resume = Resume::Nothing;
        }
    }

    /// The result of a call: what it had waited for before may have been removed while it did not.
    pub fn result_of_wait(&mut self, nr: u64, id: u64, result: i64) -> io::Result<i64> {
        let again = self.waited.take() == Some((nr, id));
        let removed = result_of_repeated(nr, result);
        let is_removed = again && removed != result && ipc::is_removed(&mut self.deputy, nr, id)?;
        Ok(if is_removed { removed } else { result })
    }

    /// It has arrived in the middle of a call; that is over if what it waited for was removed meanwhile.
    pub fn finds_removed(&mut self) -> io::Result<()> {
        let mut regs = tracee::regs(self.tid)?;
        let Some(nr) = self.repeats.and_then(|call| call.next(&regs)) else {
            return Ok(());
        };
        if ipc::is_removed(&mut self.deputy, nr, regs.rdi)? {
            (regs.rax, regs.rip) = (-i64::from(abi::EIDRM) as u64, regs.rip + SYSCALL_LEN);
            (self.repeats, self.resume) = (None, Resume::Nothing);
            tracee::set_regs(self.tid, &regs)?;
        }
        Ok(())
    }

    /// Stopped to take a signal, it is about to run a handler.
    pub fn handler_begins(&mut self) -> io::Result<()> {
        self.waited = None;
        let resume = std::mem::take(&mut self.resume);
        let repeats = self.repeats.take();
        let told = std::mem::take(&mut self.told_to_restart);
        let mut regs = tracee::regs(self.tid)?;
        if let Some(call) = repeats.filter(|call| call.is_next(&regs)) {
            regs.rip += SYSCALL_LEN;
            regs.orig_rax = call.nr;
            regs.rax = call.code as u64;
        } else if let Interrupted::Repeat { nr } = regs.interrupted() {
            if regs.rax as i64 == -ERESTARTSYS && !told && !is_local(nr, &regs.args()) {
                regs.rax = unheard_code(nr, &regs.args()) as u64;
            }
        } else {
            return Ok(());
        }
        if regs.rax as i64 == -ERESTARTSYS && self.finds_child(regs.orig_rax, &regs.args())? {
            regs.rax = -ERESTARTNOINTR as u64;
        }
        let remainder = remainder_pointer(regs.orig_rax, &regs.args());
        if let (Some(left), Some(addr)) = (resume.left(), remainder) {
            // Where nothing can be written the program finds nothing.
            let _ = mem::write_all(self.tid, addr, &join(left));
        }
        if let Resume::Written { bytes, .. } = resume {
            // Natively that part is the call's result.
            (regs.rax, regs.orig_rax) = (bytes, NO_CALL);
        }
        tracee::set_regs(self.tid, &regs)
    }

    /// Whether a call is a wait for children that would end now: it may have been interrupted, as by a move, before there was any.
    fn finds_child(&mut self, nr: u64, args: &[u64; 6]) -> io::Result<bool> {
        const PID: std::ops::Range<usize> = 16..20;
        let Some([kind, whom, options]) = syscall::look_for_child(nr, args) else {
            return Ok(false);
        };
        let place = self.deputy.base + INLINE_IN;
        let request = Request {
            nr: abi::SYS_WAITID,
            args: [kind, whom, place, options, 0, 0],
            out_ptr: place,
            out_fixed: PID.end as u64,
            ..Request::default()
        };
        let (value, found) = self.deputy.rpc(&request, &[])?;
        let none = value == 0 && found.get(PID).is_none_or(|pid| pid == [0; 4]);
        Ok(!none)
    }

    /// For the image: the call that it will repeat when it goes on, and its code.
    pub fn interrupted_call(&mut self, captured: &image::Thread) -> io::Result<Option<(u64, i64)>> {
        let Some((nr, code)) = self.call_to_repeat(captured) else {
            return Ok(None);
        };
        let id = Regs::from_array(captured.registers()?).rdi;
        // The destination would report `EIDRM` for an identifier that was never valid.
        let is_invalid =
            self.waited != Some((nr, id)) && ipc::is_removed(&mut self.deputy, nr, id)?;
        Ok((!is_invalid).then_some((nr, code)))
    }

    fn call_to_repeat(&self, captured: &image::Thread) -> Option<(u64, i64)> {
        let regs = Regs::from_array(captured.registers().ok()?);
        let unheard = |nr: u64| !self.told_to_restart && !is_local(nr, &regs.args());
        match captured.interrupted {
            Some((nr, code)) if code == -ERESTARTSYS && unheard(nr) => {
                Some((nr, unheard_code(nr, &regs.args())))
            }
            Some(call) => Some(call),
            None => {
                let call = self.repeats.filter(|call| call.is_next(&regs))?;
                Some((call.nr, call.code))
            }
        }
    }
}
