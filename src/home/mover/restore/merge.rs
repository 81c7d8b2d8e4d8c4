//! What a process has mapped as one area away from home must be one at home, or its `mremap` fails. Home puts it together from areas that it had and from new
//! ones, and its kernel does not always join these: in a forked child it never does.

use std::io;

use crate::image::format::areas;
use crate::image::format::calls::Calls;
use crate::image::format::ranges::{self, Range};
use crate::image::format::vma_flags::Marks;
use crate::image::transfer::copier::is_anonymous;
use crate::image::{Area, Kind, Program};
use crate::migrate::deputy::Deputy;
use crate::sys::abi::{self, PAGE};
use crate::sys::mem::{self, ProcMem};
use crate::sys::pagemap::{Pagemap, Want};

/// Bytes that are copied for this at most, while the process stands still.
const MOST: u64 = 16 << 20;

/// Whether nothing of an area would be lost if another one took its place.
fn is_plain(area: &Area, program: &Program, marks: &Marks) -> bool {
    let has = |list: &[Range]| ranges::within(list, area.start, area.end).next().is_some();
    area.kind == Kind::Normal
        && is_anonymous(area)
        && !has(&program.locked)
        && !has(&program.huge)
        && marks.outside(&[(area.start, area.end)]) == *marks
}

/// Has home's area in front of a `new` one grow over that, if they are one in the program; false: it is still to be mapped. `marks`: those that home has.
pub(crate) fn grow(
    deputy: &mut Deputy,
    new: &Area,
    program: &Program,
    marks: &Marks,
) -> io::Result<bool> {
    let next = program.areas.partition_point(|area| area.end <= new.start);
    let goes_on = |area: &Area| area.start < new.start && is_plain(area, program, marks);
    if !program.areas.get(next).is_some_and(goes_on) {
        return Ok(false);
    }
    let args = [new.start - PAGE, PAGE, PAGE + new.len(), 0, 0, 0];
    Ok(deputy.raw_call(abi::SYS_MREMAP, args)? > 0)
}

/// Makes one area of each that process `pid` has in several pieces, now that it has all contents. `before`: its areas before they were changed.
pub(crate) fn join(
    deputy: &mut Deputy,
    pid: i32,
    program: &Program,
    before: &[Area],
) -> io::Result<()> {
    let before = bounds(before);
    let may_be_divided = |area: &&Area| {
        let had = pieces(&before, area);
        let is_whole = had.is_empty() || had == [(area.start, area.end)];
        !is_whole && is_plain(area, program, &program.marks)
    };
    let wanted: Vec<&Area> = program.areas.iter().filter(may_be_divided).collect();
    if wanted.is_empty() {
        return Ok(());
    }
    let (there, map, mut left) = (bounds(&areas::areas(pid)?), Pagemap::open(pid)?, MOST);
    for area in wanted {
        for range in divided(&pieces(&there, area), &map)? {
            let contents = map.ranges(range.0, range.1, Want::Contents)?;
            let Some(rest) = left.checked_sub(ranges::total(&contents)) else {
                continue;
            };
            left = rest;
            replace(deputy, pid, (range, area.prot), &contents)?;
        }
    }
    Ok(())
}

/// Neighbours stay apart in these.
fn bounds(areas: &[Area]) -> Vec<Range> {
    areas.iter().map(|area| (area.start, area.end)).collect()
}

/// The parts of these areas that lie in another one.
fn pieces(areas: &[Range], whole: &Area) -> Vec<Range> {
    ranges::within(areas, whole.start, whole.end).collect()
}

/// Which neighbours are to be one. A piece with pages from before a fork was mapped by itself, and stays in common with the parent.
fn divided(pieces: &[Range], map: &Pagemap) -> io::Result<Vec<Range>> {
    let mut joined = Vec::new();
    for pair in pieces.windows(2) {
        let mut inherits = false;
        for (start, end) in map.ranges(pair[1].0, pair[1].1, Want::Contents)? {
            inherits = inherits || map.has_inherited(start, end)?;
        }
        match joined.last_mut() {
            _ if inherits => {}
            Some((_, end)) if *end == pair[1].0 => *end = pair[1].1,
            _ => joined.push((pair[0].0, pair[1].1)),
        }
    }
    Ok(joined)
}

/// A copy takes the place of a range by one call, so that nothing is lost with a mover that is killed. Where there is no room for it, all stays as it is.
fn replace(
    deputy: &mut Deputy,
    pid: i32,
    ((start, end), prot): (Range, u32),
    contents: &[Range],
) -> io::Result<()> {
    let (len, open) = (end - start, abi::PROT_READ | abi::PROT_WRITE);
    let first = if contents.is_empty() {
        prot.into()
    } else {
        open
    };
    let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS;
    let Ok(copy) =
        u64::try_from(deputy.raw_call(abi::SYS_MMAP, [0, len, first, flags, u64::MAX, 0])?)
    else {
        return Ok(());
    };
    let memory = ProcMem::open(pid)?;
    let copied = contents.iter().try_for_each(|(from, to)| {
        let mut bytes = vec![0; (to - from) as usize];
        memory.read_exact(*from, &mut bytes)?;
        mem::write_all(pid, copy + (from - start), &bytes)
    });
    let how = abi::MREMAP_MAYMOVE | abi::MREMAP_FIXED;
    let is_there = copied.is_ok()
        && deputy.raw_call(abi::SYS_MPROTECT, [copy, len, prot.into(), 0, 0, 0])? == 0
        && deputy.raw_call(abi::SYS_MREMAP, [copy, len, len, how, start, 0])? > 0;
    if !is_there {
        deputy.raw_call(abi::SYS_MUNMAP, [copy, len, 0, 0, 0, 0])?;
    }
    Ok(())
}
