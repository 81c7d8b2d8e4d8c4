//! Stopping all threads of a process at home.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use crate::home::interruptible;
use crate::home::mover::FromMover;
use crate::home::mover::capture::{obstacles, proc_reads};
use crate::home::mover::error::MoverError;
use crate::home::mover::inject::stubs;
use crate::home::mover::interrupted::begun::Begun;
use crate::home::mover::interrupted::{times, transfers_back};
use crate::image::format::areas;
use crate::image::{Area, capture};
use crate::migrate::tracee;
use crate::sys::errno::is_gone;
use crate::sys::ptrace::Running;
use crate::sys::status::Status;
use crate::sys::turn::undisturbed;
use crate::sys::{lent, process, procfs, stub, tracked};
use crate::wire::frame::write_frame;
use crate::wire::refusal::Refusal;

/// How long a process may stay in the kernel before a move is given up.
pub const WAIT: Duration = Duration::from_secs(2);
/// More than enough for a function of the vDSO.
const IN_VDSO: Duration = Duration::from_micros(20);
/// On a busy machine a thread that is let run has to wait for its turn first, for so long.
const A_TURN: Duration = Duration::from_millis(3);
/// How often a thread in the vDSO is let run, before those that are always there have to be stepped out. One that does nothing but look
/// at the clock is found outside at one time in five.
const OUTINGS: usize = 24;
/// More threads together do not get more of them.
const THREADS_LET_OUT: usize = 4;

/// As what a process goes on that is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GoesOn {
    Itself,
    /// As another process, by another number.
    Another,
    /// As another process with those that it shares with, all by their numbers.
    Together,
}

impl GoesOn {
    /// Whether its threads may have other numbers then.
    fn renumbers(self) -> bool {
        self != GoesOn::Itself
    }
}

/// Seizes and stops every thread, also those that come up meanwhile; `tids` are those seized, in the order of their numbers but
/// for the first. Gives the areas of the process that stands still.
pub fn stop(
    pid: i32,
    tids: &mut Vec<i32>,
    warden: &mut UnixStream,
    begun: &mut Begun,
    goes_on: GoesOn,
) -> Result<Vec<Area>, Refusal> {
    let deadline = Instant::now() + WAIT;
    let mut outings = 0;
    let areas = loop {
        let found = procfs::threads(pid)?.into_iter();
        // A first thread that has ended is listed as long as there are others.
        let is_new = |tid: &i32| !tids.contains(tid) && (*tid != pid || !has_ended(pid));
        let new: Vec<i32> = found.filter(is_new).collect();
        if new.is_empty() {
            leave_stub(pid, tids, begun, deadline)?;
            let areas = areas::areas(pid)?;
            let most = OUTINGS * tids.len().min(THREADS_LET_OUT);
            if outings == most || !pass(pid, (&areas, goes_on), tids, deadline, warden)? {
                break areas;
            }
            outings += 1;
        }
        if Instant::now() >= deadline {
            return Err(busy());
        }
        for tid in &new {
            begun.look(pid, *tid);
        }
        let mut seized = Vec::with_capacity(new.len());
        let all = undisturbed(|| seize_all(&new, &mut seized));
        seized.reverse();
        tids.extend(&seized);
        all?;
        write_frame(warden, &FromMover::Seized(pid))?;
        each(tids, seized.clone(), |tid| stopped(pid, tid, deadline))?;
        for tid in seized {
            // It may have ended instead.
            if let Ok(regs) = tracee::regs(tid) {
                begun.stopped(pid, tid, regs)?;
            }
        }
    };
    if tids.is_empty() {
        return Err(MoverError::Exited.into());
    }
    transfers_back::check(pid, tids, &areas)?;
    obstacles::check(tids)?;
    Ok(areas)
}

/// Seizes threads and tells them to stop; `seized` are those that live. None should find that it is traced: each is told at once, and the
/// first of a process, which stands for it, comes last.
fn seize_all(tids: &[i32], seized: &mut Vec<i32>) -> Result<(), Refusal> {
    if tids.first().is_some_and(|tid| tracked::dumps_core(*tid)) {
        return Err(MoverError::Exited.into());
    }
    for tid in tids.iter().rev() {
        match seize(*tid) {
            Ok(Some(thread)) => {
                seized.push(*tid);
                match thread.interrupt() {
                    Err(error) if !is_gone(&error) => return Err(error.into()),
                    _ => {}
                }
            }
            // It ended since it was listed.
            Err(_) if has_ended(*tid) => {}
            // The next pass finds it again.
            Ok(None) => {}
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(Refusal::lasting(match lent::untraceable() {
                    Some(why) => why,
                    None => "ptrace is not permitted: it is already being traced, or belongs to another user".to_owned(),
                }));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns `None` while the warden traces the thread, which it does briefly for forks and requests.
fn seize(tid: i32) -> io::Result<Option<Running>> {
    // The warden may detach between a failure and the check, and then attach again.
    const RETRIES: usize = 8;
    for _ in 0..RETRIES {
        match Running::seize(tid, 0) {
            Ok(thread) => return Ok(Some(thread)),
            Err(_) if tracked::tracer(tid) == Some(process::parent()) => return Ok(None),
            Err(_) => {}
        }
    }
    Running::seize(tid, 0).map(Some)
}

/// Does something with some of the threads; those that it finds to have ended (false) are dropped from `tids`.
fn each(
    tids: &mut Vec<i32>,
    some: Vec<i32>,
    lives: impl Fn(i32) -> Result<bool, Refusal>,
) -> Result<(), Refusal> {
    for tid in some {
        if !lives(tid)? {
            tids.retain(|known| *known != tid);
        }
    }
    Ok(())
}

/// The kernel says "not permitted" of a thread that has ended and is still listed.
fn has_ended(tid: i32) -> bool {
    procfs::stat(tid).map_or(true, |stat| stat.exiting)
}

/// Lets threads that have just come home run out of their stubs, which they leave together.
fn leave_stub(
    pid: i32,
    tids: &mut Vec<i32>,
    begun: &mut Begun,
    deadline: Instant,
) -> Result<(), Refusal> {
    loop {
        let mut inside = Vec::new();
        for tid in tids.iter() {
            transfers_back::leave(*tid)?;
            times::take_out(*tid, begun)?;
            if stub::is_inside(tracee::regs(*tid)?.rip) {
                inside.push(*tid);
            }
        }
        if inside.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline || stubs::is_deputy(pid)? {
            return Err(Refusal::passing(stubs::AWAY));
        }
        each(tids, inside, |tid| to_next_call(pid, tid, deadline))?;
    }
}

/// Lets a thread that is in its stub run to the next call there, or the end of it: not by time, which may be over before it runs at all.
/// False: it has ended.
fn to_next_call(pid: i32, tid: i32, deadline: Instant) -> Result<bool, Refusal> {
    tracee::to_syscall(tid)?;
    let Some(status) = tracee::wait_until(tid, deadline)? else {
        return Err(busy());
    };
    let signo = match status {
        Status::Exited(_) | Status::Signaled(..) => return Ok(false),
        Status::GroupStop(_) => return Err(halted()),
        Status::SignalStop(signo) => signo,
        _ if stub::is_inside(tracee::regs(tid)?.rip) => return Ok(true),
        _ => 0,
    };
    tracee::interrupt(tid)?;
    tracee::cont(tid, signo)?;
    stopped(pid, tid, deadline)
}

fn busy() -> Refusal {
    MoverError::InKernel.into()
}

fn halted() -> Refusal {
    MoverError::Stopped.into()
}

/// Lets threads run on a little that cannot go on elsewhere from where they are: in the vDSO, or about to use a number that they will not
/// have there. False when there are none.
fn pass(
    pid: i32,
    (areas, goes_on): (&[Area], GoesOn),
    tids: &mut Vec<i32>,
    deadline: Instant,
    warden: &mut UnixStream,
) -> Result<bool, Refusal> {
    let mut inside = Vec::new();
    for tid in tids.iter() {
        if capture::is_in_vdso(*tid, areas)?
            || goes_on.renumbers() && capture::has_number(pid, *tid)?
        {
            inside.push(*tid);
        }
    }
    if inside.is_empty() {
        return Ok(false);
    }
    let ran = |tid: &i32| procfs::schedule(*tid).ok();
    let before: Vec<_> = inside.iter().map(ran).collect();
    write_frame(warden, &FromMover::RunsOn(pid))?;
    for tid in &inside {
        // On a busy machine it is long before this one has a turn again: it comes no further than to a call.
        tracee::to_syscall(*tid)?;
    }
    let begin = Instant::now();
    std::thread::sleep(IN_VDSO);
    while inside.iter().map(ran).eq(before.iter().copied()) && begin.elapsed() < A_TURN {
        std::thread::sleep(IN_VDSO);
    }
    for tid in &inside {
        tracee::interrupt(*tid)?;
    }
    write_frame(warden, &FromMover::Seized(pid))?;
    each(tids, inside, |tid| stopped(pid, tid, deadline))?;
    Ok(true)
}

/// Waits for the stop; signals that come first are delivered as they would have been. False: the thread has ended.
fn stopped(pid: i32, tid: i32, deadline: Instant) -> Result<bool, Refusal> {
    loop {
        let Some(status) = tracee::wait_until(tid, deadline)? else {
            return Err(busy());
        };
        match status {
            // Its delivery is the next stop.
            Status::Event(..) if tracee::has_fault(tid)? => tracee::cont(tid, 0)?,
            Status::Event(..) => {
                capture::mend_interruption(tid)?;
                interruptible::on_stop(tid)?;
                proc_reads::undo(pid, tid)?;
                return Ok(true);
            }
            Status::SignalStop(signo) => {
                capture::mend_interruption(tid)?;
                // In this order it makes no call between the signal and the stop.
                tracee::interrupt(tid)?;
                tracee::cont(tid, signo)?;
            }
            // The stop comes before the call that it is about to make.
            Status::SyscallStop => {
                proc_reads::before_call(tid)?;
                tracee::interrupt(tid)?;
                tracee::cont(tid, 0)?;
            }
            Status::GroupStop(_) => return Err(halted()),
            Status::Exited(_) | Status::Signaled(..) => return Ok(false),
            Status::Continued => {}
        }
    }
}
