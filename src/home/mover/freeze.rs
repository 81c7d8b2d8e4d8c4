//! Freezes a process: writes its memory to a file, which the process holds open until it is thawed.

use std::fs::File;
use std::io;
use std::os::unix::net::UnixStream;

use crate::home::mover::capture::process::{Process, Running, Stopped};
use crate::home::mover::capture::shared;
use crate::home::mover::capture::stop::GoesOn;
use crate::home::mover::error::MoverError;
use crate::home::mover::inject::stubs;
use crate::home::mover::job::outcome;
use crate::home::mover::store::directories::Places;
use crate::home::mover::store::size::Size;
use crate::home::mover::store::{image_file, park};
use crate::home::mover::{Freeze, OutJob, register};
use crate::image::capture::check;
use crate::image::format::ranges::{Range, minus, sorted, union};
use crate::image::{Area, Kind, Meta, Program, Thread};
use crate::migrate::deputy::Deputy;
use crate::migrate::fault;
use crate::sys::{abi, advice, locked, nameless, procfs, tracked, unix};
use crate::syscall::Resume;
use crate::wire::channel::ROOM;
use crate::wire::client::Client;
use crate::wire::control::{Frozen, Outcome};
use crate::wire::refusal::Refusal;

/// Said when the process dies because nobody can bring it back.
const LOST: &str = "\nmosrun: Un-freeze failed\n";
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
    let node = register(client)?;
    // Exceeding RLIMIT_FSIZE then counts as a full disk.
    unix::ignore_file_limit();
    if let Some(frozen) = park::parked(job.pid)? {
        return Ok(park::set_why(job.pid, &frozen, order.why)?);
    }
    check_freezable(job)?;
    let process = Process::new(job, &node);
    fault::point("freeze.file")?;
    let mut directories = Places::of(job.pid, process.id()?.uid, client)?;
    let first = directories.next()?;

    let mut stopped = Running::new(process, warden, GoesOn::Itself).stop(LOST, |_, _| Ok(()))?;
    freeze_stopped(&mut stopped, order, first, &mut directories)
}

/// Freezes a process that a restart has just restored, before its first instruction. `saved` are the
/// images of its `threads`, which this mover traces. Kills it if that fails.
pub(in crate::home) fn freeze_restored(
    process: Process,
    (threads, saved): (Vec<i32>, Vec<Thread>),
    warden: &mut UnixStream,
    client: &mut Client,
) -> Result<(), Refusal> {
    unix::ignore_file_limit();
    let kill = |_: &Refusal| drop(unix::kill(process.job.pid, unix::SIGKILL));
    let mut directories = Places::of(process.job.pid, process.id()?.uid, client)?.with_fallback();
    let first = directories.next()?;
    let mut running = Running::new(process, warden, GoesOn::Itself);
    running.traced = threads.clone();
    let mut stopped = running.stop(LOST, |_, _| Ok(())).inspect_err(kill)?;
    for (tid, saved) in threads.into_iter().zip(saved) {
        // This kernel has no restart block for it.
        if !matches!(saved.resume, Resume::RestartBlock { .. })
            && let Some(thread) =
                (stopped.image.program.threads.iter_mut()).find(|it| it.tid == tid)
        {
            (thread.interrupted, thread.resume) = (saved.interrupted, saved.resume);
        }
    }
    let order = Freeze {
        why: Frozen::Preempted,
        kill: None,
    };
    freeze_stopped(&mut stopped, order, first, &mut directories).inspect_err(kill)
}

fn freeze_stopped(
    stopped: &mut Stopped,
    order: Freeze,
    first: Option<File>,
    directories: &mut Places<'_>,
) -> Result<(), Refusal> {
    let pid = stopped.pid();
    let file = write_image(stopped, first, directories)?.ok_or_else(|| no_space(pid, order))?;
    block_handled_signals(stopped)?;
    pass_file(stopped, &file, order)?;
    // The process is frozen now, even if it keeps its memory.
    stopped.threads.disown();
    if let Err(error) = release_memory(stopped) {
        log::info!("process {pid}: {error}");
    }
    Ok(())
}

fn check_freezable(job: &OutJob) -> Result<(), Refusal> {
    stubs::must_be_here(job.pid)?;
    let vmas = shared::areas_to_check(job.pid)?;
    if let Some(why) = check::why_not(job.pid, &vmas, job.filters) {
        return Err(Refusal::lasting(why));
    }
    if !locked::ranges(job.pid)?.is_empty() {
        return Err(MoverError::LockedMemory.into());
    }
    Ok(())
}

fn write_image(
    stopped: &mut Stopped,
    first: Option<File>,
    directories: &mut Places<'_>,
) -> Result<Option<File>, Refusal> {
    fault::point("freeze.image")?;
    let size = Size::of(stopped.pid(), &stopped.image.program.areas)?;
    stopped.read_memory(|image, _| Ok(image_file::write(image, &size, first, directories)?))
}

pub(super) fn handled_signals(actions: &[[u64; 4]]) -> u64 {
    (1..)
        .zip(actions)
        .filter(|(_, action)| ![abi::SIG_DFL, abi::SIG_IGN].contains(&action[0]))
        .fold(0, |mask, (signo, _)| mask | abi::bit(signo))
}

/// Signals with a handler stay pending. The others have their usual effect.
fn block_handled_signals(stopped: &mut Stopped) -> io::Result<()> {
    let program = &stopped.image.program;
    let handled = handled_signals(&program.actions);
    for (held, thread) in stopped.threads.iter_mut().zip(&program.threads) {
        held.deputy.set_mask(handled | thread.mask)?;
    }
    Ok(())
}

fn pass_file(stopped: &mut Stopped, file: &File, order: Freeze) -> Result<(), Refusal> {
    fault::point("freeze.park")?;
    // This lock excludes other movers until the file is closed.
    nameless::have(file)?;
    park::park(stopped.pid(), &mut stopped.threads, file, order.why)
}

/// Gives up rollback first: afterwards only the file has the process's memory.
fn release_memory(stopped: &mut Stopped) -> io::Result<()> {
    let Stopped { image, threads, .. } = stopped;
    fault::point("freeze.parked")?;
    threads[0].deputy.commit()?;
    fault::point("freeze.drop")?;
    for (held, thread) in threads.iter_mut().zip(&image.program.threads) {
        held.deputy.give_up_rseq(thread.rseq)?;
    }
    drop_memory(&mut threads[0].deputy, image)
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
    let vmas = &meta.program.areas;
    discard_private(deputy, &meta.program, vmas, &[])?;
    let common = vmas.iter().filter(|area| area.kind == Kind::Common);
    advise(
        deputy,
        common.map(|it| (it.start, it.end)),
        abi::MADV_REMOVE,
    )
}

/// Discards the private pages in `vmas`, except for the `kept` ones, the arguments and the environment.
pub(super) fn discard_private(
    deputy: &mut Deputy,
    program: &Program,
    vmas: &[Area],
    kept: &[Range],
) -> io::Result<()> {
    let visible = (
        program.mm.arg_start / PAGE * PAGE,
        program.mm.env_end.next_multiple_of(PAGE),
    );
    let kept = union(
        kept,
        &sorted(vec![visible, (program.stub, program.stub + ROOM)]),
    );
    let own = vmas.iter().filter(|area| is_own(area));
    let own = sorted(own.map(|it| (it.start, it.end)).collect());
    advise(deputy, minus(&own, &kept), advice::discard())
}

fn advise(
    deputy: &mut Deputy,
    ranges: impl IntoIterator<Item = Range>,
    advice: u64,
) -> io::Result<()> {
    for (start, end) in ranges {
        let args = [start, end - start, advice, 0, 0, 0];
        match deputy.call(abi::SYS_MADVISE, args) {
            // What is locked or sealed, and common memory that the program may not write, stays.
            Err(error) if !STAYS.contains(&error.raw_os_error()) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// There is no space anywhere: what becomes of the process then.
fn no_space(pid: i32, order: Freeze) -> Refusal {
    let memory = procfs::stat(pid).map_or(0, |stat| (stat.rss_pages * PAGE) >> 20);
    if order.kill.is_some_and(|least| memory >= u64::from(least)) {
        tracked::say(pid, &format!("\nmosrun: {}\n", MoverError::NoSpaceToFreeze));
        if let Err(error) = unix::kill(pid, unix::SIGKILL) {
            log::warn!("{pid}: {error}");
        }
    }
    MoverError::NoSpaceToFreeze.into()
}
