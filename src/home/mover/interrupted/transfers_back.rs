//! Transfers that come home when a part of them has been made: the thread makes the rest by code in its stub (`sys::stub::rest`), and is
//! taken out of there when it is stopped.

use std::io;
use std::ops::Range;

use crate::home::mover::error::MoverError;
use crate::home::mover::inject::stubs;
use crate::home::mover::interrupted::transfers;
use crate::image::{Area, Thread};
use crate::migrate::tracee;
use crate::sys::abi::{self, DefaultAction};
use crate::sys::ptrace::{Now, Stopped};
use crate::sys::regs::{NO_CALL, Regs, SYSCALL_LEN};
use crate::sys::status::Status;
use crate::sys::stub::rest::{self, REST, REST_LEN, Rest, TRANSFER};
use crate::sys::{mem, process, procfs, stub};
use crate::syscall::ProcessMemory;
use crate::syscall::Resume;
use crate::wire::channel::{PARKING, STUB_SIZE};
use crate::wire::refusal::Refusal;

/// Offset in the stub's range of the list of what is left: behind what its last requests bring.
const LIST: u64 = PARKING - 0x5000;

/// What a thread goes on with that comes home in the middle of a transfer: in its stub at `base` if the rest can be made there, else
/// behind the call, with the part. `None` for other threads.
pub fn comes(pid: i32, base: u64, thread: &Thread) -> io::Result<Option<Regs>> {
    comes_with(pid, base, thread, base + LIST..base + PARKING)
}

/// As [`comes`], with this `room` for the `iovec` array and the `msghdr` of the rest.
pub(crate) fn comes_with(
    pid: i32,
    base: u64,
    thread: &Thread,
    room: Range<u64>,
) -> io::Result<Option<Regs>> {
    let regs = Regs::from_array(thread.registers()?);
    let kept = |rest: &Rest| keep(pid, base, rest);
    let Resume::Written { nr, bytes } = thread.resume else {
        kept(&Rest::default())?;
        return Ok(None);
    };
    let rest = Rest {
        open: TRANSFER,
        tid: thread.tid,
        pid,
        part: bytes,
        rsi: regs.rsi,
        rdx: regs.rdx,
        r10: regs.r10,
        r8: regs.r8,
        next: regs.rip + SYSCALL_LEN,
        rsp: regs.rsp,
        ..Rest::default()
    };
    let call = ProcessMemory(pid).rest_of_transfer(nr, &regs.args(), bytes, room.start);
    let Some(call) = call.filter(|it| room.start + it.input.len() as u64 <= room.end) else {
        kept(&Rest::default())?;
        return Ok(Some(Regs::from_array(transfers::ends(thread)?)));
    };
    log::debug!(
        "thread {} resumes syscall {nr} after {bytes} bytes",
        thread.tid
    );
    mem::write_all(pid, room.start, &call.input)?;
    kept(&rest)?;
    Ok(Some(Regs {
        rax: nr,
        rsi: call.args[1],
        rdx: call.args[2],
        r10: call.args[3],
        r8: call.args[4],
        rip: base + rest::begin(),
        orig_rax: NO_CALL,
        ..regs
    }))
}

/// Has a stopped thread, the call of which was cut short, go on at home with what [`comes`] gives.
pub fn goes_on(pid: i32, base: u64, thread: &Thread) -> io::Result<()> {
    let task = Stopped::known(thread.tid);
    let Some(regs) = comes(pid, base, thread)? else {
        return task.detach(0);
    };
    task.set_regs(&regs)?;
    match stub::is_inside(regs.rip) {
        true => attend(task),
        false => task.detach(0),
    }
}

/// Has a thread begin with the rest, from where the kernel is to return to where it cannot make the call again. It stays traced, as to
/// let go of it would interrupt it ([`apart`]). A signal that comes before has the call end with the part.
pub fn attend(mut task: Stopped) -> io::Result<()> {
    loop {
        task = match task.cont_to_syscall()?.wait()? {
            Now::Ended(_) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Now::Stopped(task, Status::SignalStop(signo)) => {
                if is_nothing(task.pid(), signo)? {
                    task
                } else {
                    leave(task.pid())?;
                    return task.detach(signo);
                }
            }
            Now::Stopped(task, Status::SyscallStop) => {
                let regs = task.regs()?;
                let base = regs.rip & !(STUB_SIZE - 1);
                task.set_regs(&Regs {
                    rip: base + rest::made(),
                    ..regs
                })?;
                return task.cont(0).map(drop);
            }
            Now::Stopped(task, _) => task,
        };
    }
}

/// Does `work`, by a thread of its own. What that still traces of process `pid` at its end is then traced no more, and is not interrupted by
/// it.
pub fn apart<T: Send>(pid: i32, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    apart_from(|| procfs::threads(pid).unwrap_or_default(), work)
}

/// As [`apart`], for `work` that traces only the threads that `tids` returns afterwards.
pub(crate) fn apart_from<T: Send>(
    tids: impl FnOnce() -> Vec<i32>,
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    let tracer = |tid: &i32| procfs::status(*tid).map_or(0, |status| status.tracer);
    std::thread::scope(|scope| {
        let worker =
            std::thread::Builder::new().spawn_scoped(scope, || (process::gettid(), work()))?;
        let (id, done) = worker.join().map_err(|_| MoverError::Resume)?;
        // The kernel says that a thread has ended before it has let go of what that traces.
        let tids = tids();
        while tids.iter().any(|tid| tracer(tid) == id) {
            std::thread::yield_now();
        }
        Ok(done)
    })
}

/// Whether a signal that was sent to a traced thread would not have been seen by one that is not.
pub(super) fn is_nothing(tid: i32, signo: i32) -> io::Result<bool> {
    let status = procfs::status(tid)?;
    let bit = 1u64 << (signo - 1);
    let default = abi::default_action(signo) == DefaultAction::Ignore;
    Ok(status.ignored & bit != 0 || default && status.caught & bit == 0)
}

/// Takes a thread that this one traces, and that is stopped, out of the code that makes the rest of a transfer: it is then as if it were in
/// the program's own call, or behind it.
pub fn leave(tid: i32) -> io::Result<()> {
    let task = Stopped::known(tid);
    let regs = task.regs()?;
    let offset = regs.rip & (STUB_SIZE - 1);
    if !stub::is_inside(regs.rip) || !rest::holds(offset) {
        return Ok(());
    }
    let base = regs.rip - offset;
    let rest = read(tid, base)?;
    if rest.open != 0 {
        task.set_regs(&rest.in_program(offset, &regs))?;
        close(tid, base)?;
    }
    Ok(())
}

/// What is kept in the stub at `base`.
pub fn read(pid: i32, base: u64) -> io::Result<Rest> {
    let mut bytes = [0; REST_LEN];
    mem::read_exact(pid, base + REST, &mut bytes)?;
    Ok(Rest::decode(&bytes))
}

/// Has it kept there.
pub fn keep(pid: i32, base: u64, rest: &Rest) -> io::Result<()> {
    mem::write_all(pid, base + REST, &rest.encode())
}

/// Nothing is kept there any more.
pub fn close(pid: i32, base: u64) -> io::Result<()> {
    mem::write_all(pid, base + REST, &[0; 4])
}

/// A handler that has interrupted a call which the stub makes returns there, so its process stays until it has. All threads, `tids`, are
/// stopped.
pub fn check(pid: i32, tids: &[i32], areas: &[Area]) -> Result<(), Refusal> {
    let Some(base) = areas.iter().find_map(|area| stubs::stub_at(pid, area)) else {
        return Ok(());
    };
    for base in stubs::all(base, areas) {
        let rest = read(pid, base)?;
        if rest.open == 0 {
            continue;
        }
        if is_to_return(pid, &rest, tids, areas)? {
            return Err(MoverError::InRemoteSyscall.into());
        }
        close(pid, base)?;
    }
    Ok(())
}

/// Whether the thread may still return to the call that its stub makes, from what it has put on its stack since, or on another one. In a child
/// of its process another thread stands for it.
fn is_to_return(pid: i32, rest: &Rest, tids: &[i32], areas: &[Area]) -> io::Result<bool> {
    let area_of = |at: u64| {
        let holds = |area: &&Area| (area.start..area.end).contains(&at);
        areas.iter().find(holds).map(|area| area.start)
    };
    for tid in tids {
        let rsp = tracee::regs(*tid)?.rsp;
        let is_it = *tid == rest.tid || pid != rest.pid;
        if is_it && (rsp < rest.rsp || area_of(rsp) != area_of(rest.rsp)) {
            return Ok(true);
        }
    }
    Ok(false)
}
