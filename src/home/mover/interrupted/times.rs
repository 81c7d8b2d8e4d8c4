//! Time-outs of calls in the middle of which a process leaves home or comes back.
//!
//! The home kernel keeps the deadline of a sleep or of `poll` in its restart block, and stores what is left of `select`'s time in
//! the program's memory. When the others (`epoll_wait`, `sigtimedwait`, `semtimedop`, `futex`, and those on a socket with a time-out of its own)
//! began at home is found by when their threads ran last ([`Begun`]). Where a process is away its host knows what is left of any call. When it
//! comes home in the middle of one that no restart block can hold, its stub makes it ([`stub::timed`]): the program's registers and its
//! `timespec` stay what they are. A thread that is stopped there is put back to its own call, and what is left of that is known.

use std::io;
use std::time::Duration;

use crate::home::mover::interrupted::begun::Begun;
use crate::home::mover::interrupted::transfers_back;
use crate::image::Thread;
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::{ipc, sockets};
use crate::migrate::tracee;
use crate::sys::ipc::is_wait as is_ipc_wait;
use crate::sys::regs::index::{R8, R10, RAX, RDI, RDX, RIP, RSI, RSP};
use crate::sys::regs::{Interrupted, Regs, SYSCALL_LEN};
use crate::sys::stub::rest::Rest;
use crate::sys::stub::timed::{self, TIMED};
use crate::sys::{abi, mem, sched, stub};
use crate::syscall::interrupted::codes::in_call;
use crate::syscall::interrupted::timeouts::{TimeAt, time_at};
use crate::syscall::{self, ProcessMemory, Resume};
use crate::wire::channel::STUB_SIZE;

/// A thread leaves from the middle of a call: the time of it that is left counts from now, on the way as well.
pub fn leaves(pid: i32, thread: &mut Thread, begun: &Begun) -> io::Result<()> {
    let words = thread.registers()?;
    let Some((nr, code)) = thread.interrupted else {
        return Ok(());
    };
    if let Some(until) = begun.over(thread.tid, nr) {
        if code == -abi::ERESTART_RESTARTBLOCK {
            thread.interrupted = Some((nr, -abi::ERESTARTNOHAND));
        }
        thread.resume = Resume::TimeLeft { nr, until };
    }
    if thread.resume != Resume::Nothing {
        return Ok(());
    }
    let args = Regs::from_array(words).args();
    let left = syscall::time_out_ns(nr, &args, &ProcessMemory(pid)).map(Duration::from_nanos);
    let left = left.or(begun.of_socket(thread.tid, nr));
    // One whose time is over has been answered by its kernel.
    let rest = left.and_then(|whole| whole.checked_sub(begun.waited(thread.tid, nr)?));
    thread.resume = rest
        .or(left)
        .map_or(Resume::Nothing, |left| Resume::until(nr, left));
    Ok(())
}

/// Takes a stopped thread out of the call that its stub makes for it.
pub fn take_out(tid: i32, begun: &mut Begun) -> io::Result<()> {
    let regs = tracee::regs(tid)?;
    let offset = regs.rip & (STUB_SIZE - 1);
    let base = regs.rip - offset;
    let in_ipc_wait = stub::ipc_wait::as_timed(offset, &regs);
    let (offset, regs) = in_ipc_wait.unwrap_or((offset, regs));
    if !stub::is_inside(regs.rip) || !timed::holds(offset) {
        return Ok(());
    }
    let kept = transfers_back::read(tid, base)?;
    if kept.open != TIMED {
        return Ok(());
    }
    let there = kept.in_timed_call(offset, &regs);
    match there.interrupted() {
        // Its timeout is the program's own.
        _ if in_ipc_wait.is_some() => {}
        Interrupted::Repeat { nr } | Interrupted::Block { nr } if nr == kept.nr => {
            begun.ends(tid, kept.nr, kept.until);
        }
        _ => {}
    }
    tracee::set_regs(tid, &there)?;
    transfers_back::close(tid, base)
}

/// A thread leaves from a wait that came home before and that its kernel has gone on with since: it is over when it was to be.
pub fn goes_on(pid: i32, stubs: &[u64], thread: &mut Thread, begun: &Begun) -> io::Result<()> {
    let (Some((nr @ abi::SYS_FUTEX, _)), Some(count)) =
        (thread.interrupted, begun.count(thread.tid))
    else {
        return Ok(());
    };
    for stub in stubs {
        let mut kept = [0; 24];
        mem::read_exact(pid, stub + stub::time_over(), &mut kept)?;
        let [until, of, before] = [0, 8, 16].map(|at| mem::word64(&kept, at));
        if (of, before + 1) == (thread.tid as u64, count) {
            thread.resume = Resume::TimeLeft { nr, until };
        }
    }
    Ok(())
}

/// The thread `tid` is about to go on with such a wait.
pub fn keep(pid: i32, tid: i32, base: u64) -> io::Result<()> {
    // Where the kernel does not tell, nobody will ask.
    let count = sched::waits(pid, tid).unwrap_or(0);
    let kept = [tid as u64, count].map(u64::to_le_bytes).concat();
    mem::write_all(pid, base + stub::time_of(), &kept)
}

/// A thread leaves from the middle of a call on a socket: from now on its time is counted.
pub fn of_socket(deputy: &mut Deputy, thread: &mut Thread) -> io::Result<()> {
    if let (Some((nr, _)), Resume::Nothing) = (thread.interrupted, &thread.resume)
        && let Some(wait) = syscall::socket_wait(nr)
        && let Some(left) = sockets::time_out(deputy, thread.registers()?[RDI], wait)?
    {
        thread.resume = Resume::until(nr, left);
    }
    Ok(())
}

/// What the call gives in the middle of which a thread comes home, if that is over.
pub fn result(deputy: &mut Deputy, thread: &Thread) -> io::Result<Option<i64>> {
    if is_over(deputy, thread)? {
        return Ok(Some(-i64::from(abi::EAGAIN)));
    }
    let Some((nr, _)) = thread.interrupted else {
        return Ok(None);
    };
    let removed = ipc::is_removed(deputy, nr, thread.registers()?[RDI])?;
    Ok(removed.then_some(-i64::from(abi::EIDRM)))
}

/// Whether the time of a call on a socket is over, and what it waited for has not come.
fn is_over(deputy: &mut Deputy, thread: &Thread) -> io::Result<bool> {
    let Some(wait) = thread.resume.nr().and_then(syscall::socket_wait) else {
        return Ok(false);
    };
    let left = thread
        .resume
        .left()
        .filter(|_| thread.interrupted.is_some());
    let over = left.is_some_and(|left| left.is_zero());
    Ok(over && !sockets::is_ready(deputy, thread.registers()?[RDI], wait)?)
}

/// A call that the stub makes, and the registers in front of it.
pub struct Again {
    pub nr: u64,
    pub regs: [u64; 27],
}

/// The process comes home into the middle of a call, which will be repeated with the time that is left. `None`: by the program; `continued`: its
/// kernel has been told of the time.
pub fn comes(
    pid: i32,
    base: u64,
    thread: &Thread,
    regs: &[u64; 27],
    continued: bool,
) -> Option<Again> {
    let Resume::TimeLeft { nr, until } = thread.resume else {
        return None;
    };
    let (left, place) = (thread.resume.left()?, time_at(nr, regs)?);
    let put = |at: u64, bytes: &[u8]| mem::write_all(pid, at, bytes).ok();
    put(base + stub::time_over(), &until.to_le_bytes())?;
    if continued {
        return None;
    }
    let time = |unit: u64| {
        let fraction = u64::from(left.subsec_nanos()) / unit;
        [left.as_secs(), fraction].map(u64::to_le_bytes).concat()
    };
    let mut again = Again { nr, regs: *regs };
    let mut begin = timed::call();
    match place {
        TimeAt::Theirs { addr, unit } => {
            // What cannot be written (the program has unmapped it) was the program's to keep: the call will say so itself.
            put(addr, &time(unit));
            return None;
        }
        TimeAt::Register(index) => {
            let ms = left.as_nanos().div_ceil(1_000_000);
            again.regs[index] = ms.min(i32::MAX as u128) as u64;
        }
        TimeAt::Pointer(index) => {
            put(base + stub::time(), &time(1))?;
            again.regs[index] = base + stub::time();
        }
        TimeAt::Socket(wait) => {
            let ns = u64::try_from(left.as_nanos()).unwrap_or(u64::MAX);
            put(
                base + stub::ready(),
                &syscall::poll_input(regs[RDI], wait, ns),
            )?;
            (again.nr, begin) = (abi::SYS_PPOLL, timed::ready());
            let args = [base + stub::ready(), 1, base + stub::time(), 0, 8];
            for (index, arg) in [RDI, RSI, RDX, R10, R8].into_iter().zip(args) {
                again.regs[index] = arg;
            }
        }
    }
    (again.regs[RAX], again.regs[RIP]) = (again.nr, base + begin);
    let kept = Rest {
        until,
        ..saved_call(pid, thread.tid, nr, regs)
    };
    transfers_back::keep(pid, base, &kept).ok()?;
    Some(again)
}

/// The registers with which a rollback repeats a wait for a System V object. `None` if `thread` is in no such wait.
pub(crate) fn repeat_ipc_wait(pid: i32, thread: &Thread) -> io::Result<Option<Regs>> {
    let Some((nr, _)) = thread.interrupted.filter(|it| is_ipc_wait(it.0)) else {
        return Ok(None);
    };
    let regs = thread.registers()?;
    transfers_back::keep(pid, thread.stub, &saved_call(pid, thread.tid, nr, &regs))?;
    Ok(Some(Regs {
        rip: thread.stub + stub::ipc_wait::begin(),
        ..Regs::from_array(regs)
    }))
}

/// What the stub needs to return to the program, whose `regs` are those before the syscall.
fn saved_call(pid: i32, tid: i32, nr: u64, regs: &[u64; 27]) -> Rest {
    Rest {
        open: TIMED,
        tid,
        pid,
        rdi: regs[RDI],
        rsi: regs[RSI],
        rdx: regs[RDX],
        r10: regs[R10],
        r8: regs[R8],
        next: regs[RIP] + SYSCALL_LEN,
        rsp: regs[RSP],
        nr,
        ..Rest::default()
    }
}

/// Has a stopped thread that was taken out of such a call go on with it, in the stub at `base`.
pub fn goes_in(pid: i32, base: u64, thread: &Thread) -> io::Result<()> {
    let regs = thread.registers()?;
    match comes(pid, base, thread, &regs, false) {
        Some(again) => {
            let regs = in_call(again.regs, again.nr, -abi::ERESTARTNOHAND);
            tracee::set_regs(thread.tid, &Regs::from_array(regs))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::regs::index::RCX;
    use crate::sys::stub::rest::REST;

    #[test]
    fn a_call_that_comes_home_has_the_time_that_is_left_and_the_programs_registers_behind_it() {
        let pid = std::process::id() as i32;
        let stub = vec![0u8; 2 * STUB_SIZE as usize];
        let base = (stub.as_ptr() as u64).next_multiple_of(STUB_SIZE);
        let theirs = [9u64, 0];
        let pointer = theirs.as_ptr() as u64;
        for (nr, index, value) in [
            (abi::SYS_EPOLL_WAIT, R10, 0xdead_0000_2328),
            (abi::SYS_RECVFROM, RDI, 5),
            (abi::SYS_EPOLL_PWAIT2, R10, pointer),
            (abi::SYS_RT_SIGTIMEDWAIT, RDX, pointer),
        ] {
            let resume = Resume::until(nr, Duration::from_secs(5));
            let thread = Thread {
                tid: 7,
                resume: resume.clone(),
                ..Thread::default()
            };
            let mut regs = [0x1234; 27];
            (regs[index], regs[RIP]) = (value, 0x1000);
            let again = comes(pid, base, &thread, &regs, false).unwrap();
            let at = again.regs[RIP] - base;
            assert!(timed::holds(at) && again.regs[RAX] == again.nr);
            let mut words = [0; 16];
            mem::read_exact(pid, base + stub::time(), &mut words).unwrap();
            match nr {
                abi::SYS_EPOLL_WAIT => assert!((1..=5000).contains(&again.regs[index])),
                _ => assert!(mem::word64(&words, 0) < 5),
            }
            // It is stopped there, in the call.
            let kept = transfers_back::read(pid, base).unwrap();
            let called = in_call(again.regs, again.nr, -abi::ERESTARTNOHAND);
            let there = kept.in_timed_call(at + SYSCALL_LEN, &Regs::from_array(called));
            let mut same = in_call(regs, nr, -abi::ERESTARTNOHAND);
            same[RCX] = same[RIP];
            assert_eq!(there.to_array(), same, "call {nr}");
            assert_eq!((kept.nr, Some(kept.until)), (nr, until(&resume)));
            mem::write_all(pid, base + REST, &[0; 4]).unwrap();
            // Its kernel has the time.
            assert!(comes(pid, base, &thread, &regs, true).is_none());
            assert_eq!(transfers_back::read(pid, base).unwrap().open, 0);
        }
        drop(stub);
    }

    fn until(resume: &Resume) -> Option<u64> {
        match resume {
            Resume::TimeLeft { until, .. } => Some(*until),
            _ => None,
        }
    }

    #[test]
    fn what_is_left_of_a_call_that_the_stub_made_is_known_when_it_leaves_again() {
        let mut begun = Begun::default();
        begun.ends(7, abi::SYS_RECVFROM, 1_000);
        let mut thread = Thread {
            tid: 7,
            regs: vec![0; 27],
            interrupted: Some((abi::SYS_RECVFROM, -abi::ERESTARTNOHAND)),
            ..Thread::default()
        };
        leaves(std::process::id() as i32, &mut thread, &begun).unwrap();
        assert_eq!(until(&thread.resume), Some(1_000));
    }
}
