//! Errands on which a stopped thread is sent, by code of ours that comes to its end also if the mover is killed: to map the stubs.

use std::io;

use crate::home::mover::error::MoverError;
use crate::home::mover::inject::stubs::is_divided;
use crate::image::format::{signal_frames, vdso};
use crate::image::{Area, Thread};
use crate::migrate::{fault, tracee};
use crate::sys::errno::gone;
use crate::sys::ptrace::{Stopped, wait_stop};
use crate::sys::regs::{Interrupted, Regs};
use crate::sys::status::Status;
use crate::sys::{abi, errand, mem, process};
use crate::wire::channel::{CODE, DATA, PARKING, STAGE, STAGE_SIZE, STUB_SIZE, THREADS, stub_of};
use crate::wire::refusal::Refusal;

/// Maps the first stub if it is not there, and `more` others, by errands of the process's first thread, which is back where it was then. True:
/// their code lies apart from their data.
pub fn map_stubs(
    thread: &Thread,
    base: u64,
    fresh: bool,
    more: u64,
    areas: &[Area],
) -> Result<bool, Refusal> {
    let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE;
    let map = |start: u64, len: u64, prot: u64, fixed: u64| -> errand::RawCall {
        (
            abi::SYS_MMAP,
            [start, len, prot, flags | fixed, u64::MAX, 0],
        )
    };
    let (read_write, exec) = (abi::PROT_READ | abi::PROT_WRITE, abi::PROT_EXEC);
    let (anew, again) = (abi::MAP_FIXED_NOREPLACE, abi::MAP_FIXED);
    let first = fresh.then(|| map(base, STUB_SIZE, read_write | exec, anew));
    let others = (more > 0).then(|| {
        let len = more * STUB_SIZE;
        map(base + THREADS, len, read_write | exec, again)
    });
    let calls: Vec<errand::RawCall> = first.into_iter().chain(others).collect();
    let divided = is_divided(base, areas);
    let corner = vdso::room(thread.tid, areas);
    let rsp = tracee::regs(thread.tid)?.rsp;
    let parking = (!fresh).then_some(base + PARKING);
    for place in corner.into_iter().chain(parking) {
        signal_frames::lead_back(thread.tid, rsp, areas, place)?;
    }
    if calls.is_empty() {
        return Ok(divided);
    }
    let place = match fresh || divided {
        true => None,
        false => Some(base + PARKING),
    };
    let mapped = on_errands(thread, |was, held| {
        if !divided && run_errand((thread, was), place, &calls, areas, held)? {
            return Ok(false);
        }
        for at in u64::from(!fresh)..=more {
            let (stub, fixed) = (stub_of(base, at), if at == 0 { anew } else { again });
            let code = map(stub + CODE, DATA - CODE, abi::PROT_READ | exec, again);
            let calls = [map(stub, STUB_SIZE, read_write, fixed), code];
            let stage = map(stub + STAGE, STAGE_SIZE, abi::PROT_READ | exec, again);
            if !run_errand((thread, was), None, &calls, areas, held)?
                || !run_errand((thread, was), None, &[stage], areas, held)?
            {
                return Err(MoverError::MapStub.into());
            }
        }
        Ok(true)
    })?;
    // What is left of an errand tells that its mover was killed.
    if let Some(place) = place.or(corner) {
        mem::ProcMem::open(thread.tid)?.write_all(place, &[0])?;
    }
    Ok(mapped)
}

/// Has a stopped thread run errands, by `work`, and puts it back however they end. Left on its way back, it would take a signal there.
fn on_errands<T>(
    thread: &Thread,
    work: impl FnOnce(&Regs, &mut i32) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    let was = tracee::regs(thread.tid)?;
    if !was.is_64_bit() {
        return Err(MoverError::Code32Bit.into());
    }
    let mut held = 0;
    let done = work(&was, &mut held);
    let back = put_back(thread.tid, &was, thread.mask, held);
    let done = done?;
    back?;
    Ok(done)
}

/// Puts a thread that was sent to code of ours back to where it was stopped. Of a call that the stop has interrupted, its kernel still
/// decides between repetition and `EINTR`. `held`: a signal that is to be sent again; 0: none.
pub fn put_back(tid: i32, was: &Regs, mask: u64, held: i32) -> io::Result<()> {
    if was.interrupted() != Interrupted::No {
        // It does so behind another stop.
        Stopped::known(tid).stop_again()?.ok_or_else(gone)?;
    }
    // In this order, the code comes to its end if we are killed in between.
    tracee::set_sigmask(tid, mask)?;
    tracee::set_regs(tid, was)?;
    match held {
        0 => Ok(()),
        held => process::kill(tid, held),
    }
}

/// Has a thread, which was stopped with these registers, map memory by code at `place`, or in a corner of its vDSO. False: the process does
/// not allow that.
fn run_errand(
    (thread, was): (&Thread, &Regs),
    place: Option<u64>,
    calls: &[errand::RawCall],
    areas: &[Area],
    held: &mut i32,
) -> Result<bool, Refusal> {
    let pid = thread.tid;
    let code = errand::code(&was.restarted(), thread.mask, calls);
    let at = place
        .or_else(|| vdso::room(pid, areas))
        .ok_or(MoverError::VdsoFull)?;
    mem::ProcMem::open(pid)?.write_all(at, &code)?;
    send(pid, at)?;
    let (mut passed, mut refused) = (0, false);
    for (call, (_, args)) in calls.iter().enumerate() {
        pass_calls(pid, errand::stops(call) - passed, held)?;
        fault::point("source.errand")?;
        passed = errand::stops(call);
        let result = tracee::regs(pid)?.rax;
        refused |= result as i64 == -i64::from(abi::EACCES);
        if result != args[0] && !refused {
            return Err(MoverError::MapStub.into());
        }
    }
    Ok(!refused)
}

/// Sends a stopped thread to code of ours, which blocks all signals itself if the mover is killed in between.
pub fn send(pid: i32, to: u64) -> io::Result<()> {
    tracee::set_regs(pid, &tracee::regs(pid)?.at(to))?;
    fault::point("source.sent")?;
    tracee::set_sigmask(pid, !0)
}

/// Lets the stopped process pass so many entries of calls and returns from them. `SIGSTOP`, which cannot be blocked, is sent again
/// later.
pub fn pass_calls(pid: i32, stops: usize, held: &mut i32) -> io::Result<()> {
    let mut passed = 0;
    while passed < stops {
        Stopped::known(pid).cont_to_syscall()?;
        match wait_stop(pid)? {
            Status::SyscallStop => passed += 1,
            Status::SignalStop(signo) => *held = signo,
            _ => {}
        }
    }
    Ok(())
}
