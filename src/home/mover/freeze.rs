//! Freezing: the memory of a process at home goes to a file, and the process waits, holding the file, for somebody to bring it back.

use std::fs::File;
use std::io::{self, Seek};
use std::os::unix::net::UnixStream;

use crate::home::mover::capture::complete;
use crate::home::mover::closed::Unprotected;
use crate::home::mover::fits::Size;
use crate::home::mover::interrupted::begun::Begun;
use crate::home::mover::job::outcome;
use crate::home::mover::places::Places;
use crate::home::mover::seize::{self, Held, HeldThread};
use crate::home::mover::{Freeze, OutJob, out, park, register, stubs};
use crate::image::copier;
use crate::image::store::{self, Aim};
use crate::image::{Area, Kind, Meta, check};
use crate::migrate::deputy::Deputy;
use crate::migrate::fault;
use crate::sys::{abi, advice, locked, nameless, procfs, tracked, unix};
use crate::wire::client::Client;
use crate::wire::control::Outcome;
use crate::wire::frame::write_frame;
use crate::wire::refusal::Refusal;

/// Said when the process dies because nobody can bring it back.
const LOST: &str = "\nmosrun: Un-freeze failed\n";
const NO_SPACE: &str = "No space to freeze";
const PAGE: u64 = 4096;
/// Why memory is not given back.
const STAYS: [Option<i32>; 3] = [Some(abi::EINVAL), Some(abi::EACCES), Some(abi::EPERM)];

/// Freezes the process of `job`; whatever goes wrong, it runs on.
pub fn freeze(
    job: &OutJob,
    order: Freeze,
    warden: &mut UnixStream,
    client: &mut Client,
) -> Outcome {
    outcome(job.pid, try_freeze(job, order, warden, client), "frozen")
}

fn try_freeze(
    job: &OutJob,
    order: Freeze,
    warden: &mut UnixStream,
    client: &mut Client,
) -> Result<(), Refusal> {
    let welcome = register(client)?;
    let home = welcome.address;
    // The limit of files' sizes is for the program's own files; here it is as good as a full disk.
    unix::ignore_file_limit();
    if let Some(parked) = park::parked(job.pid)? {
        return Ok(park::set_why(job.pid, &parked, order.why)?);
    }
    stubs::must_be_here(job.pid)?;
    let before = super::shared::areas_to_check(job.pid)?;
    if let Some(why) = check::why_not(job.pid, &before, job.filters) {
        return Err(Refusal::lasting(why));
    }
    if !locked::ranges(job.pid)?.is_empty() {
        return Err(Refusal::lasting(
            "it has locked memory, which must not be written to disk",
        ));
    }
    fault::point("freeze.file")?;
    let id = out::identity(job, home)?;
    let mut files = Places::of(job.pid, id.uid, client)?;
    let file = files.next()?;
    let begun = Begun::default();
    let Held { mut threads, areas } =
        seize::seize(job.pid, Vec::new(), job.filters, warden, LOST, begun)?;
    let (needs, _) = out::needs(job, &welcome.cpu);
    let meta = complete(job, (id, needs), &mut threads, areas, None)?;
    fault::point("freeze.image")?;
    let size = Size::of(job.pid, &meta.program.areas)?;
    let opened = Unprotected::open(job.pid, &meta.program.areas, &mut threads[0].deputy)?;
    let image = write_somewhere(job.pid, (&meta, &size), file, &mut files);
    opened.close(&mut threads[0].deputy)?;
    let image = image?.ok_or_else(|| no_space(job.pid, order))?;
    still(&mut threads, &meta)?;
    fault::point("freeze.park")?;
    // Until this mover has ended nobody else deals with it.
    nameless::have(&image)?;
    park::park(job.pid, &mut threads, &image, order.why)?;
    // It is frozen, whatever becomes of the rest.
    if let Err(error) = fault::point("freeze.parked").and_then(|()| {
        let deputy = &mut threads[0].deputy;
        // From now on the file is the process: there is no way back to the memory that it had.
        deputy.commit()?;
        fault::point("freeze.drop")?;
        for (held, thread) in threads.iter_mut().zip(&meta.program.threads) {
            held.deputy.give_up_rseq(thread.rseq)?;
        }
        drop_memory(&mut threads[0].deputy, &meta)
    }) {
        log::info!("process {}: {error}", job.pid);
    }
    Ok(())
}

/// Signals that have a handler wait in the kernel; those that end or stop the process do so.
fn still(threads: &mut [HeldThread], meta: &Meta) -> io::Result<()> {
    let handled = (1..)
        .zip(&meta.program.actions)
        .filter(|(_, action)| ![abi::SIG_DFL, abi::SIG_IGN].contains(&action[0]))
        .fold(0, |mask, (signo, _)| mask | abi::bit(signo));
    for (held, thread) in threads.iter_mut().zip(&meta.program.threads) {
        held.deputy.set_mask(handled | thread.mask)?;
    }
    Ok(())
}

/// Writes the image to the first file that has room, beginning with `file`; `None`: there is no other.
fn write_somewhere(
    pid: i32,
    (meta, size): (&Meta, &Size),
    mut file: Option<File>,
    files: &mut Places<'_>,
) -> Result<Option<File>, Refusal> {
    while let Some(at) = file {
        match write(pid, meta, size, &at) {
            Ok(()) => return Ok(Some(at)),
            Err(error) if is_full(&error) => file = next(files, pid),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(None)
}

/// Another directory, after one was full; what cannot be used is as good as full.
fn next(files: &mut Places<'_>, pid: i32) -> Option<File> {
    files.next().unwrap_or_else(|error| {
        log::info!("process {pid}: {error}");
        None
    })
}

/// Writes the image: as fast as can be, or, where there is no space for that, as small.
fn write(pid: i32, meta: &Meta, size: &Size, file: &File) -> io::Result<()> {
    let mut full = io::Error::from(io::ErrorKind::StorageFull);
    for aim in size.ways(nameless::room(file)) {
        file.set_len(0)?;
        { file }.rewind()?;
        match write_by(*aim, pid, meta, file) {
            Err(error) if is_full(&error) => full = error,
            result => return result,
        }
    }
    Err(full)
}

fn write_by(aim: Aim, pid: i32, meta: &Meta, file: &File) -> io::Result<()> {
    let mut writer = store::Writer::new(file, store::FROZEN, aim)?;
    write_frame(&mut writer, meta)?;
    copier::send_own(pid, meta, &mut writer)?;
    writer.finish()
}

fn is_own(area: &Area) -> bool {
    area.is_program() && !area.shared && area.kind != Kind::Common
}

/// Gives back all memory but that of arguments and environment, which others look at.
///
/// # Errors
///
/// Those of the channel; what cannot be given back (because it is locked) stays.
pub fn drop_memory(deputy: &mut Deputy, meta: &Meta) -> io::Result<()> {
    let kept = (
        meta.program.mm.arg_start / PAGE * PAGE,
        meta.program.mm.env_end.next_multiple_of(PAGE),
    );
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for area in meta.program.areas.iter().filter(|area| is_own(area)) {
        let parts = [
            (area.start, area.end.min(kept.0)),
            (area.start.max(kept.1), area.end),
        ];
        for (start, end) in parts.into_iter().filter(|(start, end)| start < end) {
            match ranges.last_mut() {
                Some(last) if last.1 == start => last.1 = end,
                _ => ranges.push((start, end)),
            }
        }
    }
    let common = meta
        .program
        .areas
        .iter()
        .filter(|area| area.kind == Kind::Common);
    let removed = common.map(|area| ((area.start, area.end), abi::MADV_REMOVE));
    let discard = advice::discard();
    let dropped = ranges.into_iter().map(|range| (range, discard));
    for ((start, end), advice) in dropped.chain(removed) {
        let args = [start, end - start, advice, 0, 0, 0];
        match deputy.call(abi::SYS_MADVISE, args) {
            // What is locked or sealed, and common memory that the program may not write, stays.
            Err(error) if !STAYS.contains(&error.raw_os_error()) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}

/// There is no space anywhere: what becomes of the process then.
fn no_space(pid: i32, order: Freeze) -> Refusal {
    let memory = procfs::stat(pid).map_or(0, |stat| (stat.rss_pages * PAGE) >> 20);
    if order.kill.is_some_and(|least| memory >= u64::from(least)) {
        tracked::say(pid, &format!("\nmosrun: {NO_SPACE}\n"));
        if let Err(error) = unix::kill(pid, unix::SIGKILL) {
            log::warn!("{pid}: {error}");
        }
    }
    Refusal::lasting(NO_SPACE)
}
