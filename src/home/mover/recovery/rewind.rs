//! Brings the deputy and the last recovery point into agreement.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use super::memory::{SavedMemory, use_home_copy};
use super::signals::{self, Recipient};
use super::state::{has_point, set_word};
use super::task_log::TaskLog;
use super::{RecoveryError, appends, fence, forks};
use crate::home::mover::restore::reconcile;
use crate::image::format::calls::Calls;
use crate::image::format::rollback::WayBack;
use crate::image::format::{areas, ranges};
use crate::image::store::home_copy::HomeCopy;
use crate::image::store::journal::{Effect, FileChanges, Point, Reader};
use crate::image::{Area, Kind, Meta, Program, Thread};
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::ipc::is_removed;
use crate::migrate::deputy::journal::after_store;
use crate::sys::limits::{self, RLIMIT_AS, RLIMIT_DATA, RLIMIT_STACK};
use crate::sys::mem::{self, word64};
use crate::sys::regs::Regs;
use crate::sys::regs::index::RDI;
use crate::sys::stub::stage::journal;
use crate::sys::{abi, procfs, stub, tracked};
use crate::syscall::interrupted::codes::{give_result, result_of_repeated, waiting_code};
use crate::syscall::saved::Completion;
use crate::syscall::{GuestMemory, Resume};
use crate::wire::channel::{END_THREAD, LISTED_LEN, NO_CALL, PUT_BACK, ROOM, Request, UNDO_LEN};

/// A process that is ready to resume on any node.
pub(super) struct Rewound {
    pub image: Meta,
    pub memory: SavedMemory,
    pub deputies: Vec<Deputy>,
    pub task_log: TaskLog,
}

pub(super) fn rewind(pid: i32, first: u64, file: &File) -> io::Result<Rewound> {
    let deputies = fence::take_deputies(pid, first)?;
    if !has_point(pid) {
        return Err(RecoveryError::Unprotected.into());
    }
    let read = |offset| mem::read_word(pid, first + offset);
    let mut reader = Reader::new(
        file.try_clone()?,
        (read(journal::START)?, read(journal::END)?),
    )?;
    let mut point = reader.point()?;
    let copy = HomeCopy::read(file, read(journal::POINTS)?)?;
    if let Some(copy) = &copy {
        use_home_copy(copy, &mut point, &mut reader);
    }
    let mut task_log = TaskLog::read(pid, first, &point, copy.is_some())?;
    let (mut deputies, exited) = match_threads(pid, first, &mut point, deputies)?;
    if !exited.is_empty() || point.replaced != (0, 0) {
        task_log.forbid()?;
    }
    let files = appends::truncate(pid, first, file)?;
    let deputy = deputies.first_mut().ok_or(RecoveryError::MissingThread)?;
    undo(pid, first, deputy, &files)?;
    announce_repetition(pid, first)?;
    reserve_replaced(pid, &mut point)?;

    let memory = SavedMemory::new(pid, reader, &point)?;
    for thread in exited {
        // The kernel also ignores a bad address.
        let _ = memory.write(thread.clear_tid, &[0; 4]);
    }
    let mut image = point.image;
    let effects = point.threads.iter().map(|it| it.1.as_ref());
    let cancelled = forks::settle((pid, first), effects.zip(&mut deputies), file)?;
    if !cancelled.is_empty() {
        task_log.forbid()?;
    }
    for (thread, (_, effect)) in image.program.threads.iter_mut().zip(point.threads) {
        if let Some(effect) = effect {
            let (mut value, output) = saved_reply(pid, file, first, thread.stub)?;
            // The host would have corrected the result of a wait whose object was removed.
            if let Some((nr, _)) = thread.interrupted
                && result_of_repeated(nr, value) != value
                && is_removed(&mut deputies[0], nr, thread.registers()?[RDI])?
            {
                value = result_of_repeated(nr, value);
            }
            complete(&memory, thread, effect, (value, output), &cancelled)?;
        }
    }
    read_limits(pid, &mut image.program)?;
    // The last effect may have closed one.
    let is_open = |fd| procfs::descriptor(pid, fd).is_ok_and(|it| it.starts_with("/proc/"));
    image.seat.looks.retain(|it| is_open(it.fd));
    memory.check()?;
    image.journey.way_back = Some(WayBack::default());
    Ok(Rewound {
        image,
        memory,
        deputies,
        task_log,
    })
}

/// The last effect may have changed one of the limits that a guest has too.
fn read_limits(pid: i32, program: &mut Program) -> io::Result<()> {
    let soft = |resource| limits::of(pid, resource).map(|it| it.0);
    program.memory_limits = [soft(RLIMIT_DATA)?, soft(RLIMIT_AS)?];
    program.stack_limit = limits::of(pid, RLIMIT_STACK)?;
    Ok(())
}

fn announce_repetition(pid: i32, first: u64) -> io::Result<()> {
    if let fd @ 1.. = mem::read_word(pid, first + journal::TERMINAL)? {
        let notice =
            format!("\nmosrun: process {pid} has lost its node; its output may repeat from here\n");
        // The terminal may have hung up.
        let _ = tracked::copy_of_descriptor(pid, fd as i32)
            .and_then(|fd| File::from(fd).write_all(notice.as_bytes()));
    }
    set_word(pid, first + journal::TERMINAL, 0)
}

/// Ends the threads created since the point, and adds the signals caught since then. Returns the
/// deputies in the point's order, and the threads that have exited, which it removes from the point.
fn match_threads(
    pid: i32,
    first: u64,
    point: &mut Point,
    mut found: HashMap<i32, Deputy>,
) -> io::Result<(Vec<Deputy>, Vec<Thread>)> {
    let process = (pid, first);
    let (threads, mut deputies, mut exited) =
        (&mut point.image.program.threads, Vec::new(), Vec::new());
    let mut orphaned = Vec::new();
    for (mut thread, state) in std::mem::take(threads)
        .into_iter()
        .zip(std::mem::take(&mut point.threads))
    {
        let at_point = (std::mem::take(&mut thread.pending), state.0);
        thread.pending = signals::unseen(process, thread.stub, at_point)?;
        if let Some(deputy) = found.remove(&thread.tid) {
            threads.push(thread);
            point.threads.push(state);
            deputies.push(deputy);
        } else if thread
            .interrupted
            .is_some_and(|(nr, _)| nr == abi::SYS_EXIT)
        {
            orphaned.push((thread.stub, std::mem::take(&mut thread.pending)));
            exited.push(thread);
        } else {
            return Err(RecoveryError::MissingThread.into());
        }
    }
    for Deputy { base, .. } in found.values() {
        orphaned.push((*base, signals::unseen(process, *base, (Vec::new(), 0))?));
    }
    if let (Some(thread), Some(heir)) = (threads.first(), deputies.first_mut()) {
        // Every remaining thread may block them until the program creates the new one again.
        for (base, signals) in orphaned {
            signals::requeue(
                process,
                base,
                &signals,
                (heir, thread.tid),
                Recipient::Process,
            )?;
        }
    }
    for (tid, mut deputy) in found {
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
    Ok((deputies, exited))
}

/// Restores the stashed pages, and the fds and file offsets as of the point.
fn undo(pid: i32, first: u64, deputy: &mut Deputy, files: &FileChanges) -> io::Result<()> {
    // The host may have died while it stashed pages. A remote program has no userfaultfd of its own.
    for (fd, path) in procfs::fds(pid)? {
        if path == "anon_inode:[userfaultfd]" {
            deputy.call(abi::SYS_CLOSE, [fd as u64, 0, 0, 0, 0, 0])?;
        }
    }
    let request = Request {
        flags: PUT_BACK | NO_CALL,
        ..Request::default()
    };
    if deputy.rpc(&request, &[])?.0 != 0 {
        return Err(RecoveryError::MissingMemory.into());
    }
    let list @ 1.. = mem::read_word(pid, first + stub::UNDO)? else {
        return appends::finish(pid, first);
    };
    let entries = mem::read_vec(pid, list, UNDO_LEN as usize)?;
    let run = |deputy: &mut Deputy, is_wanted: fn(u64) -> bool| {
        let entries = entries.as_chunks::<LISTED_LEN>().0.iter().rev();
        entries
            .filter(|it| is_wanted(word64(*it, 0)))
            .try_for_each(|entry| {
                let args = std::array::from_fn(|index| word64(entry, 8 + 8 * index));
                deputy.raw_call(word64(entry, 0), args).map(drop)
            })
    };
    // Offsets belong to the files that were open at the point.
    run(deputy, |nr| ![abi::SYS_LSEEK, u64::MAX].contains(&nr))?;
    appends::reopen(pid, files, deputy)?;
    run(deputy, |nr| nr == abi::SYS_LSEEK)?;
    set_word(pid, first + stub::UNDO, 0)?;
    appends::finish(pid, first)?;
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
    let len @ ..=journal::MAX_REPLY = mem::read_word(pid, base + journal::REPLY_LEN)? else {
        return Err(RecoveryError::MissingReply.into());
    };
    let mut output = vec![0; len as usize];
    file.read_exact_at(&mut output, journal::reply_offset(first, base))?;
    Ok((
        mem::read_word(pid, base + journal::REPLY_VALUE)? as i64,
        output,
    ))
}

/// Moves a thread past its request, as far as the deputy has executed that.
fn complete(
    memory: &SavedMemory,
    thread: &mut Thread,
    effect: Effect,
    (value, output): (i64, Vec<u8>),
    cancelled: &[i64],
) -> io::Result<()> {
    let mut regs = thread.registers()?;
    let (nr, args) = (Regs::from_array(regs).rax, Regs::from_array(regs).args());
    let completion = match effect {
        Effect::Store => {
            let (regs, xsave) = after_store(value, &output).unwrap_or((regs, &[]));
            thread.regs = regs.to_vec();
            if !xsave.is_empty() {
                thread.xsave = xsave.to_vec();
            }
            return Ok(());
        }
        // Another thread may have reaped the child of a fork that is repeated.
        Effect::Syscall(_) if nr == abi::SYS_WAIT4 && cancelled.contains(&value) => {
            Completion::NotStarted
        }
        Effect::Syscall(request) => request.complete((nr, args), memory, value, &output),
        Effect::Fork if value > 0 && !cancelled.contains(&value) => Completion::Returns(value),
        Effect::Fork => Completion::NotStarted,
    };
    match completion {
        Completion::NotStarted => {}
        Completion::Interrupted => thread.interrupted = Some((nr, waiting_code(nr))),
        Completion::Partial(bytes) => thread.resume = Resume::Written { nr, bytes },
        Completion::Returns(result) => {
            give_result(&mut regs, result);
            (thread.interrupted, thread.resume) = (None, Resume::Nothing);
        }
    }
    thread.regs = regs.to_vec();
    Ok(())
}
