//! The last step home: kernel state that changed while away, then all registers at once.
//!
//! The mover may be killed between any two of these steps. Each thread has in its stub the frame by which it goes on here. Until it is
//! decided that the process is at home, a channel that ends gives the deputies back to their former owner; from then on it sends the
//! threads home: to let go of a thread is to end its channel. One that is to be back in a call that was interrupted is sent the same
//! way by ptrace, and given other registers on its last steps. Should the mover end before that, it makes the call again.

use std::io;
use std::time::Duration;

use crate::home::mover::error::MoverError;
use crate::home::mover::interrupted::armed::Timed;
use crate::home::mover::interrupted::{times, transfers_back, waits};
use crate::image::{Meta, Thread};
use crate::migrate::deputy::Deputy;
use crate::migrate::{fault, tracee};
use crate::sys::ptrace::{Now, Running, Stopped};
use crate::sys::regs::Regs;
use crate::sys::regs::index::{FS_BASE, GS_BASE, RIP};
use crate::sys::status::Status;
use crate::sys::{abi, mem, process, stub, tracked, xsave};
use crate::syscall::Resume;
use crate::syscall::interrupted::codes::{give_result, in_call};
use crate::wire::channel::{AT_HOME, CODE, FRAME, FRAME_SIZE};

/// Between two looks at how many threads have come home, at first and at last: those of a stopped process come when it is continued.
const A_LOOK: Duration = Duration::from_micros(50);
const LONGEST_LOOK: Duration = Duration::from_millis(10);

/// A thread whose deputy has been asked for all that must be asked before any thread is held: what one of them waits for may be that a
/// `SIGSTOP` is over, which their parent is not told of before all have taken part.
struct Asked<'a> {
    thread: &'a Thread,
    deputy: Deputy,
    /// With which it makes the rest of a transfer, or has made it.
    rest: Option<Regs>,
    /// What its call gives, which is over.
    result: Option<i64>,
}

/// A thread for which everything is prepared that can fail.
struct Ready<'a> {
    thread: &'a Thread,
    deputy: Deputy,
    /// It is traced, and to be put back into a call that was interrupted.
    call: Option<InCall>,
}

struct InCall {
    /// What it goes on with.
    regs: [u64; 27],
    /// It is stopped, in that call: so its kernel knows how much time is left.
    stopped: bool,
    /// `SIGSTOP`, which cannot be blocked, came meanwhile.
    held: i32,
    /// It makes the rest of a transfer in its stub.
    rest: bool,
    /// It is to make the call before any signal is let in.
    waits: bool,
}

/// Lets the process go on natively. All its signals are blocked until the registers are set.
///
/// # Errors
///
/// As long as the process is its former owner's. Once it is at home nothing can keep it from going on.
pub fn resume(pid: i32, meta: &Meta, deputies: Vec<Deputy>) -> io::Result<()> {
    let threads = meta.program.threads.iter();
    let mut stay_traced = false;
    for thread in threads {
        let rest = matches!(thread.resume, Resume::Written { .. });
        stay_traced |= rest || waits::is_inside(pid, thread)?;
    }
    match stay_traced {
        false => resume_all(pid, meta, deputies),
        true => transfers_back::apart(pid, || resume_all(pid, meta, deputies))?,
    }
}

fn resume_all(pid: i32, meta: &Meta, mut deputies: Vec<Deputy>) -> io::Result<()> {
    deputies[0].set_actions(&meta.program.actions)?;
    let together = deputies.len() as u32;
    let threads = meta.program.threads.iter().zip(deputies);
    let asked = threads.map(|(thread, deputy)| Asked::of(pid, thread, deputy));
    let asked = asked.collect::<io::Result<Vec<Asked<'_>>>>()?;
    let ready = asked.into_iter().map(|one| prepare(pid, one, together));
    let mut ready = ready.collect::<io::Result<Vec<Ready<'_>>>>()?;
    fault::point("target.prepared")?;
    decide(pid, meta.program.stub, &mut ready)?;
    if let Err(error) = let_go(pid, meta.program.stub, &mut ready) {
        log::info!("process {pid} is at home and resumes without its mover: {error}");
        for Ready { thread, call, .. } in &ready {
            // What is not traced, or has ended, need not be let go.
            let _ = call.as_ref().map(|_| tracee::detach(thread.tid));
        }
    }
    for thread in ready {
        // The channel may have ended at the other end.
        let _ = thread.deputy.hang_up();
    }
    Ok(())
}

/// From here on the process is at home. One that was frozen is no longer held by itself.
fn decide(pid: i32, first: u64, ready: &mut [Ready<'_>]) -> io::Result<()> {
    let is_held = |ready: &Ready<'_>| ready.call.as_ref().is_some_and(|call| call.stopped);
    let Some((leader, others)) = ready.split_first_mut() else {
        return Err(ended());
    };
    if is_held(leader) {
        // It cannot be asked. It gives up what holds it as soon as it goes on, before any other does.
        return mem::write_all(pid, first + stub::HANDED, &AT_HOME.to_le_bytes());
    }
    let held = || others.iter().filter(|other| is_held(other));
    leader.deputy.land_all(LONGEST_LOOK, || take_part(held()))
}

/// Others of their process may have got a `SIGSTOP`, of which its parent hears when these, which are held in a stop, have taken part, too.
fn take_part<'a>(held: impl Iterator<Item = &'a Ready<'a>>) -> io::Result<()> {
    for ready in held {
        let task = Stopped::known(ready.thread.tid);
        task.stop_again()?.ok_or_else(ended)?;
    }
    Ok(())
}

/// Puts threads back into their calls, when all have given up their channels.
fn let_go(pid: i32, first: u64, ready: &mut [Ready<'_>]) -> io::Result<()> {
    fault::point("target.landed")?;
    for Ready {
        thread,
        deputy,
        call,
    } in ready.iter_mut()
    {
        if let Some(in_call) = call
            && !in_call.land(thread.tid, deputy.base)?
        {
            *call = None;
        }
    }
    for thread in ready.iter().filter(|thread| thread.call.is_none()) {
        thread.deputy.hang_up()?;
    }
    let calls = || ready.iter().filter(|thread| thread.call.is_some());
    let mut look = A_LOOK;
    // Those that are stopped have counted themselves, too.
    while calls().next().is_some() && threads_home(pid, first)? < ready.len() as u32 {
        std::thread::sleep(look);
        look = (look * 2).min(LONGEST_LOOK);
        if look == LONGEST_LOOK {
            take_part(calls())?;
        }
    }
    for Ready {
        thread,
        deputy,
        call,
    } in ready.iter_mut()
    {
        if let Some(call) = call.take() {
            call.go_on(pid, thread, deputy.base)?;
        }
    }
    Ok(())
}

/// How many threads have given up their channels.
fn threads_home(pid: i32, first: u64) -> io::Result<u32> {
    let mut count = [0; 4];
    mem::read_exact(pid, first + stub::LEAVING, &mut count)?;
    match tracked::alive(pid) {
        true => Ok(u32::from_le_bytes(count)),
        false => Err(ended()),
    }
}

fn ended() -> io::Error {
    io::ErrorKind::UnexpectedEof.into()
}

impl Asked<'_> {
    fn of(pid: i32, thread: &Thread, mut deputy: Deputy) -> io::Result<Asked<'_>> {
        kernel_state(pid, thread, &mut deputy)?;
        let caught: Vec<Vec<u8>> = deputy.signals.drain(..).map(|info| info.to_vec()).collect();
        for info in thread.pending.iter().chain(&caught) {
            // Taken off the home process, and not yet given to the program.
            deputy.queue_signal(pid, thread.tid, info)?;
        }
        let rest = transfers_back::comes(pid, deputy.base, thread)?;
        let result = match &rest {
            Some(_) => None,
            None => times::result(&mut deputy, thread)?,
        };
        let returns = match &rest {
            Some(rest) => stub::is_inside(rest.rip),
            None => thread.interrupted.is_some() && result.is_none(),
        };
        if returns {
            set_altstack(thread, &mut deputy)?;
        }
        Ok(Asked {
            thread,
            deputy,
            rest,
            result,
        })
    }
}

fn prepare(pid: i32, asked: Asked<'_>, together: u32) -> io::Result<Ready<'_>> {
    let Asked {
        thread,
        mut deputy,
        rest,
        result,
    } = asked;
    let mut regs = thread.registers()?;
    let mut call = None;
    if let Some(rest) = rest {
        regs = rest.to_array();
        if stub::is_inside(rest.rip) {
            // Where somebody else traces it, it makes the rest once more after a handler that says `SA_RESTART`.
            call = Some(InCall {
                rest: true,
                ..InCall::with(regs)
            });
        }
    } else if let Some(result) = result {
        give_result(&mut regs, result);
    } else if let Some(interrupted) = thread.interrupted {
        // Where somebody else traces it, it makes the call again, also if a handler comes first.
        call = InCall::prepare(thread, interrupted, &mut regs, &mut deputy)?;
        let (mut nr, mut code) = interrupted;
        if let Resume::RestartBlock { .. } = thread.resume {
            // The home process still holds it. (`rt_sigreturn` would clear it.)
            code = -abi::ERESTART_RESTARTBLOCK;
        }
        let continued = call.as_ref().is_some_and(|call| call.stopped);
        if regs[RIP] == thread.registers()?[RIP]
            && let Some(again) = times::comes(pid, deputy.base, thread, &regs, continued)
        {
            (nr, code, regs) = (again.nr, -abi::ERESTARTNOHAND, again.regs);
        }
        if let Some(call) = call.as_mut().filter(|call| !call.stopped) {
            call.regs = in_call(regs, nr, code);
            call.waits = waits::is_inside(pid, thread)?;
        }
    }
    let at = deputy.base + FRAME;
    mem::write_all(pid, at, &frame(thread, &regs, at)?)?;
    let landing = stub::landing(at, together);
    mem::write_all(pid, deputy.base + stub::LANDING, &landing)?;
    Ok(Ready {
        thread,
        deputy,
        call,
    })
}

impl InCall {
    fn with(regs: [u64; 27]) -> InCall {
        InCall {
            regs,
            stopped: false,
            held: 0,
            rest: false,
            waits: false,
        }
    }

    /// Has the call's time run already, if it has one that only its kernel can tell. `regs`: those to go on with if that was over at
    /// once. `None`: somebody else traces the thread.
    fn prepare(
        thread: &Thread,
        (nr, _): (u64, i64),
        regs: &mut [u64; 27],
        deputy: &mut Deputy,
    ) -> io::Result<Option<InCall>> {
        let mut call = InCall::with(*regs);
        if let Some(timed) = Timed::of(thread, regs) {
            let Ok(running) = Running::seize(thread.tid, 0) else {
                return Ok(None);
            };
            call.stopped = true;
            call.regs = match timed.arm(running, deputy)? {
                result if result == -abi::ERESTART_RESTARTBLOCK => in_call(*regs, nr, result),
                result => {
                    give_result(regs, result);
                    *regs
                }
            };
        }
        Ok(Some(call))
    }

    /// Sends the thread home, up to where it has given up its channel. It stays stopped, in a stop behind which the kernel still looks at
    /// the call that it is in. False: somebody else traces it.
    ///
    /// It is not traced before: until it is decided that the process is at home, its deputy is asked for things, and a traced thread that gets a
    /// `SIGSTOP` then answers to nobody until its tracer lets it, whoever continues its process.
    fn land(&mut self, tid: i32, base: u64) -> io::Result<bool> {
        let mut task = match self.stopped {
            true => Stopped::known(tid),
            false => match Running::seize(tid, 0) {
                Ok(running) => running.stop_past_signals()?.ok_or_else(ended)?,
                Err(_) => return Ok(false),
            },
        };
        task.set_regs(&task.regs()?.at(base + CODE + stub::LAND))?;
        fault::point("target.sent")?;
        loop {
            task = match task.cont_to_syscall()?.wait()? {
                Now::Ended(_) => return Err(ended()),
                Now::Stopped(task, Status::SignalStop(signo)) => {
                    self.held = signo;
                    task
                }
                Now::Stopped(task, _) => task,
            };
            // The first call after it has counted itself.
            let regs = task.regs()?;
            if regs.orig_rax == abi::SYS_SCHED_YIELD && regs.rax == 0 {
                return task.stop_again()?.map(|_| true).ok_or_else(ended);
            }
        }
    }

    /// Gives the thread the program's registers: the kernel decides between repetition of the call and `EINTR`.
    fn go_on(mut self, pid: i32, thread: &Thread, base: u64) -> io::Result<()> {
        let mut task = Stopped::known(thread.tid);
        if self.waits {
            let held;
            (task, held) = waits::to_last_call(task)?;
            self.held = self.held.max(held);
            self.regs = waits::begun(&Regs::from_array(self.regs)).to_array();
        }
        mem::write_all(pid, base + stub::serving(), &[0; 4])?;
        task.set_xsave(&thread.xsave)?;
        task.set_sigmask(thread.mask)?;
        fault::point("target.masked")?;
        task.set_regs(&Regs::from_array(self.regs))?;
        fault::point("target.called")?;
        if self.held != 0 {
            process::kill(pid, self.held)?;
        }
        if self.stopped {
            times::keep(pid, thread.tid, base)?;
        }
        match self {
            InCall { rest: true, .. } => transfers_back::attend(task),
            InCall { waits: true, .. } => waits::enter(task),
            _ => task.detach(0),
        }
    }
}

/// What the home kernel keeps of a thread and the guest's kernel may have changed.
fn kernel_state(pid: i32, thread: &Thread, deputy: &mut Deputy) -> io::Result<()> {
    for (which, at) in [(abi::ARCH_SET_FS, FS_BASE), (abi::ARCH_SET_GS, GS_BASE)] {
        let base = *thread.regs.get(at).ok_or(io::ErrorKind::InvalidData)?;
        deputy.call(abi::SYS_ARCH_PRCTL, [which, base, 0, 0, 0, 0])?;
    }
    if thread.robust.0 != 0 {
        deputy.call(
            abi::SYS_SET_ROBUST_LIST,
            [thread.robust.0, thread.robust.1, 0, 0, 0, 0],
        )?;
    }
    deputy.call(abi::SYS_SET_TID_ADDRESS, [thread.clear_tid, 0, 0, 0, 0, 0])?;
    let (address, size, signature) = thread.rseq;
    let given_up = deputy.give_up_rseq(thread.rseq)?;
    if address != 0 && (given_up || !thread.rseq_at_home) {
        // An earlier, failed attempt to return may have registered it.
        deputy.unregister_rseq(thread.rseq)?;
        // The kernel wants the area as it was before its first registration.
        mem::write_all(pid, address, &[0, u32::MAX].map(u32::to_le_bytes).concat())?;
        deputy.call(
            abi::SYS_RSEQ,
            [address, u64::from(size), 0, u64::from(signature), 0, 0],
        )?;
    }
    Ok(())
}

fn set_altstack(thread: &Thread, deputy: &mut Deputy) -> io::Result<()> {
    let (pointer, flags, size) = thread.altstack;
    let mut bytes = [0; 24];
    bytes[..8].copy_from_slice(&pointer.to_le_bytes());
    bytes[8..12].copy_from_slice(&flags.to_le_bytes());
    bytes[16..].copy_from_slice(&size.to_le_bytes());
    deputy
        .call_with(abi::SYS_SIGALTSTACK, [0; 6], 0, &bytes)
        .map(drop)
}

/// The signal frame at address `at` by which a thread leaves its stub.
fn frame(thread: &Thread, regs: &[u64; 27], at: u64) -> io::Result<Vec<u8>> {
    let area = xsave::to_local(&thread.xsave)?;
    let frame = stub::frame::build(regs, &area, thread.mask, thread.altstack, at);
    if frame.len() as u64 > FRAME_SIZE {
        return Err(MoverError::CpuStateTooLarge.into());
    }
    Ok(frame)
}
