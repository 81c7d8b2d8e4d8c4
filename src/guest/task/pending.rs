//! Pending signals and signal masks of a thread and its deputy.

use std::io;

use crate::guest::control::MigrationRequest;
use crate::guest::host::{Syscall, ignore_esrch};
use crate::guest::task::reply::Action;
use crate::guest::task::thread::{Phase, Thread};
use crate::guest::task::{Current, Task, overruns};
use crate::migrate::deputy::SigInfo;
use crate::migrate::tracee;
use crate::sys::abi::{self, DefaultAction, EINTR, SIG_DFL, SIG_IGN};
use crate::sys::mem::{self, word32};
use crate::sys::process::tgkill;
use crate::sys::seccomp::Response;
use crate::sys::status::Status;
use crate::syscall::{self, traces};

/// The offset of the saved mask in `rt_sigframe`, after the return address, `uc_flags`, `uc_link`,
/// `uc_stack` and `uc_mcontext`.
pub const FRAME_MASK: u64 = 8 + 8 + 8 + 24 + 256;
const FIRST_REALTIME: i32 = 32;

/// What a deputy blocks in addition to its thread's mask.
///
/// Signals that `sigsuspend` or `ppoll` masks, or that `sigtimedwait` awaits, must not run a
/// handler merely because a migration interrupts that syscall.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExtraMask {
    #[default]
    Nothing,
    /// Those of the current syscall.
    Call,
    /// Everything, until the thread repeats such a syscall. Pending signals are not raised either.
    Repeated,
}

/// `si_signo` of a `siginfo_t`.
pub fn signal_number(info: &[u8]) -> i32 {
    word32(info, 0) as i32
}

impl Thread {
    pub fn mask(&self) -> u64 {
        self.mask
    }

    /// Records the mask that the guest's kernel has, or is about to set.
    pub fn record_mask(&mut self, mask: u64) {
        self.mask = mask;
    }

    pub fn has_extra_mask(&self) -> bool {
        self.extra_mask != ExtraMask::Nothing
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether any signal is pending or waits to be collected from the deputy.
    pub fn has_signals(&self) -> bool {
        self.has_pending() || !self.deputy().signals.is_empty()
    }

    pub fn pending_signals(&self) -> impl Iterator<Item = i32> {
        self.pending.iter().map(|info| signal_number(&info[..]))
    }

    pub fn add_pending(&mut self, info: Box<SigInfo>) {
        self.pending.push_back(info);
    }

    pub fn take_pending(&mut self, signo: i32) -> Option<Box<SigInfo>> {
        let index = self.pending_signals().position(|other| other == signo)?;
        self.pending.remove(index)
    }

    /// Sets the deputy's mask, whatever it was.
    pub fn reset_deputy_mask(&mut self, mask: u64) -> io::Result<()> {
        self.deputy_mut().set_mask(mask)?;
        self.deputy_mask = mask;
        Ok(())
    }

    /// Leaves further signals at home, and makes those already received part of the image.
    pub fn freeze_signals(&mut self) -> io::Result<()> {
        self.reset_deputy_mask(!0)?;
        let received = std::mem::take(&mut self.deputy_mut().signals);
        self.pending.extend(received);
        Ok(())
    }
}

impl Task {
    /// Handler, flags, restorer and mask.
    pub fn sigaction(&self, signo: i32) -> [u64; 4] {
        self.program()
            .actions
            .get((signo - 1) as usize)
            .copied()
            .unwrap_or_default()
    }

    pub fn collect_all_signals(&mut self) -> io::Result<()> {
        while !self.has_ended()
            && let Some(index) = self.find_thread(|thread| !thread.deputy().signals.is_empty())
        {
            self.current(index).collect_signals()?;
        }
        Ok(())
    }
}

impl Current<'_> {
    /// Handles signals that arrived while the host waited for a reply from the deputy.
    pub fn collect_signals(&mut self) -> io::Result<()> {
        while let Some(info) = self.deputy().signals.pop_front() {
            self.receive_signal(info)?;
        }
        Ok(())
    }

    /// Handles a signal that the home kernel has delivered to the deputy.
    pub fn receive_signal(&mut self, info: Box<SigInfo>) -> io::Result<()> {
        self.invalidate_caches();
        let tid = self.tid();
        if let Some(held) = &mut self.held_signals {
            held.push((tid, info));
            return Ok(());
        }
        if let Some(rollback) = &mut self.image.journey.way_back {
            rollback.signals += 1;
        }
        let signo = signal_number(&info[..]);
        match self.sigaction(signo)[0] {
            SIG_IGN => return Ok(()),
            SIG_DFL => return self.default_action(info),
            _ => {}
        }
        let ends_wait = match self.thread().phase() {
            Phase::Blocked(..) => true,
            Phase::Forwarded(sent) => traces::waits(sent.call.nr),
            _ => false,
        };
        self.was_woken |= ends_wait;
        let thread = self.thread_mut();
        if overruns::merge(&mut thread.pending, &info)
            || signo < FIRST_REALTIME && thread.pending_signals().any(|other| other == signo)
        {
            return Ok(());
        }
        thread.add_pending(info);
        if thread.extra_mask == ExtraMask::Repeated || thread.postpones(signo) {
            return Ok(());
        }
        self.raise(signo)?;
        self.wake_for_signal()
    }

    pub fn default_action(&mut self, info: Box<SigInfo>) -> io::Result<()> {
        match abi::default_action(signal_number(&info[..])) {
            // The handler was reset after the deputy had caught the signal.
            DefaultAction::Stop if self.thread().forwarded().is_none() => {
                let args = [self.home_pid().arg(), abi::SIGSTOP as u64];
                self.try_home(abi::SYS_KILL, args).map(drop)
            }
            DefaultAction::Stop | DefaultAction::Ignore | DefaultAction::Continue => Ok(()),
            // The process dies at home, where its core dump belongs. It must not run during a
            // pre-copy.
            DefaultAction::Terminate | DefaultAction::Core => {
                self.thread_mut().add_pending(info);
                match self.is_leaving() {
                    true => Ok(()),
                    false => self.stop_for(MigrationRequest::HOME),
                }
            }
        }
    }

    /// Sends a signal to the guest thread. Its `siginfo_t` is set at the delivery stop.
    pub(super) fn raise(&self, signo: i32) -> io::Result<()> {
        ignore_esrch(tgkill(self.pid.0, self.tid().0, signo))
    }

    /// Duplicates are harmless: a delivery without a pending entry is suppressed.
    pub(super) fn raise_pending(&self) -> io::Result<()> {
        self.thread()
            .pending_signals()
            .try_for_each(|signo| self.raise(signo))
    }

    /// Whether a handler will run as soon as the thread does.
    pub fn has_deliverable(&self) -> bool {
        self.has_deliverable_under(self.thread().mask)
    }

    pub fn has_deliverable_under(&self, mask: u64) -> bool {
        self.thread().pending_signals().any(|signo| {
            mask & abi::bit(signo) == 0 && !matches!(self.sigaction(signo)[0], SIG_DFL | SIG_IGN)
        })
    }

    /// Lets pending signals precede a syscall. Blocked ones return to the deputy, where it may look
    /// for them.
    pub fn deliver_before(&mut self, call: &Syscall) -> io::Result<Option<Action>> {
        if self.has_deliverable() {
            self.thread_mut().starvation.on_preempted();
        }
        while self.thread().has_pending() {
            if !self.is_leaving() {
                if self.has_deliverable_under(!self.masked_by(call.nr, &call.args)) {
                    // The signal would not have interrupted the syscall.
                    return Ok(Some(Action::RESTART));
                }
                if let Some(mask) = self.temporary_mask(call)
                    && self.has_deliverable_under(mask)
                {
                    return Ok(Some(Action::Interrupt(mask)));
                }
            }
            if self.is_leaving() || self.has_deliverable() {
                return Ok(Some(Action::Reply(self.thread().code_before(call))));
            }
            if !self.thread().has_extra_mask() {
                self.sync_mask()?;
            }
            let (pid, tid) = (self.home_pid(), self.thread().home_tid());
            for info in std::mem::take(&mut self.thread_mut().pending) {
                self.deputy().queue_signal(pid.0, tid.0, &info[..])?;
            }
            self.collect_signals()?;
        }
        Ok(None)
    }

    /// The mask that a syscall such as `ppoll` sets while it waits.
    pub fn temporary_mask(&self, call: &Syscall) -> Option<u64> {
        syscall::temporary_mask(call.nr, &call.args, &self.memory())
    }

    /// Runs a handler under a syscall's temporary mask, which the guest's kernel does not know. The
    /// host sets it, steps into the handler, and puts the original mask in the signal frame.
    pub fn interrupt_with_mask(&mut self, call: &Syscall, temporary: u64) -> io::Result<()> {
        let (tid, original) = (self.tid().0, self.thread().mask);
        // A recovery that repeated this wait would find the signals that it holds back pending too.
        self.was_woken |= self.masked_by(call.nr, &call.args) != 0;
        if !self.stop_with(call, Response::Error(EINTR))? {
            return Ok(());
        }
        ignore_esrch(tracee::set_sigmask(tid, temporary))?;
        self.thread_mut().mask = temporary;
        self.thread_mut().suppressed.clear();
        self.raise_pending()?;
        loop {
            ignore_esrch(tracee::cont(tid, 0))?;
            let status = tracee::wait(tid)?;
            if status.is_end() {
                self.on_death(status);
                return Ok(());
            }
            if let Status::SignalStop(signo) = status
                && let Some(info) = self.thread_mut().take_pending(signo)
            {
                ignore_esrch(tracee::set_siginfo(tid, &info))?;
                self.record_overrun(&info);
                return self.step_into_handler(signo, original);
            }
        }
    }

    fn step_into_handler(&mut self, signo: i32, original_mask: u64) -> io::Result<()> {
        let tid = self.tid().0;
        self.record_handler(signo);
        ignore_esrch(tracee::step(tid, signo))?;
        let status = tracee::wait(tid)?;
        if status.is_end() {
            self.on_death(status);
            return Ok(());
        }
        mem::write_all(
            tid,
            tracee::regs(tid)?.rsp + FRAME_MASK,
            &original_mask.to_le_bytes(),
        )?;
        if self.is_leaving() {
            return Ok(());
        }
        // Signals that were blocked before the syscall may interrupt the handler.
        let thread = self.thread_mut();
        thread.extra_mask = ExtraMask::Nothing;
        if thread.deputy_mask & !thread.mask != 0 {
            self.sync_mask()?;
        }
        self.cont(0)
    }

    /// Tracks what the kernel changes when it starts a handler.
    pub fn record_handler(&mut self, signo: i32) {
        let [_, flags, _, mask] = self.sigaction(signo);
        self.thread_mut().mask |= mask;
        if flags & abi::SA_NODEFER == 0 {
            self.thread_mut().mask |= abi::bit(signo);
        }
        if flags & abi::SA_RESETHAND != 0 {
            self.image.program.actions[(signo - 1) as usize][0] = SIG_DFL;
        }
    }

    /// Gives the deputy its thread's mask.
    pub fn sync_mask(&mut self) -> io::Result<()> {
        self.set_deputy_mask(self.thread().mask)
    }

    pub fn set_deputy_mask(&mut self, mask: u64) -> io::Result<()> {
        match (self.thread().deputy_mask ^ mask) & abi::BLOCKABLE {
            0 => Ok(()),
            _ => self.thread_mut().reset_deputy_mask(mask),
        }
    }

    /// The signals that a syscall masks or awaits, and that the thread does not block.
    pub(super) fn masked_by(&self, nr: u64, args: &[u64; 6]) -> u64 {
        syscall::held_back(nr, args, &self.memory()) & !self.thread().mask
    }

    pub fn set_extra_mask(&mut self, call: &Syscall) -> io::Result<()> {
        let extra = self.masked_by(call.nr, &call.args);
        if extra == 0 && !self.thread().has_extra_mask() {
            return Ok(());
        }
        self.thread_mut().extra_mask = if extra == 0 {
            ExtraMask::Nothing
        } else {
            ExtraMask::Call
        };
        self.set_deputy_mask(self.thread().mask | extra)?;
        self.collect_signals()
    }

    /// Restores the deputy's mask after a syscall, unless that may be repeated after a migration.
    pub fn clear_extra_mask(&mut self) -> io::Result<()> {
        if self.is_leaving() || !self.thread().has_extra_mask() {
            return Ok(());
        }
        self.thread_mut().extra_mask = ExtraMask::Nothing;
        self.sync_mask()?;
        self.collect_signals()
    }
}
