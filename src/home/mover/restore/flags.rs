//! What home's kernel keeps of a process's memory, when the process comes back with changes of it.

use std::io;

use crate::home::mover::restore::reconcile::Reconciliation;
use crate::image::format::areas;
use crate::image::format::calls::Calls;
use crate::image::format::ranges::{self, Range};
use crate::image::format::vma_flags::{Mark, Marks, Protection};
use crate::image::{Area, Meta};
use crate::migrate::deputy::Deputy;
use crate::sys::errand::RawCall;
use crate::sys::{abi, locked};

/// The areas of process `pid`, with those named that may be dropped, and what its kernel keeps of them: as the image says, if that is sure.
pub fn there(pid: i32, meta: &Meta) -> io::Result<(Vec<Area>, Marks)> {
    let mut areas = areas::areas(pid)?;
    let marks = match &meta.journey.home_marks {
        Some(marks) => {
            marks.name(&mut areas);
            marks.clone()
        }
        None => Marks::look(pid, &mut areas, meta.program.keys)?,
    };
    Ok((areas, marks))
}

/// Takes out of what stays the pages that nobody can write as long as they are guarded here.
pub fn leave_guarded(plan: &mut Reconciliation, marks: &Marks) {
    let guarded = marks.at(Mark::Guarded);
    if guarded.is_empty() {
        return;
    }
    let parts = plan.kept.iter().flat_map(|(range, file)| {
        let open = ranges::minus(&[*range], guarded).into_iter();
        open.map(|range| (range, *file))
    });
    plan.kept = parts.collect();
}

/// Undoes what the process has no more; to be done before contents are written. Gives what is left.
pub fn undo(
    deputy: &mut Deputy,
    meta: &Meta,
    marks: &Marks,
    plan: &Reconciliation,
) -> io::Result<Marks> {
    let fresh = plan.map.iter().map(|area| (area.start, area.end));
    let fresh: Vec<Range> = fresh.chain(plan.unmap.iter().copied()).collect();
    let left = marks.outside(&ranges::sorted(fresh));
    make(deputy, left.undo(&meta.program.marks, &protections(meta)))?;
    Ok(left)
}

/// Has home's kernel keep what the image says; `left` is what it does already.
pub fn set(deputy: &mut Deputy, meta: &Meta, left: &Marks) -> io::Result<()> {
    make(deputy, meta.program.marks.set(left, &protections(meta)))?;
    make(deputy, meta.program.marks.seal(left))
}

/// Has home's kernel lock just this of the memory of process `pid`.
pub fn lock(deputy: &mut Deputy, pid: i32, wanted: &[Range]) -> io::Result<()> {
    let there = locked::ranges(pid)?;
    let call = |nr| move |(start, end): Range| (nr, [start, end - start, 0, 0, 0, 0]);
    let less = ranges::minus(&there, wanted).into_iter();
    let more = ranges::minus(wanted, &there).into_iter();
    let calls = less.map(call(abi::SYS_MUNLOCK));
    make(
        deputy,
        calls.chain(more.map(call(abi::SYS_MLOCK))).collect(),
    )
}

/// Makes the locked pages resident, as mlock(2) does. Home may have discarded them, and the image omits
/// those that are zero or unchanged.
pub(super) fn populate_locked(deputy: &mut Deputy, meta: &Meta) -> io::Result<()> {
    for area in &meta.program.areas {
        let advice = match !area.shared && u64::from(area.prot) & abi::PROT_WRITE != 0 {
            true => libc::MADV_POPULATE_WRITE,
            false => libc::MADV_POPULATE_READ,
        };
        for (start, end) in ranges::within(&meta.program.locked, area.start, area.end) {
            // It fails for inaccessible pages, which mlock skips too.
            let args = [start, end - start, advice as u64, 0, 0, 0];
            deputy.raw_call(abi::SYS_MADVISE, args)?;
        }
    }
    Ok(())
}

fn protections(meta: &Meta) -> Vec<Protection> {
    let areas = meta.program.areas.iter().filter(|area| area.is_program());
    areas
        .map(|area| ((area.start, area.end), area.prot))
        .collect()
}

/// Makes calls, one of which may be refused: the process must come home all the same.
fn make(deputy: &mut Deputy, calls: Vec<RawCall>) -> io::Result<()> {
    for (nr, args) in calls {
        let value = deputy.raw_call(nr, args)?;
        if value < 0 {
            log::info!(
                "syscall {nr} with {:x?} returned {value} at home",
                &args[..3]
            );
        }
    }
    Ok(())
}
