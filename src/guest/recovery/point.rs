//! Takes a recovery point.

use std::io;
use std::time::{Duration, Instant};

use super::account::Priority;
use super::budget::Pending;
use super::journal::PointError;
use super::{Protection, blocked_signals, caught_signals, classify};
use crate::guest::cputime::CpuAccount;
use crate::guest::mm::{Memory, program_vmas};
use crate::guest::rollback;
use crate::guest::task::{Current, Opened, Task, padded};
use crate::image::format::calls::Calls;
use crate::image::format::ranges::{Range, sorted, total, union};
use crate::image::store::journal::{Cost, Effect, Point};
use crate::image::transfer::copier::changes::Changes;
use crate::image::{Area, Kind, Meta, Moment, OwnFile, Program};
use crate::migrate::{fault, tracee};
use crate::sys::errno::gone;
use crate::sys::stub::stage::journal::SIZE;
use crate::sys::{abi, procfs, tracked};
use crate::syscall::saved::SavedRequest;
use crate::wire::channel::BIG_AREAS;

/// Shared memory has no dirty tracking, so each point reads all of it.
const MAX_SHARED: u64 = 64 << 20;

/// What a point precedes.
#[derive(Default)]
pub struct Purpose {
    /// The next request of the current thread.
    pub effect: Option<Effect>,
    /// What that thread will unmap or map over.
    pub replaced: Range,
    /// Unless it is required, the previous point still protects the process if this one fails.
    pub priority: Priority,
}

impl Purpose {
    pub fn effect(effect: Effect) -> Purpose {
        Purpose {
            effect: Some(effect),
            ..Purpose::default()
        }
    }

    pub fn with(self, priority: Priority) -> Purpose {
        Purpose { priority, ..self }
    }
}

/// The parts of a process that other subsystems have.
pub struct Parts<'a> {
    pub mm: &'a mut Memory,
    pub cpu: &'a CpuAccount,
    pub proc_files: Vec<OwnFile>,
}

impl Protection {
    /// Returns whether the point was stored.
    pub fn take_point(
        &mut self,
        current: &mut Current,
        parts: Parts,
        purpose: Purpose,
    ) -> io::Result<bool> {
        self.account.begin(current, purpose.priority);
        self.logged
            .retain(|tid, _| current.thread_with_tid(*tid).is_some());
        while_paused(current, |current, paused| {
            let image = paused.and_then(|()| capture(current, parts.mm, parts.cpu));
            self.store(current, parts, image, purpose)
        })?
    }

    /// No thread may have run since `image` was captured.
    pub(super) fn store(
        &mut self,
        current: &mut Current,
        Parts {
            mm,
            cpu,
            proc_files,
        }: Parts,
        image: io::Result<Meta>,
        purpose: Purpose,
    ) -> io::Result<bool> {
        let (pid, priority) = (current.home_pid(), purpose.priority);
        let before = self.account.bytes;
        let result = image.map_err(PointError::Failed).and_then(|mut image| {
            image.seat.looks = proc_files;
            self.write(current, mm, image, purpose)
        });
        if result.is_ok() && self.gap.take().is_some() {
            rollback::shorten_timeouts(current)?;
        }
        let (cost, bytes) = (self.account.settle(current), self.account.bytes - before);
        log::debug!(target: "mos::recovery", "process {pid}: point of {bytes} bytes for {:.2} ms: {:?}",
            cost.time * 1e3, result.as_ref().map(drop));
        match result {
            Ok(pending) => {
                self.on_stored(current, cpu, cost, pending)?;
                mm.release_unwatched(current).map(|()| true)
            }
            Err(error) => {
                // A guest that has been killed must keep its last point.
                tracee::regs(current.tid().0)?;
                self.schedule.invest(cost);
                // The estimate may have been too low, as if rewritten pages were unchanged.
                self.refused_time = self.refused_time.max(2.0 * (cost.time - cost.link));
                self.on_error(current, &error, priority == Priority::Required)
                    .map(|()| false)
            }
        }
    }

    fn on_stored(
        &mut self,
        current: &mut Current,
        cpu: &CpuAccount,
        cost: Cost,
        pending: Pending,
    ) -> io::Result<()> {
        self.cpu = Duration::from_nanos(cpu.local_ns());
        self.account.budget.on_point(cost, pending);
        self.schedule.on_point(Instant::now(), self.cpu, cost);
        self.appends.on_point();
        self.task_log
            .on_point(current, self.account.budget.mode())?;
        self.refused_time = 0.0;
        self.observe(current, cpu);
        self.transfer = Default::default();
        (self.has_opened, self.caught) = (false, caught_signals(current));
        self.blocked = blocked_signals(current);
        match pending.new {
            0 if self.size > 0 => Ok(()),
            _ => self.report_size(current),
        }
    }

    /// Ends the protection if a point `is_required`, or if the last one is no longer valid.
    pub(super) fn on_error(
        &mut self,
        current: &mut Current,
        error: &PointError,
        is_required: bool,
    ) -> io::Result<()> {
        if tracked::ends(current.pid().0) {
            return Err(gone());
        }
        let now = Instant::now();
        self.transfer = Default::default();
        match (error, &mut self.log) {
            (PointError::TooExpensive, _) => self.postpone(),
            (PointError::Storage(_), Some(log)) => {
                log.restart(current)?;
                self.schedule.on_failure(now);
            }
            _ => self.schedule.on_failure(now),
        }
        if !is_required && !matches!(error, PointError::Failed(_)) {
            self.schedule.on_refusal(now);
            return Ok(());
        }
        match error {
            PointError::TooExpensive => self.detach_journal(current)?,
            _ => self.close_journal(current)?,
        }
        if current.can_roll_back() || current.is_provisional() {
            rollback::commit_before_request(current, Some(&error.to_string()))?;
            current.deputy().close_on_loss(None)?;
        }
        if let Some(fd) = self.detached_journal() {
            current.fds_mut().hide(fd);
        }
        Ok(())
    }

    /// Keeps the journal open under another fd, so that a renewal sends only what has changed.
    fn detach_journal(&mut self, current: &mut Current) -> io::Result<()> {
        let may_keep = self.account.budget.has_job == Some(true);
        let Some(log) = self.log.as_mut().filter(|it| !it.is_detached) else {
            return Ok(());
        };
        let old = log.fd.arg();
        let copy = current.open_high(current.high_fds().filter(|_| may_keep), |deputy, min| {
            let fd = deputy.raw_call(abi::SYS_FCNTL, padded([old, abi::F_DUPFD_CLOEXEC, min]))?;
            Ok(Opened::High(fd.try_into().ok()))
        })?;
        match copy {
            Some(fd) => (log.fd, log.is_detached) = (fd, true),
            None => self.log = None,
        }
        Ok(())
    }

    /// Gives the journal up. Unless it is detached, the stub closes it when the protection ends.
    pub fn close_journal(&mut self, current: &mut Current) -> io::Result<()> {
        self.transfer = Default::default();
        if let Some(log) = self.log.take().filter(|it| it.is_detached) {
            current.fds_mut().unhide(log.fd);
            current.close_at_home(log.fd)?;
        }
        Ok(())
    }

    /// Returns what the point had to save.
    fn write(
        &mut self,
        current: &mut Current,
        mm: &mut Memory,
        mut image: Meta,
        Purpose {
            mut effect,
            replaced,
            priority,
        }: Purpose,
    ) -> Result<Pending, PointError> {
        let (changes, pending) = self.take_changes(current, mm, &image.program, replaced)?;
        let cost = self.account.budget.estimate(pending, true);
        // The link's speed may be higher by the next attempt.
        self.refused_time = cost.time - cost.link;
        if priority == Priority::Optional && !self.schedule.is_worthwhile(self.cpu, cost) {
            return Err(PointError::TooExpensive);
        }
        if priority != Priority::Required && current.has_point() {
            fault::point(fault::OMISSIBLE_POINT).map_err(|_| PointError::TooExpensive)?;
        }
        (image.journey.home_has, image.journey.home_marks) = (None, None);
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
        let (needed, needs_copy) = (point.needed_at_home(), !point.unchanged.is_empty());
        let log = self.log.as_mut().ok_or_else(no_journal)?;
        log.write(current, &mut self.account, point)?;
        current.on_point(needed, needs_copy);
        Ok(pending)
    }

    /// Finds what the next point has to save. No thread may be running.
    pub(super) fn take_changes(
        &mut self,
        task: &Task,
        mm: &mut Memory,
        program: &Program,
        replaced: Range,
    ) -> Result<(Changes, Pending), PointError> {
        let is_home_older = self.account.budget.has_job != Some(true);
        let older = is_home_older.then(|| obstacle_for_older_home(task, &program.areas));
        if let Some(why) = obstacle(task, &program.areas).or(older.flatten()) {
            return Err(PointError::Unsupported(why));
        }
        let log = self.log.as_mut().ok_or_else(no_journal)?;
        let mut changes = mm.take_changes(task, program, replaced)?;
        let shared = unshared_memory(&program.areas);
        changes.not_at_home = union(&changes.not_at_home, &shared);
        changes.dirty = union(&changes.dirty, &shared);
        let pending = log.on_changes(&changes);
        Ok((changes, pending))
    }

    /// Tells home how much memory the process needs wherever it is recovered.
    pub fn report_size(&mut self, current: &mut Current) -> io::Result<()> {
        let size = procfs::own_bytes(current.live_tid().0).unwrap_or(0);
        if size > self.size + self.size / 8 {
            self.size = size;
            current.set_stub_word(SIZE, size)?;
        }
        Ok(())
    }
}

/// Stops all threads, and passes `work` the result of that. Fails if they cannot be resumed.
pub(super) fn while_paused<T, E>(
    current: &mut Current,
    work: impl FnOnce(&mut Current, io::Result<()>) -> Result<T, E>,
) -> io::Result<Result<T, E>> {
    let mut held = Vec::new();
    let paused = current.pause(&mut held);
    let result = work(current, paused);
    for index in held {
        current.current(index).resume()?;
    }
    Ok(result)
}

fn no_journal() -> io::Error {
    io::ErrorKind::NotFound.into()
}

/// The shared memory that no other process maps, and that has therefore migrated.
fn unshared_memory(vmas: &[Area]) -> Vec<Range> {
    let own = vmas
        .iter()
        .filter(|it| it.kind == Kind::Common && !it.is_forwarded());
    sorted(own.map(|it| (it.start, it.end)).collect())
}

/// The state that a point cannot hold, if the process has any.
pub(super) fn obstacle(task: &Task, vmas: &[Area]) -> Option<&'static str> {
    if task.threads().len() as u64 >= BIG_AREAS {
        // Further deputies would use the program's memory at home as their buffers.
        Some("it has too many threads")
    } else {
        (total(&unshared_memory(vmas)) > MAX_SHARED)
            .then_some("it has much shared memory that no other process maps")
    }
}

/// The state that the movers of f1c443a3 would not restore.
fn obstacle_for_older_home(task: &Task, vmas: &[Area]) -> Option<&'static str> {
    if task.fds().has_procfs() {
        Some("it has its own /proc files open")
    } else {
        (!unshared_memory(vmas).is_empty())
            .then_some("it has shared memory that no other process maps")
    }
}

fn capture(task: &Task, mm: &Memory, cpu: &CpuAccount) -> io::Result<Meta> {
    let mut image = task.image().clone();
    image.journey.cpu_away_ns = cpu.remote_ns();
    let program = &mut image.program;
    let vmas = program_vmas(task.live_tid(), program)?;
    let threads = task
        .threads()
        .iter()
        .map(|it| it.snapshot(task.host(), program.stub, &vmas));
    program.threads = threads.collect::<io::Result<_>>()?;
    // The C library knows the exact break, and the kernel needs only its page.
    let heap = vmas.iter().rfind(|vma| vma.kind == Kind::Heap);
    let end = heap.map_or(program.mm.start_brk, |vma| vma.end);
    if program.mm.brk.next_multiple_of(abi::PAGE) != end {
        program.mm.brk = end;
    }
    mm.capture_vmas(task, vmas, program)?;
    program
        .export_cpu_state(task.live_tid().0)
        .map_err(io::Error::other)?;
    program.sent = Moment::now(task.clock_offsets().0);
    Ok(image)
}
