//! Stubs in the memory of processes at home: where they are or can be, what of the memory is theirs, and whether a process is in them.

use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::config::{Paths, links};
use crate::home::mover::error::MoverError;
use crate::image::format::areas;
use crate::image::{Area, Kind};
use crate::sys::{abi, mem, procfs, stub, tracked};
use crate::wire::channel::{
    ASIDE, ASIDE_LIST, BIG, BIG_SIZE, CODE, DATA, PLACES, ROOM, STAGE, STAGE_SIZE, STUB_SIZE,
    THREADS, UNDO_LEN, UNDO_LIST,
};
use crate::wire::refusal::Refusal;

/// Why a deputy is left alone.
pub const AWAY: &str = "it is remote or already migrating";
/// Between two looks at whether a process has left its stubs.
const A_LOOK: Duration = Duration::from_micros(100);
/// In which it does so, if it is not stopped.
const LEAVES: Duration = Duration::from_secs(1);

/// What a stub says when its process is lost with the node at this address.
pub fn lost(there: Ipv4Addr) -> String {
    let there = links::node_behind(&Paths::from_env(), there);
    format!("\nmosrun: Lost communication with {there}\n")
}

/// Keeps the stub of a deputy from printing that message.
pub(crate) fn omit_lost(pid: i32) -> io::Result<()> {
    match serving(pid)? {
        Some(first) => mem::write_all(pid, first + stub::LOST_LEN, &[0; 4]),
        None => Ok(()),
    }
}

/// Gives that message to the stub at `first`.
pub(crate) fn set_lost(pid: i32, first: u64, there: Ipv4Addr) -> io::Result<()> {
    let text = lost(there);
    mem::write_all(pid, first + stub::LOST.0, text.as_bytes())?;
    mem::write_all(
        pid,
        first + stub::LOST_LEN,
        &(text.len() as u32).to_le_bytes(),
    )
}

/// Refuses a deputy. One that a mover has just given up, or died with, is none any more as soon as it runs: that is waited for.
///
/// # Errors
///
/// When it is away, or gone.
pub fn must_be_here(pid: i32) -> Result<(), Refusal> {
    let deadline = Instant::now() + LEAVES;
    while is_deputy(pid)? {
        if Instant::now() >= deadline {
            return Err(Refusal::passing(AWAY));
        }
        std::thread::sleep(A_LOOK);
    }
    Ok(())
}

/// Whether the process is a deputy, that is away. To be stopped would interrupt what it does for its guest.
pub fn is_deputy(pid: i32) -> io::Result<bool> {
    deputy(pid).map(|base| base.is_some())
}

/// The base of the first stub of a process that is a deputy. One that is on its way out of its stubs is none any more.
pub fn deputy(pid: i32) -> io::Result<Option<u64>> {
    let Some(base) = serving(pid)? else {
        return Ok(None);
    };
    let mut decided = [0; 12];
    mem::read_exact(pid, base + stub::DECIDED, &mut decided)?;
    Ok((!stub::leads_home(decided)).then_some(base))
}

/// The base of the first stub of a process whose first thread is there.
pub fn serving(pid: i32) -> io::Result<Option<u64>> {
    let areas = areas::anonymous_at(pid, &PLACES)?;
    let Some(base) = areas.iter().find_map(|area| stub_at(pid, area)) else {
        return Ok(None);
    };
    let mut serving = [0; 4];
    mem::read_exact(pid, base + stub::serving(), &mut serving)?;
    Ok((serving != [0; 4]).then_some(base))
}

/// The stub's base, and whether it must be mapped: a process that has been away before still has its range.
pub fn place(pid: i32, areas: &[Area]) -> Result<(u64, bool), Refusal> {
    if let Some(base) = areas.iter().find_map(|area| stub_at(pid, area)) {
        return Ok((base, false));
    }
    let free = |start: u64| {
        areas
            .iter()
            .all(|area| area.end <= start || start + ROOM <= area.start)
    };
    PLACES
        .into_iter()
        .find(|start| free(*start))
        .map(|start| (start, true))
        .ok_or_else(|| MoverError::NoSpaceForStub.into())
}

/// The base of the stub that is in this area.
pub fn stub_at(pid: i32, area: &Area) -> Option<u64> {
    let like = area.len() == STUB_SIZE && is_like_stub(area) || is_code(area);
    let page = stub::first_page();
    let mut code = vec![0; page.len()];
    let is_stub = like
        && PLACES.contains(&area.start)
        && mem::read_exact(pid, area.start + CODE, &mut code).is_ok()
        && code == page;
    is_stub.then_some(area.start)
}

/// The stubs of all threads of a process whose first one is at `first`.
pub fn all(first: u64, areas: &[Area]) -> impl Iterator<Item = u64> {
    let others = (first + THREADS)..(first + BIG);
    // The data of a stub may be an area of its own.
    let begins = |area: &&Area| area.start.is_multiple_of(STUB_SIZE);
    let others = areas
        .iter()
        .filter(move |area| others.contains(&area.start) && begins(area));
    let others = others.flat_map(|area| (area.start..area.end).step_by(STUB_SIZE as usize));
    [first].into_iter().chain(others)
}

/// Whether [`all`] may give more stubs than the first.
pub(crate) fn has_others(pid: i32, first: u64) -> io::Result<bool> {
    let second = first + THREADS;
    let areas = areas::anonymous_at(pid, &[second])?;
    Ok(areas.iter().any(|it| (it.start..it.end).contains(&second)))
}

/// Whether a process is in its stub.
pub fn in_stub(pid: i32) -> bool {
    let inside = |sp: u64| {
        PLACES
            .iter()
            .any(|base| (*base..base + STUB_SIZE).contains(&sp))
    };
    match tracked::stack_pointer(procfs::living(pid)) {
        Ok(Some(sp)) => inside(sp),
        // On its way through a call, or computing as any other program.
        Ok(None) => serving(pid).is_ok_and(|base| base.is_some()),
        Err(_) => false,
    }
}

/// Tells what is ours from the program's, which may have nothing where its guest's threads get their stubs.
pub fn mark_ours(base: u64, areas: &mut [Area]) -> Result<(), Refusal> {
    let room = base..base + ROOM;
    let divided = is_divided(base, areas);
    for area in areas.iter_mut().filter(|area| room.contains(&area.start)) {
        let first = base <= area.start && area.end <= base + STUB_SIZE;
        let others = base + THREADS <= area.start && area.end <= base + BIG;
        let part = divided && (is_code(area) || is_own(area, abi::PROT_READ | abi::PROT_WRITE));
        let is_stub = (is_like_stub(area) || part) && (first || others);
        if !is_stub && !is_temporary(base, area) {
            return Err(MoverError::StubRangeInUse.into());
        }
        area.kind = Kind::Stub;
    }
    Ok(())
}

/// Whether a host has mapped this as a buffer or a list. A rollback may leave those behind.
fn is_temporary(base: u64, area: &Area) -> bool {
    let fits = match area.start - base {
        UNDO_LIST => area.len() == UNDO_LEN,
        ASIDE => area.len() == ASIDE_LIST,
        offset @ BIG..ASIDE => offset.is_multiple_of(BIG_SIZE) && area.len() <= BIG_SIZE,
        _ => false,
    };
    fits && is_own(area, abi::PROT_READ | abi::PROT_WRITE)
}

fn is_like_stub(area: &Area) -> bool {
    is_own(area, abi::PROT_READ | abi::PROT_WRITE | abi::PROT_EXEC)
}

/// Where a process allows no memory that is writable and executable (`PR_SET_MDWE`), the code of its stubs lies apart from their data.
fn is_code(area: &Area) -> bool {
    is_own(area, abi::PROT_READ | abi::PROT_EXEC) && [DATA - CODE, STAGE_SIZE].contains(&area.len())
}

fn is_own(area: &Area, prot: u64) -> bool {
    u64::from(area.prot) == prot && area.file.is_none() && !area.shared
}

/// Whether the first stub, at `base`, is there and is such a one.
pub(crate) fn is_divided(base: u64, areas: &[Area]) -> bool {
    areas.iter().any(|area| area.start == base && is_code(area))
}

/// Puts a stub's code into its pages, which the process itself may not write.
pub fn write_code(pid: i32, base: u64) -> io::Result<()> {
    let stage = stub::second_stage(base);
    for (offset, code) in [(CODE, stub::first_page()), (STAGE, &stage)] {
        mem::write_all(pid, base + offset, code)
            .or_else(|_| mem::ProcMem::open(pid)?.write_all(base + offset, code))?;
    }
    Ok(())
}
