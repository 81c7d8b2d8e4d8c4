//! Takes a recovery point.

use std::io;
use std::time::{Duration, Instant};

use super::journal::{Log, PointError};
use super::{Recovery, blocked_signals, caught_signals, classify};
use crate::guest::cputime::CpuAccount;
use crate::guest::mm::{Memory, program_vmas};
use crate::guest::rollback;
use crate::guest::task::{Current, Task};
use crate::image::format::ranges::Range;
use crate::image::store::journal::{Effect, Point};
use crate::image::{Area, Kind, Meta, Moment};
use crate::migrate::tracee;
use crate::sys::stub::stage::journal::SIZE;
use crate::sys::{abi, procfs};
use crate::syscall::saved::SavedRequest;
use crate::wire::channel::BIG_AREAS;

/// What a point precedes.
#[derive(Default)]
pub struct Purpose {
    /// The next request of the current thread.
    pub effect: Option<Effect>,
    /// What that thread will unmap or map over.
    pub replaced: Range,
    /// If the point fails, the previous one still protects the process.
    pub is_optional: bool,
}

impl Purpose {
    pub const OPTIONAL: Purpose = Purpose {
        effect: None,
        replaced: (0, 0),
        is_optional: true,
    };

    pub fn effect(effect: Effect) -> Purpose {
        Purpose {
            effect: Some(effect),
            ..Purpose::default()
        }
    }
}

impl Recovery {
    /// Returns whether the point was stored.
    pub fn take_point(
        &mut self,
        current: &mut Current,
        (mm, cpu): (&mut Memory, &CpuAccount),
        purpose: Purpose,
    ) -> io::Result<bool> {
        let start = Instant::now();
        let mut held = Vec::new();
        if let Some(budget) = &mut self.budget {
            budget.set_cpu_time(Duration::from_nanos(cpu.local_ns()));
        }
        self.logged
            .retain(|tid, _| current.thread_with_tid(*tid).is_some());
        let image = current
            .pause(&mut held)
            .and_then(|()| capture(current, mm, cpu));
        let is_stored = self.store(current, mm, image, purpose, start)?;
        for index in held {
            current.current(index).resume()?;
        }
        Ok(is_stored)
    }

    /// No thread may have run since `image` was captured.
    pub(super) fn store(
        &mut self,
        current: &mut Current,
        mm: &mut Memory,
        image: io::Result<Meta>,
        purpose: Purpose,
        start: Instant,
    ) -> io::Result<bool> {
        let (pid, is_optional) = (current.home_pid(), purpose.is_optional);
        let result = image
            .map_err(PointError::Failed)
            .and_then(|image| self.write(current, mm, image, purpose, start));
        let (budget, end) = (
            self.budget.as_mut().ok_or(io::ErrorKind::NotFound)?,
            Instant::now(),
        );
        let sent = self.log.as_mut().map(Log::take_sent).unwrap_or_default();
        let (bytes, cost) = (sent.bytes, end - start);
        budget.charge(start, end, sent);
        current.load().count_bytes(bytes as usize);
        log::debug!(target: "mos::recovery", "process {pid}: point of {bytes} bytes in {cost:?}: {result:?}");
        match result {
            Ok(()) => {
                budget.on_point();
                current.on_point();
                self.appends.on_point();
                (self.has_opened, self.caught) = (false, caught_signals(current));
                self.blocked = blocked_signals(current);
                self.report_size(current)?;
                mm.release_unwatched(current).map(|()| true)
            }
            Err(error) => {
                // A guest that has been killed must keep its last point.
                tracee::regs(current.tid().0)?;
                budget.on_failure(end, matches!(error, PointError::TooExpensive));
                if !is_optional || matches!(error, PointError::Failed(_)) {
                    self.log = None;
                    rollback::commit_before_request(current, Some(&error.to_string()))?;
                }
                Ok(false)
            }
        }
    }

    fn write(
        &mut self,
        current: &mut Current,
        mm: &mut Memory,
        mut image: Meta,
        Purpose {
            mut effect,
            replaced,
            ..
        }: Purpose,
        start: Instant,
    ) -> Result<(), PointError> {
        if let Some(why) = obstacle(current, &image.program.areas) {
            return Err(PointError::Unsupported(why));
        }
        let (Some(log), Some(budget)) = (&mut self.log, &mut self.budget) else {
            return Err(io::Error::from(io::ErrorKind::NotFound).into());
        };
        (image.journey.home_has, image.journey.home_marks) = (None, None);
        image.seat.looks.clear();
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
        let needed = point.needed_at_home();
        log.write(current, point, &changes.dirty, budget.limit(start))?;
        mm.on_point(needed);
        Ok(())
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

/// The state that a point cannot hold, if the process has any.
pub(super) fn obstacle(task: &Task, vmas: &[Area]) -> Option<&'static str> {
    Some(if task.fds().has_procfs() {
        "it has its own /proc files open"
    } else if task.threads().len() as u64 >= BIG_AREAS {
        // Further deputies would use the program's memory at home as their buffers.
        "it has too many threads"
    } else {
        vmas.iter()
            .find(|it| it.kind == Kind::Common && !it.is_forwarded())?;
        "it has shared memory that no other process maps"
    })
}

fn capture(task: &Task, mm: &Memory, cpu: &CpuAccount) -> io::Result<Meta> {
    let mut image = task.image().clone();
    image.journey.cpu_away_ns = cpu.remote_ns();
    let program = &mut image.program;
    let vmas = program_vmas(task.live_tid(), program)?;
    let threads = task
        .threads()
        .iter()
        .map(|it| it.snapshot(program.stub, &vmas));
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
