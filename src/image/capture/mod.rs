//! What a stopped process is, apart from its memory.

pub(crate) mod check;
pub(crate) mod copies;
pub(crate) mod forwarded;

use std::io;

use crate::image::format::calls::{Question, Reply};
use crate::image::format::vdso::clock::{begin_of_call, begin_of_detoured_call};
use crate::image::format::{areas, vdso};
use crate::image::{Area, Kind, MmLayout, Thread};
use crate::sys::abi;
use crate::sys::errno::gone;
use crate::sys::mem::{self, word32};
use crate::sys::process;
use crate::sys::procfs;
use crate::sys::ptrace::{Rseq, Stopped, wait_stop};
use crate::sys::regs::{Interrupted, Regs};
use crate::sys::status::Status;
use crate::syscall::ProcessMemory;
use crate::syscall::interrupted::codes::fails_by_stop;
use crate::syscall::interrupted::resume::{code_of, settled};

/// Most instructions that a function of the vDSO may still need.
const VDSO_STEPS: usize = 20_000;
const SIGTRAP_BIT: u64 = 1 << 4;
/// The mask of a thread that is stepped, as the kernel then tells it: SIGKILL and SIGSTOP are never in one.
/// A fault would reset the handler of a blocked signal.
const STEPPING: u64 =
    !(SIGTRAP_BIT | 1 << 8 | 1 << 18 | abi::bit(abi::SIGSEGV) | abi::bit(abi::SIGBUS));

const SYS_BRK: u64 = 12;
const SYS_GETRLIMIT: u64 = 97;
const SYS_SIGALTSTACK: u64 = 131;
const SYS_PRCTL: u64 = 157;
const PR_GET_TID_ADDRESS: u64 = 40;
const RLIMIT_STACK: u64 = 3;
const SS_ONSTACK: i32 = 1;

/// The state of a thread that this thread traces and that is in a ptrace stop, before anything is injected into it. It may run a few
/// instructions on, out of the vDSO: a tracer that is killed meanwhile leaves it a trap, which kills it. `tid`, `altstack`, `clear_tid`
/// and `pending` are left to the caller.
pub fn thread_state(tid: i32, areas: &[Area]) -> io::Result<Thread> {
    let task = leave_vdso(Stopped::known(tid), areas)?;
    state_with(&task, task.regs()?, areas)
}

/// Like [`thread_state`] for a thread that has left the vDSO, as if it had these registers.
pub(crate) fn state_with(task: &Stopped, raw: Regs, areas: &[Area]) -> io::Result<Thread> {
    let tid = task.pid();
    let (mut regs, resume) = settled(&raw, &ProcessMemory(tid));
    let mut repeats = regs.rip != raw.rip;
    if let Some(entry) = vdso::replaced_around(tid, areas, regs.rip) {
        vdso::restart(&mut regs, entry);
        repeats = false;
    } else if let Some(begin) = call_in_vdso(tid, areas, &regs)? {
        (regs.rip, repeats) = (begin, false);
    }
    let rseq = task.rseq()?;
    leave_critical_section(task, &rseq, &mut regs)?;
    Ok(Thread {
        tid,
        regs: regs.to_array().to_vec(),
        xsave: task.xsave()?,
        mask: task.sigmask()?,
        rseq: (rseq.address, rseq.size, rseq.signature),
        robust: process::robust_list(tid).unwrap_or_default(),
        interrupted: repeats.then_some((regs.rax, code_of(raw.rax as i64, &resume))),
        resume,
        ..Thread::default()
    })
}

/// Whether a thread that this thread traces, and that is in a ptrace stop, is inside the vDSO, which may differ elsewhere.
pub fn is_in_vdso(tid: i32, areas: &[Area]) -> io::Result<bool> {
    let vdso = areas.iter().find(|area| area.kind == Kind::Vdso);
    let regs = Stopped::known(tid).regs()?;
    let inside = vdso.is_some_and(|area| (area.start..area.end).contains(&regs.rip));
    Ok(inside && regs.interrupted() == Interrupted::No)
}

/// Whether a thread of `pid` in a ptrace stop has one of its numbers in a register: most likely it has just asked for it, to send a signal
/// to itself.
pub fn has_number(pid: i32, tid: i32) -> io::Result<bool> {
    let regs = Stopped::known(tid).regs()?;
    let values = [
        regs.rax, regs.rbx, regs.rdx, regs.rsi, regs.rdi, regs.rbp, regs.r8, regs.r9, regs.r10,
        regs.r12, regs.r13, regs.r14, regs.r15,
    ];
    let numbers = [pid, tid].map(|number| number as u64);
    let has_one = values.iter().any(|value| numbers.contains(value));
    Ok(has_one && regs.interrupted() == Interrupted::No)
}

/// To be called of a process at home as soon as it has stopped: a call that answers `EINTR` because of that is marked as others are, so
/// that it is repeated unless a handler runs.
pub fn mend_interruption(tid: i32) -> io::Result<()> {
    let task = Stopped::known(tid);
    let mut regs = task.regs()?;
    // As the kernel sees the number: it may be marked.
    if regs.rax as i64 == -i64::from(abi::EINTR) && fails_by_stop(u64::from(regs.orig_rax as u32)) {
        regs.rax = -abi::ERESTARTNOHAND as u64;
        task.set_regs(&regs)?;
    }
    Ok(())
}

/// A thread inside a restartable sequence goes on at its abort handler, as after any preemption.
pub(crate) fn leave_critical_section(
    task: &Stopped,
    rseq: &Rseq,
    regs: &mut Regs,
) -> io::Result<()> {
    const POINTER: u64 = 8;
    let tid = task.pid();
    if rseq.address == 0 {
        return Ok(());
    }
    let section = read_words::<1>(tid, rseq.address + POINTER)?[0];
    if section == 0 {
        return Ok(());
    }
    // Version and flags, start, length, abort handler. An unreadable one is the program's own fault.
    let Ok([_, start, len, abort]) = read_words::<4>(tid, section) else {
        return Ok(());
    };
    if regs.rip.wrapping_sub(start) < len {
        regs.rip = abort;
        // Really, before the kernel is told that it is in none: it may run on here.
        task.set_regs(&Regs {
            rip: abort,
            ..task.regs()?
        })?;
    }
    mem::write_all(tid, rseq.address + POINTER, &[0; 8])
}

fn read_words<const N: usize>(pid: i32, addr: u64) -> io::Result<[u64; N]> {
    let mut words = [0; N];
    for (word, at) in words.iter_mut().zip((addr..).step_by(8)) {
        let mut bytes = [0; 8];
        mem::read_exact(pid, at, &mut bytes)?;
        *word = u64::from_le_bytes(bytes);
    }
    Ok(words)
}

/// Lets a thread that is inside the vDSO, which may differ elsewhere, finish there.
pub(crate) fn leave_vdso(task: Stopped, areas: &[Area]) -> io::Result<Stopped> {
    let pid = task.pid();
    if !is_in_vdso(pid, areas)? {
        return Ok(task);
    }
    if procfs::status(pid)?.ignored & SIGTRAP_BIT != 0 {
        // Stepping would undo that.
        return Err(io::Error::from(io::ErrorKind::WouldBlock));
    }
    let mask = task.sigmask()?;
    task.set_sigmask(STEPPING)?;
    let mut held = 0;
    let (start, code) = vdso::read(pid, areas)?;
    for _ in 0..VDSO_STEPS {
        // A guest's syscall may wait for its host, which is this process. The code before a syscall
        // does not depend on the kernel.
        let regs = task.regs()?;
        let at = (regs.rip - start) as usize;
        if code[at..].starts_with(&abi::SYSCALL)
            || begin_of_detoured_call(&code, at, regs.rax).is_some()
        {
            break;
        }
        if !step(pid, &mut held)? || !is_in_vdso(pid, areas)? {
            break;
        }
    }
    // Code of ours behind the vDSO's may have set the mask that the thread is to have.
    if task.sigmask()? == STEPPING {
        task.set_sigmask(mask)?;
    }
    if held != 0 {
        process::kill(pid, held)?;
    }
    Ok(task)
}

/// Where a thread begins again that is about to ask for a clock in the vDSO.
fn call_in_vdso(tid: i32, areas: &[Area], regs: &Regs) -> io::Result<Option<u64>> {
    let mut areas = areas.iter().filter(|area| area.kind == Kind::Vdso);
    let Some(area) = areas.find(|area| (area.start..area.end).contains(&regs.rip)) else {
        return Ok(None);
    };
    let (start, code) = vdso::read(tid, std::slice::from_ref(area))?;
    let at = (regs.rip - start) as usize;
    let begin = begin_of_call(&code, at).or_else(|| begin_of_detoured_call(&code, at, regs.rax));
    Ok(begin.map(|begin| start + begin as u64))
}

/// Returns false if the instruction faults, as it will again when the thread resumes.
fn step(pid: i32, held: &mut i32) -> io::Result<bool> {
    Stopped::known(pid).step()?;
    let is_from_kernel =
        || Ok::<_, io::Error>(word32(&Stopped::known(pid).siginfo()?, abi::SI_CODE) as i32 > 0);
    match wait_stop(pid)? {
        Status::SignalStop(libc::SIGSEGV | libc::SIGBUS) if is_from_kernel()? => return Ok(false),
        // These are not blocked, and are sent again afterwards.
        Status::SignalStop(signo @ (libc::SIGSTOP | libc::SIGSEGV | libc::SIGBUS)) => *held = signo,
        status if status.is_end() => return Err(gone()),
        _ => {}
    }
    Ok(true)
}

/// What only the process itself can tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inner {
    /// `stack_t`: pointer, flags, size.
    pub altstack: (u64, i32, u64),
    pub clear_tid: u64,
    pub brk: u64,
    /// Soft and hard RLIMIT_STACK.
    pub stack_limit: (u64, u64),
}

const fn question(nr: u64, first: u64, at: Option<usize>) -> Question {
    Question {
        nr,
        args: [first, 0, 0, 0, 0, 0],
        at,
    }
}

/// Of these, a guest's filter leaves the first two to its own kernel.
const INNER: [Question; 4] = [
    question(SYS_SIGALTSTACK, 0, Some(1)),
    question(SYS_BRK, 0, None),
    question(SYS_PRCTL, PR_GET_TID_ADDRESS, Some(1)),
    question(SYS_GETRLIMIT, RLIMIT_STACK, Some(1)),
];

/// Asks a thread at home, and `more`.
pub fn inner_state(calls: &mut impl Calls, more: &[Question]) -> io::Result<(Inner, Vec<Reply>)> {
    let mut replies = calls.ask(&[&INNER, more].concat())?;
    let rest = replies.split_off(INNER.len());
    let [(_, altstack), (brk, _), (known, tid), (_, limit)] = replies[..] else {
        return Err(gone());
    };
    let inner = Inner {
        // Kernels without checkpoint support do not tell; nobody but a parent's waiter would miss it.
        clear_tid: if known == 0 { tid[0] } else { 0 },
        stack_limit: (limit[0], limit[1]),
        ..local(altstack, brk)
    };
    Ok((inner, rest))
}

/// Asks a guest, by calls that its filter leaves to its own kernel: only `altstack` and `brk` are filled.
pub fn local_state(calls: &mut impl Calls) -> io::Result<Inner> {
    match calls.ask(&INNER[..2])?[..] {
        [(_, altstack), (brk, _)] => Ok(local(altstack, brk)),
        _ => Err(gone()),
    }
}

fn local([stack, flags, size, _]: [u64; 4], brk: i64) -> Inner {
    Inner {
        altstack: (stack, flags as i32 & !SS_ONSTACK, size),
        brk: brk as u64,
        ..Inner::default()
    }
}

/// What a process at home as a whole tells: timers of CPU time (`ITIMER_VIRTUAL`, `ITIMER_PROF`), the `membarrier` commands by which it
/// has registered, segments.
const WHOLE: [Question; 4] = [
    question(abi::SYS_GETITIMER, 1, Some(1)),
    question(abi::SYS_GETITIMER, 2, Some(1)),
    question(abi::SYS_MEMBARRIER, GET_REGISTRATIONS, None),
    Question {
        nr: abi::SYS_MODIFY_LDT,
        args: [0, 0, 8, 0, 0, 0],
        at: Some(1),
    },
];
const GET_REGISTRATIONS: u64 = 1 << 9;

/// What concerns all threads of a process.
pub struct Whole {
    pub times_cpu: bool,
    pub barriers: u32,
    pub has_segments: bool,
    /// The answers to what else was asked.
    pub more: Vec<Reply>,
}

/// Asks a process at home, and `more`.
pub fn whole_state(calls: &mut impl Calls, more: &[Question]) -> io::Result<Whole> {
    let mut replies = calls.ask(&[&WHOLE, more].concat())?;
    let more = replies.split_off(WHOLE.len());
    let runs = |(value, timer): &Reply| *value == 0 && *timer != [0; 4];
    Ok(Whole {
        times_cpu: replies[..2].iter().any(runs),
        // Kernels before 6.3 do not tell.
        barriers: u32::try_from(replies[2].0).unwrap_or(0),
        has_segments: replies[3].0 > 0,
        more,
    })
}

/// The layout of a process's memory as `/proc` has it; `brk` is the end of the heap area there, exact only from
/// [`inner_state`].
pub fn mm_layout(pid: i32) -> io::Result<MmLayout> {
    let stat = procfs::stat(pid)?;
    let heap = areas::areas(pid)?
        .into_iter()
        .find(|area| area.kind == Kind::Heap);
    let brk = heap.map_or(stat.start_brk, |area| area.end);
    Ok(layout_of(&stat, brk))
}

/// The same of a process whose heap ends there.
pub fn layout_of(stat: &procfs::Stat, brk: u64) -> MmLayout {
    MmLayout {
        start_code: stat.start_code,
        end_code: stat.end_code,
        start_data: stat.start_data,
        end_data: stat.end_data,
        start_brk: stat.start_brk,
        brk,
        start_stack: stat.start_stack,
        arg_start: stat.arg_start,
        arg_end: stat.arg_end,
        env_start: stat.env_start,
        env_end: stat.env_end,
    }
}

// Paths of earlier releases.
#[doc(hidden)]
pub use crate::image::format::calls::{Calls, Injected};

/// The `membarrier` registrations of a process; 0 before Linux 6.3.
pub fn barriers(calls: &mut impl Calls) -> io::Result<u32> {
    let mask = calls.raw_call(abi::SYS_MEMBARRIER, [GET_REGISTRATIONS, 0, 0, 0, 0, 0])?;
    Ok(u32::try_from(mask).unwrap_or(0))
}
