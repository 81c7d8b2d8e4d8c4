//! Restarts interrupted syscalls, by the rules of [`crate::syscall::interrupted`].
//!
//! When it starts a handler, the kernel chooses between `EINTR` and a restart from the code in
//! `rax`. The host corrects that code if the syscall was interrupted before it was intercepted, or
//! by a migration. It also remembers the code while the thread is rewound to repeat the syscall,
//! because the program must see a signal at that moment as an interruption.

use std::io;
use std::time::Instant;

use crate::guest::host::{Syscall, ignore_esrch};
use crate::guest::task::Current;
use crate::guest::task::current::padded;
use crate::guest::task::pending::ExtraMask;
use crate::guest::task::reply::timespec;
use crate::guest::task::thread::Thread;
use crate::image;
use crate::image::format::calls::Calls;
use crate::image::format::gadget::TIMES;
use crate::migrate::deputy::ipc::is_removed;
use crate::migrate::tracee;
use crate::sys::abi::{self, ERESTARTNOHAND, ERESTARTNOINTR, ERESTARTSYS, SYS_FUTEX};
use crate::sys::mem;
use crate::sys::regs::{Interrupted, NO_CALL, Regs, SYSCALL_LEN};
use crate::syscall::futex::{self, Operation};
use crate::syscall::interrupted::codes::{result_of_repeated, unheard_code};
use crate::syscall::interrupted::resume::code_of;
use crate::syscall::interrupted::timeouts::remainder_pointer;
use crate::syscall::{self, Resume};
use crate::wire::channel::STUB_SIZE;

/// Each thread has a slot for a futex `timespec` and the pointer that it replaces.
const SLOT_LEN: u64 = 24;
const _: () = assert!(image::MAX_THREADS as u64 * SLOT_LEN <= STUB_SIZE - TIMES);

/// A syscall that a migration interrupted, and where the thread will repeat it.
#[derive(Clone, Copy, Debug)]
pub struct Repeated {
    pub nr: u64,
    pub code: i64,
    pub rip: u64,
    pub rsp: u64,
}

impl Repeated {
    /// The interrupted syscall of a thread that has just arrived.
    pub fn of(thread: &image::Thread) -> Option<Repeated> {
        Restart::new(thread).repeated
    }

    /// Whether a thread with these registers is about to repeat it.
    pub fn is_next(&self, regs: &Regs) -> bool {
        (regs.orig_rax, regs.rax, regs.rip, regs.rsp) == (NO_CALL, self.nr, self.rip, self.rsp)
    }

    /// Its number, if [`Repeated::is_next`].
    pub fn next(&self, regs: &Regs) -> Option<u64> {
        self.is_next(regs).then_some(self.nr)
    }
}

#[derive(Default)]
pub struct Restart {
    /// Valid until the thread makes a syscall or runs a handler.
    repeated: Option<Repeated>,
    /// Its arguments. The host does not see a local syscall, which thus leaves `repeated` set.
    args: [u64; 6],
    /// The same once the host has received it again, with its new ID. Valid until the next syscall.
    received: Option<(u64, Repeated)>,
    /// The number and first argument of a syscall that had started to wait.
    waited: Option<(u64, u64)>,
    /// The end of a futex wait with a relative timeout, if that was the last syscall.
    futex_deadline: Option<Instant>,
    /// `ERESTARTSYS` comes from the syscall itself, not from an interrupted seccomp notification.
    was_blocked: bool,
}

impl Restart {
    pub(super) fn new(image: &image::Thread) -> Restart {
        let (Some((nr, code)), Ok(regs)) = (image.interrupted, image.registers()) else {
            return Restart::default();
        };
        let Regs { rip, rsp, rdi, .. } = Regs::from_array(regs);
        Restart {
            repeated: Some(Repeated { nr, code, rip, rsp }),
            args: Regs::from_array(regs).args(),
            waited: Some((nr, rdi)),
            ..Restart::default()
        }
    }

    /// The syscall that a thread with these registers is about to repeat.
    fn next(&self, regs: &Regs) -> Option<Repeated> {
        self.repeated.filter(|call| call.is_next(regs))
    }

    /// Whether the syscall that a thread with these registers is about to make has been waiting before.
    pub(super) fn has_waited(&self, nr: u64, regs: &Regs) -> bool {
        self.waited == Some((nr, regs.rdi))
    }

    /// The number and code of the syscall to which the kernel or mos has rewound a stopped thread.
    pub(super) fn rewound(&self, regs: &Regs) -> Option<(u64, i64)> {
        // The kernel leaves the number in `orig_rax`.
        let call = self.next(&Regs {
            orig_rax: NO_CALL,
            ..*regs
        })?;
        (regs.args() == self.args).then_some((call.nr, call.code))
    }

    /// Like [`Thread::code_before`], for a thread in a seccomp stop that the host may not have seen yet.
    pub(super) fn code_at_entry(&self, regs: &Regs) -> i64 {
        match self.repeated.or(self.received.map(|(_, call)| call)) {
            Some(call) if (call.nr, self.args) == (regs.orig_rax, regs.args()) => {
                without_restart_block(call.code)
            }
            _ => unheard_code(regs.orig_rax, &regs.args()),
        }
    }

    fn record(&mut self, regs: &Regs) {
        if let Interrupted::Repeat { nr } = regs.interrupted() {
            let Regs { rip, rsp, .. } = regs.repeating(nr);
            let code = self.corrected_code(nr, regs.rax as i64, regs);
            (self.repeated, self.args) = (Some(Repeated { nr, code, rip, rsp }), regs.args());
        }
    }

    /// Whether a stop has cancelled the thread's notification before the host received it.
    pub(super) fn is_cancelled(&self, regs: &Regs) -> bool {
        matches!(regs.interrupted(), Interrupted::Repeat { nr } if self.is_unheard(nr, regs.rax as i64, regs))
    }

    fn is_unheard(&self, nr: u64, code: i64, regs: &Regs) -> bool {
        // No other syscall blocks in the guest's kernel.
        let may_wait = futex::operation(nr, &regs.args()) == Some(Operation::Wait)
            && !(nr == SYS_FUTEX && syscall::is_timed_futex(&regs.args()));
        code == -ERESTARTSYS && !self.was_blocked && !may_wait
    }

    fn corrected_code(&self, nr: u64, code: i64, regs: &Regs) -> i64 {
        match self.is_unheard(nr, code, regs) {
            true => match self.rewound(&regs.repeating(nr)) {
                Some((_, earlier)) => without_restart_block(earlier),
                None => unheard_code(nr, &regs.args()),
            },
            false => code,
        }
    }
}

/// The restart block of a sleep that began at home is in home's kernel.
fn without_restart_block(code: i64) -> i64 {
    code_of(code, &Resume::Nothing)
}

impl Thread {
    /// Call at a ptrace stop. Resuming the thread or injecting a syscall erases the code in `rax`.
    pub(crate) fn record_restart(&mut self) -> io::Result<()> {
        ignore_esrch(tracee::regs(self.tid().0).map(|regs| self.restart.record(&regs)))
    }

    /// Notes whether an intercepted syscall repeats an interrupted one.
    pub(crate) fn match_restart(&mut self, call: &Syscall) {
        let restart = &mut self.restart;
        restart.received.take_if(|(id, _)| *id != call.id());
        if let Some(repeated) = restart.repeated.take()
            && (repeated.nr, restart.args) == (call.nr, call.args)
        {
            restart.received = Some((call.id(), repeated));
        }
    }

    /// The restart code of a syscall that is interrupted before it starts. If it repeats one that
    /// had blocked, it counts as blocked.
    pub(crate) fn code_before(&self, call: &Syscall) -> i64 {
        match self.restart.received {
            Some((id, repeated)) if id == call.id() => without_restart_block(repeated.code),
            _ => unheard_code(call.nr, &call.args),
        }
    }

    /// Discards restart state that does not belong to the new syscall.
    pub fn begin_syscall(&mut self, nr: u64) {
        self.restart.repeated = None;
        self.restart.futex_deadline = None;
        self.restart.waited.take_if(|(waited, _)| *waited != nr);
        if self.resume.nr() != Some(nr) {
            self.resume = Resume::Nothing;
        }
    }

    pub fn set_was_blocked(&mut self, was_blocked: bool) {
        self.restart.was_blocked = was_blocked;
    }

    pub fn set_futex_deadline(&mut self, deadline: Option<Instant>) {
        self.restart.futex_deadline = deadline;
    }

    pub fn record_wait(&mut self, call: &Syscall) {
        self.restart.waited = Some((call.nr, call.args[0]));
    }

    /// Reports `EIDRM` if a System V IPC object was removed while the wait for it was interrupted.
    pub fn result_of_wait(&mut self, call: &Syscall, result: i64) -> io::Result<i64> {
        let (nr, id) = (call.nr, call.args[0]);
        let removed = result_of_repeated(nr, result);
        let is_removed = self.restart.waited.take() == Some((nr, id))
            && removed != result
            && is_removed(self.deputy_mut(), nr, id)?;
        Ok(if is_removed { removed } else { result })
    }

    /// Corrects the registers of a thread in a delivery stop whose syscall was interrupted.
    pub fn prepare_handler(&mut self) -> io::Result<()> {
        let (tid, resume) = (self.tid().0, std::mem::take(&mut self.resume));
        let restart = std::mem::take(&mut self.restart);
        self.restart.futex_deadline = restart.futex_deadline;
        let mut regs = tracee::regs(tid)?;
        if let Some((nr, code)) = restart.rewound(&regs) {
            regs.rip += SYSCALL_LEN;
            (regs.orig_rax, regs.rax) = (nr, code as u64);
        } else if let Interrupted::Repeat { nr } = regs.interrupted() {
            regs.rax = restart.corrected_code(nr, regs.rax as i64, &regs) as u64;
        } else {
            return Ok(());
        }
        if regs.rax as i64 == -ERESTARTSYS && self.can_reap(regs.orig_rax, &regs.args())? {
            regs.rax = -ERESTARTNOINTR as u64;
        }
        if let (Some(left), Some(address)) = (
            resume.left(),
            remainder_pointer(regs.orig_rax, &regs.args()),
        ) {
            let _ = mem::write_all(tid, address, &timespec(left));
        }
        if let Resume::Written { bytes, .. } = resume {
            // Natively, a handler makes the transfer return a short count.
            (regs.rax, regs.orig_rax) = (bytes, NO_CALL);
        }
        tracee::set_regs(tid, &regs)
    }

    /// Whether a syscall is a wait for children that would return now.
    fn can_reap(&mut self, nr: u64, args: &[u64; 6]) -> io::Result<bool> {
        const SI_PID: std::ops::Range<usize> = 16..20;
        let Some([kind, id, options]) = syscall::look_for_child(nr, args) else {
            return Ok(false);
        };
        let (result, info) = self.deputy_mut().call_out(
            abi::SYS_WAITID,
            padded([kind, id, 0, options]),
            2,
            SI_PID.end as u64,
        )?;
        Ok(result != 0 || info.get(SI_PID).is_some_and(|pid| pid != [0; 4]))
    }

    /// The syscall to repeat after a migration, and its restart code.
    pub(super) fn capture_interrupted(
        &mut self,
        captured: &image::Thread,
    ) -> io::Result<Option<(u64, i64)>> {
        let regs = Regs::from_array(captured.registers()?);
        let (nr, code) = match (captured.interrupted, self.restart.next(&regs)) {
            (Some((nr, code)), _) => (nr, self.restart.corrected_code(nr, code, &regs)),
            (None, Some(call)) => (call.nr, call.code),
            (None, None) => return Ok(None),
        };
        // The destination would report `EIDRM` for an identifier that was never valid.
        let is_invalid =
            !self.restart.has_waited(nr, &regs) && is_removed(self.deputy_mut(), nr, regs.rdi)?;
        Ok((!is_invalid).then_some((nr, code)))
    }

    /// Restores the program's timeout pointer in `captured`, and returns how the thread continues.
    pub(super) fn capture_futex_wait(
        &self,
        stub: u64,
        captured: &mut image::Thread,
    ) -> io::Result<Resume> {
        let mut regs = Regs::from_array(captured.registers()?);
        if let Resume::RestartBlock { .. } = captured.resume {
            // No other local syscall uses the restart block.
            regs.rax = SYS_FUTEX;
            captured.interrupted = Some((SYS_FUTEX, -ERESTARTNOHAND));
        }
        if (stub + TIMES..stub + STUB_SIZE).contains(&regs.r10) {
            let mut pointer = [0; 8];
            mem::read_exact(self.tid().0, regs.r10 + 16, &mut pointer)?;
            regs.r10 = u64::from_le_bytes(pointer);
        }
        captured.regs = regs.to_array().to_vec();
        let waits = captured.interrupted.is_some_and(|(nr, _)| nr == SYS_FUTEX)
            && syscall::is_timed_futex(&regs.args());
        Ok(match self.restart.futex_deadline.filter(|_| waits) {
            Some(at) => Resume::until(SYS_FUTEX, at.saturating_duration_since(Instant::now())),
            None => self.resume.clone(),
        })
    }
}

impl Current<'_> {
    /// Prepares a migrated thread to repeat its syscall, and restores its pending signals.
    pub fn restore_after_migration(&mut self) -> io::Result<()> {
        self.fail_if_ipc_removed()?;
        self.thread_mut().release_home_rseq()?;
        self.shorten_futex_wait()?;
        if !self.mask_until_repeated()? {
            self.sync_mask()?;
        }
        for info in std::mem::take(&mut self.task.image.program.threads[self.index.0].pending) {
            let info = info.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
            self.receive_signal(Box::new(info))?;
        }
        Ok(())
    }

    pub fn resume_after_failed_migration(&mut self) -> io::Result<()> {
        if !self.mask_until_repeated()? {
            self.sync_mask()?;
            self.collect_signals()?;
            self.raise_pending()?;
        }
        self.resume()
    }

    fn fail_if_ipc_removed(&mut self) -> io::Result<()> {
        let thread = self.thread_mut();
        let mut regs = tracee::regs(thread.tid().0)?;
        if let Some(call) = thread.restart.next(&regs)
            && is_removed(thread.deputy_mut(), call.nr, regs.rdi)?
        {
            (regs.rax, regs.rip) = (-i64::from(abi::EIDRM) as u64, regs.rip + SYSCALL_LEN);
            (thread.restart.repeated, thread.resume) = (None, Resume::Nothing);
            tracee::set_regs(thread.tid().0, &regs)?;
        }
        Ok(())
    }

    /// Points the timeout of a repeated futex wait to the remaining time.
    fn shorten_futex_wait(&mut self) -> io::Result<()> {
        let (tid, resume) = (self.tid().0, &self.thread().resume);
        let Resume::TimeLeft { nr: SYS_FUTEX, .. } = resume else {
            return Ok(());
        };
        let mut regs = tracee::regs(tid)?;
        if let Some(left) = resume.left()
            && syscall::is_timed_futex(&regs.args())
        {
            let slot = self.stub() + TIMES + self.index.0 as u64 * SLOT_LEN;
            mem::write_all(
                tid,
                slot,
                &[&timespec(left)[..], &regs.r10.to_le_bytes()].concat(),
            )?;
            regs.r10 = slot;
            self.thread_mut().restart.args = regs.args();
            tracee::set_regs(tid, &regs)?;
        }
        Ok(())
    }

    /// Applies [`ExtraMask::Repeated`] if the stopped thread needs it, and returns whether it does.
    fn mask_until_repeated(&mut self) -> io::Result<bool> {
        let regs = tracee::regs(self.tid().0)?;
        let nr = match regs.interrupted() {
            Interrupted::Repeat { nr } => Some(nr),
            _ => self.thread().restart.rewound(&regs).map(|(nr, _)| nr),
        };
        let masks = nr.is_some_and(|nr| self.masked_by(nr, &regs.args()) != 0);
        if masks {
            self.thread_mut().extra_mask = ExtraMask::Repeated;
            self.set_deputy_mask(!0)?;
        }
        Ok(masks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migrated_thread_repeats_its_syscall_until_it_enters_the_kernel() {
        let mut regs = Regs::from_array([0; 27]);
        (regs.rax, regs.orig_rax, regs.rip) = (abi::SYS_PPOLL, u64::MAX, 0x1000);
        let restart = Restart::new(&image::Thread {
            regs: regs.to_array().to_vec(),
            interrupted: Some((abi::SYS_PPOLL, -ERESTARTNOHAND)),
            ..image::Thread::default()
        });
        assert_eq!(restart.next(&regs).unwrap().code, -ERESTARTNOHAND);
        regs.orig_rax = abi::SYS_PPOLL;
        assert!(restart.next(&regs).is_none());
    }

    #[test]
    fn the_code_is_known_after_a_rewind() {
        let (nr, code) = (abi::SYS_PPOLL, -ERESTARTNOHAND);
        let (mut restart, mut regs) = (Restart::default(), Regs::default());
        (regs.rax, regs.orig_rax, regs.rip) = (code as u64, nr, 0x1002);
        restart.record(&regs);
        assert_eq!(restart.rewound(&regs), None);
        regs = regs.restarted();
        assert_eq!(restart.rewound(&regs), Some((nr, code)));
        regs.orig_rax = nr;
        assert_eq!(restart.rewound(&regs), Some((nr, code)));
        regs.rdi = 1;
        assert_eq!(restart.rewound(&regs), None);
    }

    #[test]
    fn only_a_syscall_that_has_not_waited_counts_as_cancelled() {
        let (mut restart, mut regs) = (Restart::default(), Regs::default());
        (regs.rax, regs.orig_rax) = (-ERESTARTSYS as u64, abi::SYS_READ);
        assert!(restart.is_cancelled(&regs));
        assert!(!restart.is_cancelled(&regs.restarted()));
        restart.was_blocked = true;
        assert!(!restart.is_cancelled(&regs));
        (restart.was_blocked, regs.orig_rax) = (false, SYS_FUTEX);
        assert!(!restart.is_cancelled(&regs), "it waits in the guest");
    }

    #[test]
    fn the_code_outlasts_a_cancelled_notification() {
        let (nr, code) = (abi::SYS_NANOSLEEP, -ERESTARTNOHAND);
        let (mut restart, mut regs) = (Restart::default(), Regs::default());
        (regs.rax, regs.orig_rax, regs.rip) = (code as u64, nr, 0x1002);
        assert_eq!(
            restart.corrected_code(nr, -ERESTARTSYS, &regs),
            -ERESTARTNOINTR
        );
        restart.record(&regs);
        assert_eq!(restart.corrected_code(nr, -ERESTARTSYS, &regs), code);
        assert_eq!(restart.code_at_entry(&regs), code);
        regs.rdi = 1;
        assert_eq!(restart.code_at_entry(&regs), -ERESTARTNOINTR);
    }
}
