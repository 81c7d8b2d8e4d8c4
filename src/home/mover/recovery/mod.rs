//! Resumes a process at home from its last recovery point (`docs/internals/recovery.md`).
//!
//! Every step can be repeated by another mover if this one is killed.

mod fence;

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;

use crate::home::mover::inject::stubs;
use crate::home::mover::restore::arrival::{Arrival, Vdso};
use crate::home::mover::restore::reconcile;
use crate::home::mover::return_home::report_return;
use crate::image::format::calls::Calls;
use crate::image::format::{areas, ranges};
use crate::image::store::journal::{Effect, Point, Reader};
use crate::image::{Area, Kind, Moment, Thread};
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::journal::after_store;
use crate::sys::mem::{self, word64};
use crate::sys::regs::Regs;
use crate::sys::stub::stage::journal::{self, JOURNALED};
use crate::sys::stub::{self, Snapshot};
use crate::sys::{abi, procfs, tracked};
use crate::syscall::interrupted::codes::{give_result, waiting_code};
use crate::syscall::saved::Completion;
use crate::syscall::{ProcessMemory, Resume};
use crate::wire::channel::{END_THREAD, LISTED_LEN, NO_CALL, PUT_BACK, ROOM, Request, UNDO_LEN};
use crate::wire::control::Outcome;
use crate::wire::refusal::Refusal;

/// What would become of a deputy if its host were lost now.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::home) enum Protection {
    None,
    /// It rolls back to its departure, and its host takes no recovery points.
    Departure,
    Journal {
        has_point: bool,
        has_printed: bool,
    },
}

impl Protection {
    /// `None` unless the process is a deputy.
    pub fn of(pid: i32) -> Option<Protection> {
        let first = stubs::deputy(pid).ok()??;
        let read = |offset| word(pid, first + offset).ok();
        Some(match (read(stub::DECIDED)? as u32, read(journal::FD)?) {
            (0, 0) => Protection::Departure,
            (decided @ (0 | JOURNALED), _) => Protection::Journal {
                has_point: decided == JOURNALED,
                has_printed: read(journal::HAS_PRINTED)? != 0,
            },
            _ => Protection::None,
        })
    }
}

pub(in crate::home) fn has_point(pid: i32) -> bool {
    matches!(
        Protection::of(pid),
        Some(Protection::Journal {
            has_point: true,
            ..
        })
    )
}

/// Makes a process that waits for its recovery die like an unprotected one.
pub(in crate::home) fn abandon(pid: i32, why: &str) {
    if let Ok(Some(first)) = stubs::deputy(pid) {
        tracked::say(
            pid,
            &format!("mosrun: process {pid} cannot be recovered: {why}\n"),
        );
        // It may have been killed.
        let _ = mem::write_all(pid, first + stub::DECIDED, &stub::COMMITTED.to_le_bytes());
    }
}

pub(in crate::home) fn recover(pid: i32, warden: &mut UnixStream) -> Outcome {
    match try_recover(pid, warden) {
        Ok(()) => Outcome::Done,
        Err(_) if tracked::ends(pid) => Outcome::Gone,
        Err(error) => {
            abandon(pid, &error.to_string());
            Outcome::Stayed(Refusal::lasting(error))
        }
    }
}

fn word(pid: i32, address: u64) -> io::Result<u64> {
    Ok(word64(&mem::read_vec(pid, address, 8)?, 0))
}

fn try_recover(pid: i32, warden: &mut UnixStream) -> io::Result<()> {
    let first = stubs::deputy(pid)?.ok_or(io::ErrorKind::NotFound)?;
    let deputies = fence::take_deputies(pid, first)?;
    if !has_point(pid) {
        return Err(io::Error::other("its protection has just ended"));
    }
    let read = |offset| word(pid, first + offset);
    let file = File::from(tracked::copy_of_descriptor(pid, read(journal::FD)? as i32)?);
    let reader = Reader::new(&file, (read(journal::START)?, read(journal::END)?))?;
    let mut point = reader.point()?;
    let (mut deputies, exited) = match_threads(pid, &mut point, deputies)?;
    undo(
        pid,
        first,
        deputies.first_mut().ok_or(io::ErrorKind::NotFound)?,
    )?;
    reserve_replaced(pid, &mut point)?;
    std::thread::sleep(point.image.arrived(Moment::now(0)));

    let mut arrival = Arrival::new(pid, point.image, None)?;
    arrival.check_files()?;
    for (start, end) in point.unchanged {
        arrival.kept(start, end.saturating_sub(start))?;
    }
    for (start, end) in point.saved {
        for address in (start..end).step_by(abi::PAGE as usize) {
            arrival.page(address, &reader.page(address)?)?;
        }
    }
    arrival.restore(&mut deputies, Vdso::Unchanged)?;
    for thread in exited {
        // The kernel also ignores a bad address.
        let _ = mem::write_all(pid, thread.clear_tid, &[0; 4]);
    }
    for (thread, (_, effect)) in arrival.meta.program.threads.iter_mut().zip(point.threads) {
        if let Some(effect) = effect {
            complete(
                pid,
                thread,
                effect,
                saved_reply(pid, &file, first, thread.stub)?,
            )?;
        }
    }
    // The process resumes even if its warden was killed.
    let _ = report_return(&arrival.meta, warden);
    arrival.resume(deputies)
}

/// Ends the threads created since the point, and adds the signals caught since then. Returns the
/// deputies in the point's order, and the threads that have exited, which it removes from the point.
fn match_threads(
    pid: i32,
    point: &mut Point,
    mut found: HashMap<i32, Deputy>,
) -> io::Result<(Vec<Deputy>, Vec<Thread>)> {
    let signals = |stub, count| {
        let signals = Snapshot::read(pid, stub)?.signals_since(count);
        signals.ok_or_else(|| io::Error::other("it received too many signals"))
    };
    let (threads, mut deputies, mut exited) =
        (&mut point.image.program.threads, Vec::new(), Vec::new());
    let mut orphaned = Vec::new();
    for (mut thread, state) in std::mem::take(threads)
        .into_iter()
        .zip(std::mem::take(&mut point.threads))
    {
        thread.pending.extend(signals(thread.stub, state.0)?);
        if let Some(deputy) = found.remove(&thread.tid) {
            threads.push(thread);
            point.threads.push(state);
            deputies.push(deputy);
        } else if thread
            .interrupted
            .is_some_and(|(nr, _)| nr == abi::SYS_EXIT)
        {
            orphaned.append(&mut thread.pending);
            exited.push(thread);
        } else {
            return Err(io::Error::other("one of its threads is missing"));
        }
    }
    for (tid, mut deputy) in found {
        orphaned.extend(signals(deputy.base, 0)?);
        deputy.send(
            &Request {
                flags: END_THREAD,
                ..Request::default()
            },
            &[],
        )?;
        while procfs::threads(pid)?.contains(&tid) {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }
    if let Some(thread) = threads.first_mut() {
        thread.pending.append(&mut orphaned);
    }
    Ok((deputies, exited))
}

/// Restores the stashed pages, and the fds and file offsets as of the point.
fn undo(pid: i32, first: u64, deputy: &mut Deputy) -> io::Result<()> {
    let request = Request {
        flags: PUT_BACK | NO_CALL,
        ..Request::default()
    };
    if deputy.rpc(&request, &[])?.0 != 0 {
        return Err(io::Error::other("its memory at home is incomplete"));
    }
    let list @ 1.. = word(pid, first + stub::UNDO)? else {
        return Ok(());
    };
    let entries = mem::read_vec(pid, list, UNDO_LEN as usize)?;
    for entry in entries.chunks_exact(LISTED_LEN).rev() {
        if word64(entry, 0) != u64::MAX {
            deputy.raw_call(
                word64(entry, 0),
                std::array::from_fn(|index| word64(entry, 8 + 8 * index)),
            )?;
        }
    }
    mem::write_all(pid, first + stub::UNDO, &[0; 8])?;
    deputy
        .call(abi::SYS_MUNMAP, [list, UNDO_LEN, 0, 0, 0, 0])
        .map(drop)
}

/// If the deputy has already replaced a file mapping, inaccessible memory holds its place until the
/// thread repeats that syscall.
fn reserve_replaced(pid: i32, point: &mut Point) -> io::Result<()> {
    let program = &mut point.image.program;
    let plan = reconcile::plan(
        &areas::areas(pid)?,
        &program.areas,
        (program.stub, program.stub + ROOM),
    );
    let gone = ranges::common(&plan.lacking, &[point.replaced]);
    point.saved = ranges::minus(&point.saved, &gone);
    for vma in std::mem::take(&mut program.areas) {
        for (start, end) in ranges::minus(&[(vma.start, vma.end)], &gone) {
            let mut part = Area {
                start,
                end,
                ..vma.clone()
            };
            if let Some(file) = &mut part.file {
                file.offset += start - vma.start;
            }
            program.areas.push(part);
        }
        for (start, end) in ranges::within(&gone, vma.start, vma.end) {
            program.areas.push(Area {
                start,
                end,
                prot: 0,
                shared: false,
                file: None,
                kind: Kind::Normal,
            });
        }
    }
    program.areas.sort_by_key(|vma| vma.start);
    Ok(())
}

fn saved_reply(pid: i32, file: &File, first: u64, base: u64) -> io::Result<(i64, Vec<u8>)> {
    let len @ ..=journal::MAX_REPLY = word(pid, base + journal::REPLY_LEN)? else {
        return Err(io::Error::other(
            "the result of its last syscall could not be stored",
        ));
    };
    let mut output = vec![0; len as usize];
    file.read_exact_at(&mut output, journal::reply_offset(first, base))?;
    Ok((word(pid, base + journal::REPLY_VALUE)? as i64, output))
}

/// Moves a thread past its request, as far as the deputy has executed that.
fn complete(
    pid: i32,
    thread: &mut Thread,
    effect: Effect,
    (value, output): (i64, Vec<u8>),
) -> io::Result<()> {
    let mut regs = thread.registers()?;
    let (nr, args) = (Regs::from_array(regs).rax, Regs::from_array(regs).args());
    match effect {
        Effect::Store => regs = after_store(value, &output).unwrap_or(regs),
        Effect::Syscall(request) => {
            match request.complete((nr, args), &ProcessMemory(pid), value, &output) {
                Completion::NotStarted => {}
                Completion::Interrupted => thread.interrupted = Some((nr, waiting_code(nr))),
                Completion::Partial(bytes) => thread.resume = Resume::Written { nr, bytes },
                Completion::Returns(result) => {
                    give_result(&mut regs, result);
                    (thread.interrupted, thread.resume) = (None, Resume::Nothing);
                }
            }
        }
    }
    thread.regs = regs.to_vec();
    Ok(())
}
