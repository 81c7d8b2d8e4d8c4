//! Recovery points of a guest under `mosrun --survive` (`docs/internals/recovery.md`).
//!
//! - Every request with an effect follows a point that shows its thread about to send it.
//! - Whatever else has changed at home since the last point is in the undo list of `rollback`.
//! - A point that fails ends either the protection or the guest, which home then recovers.
//!
//! A protected process forks at home, and a program that it executes gets a new host. On migration,
//! the next host continues the same journal.

mod budget;
mod classify;
mod journal;

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use self::budget::Budget;
pub use self::classify::{Need, classify, needs_undo};
use self::journal::{Log, LogError};
use crate::guest::cputime::CpuAccount;
use crate::guest::host::Syscall;
use crate::guest::mm::{Memory, program_vmas};
use crate::guest::rollback;
use crate::guest::task::{Current, Task, padded};
use crate::image::format::calls::Calls;
use crate::image::format::ranges::Range;
use crate::image::store::journal::{CREATE, Effect, Point, TOO_EXPENSIVE};
use crate::image::{Kind, Meta, Moment};
use crate::migrate::deputy::checked;
use crate::migrate::tracee;
use crate::sys::abi;
use crate::sys::ids::{Fd, Pid};
use crate::sys::mem::{word32, word64};
use crate::sys::stub::stage::journal::{END, FD, FIRST_RECORD, HAS_PRINTED};
use crate::syscall::GuestMemory;
use crate::syscall::saved::SavedRequest;
use crate::syscall::traces::TCGETS;

const NO_ALTSTACK: (u64, i32, u64) = (0, libc::SS_DISABLE, 0);

#[derive(Default)]
pub struct Recovery {
    log: Option<Log>,
    budget: Budget,
    threads: HashMap<Pid, ThreadState>,
}

#[derive(Default)]
struct ThreadState {
    /// Tracked, because a thread in a syscall cannot be asked for it.
    altstack: Option<(u64, i32, u64)>,
    /// The ID of its last syscall with an effect.
    logged: Option<u64>,
}

impl Recovery {
    /// Opens the journal. Without one, the process can only roll back to its departure.
    pub fn on_arrival(&mut self, current: &mut Current, mm: &Memory) -> io::Result<()> {
        if !current.can_roll_back()
            || mm.is_in_post_copy()
            || current
                .program()
                .areas
                .iter()
                .any(|it| it.kind == Kind::Common && !it.is_forwarded())
            || current.deputy().append(&[], 0, None)?.is_err()
        {
            return Ok(());
        }
        let stub = current.stub();
        let state = current.deputy().read_memory(stub + FD, END + 8 - FD)?;
        let (fd, end) = match word64(&state, 0) {
            0 => match current.open_high(|deputy| checked(deputy.ask_warden(CREATE, 0, 0)?)) {
                Ok(Some(fd)) => (fd, 0),
                _ => return Ok(()),
            },
            fd => (Fd::from_arg(fd), word64(&state, (END - FD) as usize)),
        };
        current
            .deputy()
            .write_memory(stub + FD, &fd.arg().to_le_bytes())?;
        current.set_journal(fd);
        self.log = Some(Log::new(fd, end.max(FIRST_RECORD))?);
        for (thread, image) in current.threads().iter().zip(&current.program().threads) {
            self.threads.entry(thread.tid()).or_default().altstack = Some(image.altstack);
        }
        Ok(())
    }

    pub fn on_sigaltstack(&mut self, current: &Current, call: &Syscall) -> io::Result<()> {
        let altstack = &mut self.threads.entry(call.tid()).or_default().altstack;
        let (start, _, size) = altstack.unwrap_or(NO_ALTSTACK);
        let is_in_use = tracee::regs(call.tid().0)?.rsp.wrapping_sub(start) < size;
        if !is_in_use && let Ok(new) = current.memory().read_vec(call.args[0], 24) {
            let (flags, size) = (word32(&new, 8) as i32, word64(&new, 16));
            // The sign bit is `SS_AUTODISARM`.
            match flags & i32::MAX {
                libc::SS_DISABLE => *altstack = None,
                0 | libc::SS_ONSTACK if size >= libc::MINSIGSTKSZ as u64 => {
                    *altstack = Some((word64(&new, 0), flags & i32::MIN, size));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Has the requests of a syscall logged, unless it is terminal output that cannot afford a point.
    pub fn on_effect(&mut self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        if matches!(call.nr, abi::SYS_WRITE | abi::SYS_WRITEV)
            && matches!(call.fd(), Fd(1 | 2))
            && self.budget.is_tight(Instant::now())
            && is_terminal(current, call.fd())?
        {
            let stub = current.stub();
            return current.deputy().write_memory(stub + HAS_PRINTED, &[1]);
        }
        self.threads.entry(call.tid()).or_default().logged = Some(call.id());
        Ok(())
    }

    pub fn logs(&self, task: &Task, call: &Syscall) -> bool {
        task.has_journal()
            && self
                .threads
                .get(&call.tid())
                .is_some_and(|it| it.logged == Some(call.id()))
    }

    /// Whether a point must precede the next syscall. A rollback to the departure would not wake all of
    /// several threads.
    pub fn is_urgent(&self, task: &Task) -> bool {
        let needs_first = !task.is_single_threaded() && self.budget.is_unused();
        (needs_first || rollback::is_nearly_full(task)) && !task.fds().has_procfs()
    }

    pub fn is_due(&self, task: &Task, cpu: &CpuAccount) -> bool {
        task.has_journal()
            && !task.fds().has_procfs()
            && self.budget.is_due(Duration::from_nanos(cpu.local_ns()))
    }

    /// Takes a point, or else ends the protection. The caller's `effect` is to follow.
    pub fn take_point(
        &mut self,
        current: &mut Current,
        (mm, cpu): (&mut Memory, &CpuAccount),
        mut effect: Option<Effect>,
        replaced: Range,
    ) -> io::Result<()> {
        let start = Instant::now();
        if current.fds().has_procfs() {
            return self.give_up(current, "it has its own /proc files open");
        }
        if self.budget.is_exhausted(start) && !current.is_leaving() {
            return self.give_up(current, TOO_EXPENSIVE);
        }
        let held = current.pause()?;
        let mut image = self.capture(current, mm)?;
        image.journey.cpu_away_ns = cpu.remote_ns();
        let changes = mm.take_changes(current, &image.program, replaced)?;
        let threads = Vec::from_iter(current.threads().iter().map(|thread| {
            let sent = thread.forwarded().filter(|sent| classify::is_logged(sent));
            let sent = sent.map(|sent| Effect::Syscall(SavedRequest::of(&sent.forward)));
            let next = effect.take_if(|_| thread.tid() == current.tid());
            (thread.deputy().signal_count(), next.or(sent))
        }));
        let point = Point {
            image,
            threads,
            replaced,
            unchanged: changes.at_home,
            saved: changes.not_at_home,
        };
        let log = self.log.as_mut().ok_or(io::ErrorKind::NotFound)?;
        match log.write(current, point, &changes.dirty) {
            Ok(bytes) => {
                let (pid, cost) = (current.home_pid(), start.elapsed());
                log::debug!(target: "mos::recovery", "process {pid}: point of {bytes} bytes in {cost:?}");
                current.load().count_bytes(bytes as usize);
                rollback::on_point(current);
                mm.release_unwatched(current)?;
                self.budget
                    .record(start, start + cost, Duration::from_nanos(cpu.local_ns()));
            }
            Err(LogError::Lost(error)) => return Err(error),
            Err(error) => self.give_up(current, &error.to_string())?,
        }
        held.into_iter()
            .try_for_each(|index| current.current(index).resume())
    }

    fn give_up(&mut self, current: &mut Current, why: &str) -> io::Result<()> {
        self.log = None;
        rollback::commit(current, Some(why))
    }

    fn capture(&mut self, task: &Task, mm: &Memory) -> io::Result<Meta> {
        self.threads
            .retain(|tid, _| task.thread_with_tid(*tid).is_some());
        let mut image = task.image().clone();
        (image.journey.home_has, image.journey.home_marks) = (None, None);
        let program = &mut image.program;
        let vmas = program_vmas(task.live_tid(), program)?;
        program.threads.clear();
        for thread in task.threads() {
            let mut captured = thread.snapshot(program.stub, &vmas)?;
            let altstack = self.threads.get(&thread.tid()).and_then(|it| it.altstack);
            captured.altstack = altstack.unwrap_or(NO_ALTSTACK);
            program.threads.push(captured);
        }
        // The C library knows the exact break, and the kernel needs only its page.
        let heap = vmas.iter().rfind(|vma| vma.kind == Kind::Heap);
        let end = heap.map_or(program.mm.start_brk, |vma| vma.end);
        if program.mm.brk.next_multiple_of(abi::PAGE) != end {
            program.mm.brk = end;
        }
        mm.capture_vmas(task, vmas, program)?;
        program.fit_frames(task.live_tid().0, false)?;
        program.cut_state();
        program.sent = Moment::now(task.clock_offsets().0);
        Ok(image)
    }
}

fn is_terminal(current: &mut Current, fd: Fd) -> io::Result<bool> {
    let args = padded([fd.arg(), TCGETS]);
    Ok(current.deputy().call_out(abi::SYS_IOCTL, args, 2, 0)?.0 == 0)
}
