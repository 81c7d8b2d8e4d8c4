//! A process leaves home while it runs on: it is stopped for a moment, to have its kernel note what it writes, and its image is
//! sketched from outside.

use std::io;
use std::os::unix::net::UnixStream;

use crate::home::mover::capture::seize;
use crate::home::mover::capture::stop::{self, GoesOn};
use crate::home::mover::inject::errands;
use crate::home::mover::inject::stubs;
use crate::home::mover::interrupted::begun::Begun;
use crate::home::mover::interrupted::{times, transfers, transfers_back, waits};
use crate::home::mover::{FromMover, OutJob};
use crate::image::Moment;
use crate::image::capture;
use crate::image::format::clocks::Clocks;
use crate::image::format::ranges::Range;
use crate::image::format::{areas, vdso};
use crate::image::transfer::copier::{is_anonymous, watched};
use crate::image::{Area, HomeId, Logbook, Meta, Program, Seat, Thread};
use crate::migrate::{fault, tracee};
use crate::sys::limits::{self, RLIMIT_STACK};
use crate::sys::locked;
use crate::sys::pagemap::Pagemap;
use crate::sys::regs::{Interrupted, Regs};
use crate::sys::smaps::{self, Noted};
use crate::sys::tracked;
use crate::sys::writes::{self, WriteWatch};
use crate::sys::{mem, procfs};
use crate::syscall::Resume;
use crate::wire::channel::{FRAME, STAGING, stub_of};
use crate::wire::cpu::Cpu;
use crate::wire::frame::write_frame;
use crate::wire::refusal::Refusal;

/// Of a process with more memory, the kernel takes milliseconds to tell what it keeps of it.
const LONG: u64 = 32 << 20;

/// Has the kernel note what a process writes, as long as the watch is open here. `None`: it cannot.
pub fn watch(
    pid: i32,
    warden: &mut UnixStream,
    begun: &mut Begun,
) -> Result<Option<WriteWatch>, Refusal> {
    fault::point("source.watch")?;
    while_still(pid, warden, begun, |tids, areas, last| {
        let Some(Watching { watch, first }) = open(pid, tids, areas, last)? else {
            return Ok((None, None));
        };
        if let Some(watch) = &watch {
            watch_areas(watch, pid, areas);
        }
        Ok((watch, Some(first)))
    })
}

/// Stops it once more, to watch the areas that it has got since. Where that fails, they are left for the last round.
pub fn widen(watch: &WriteWatch, pid: i32, warden: &mut UnixStream, begun: &mut Begun) {
    let widened = while_still(pid, warden, begun, |tids, areas, last| {
        if let Some(last) = last {
            let (base, fresh) = stubs::place(pid, areas)?;
            let first = capture::thread_state(tids[0], areas)?;
            errands::map_stubs(&first, base, fresh, last.at, areas)?;
        }
        watch_areas(watch, pid, areas);
        Ok(((), None))
    });
    if let Err(why) = widened {
        log::debug!("dirty tracking is incomplete for process {pid}: {why}");
    }
}

fn watch_areas(watch: &WriteWatch, pid: i32, areas: &[Area]) {
    let all = || {
        let mut areas = areas.to_vec();
        stubs::mark_ours(stubs::place(pid, &areas)?.0, &mut areas)?;
        Ok::<(), Refusal>(watched::widen(watch, pid, &areas)?)
    };
    if let Err(why) = all() {
        log::debug!("dirty tracking is incomplete for process {pid}: {why}");
    }
}

/// Stops a process for some work, and lets it run on. The work is given its threads, its areas, and the last thread for which it has to map a stub;
/// it may leave the first thread in code of ours.
fn while_still<T: Send>(
    pid: i32,
    warden: &mut UnixStream,
    begun: &mut Begun,
    work: impl FnOnce(&[i32], &[Area], Option<&Cut>) -> Result<(T, Option<InCode>), Refusal> + Send,
) -> Result<T, Refusal> {
    transfers_back::apart(pid, || {
        let (mut tids, mut cut) = (Vec::new(), Vec::new());
        let done = stop::stop(pid, &mut tids, warden, begun, GoesOn::Itself).and_then(|areas| {
            cut = cut_short(pid, &tids, &areas, begun)?;
            work(&tids, &areas, cut.last())
        });
        // A warden that was killed holds no calls.
        let _ = write_frame(warden, &FromMover::RunsOn(pid));
        // The first one has to make its last call still.
        for tid in tids.iter().skip(1).chain(tids.first()).copied() {
            let back = match &done {
                Ok((_, Some(first))) if first.tid == tid => first.comes_back(),
                _ => Ok(()),
            };
            let cut = cut.iter().find(|cut| cut.thread.tid == tid);
            // What died meanwhile need not be let go.
            let _ = back.and_then(|()| let_go(pid, tid, cut.filter(|_| done.is_ok()), begun));
        }
        done.map(|(result, _)| result)
    })?
}

/// A thread that its stop took out of a call which it will go on with in its stub: a transfer, or one that came home with a part of its time.
struct Cut {
    thread: Thread,
    /// Which of the process's threads it is, and where its stub is to be.
    at: u64,
    stub: u64,
}

/// Those of all threads `tids`.
fn cut_short(pid: i32, tids: &[i32], areas: &[Area], begun: &Begun) -> Result<Vec<Cut>, Refusal> {
    let (base, _) = stubs::place(pid, areas)?;
    let mut found = Vec::new();
    for (at, tid) in (0..).zip(tids) {
        if transfers::is_cut(pid, *tid)? || begun.is_known(*tid) {
            let mut thread = capture::thread_state(*tid, areas)?;
            transfers::leaves(pid, &mut thread)?;
            times::leaves(pid, &mut thread, begun)?;
            let stub = stub_of(base, at);
            found.push(Cut { thread, at, stub });
        }
    }
    Ok(found)
}

fn let_go(pid: i32, tid: i32, cut: Option<&Cut>, begun: &mut Begun) -> io::Result<()> {
    if let Some(Cut { thread, stub, .. }) = cut {
        stubs::write_code(pid, *stub)?;
        if let Resume::Written { .. } = thread.resume {
            return transfers_back::goes_on(pid, *stub, thread);
        }
        times::goes_in(pid, *stub, thread)?;
    }
    let in_call = waits::into_call(pid, tid)?;
    begun.goes_on(pid, tid)?;
    match in_call {
        Some(task) => waits::enter(task),
        None => tracee::detach(tid),
    }
}

/// The watch, if there can be one, and the thread that has made it.
struct Watching {
    watch: Option<WriteWatch>,
    first: InCode,
}

/// A thread that has the last call of [`writes::code`] before it.
struct InCode {
    tid: i32,
    /// With which registers and signal mask it goes on then.
    regs: Regs,
    mask: u64,
    /// A signal that is to be sent again; 0: none.
    held: i32,
}

impl InCode {
    fn comes_back(&self) -> io::Result<()> {
        let InCode { tid, mut held, .. } = *self;
        errands::pass_calls(tid, writes::STOPS[2], &mut held)?;
        errands::put_back(tid, &self.regs, self.mask, held)
    }
}

/// The descriptor can only be made by the process itself, which is stopped as long as it has it. It does that in the place of its stub,
/// by code that comes to a good end without us, in the first of its threads. The last call of that makes the room for the channels that the
/// threads are to have. `last`: the last thread that needs a stub.
fn open(
    pid: i32,
    tids: &[i32],
    areas: &[Area],
    last: Option<&Cut>,
) -> Result<Option<Watching>, Refusal> {
    let tid = tids[0];
    let thread = capture::thread_state(tid, areas)?;
    let (settled, mask) = (thread.registers()?, thread.mask);
    let stopped = tracee::regs(tid)?;
    let (base, fresh) = stubs::place(pid, areas)?;
    let divided = errands::map_stubs(&thread, base, fresh, last.map_or(0, |cut| cut.at), areas)?;
    stubs::write_code(pid, base)?;
    let at = base + FRAME;
    let Some(frame) = seize::way_back(&thread, base)?.filter(|_| !divided) else {
        return Ok(None);
    };
    mem::write_all(pid, at, &frame)?;
    let channels = seize::free_descriptors(pid, tids.len())?;
    let widest = channels.into_iter().max().unwrap_or(-1);
    mem::write_all(pid, base + STAGING, &writes::code(at, widest))?;
    errands::send(tid, base + STAGING)?;
    let mut held = 0;
    errands::pass_calls(tid, writes::STOPS[0], &mut held)?;
    let watch = writes::fd_of(&tracee::regs(tid)?)
        .and_then(|fd| WriteWatch::new(tracked::copy_of_descriptor(pid, fd).ok()?).ok());
    errands::pass_calls(tid, writes::STOPS[1], &mut held)?;
    let regs = match stopped.interrupted() {
        Interrupted::No => Regs::from_array(settled),
        _ => stopped,
    };
    let first = InCode {
        tid,
        regs,
        mask,
        held,
    };
    Ok(Some(Watching { watch, first }))
}

/// Where a process that runs has asked for huge pages. To ask the kernel for that takes long, and most have none.
pub fn huge(pid: i32) -> io::Result<Vec<Range>> {
    let map = Pagemap::open(pid)?;
    for area in areas::areas(pid)?.iter().filter(|area| is_anonymous(area)) {
        if map.has_huge(area.start, area.end)? {
            return locked::huge(pid);
        }
    }
    Ok(Vec::new())
}

/// What the kernel keeps of the areas of a process that is about to stop, if it takes long to tell.
pub fn noted_early(pid: i32) -> io::Result<Option<Vec<Noted>>> {
    match procfs::status(pid)?.vm_rss_bytes > LONG {
        true => smaps::noted(pid).map(Some),
        false => Ok(None),
    }
}

/// The same when it has stopped: only areas that are new are looked at again. What it has changed of others meanwhile is not seen, unless it
/// has protection keys (`keyed`), which some programs change all the time.
pub fn noted(
    pid: i32,
    early: Option<Vec<Noted>>,
    areas: &[Area],
    keyed: bool,
) -> io::Result<Vec<Noted>> {
    let Some(mut known) = early.filter(|_| !keyed) else {
        return smaps::noted(pid);
    };
    let is_known = |area: &&Area| {
        let next = known.partition_point(|noted| noted.end <= area.start);
        known.get(next).is_some_and(|noted| noted.start < area.end)
    };
    let new = areas.iter().filter(|area| area.is_program());
    if let Some(last) = new.rev().find(|area| !is_known(area)) {
        let mut anew = smaps::noted_up_to(pid, last.end)?;
        known.retain(|noted| noted.start >= last.end);
        anew.append(&mut known);
        known = anew;
    }
    Ok(known)
}

/// The image of a process that runs, as far as it can be seen from outside.
/// `check` marks the forwarded mappings, and returns any obstacle.
pub(crate) fn running_image(
    job: &OutJob,
    home: HomeId,
    needs: Cpu,
    check: impl FnOnce(&mut [Area]) -> Option<String>,
) -> Result<Meta, Refusal> {
    let mut areas = areas::ascending(areas::areas(job.pid)?);
    if let Some(why) = check(&mut areas) {
        return Err(Refusal::lasting(why));
    }
    let (stub, _) = stubs::place(job.pid, &areas)?;
    stubs::mark_ours(stub, &mut areas)?;
    let clocks = Clocks::here();
    Ok(Meta {
        program: Program {
            stub,
            threads: vec![Thread {
                tid: job.pid,
                ..Thread::default()
            }],
            vdso_hash: vdso::hash(job.pid, &areas)?,
            areas,
            stack_limit: limits::of(job.pid, RLIMIT_STACK)?,
            sent: Moment::now(0),
            needs,
            comm: procfs::comm(job.pid)?,
            ..Program::default()
        },
        seat: Seat {
            home,
            ..Seat::default()
        },
        journey: Logbook {
            monotonic_offset_ns: clocks.monotonic - clocks.real,
            boottime_offset_ns: clocks.boottime - clocks.real,
            ..Logbook::default()
        },
    })
}
