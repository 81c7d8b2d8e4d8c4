//! Calls in the middle of which a process is saved. It goes on with them here and, maybe years later, in another process: with the time that was left
//! of a sleep, and with the rest of a transfer, made by its stub.

use std::io;

use crate::home::filter;
use crate::home::mover::inject::stubs;
use crate::home::mover::interrupted::begun::Begun;
use crate::home::mover::interrupted::{times, transfers, transfers_back};
use crate::image::restore::replace::Replaced;
use crate::image::{Program, Thread};
use crate::migrate::tracee;
use crate::sys::process::realtime_ns;
use crate::sys::regs::Regs;
use crate::sys::regs::index::RAX;
use crate::sys::{abi, procfs};
use crate::syscall::ProcessMemory;
use crate::syscall::Resume;
use crate::syscall::interrupted::codes::give_result;
use crate::syscall::interrupted::timeouts::{sleeps_for, stored_remainder};
use crate::wire::channel::stub_of;

/// What is left of a time that only its kernel has, if it is known since when the thread waits.
pub fn leaves(pid: i32, thread: &mut Thread, begun: &Begun) -> io::Result<()> {
    let Resume::RestartBlock { nr } = thread.resume else {
        return Ok(());
    };
    let nr = begun.sleep(thread.tid).unwrap_or(nr);
    let mut regs = thread.registers()?;
    regs[RAX] = nr;
    let args = Regs::from_array(regs).args();
    let left = || {
        let whole = sleeps_for(nr, &args, &ProcessMemory(pid))?;
        let estimate = whole.saturating_sub(begun.waited(thread.tid, nr)?);
        Some(stored_remainder(nr, &args, &ProcessMemory(pid)).unwrap_or(estimate))
    };
    if let Some(left) = left() {
        thread.resume = Resume::until(nr, left);
        thread.regs = regs.to_vec();
        thread.interrupted = Some((nr, -abi::ERESTARTNOHAND));
    }
    Ok(())
}

/// The registers with which a thread goes on, by the code of its stub at `base` if it is in such a call.
pub fn goes_on(pid: i32, base: u64, thread: &Thread) -> io::Result<[u64; 27]> {
    let regs = match thread.resume {
        Resume::Written { .. } => {
            transfers_back::comes(pid, base, thread)?.map(|regs| regs.to_array())
        }
        Resume::TimeLeft { .. } => {
            let again = times::comes(pid, base, thread, &thread.registers()?, false);
            again.map(|again| again.regs)
        }
        _ => None,
    };
    regs.map_or_else(|| transfers::ends(thread), Ok)
}

/// How many stubs a program needs that goes on from a checkpoint.
pub fn stubs_for(program: &Program) -> u64 {
    let is_in_call = |thread: &Thread| {
        matches!(
            thread.resume,
            Resume::Written { .. } | Resume::TimeLeft { .. }
        )
    };
    program
        .threads
        .iter()
        .rposition(is_in_call)
        .map_or(0, |last| last as u64 + 1)
}

/// The threads of a checkpoint, whose timeouts have not run since it was taken.
pub(crate) fn resumed_now(program: &Program) -> Vec<Thread> {
    let since = realtime_ns().saturating_sub(program.sent.real_ns).max(0) as u64;
    let mut threads = program.threads.clone();
    for thread in &mut threads {
        if let Resume::TimeLeft { until, .. } = &mut thread.resume {
            *until = until.saturating_add(since);
        }
    }
    threads
}

/// Has the threads of a program that has just become what it was be in the calls in which they were.
pub fn go_in(replaced: &Replaced, program: &Program) -> io::Result<()> {
    let tids = replaced.threads();
    let (pid, threads) = (tids[0], resumed_now(program));
    for ((at, thread), tid) in (0..stubs_for(program)).zip(threads).zip(tids) {
        let base = stub_of(program.stub, at);
        stubs::write_code(pid, base)?;
        let thread = Thread { tid, ..thread };
        let regs = goes_on(pid, base, &thread)?;
        tracee::set_regs(tid, &Regs::from_array(regs))?;
    }
    Ok(())
}

/// Lets a program go on that has become what it was.
pub fn go_on(replaced: Replaced, program: &Program) -> io::Result<()> {
    let tids = replaced.threads();
    for (_, tid, regs) in woken(tids[0], program.threads.iter().zip(tids), &program.actions)? {
        tracee::set_regs(tid, &Regs::from_array(regs))?;
    }
    replaced.go_on()
}

/// The threads, by their images and present numbers, whose calls fail for a signal that has come while they stood still; and the registers for that. Its
/// handler would otherwise run in front of the call, which may then wait for ever.
pub fn woken<'t>(
    pid: i32,
    threads: impl Iterator<Item = (&'t Thread, i32)>,
    actions: &[[u64; 4]],
) -> io::Result<Vec<(&'t Thread, i32, [u64; 27])>> {
    let (mut found, mut taken) = (Vec::new(), 0);
    for (thread, tid) in threads {
        // One for the process is for the first thread that lets it in.
        let shared = !taken;
        taken |= !thread.mask;
        let mut regs = thread.registers()?;
        let Some(code) = restart_code(thread)? else {
            continue;
        };
        let status = procfs::status(tid)?;
        let its = (status.pending | status.shared_pending & shared) & !thread.mask;
        let mut signals = (1..).zip(actions);
        if signals
            .any(|(signo, action)| its & abi::bit(signo) != 0 && interrupts(signo, action, code))
        {
            if let Resume::TimeLeft { .. } = thread.resume {
                transfers_back::close(pid, thread.stub)?;
            }
            give_result(&mut regs, -i64::from(abi::EINTR));
            found.push((thread, tid, regs));
        }
    }
    Ok(found)
}

/// The negative restart code of a thread's syscall, unless that has transferred a part or may only be waiting for the warden.
pub(super) fn restart_code(thread: &Thread) -> io::Result<Option<i64>> {
    let args = Regs::from_array(thread.registers()?).args();
    let waits = |(nr, _): &(u64, i64)| {
        !matches!(thread.resume, Resume::Written { .. })
            && !filter::may_ask(*nr, &args)
            && filter::nonblocking_write(*nr, &args).is_none()
    };
    Ok(thread.interrupted.filter(waits).map(|(_, code)| code))
}

/// Whether a signal with this action has a call fail that the kernel has interrupted with this code.
fn interrupts(signo: i32, [handler, flags, ..]: &[u64; 4], code: i64) -> bool {
    const IGNORES: u64 = 1;
    *handler > IGNORES
        && match -code {
            abi::ERESTARTNOINTR => false,
            // A child that has ended meanwhile has most likely brought what is waited for, which would have come first.
            abi::ERESTARTSYS => flags & abi::SA_RESTART == 0 && signo != abi::SIGCHLD,
            _ => true,
        }
}
