//! `rt_sigaction`, `rt_sigprocmask` and `rt_sigreturn`.

use std::io;
use std::time::Instant;

use crate::guest::control::MigrationRequest;
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, FRAME_MASK, Task, padded};
use crate::image::restore::successor::actions_after;
use crate::migrate::deputy::mirror::mirrored;
use crate::sys::abi::{self, DefaultAction, EFAULT, SIG_DFL, SIG_IGN};
use crate::sys::ids::Pid;
use crate::sys::mem::{self, word64};
use crate::sys::tracked;
use crate::wire::channel::DATA;

const SIG_BLOCK: u64 = 0;
const SIG_UNBLOCK: u64 = 1;
const SIG_SETMASK: u64 = 2;
const TIMERS: [i32; 3] = [abi::SIGALRM, abi::SIGVTALRM, abi::SIGPROF];
/// Handler, flags, restorer and mask.
type SigAction = [u64; 4];

pub fn sigaction(current: &mut Current, call: &Syscall) -> io::Result<Action> {
    let [signo, new, _, size, ..] = call.args;
    if new == 0
        || size != 8
        || !(1..=64).contains(&signo)
        || matches!(signo as i32, abi::SIGKILL | abi::SIGSTOP)
    {
        return Ok(Action::Native);
    }
    let mut bytes = [0; 32];
    if mem::read_exact(current.tid().0, new, &mut bytes).is_err() {
        return Ok(Action::error(EFAULT));
    }
    let action = [0, 8, 16, 24].map(|offset| word64(&bytes, offset));
    mirror(current, signo as i32, action)?;
    if current.has_deliverable() {
        // These signals arrived under the old action.
        return Ok(Action::RESTART);
    }
    current.image_mut().program.actions[signo as usize - 1] = action;
    if action[0] == SIG_IGN {
        while current.thread_mut().take_pending(signo as i32).is_some() {}
    }
    Ok(Action::Native)
}

fn mirror(current: &mut Current, signo: i32, action: SigAction) -> io::Result<()> {
    let (old, wanted) = (
        current.sigaction(signo),
        mirrored(signo, action, current.stub()),
    );
    let may_discard_pending = matches!(action[0], SIG_IGN | SIG_DFL);
    if !may_discard_pending && wanted == mirrored(signo, old, current.stub()) {
        return Ok(());
    }
    let (args, input) = (padded([signo as u64, 0, 0, 8]), encode(wanted));
    if current.may_defer() && !is_urgent(signo, old[0], action[0]) {
        current
            .deputy()
            .call_soon_with(abi::SYS_RT_SIGACTION, args, 1, input)?;
    } else {
        current
            .deputy()
            .try_call_with(abi::SYS_RT_SIGACTION, args, 1, &input)?;
    }
    current.collect_signals()
}

/// Whether the deputy needs a new handler before the program continues.
fn is_urgent(signo: i32, old: u64, new: u64) -> bool {
    match (old, new) {
        // The timer may already be running.
        (SIG_DFL, _) => new != SIG_DFL && TIMERS.contains(&signo),
        (SIG_IGN, _) => false,
        // Once the stub has caught the signal, only SIGSTOP could stop the process.
        (_, SIG_DFL) => abi::default_action(signo) == DefaultAction::Stop,
        _ => false,
    }
}

fn differences(old: &[SigAction], new: &[SigAction]) -> Vec<(i32, SigAction, SigAction)> {
    let all = (1..).zip(old.iter().zip(new));
    all.filter_map(|(signo, (old, new))| (old != new).then_some((signo, *old, *new)))
        .collect()
}

fn encode(action: SigAction) -> Vec<u8> {
    action.map(u64::to_le_bytes).concat()
}

/// Changes the actions of a stopped new process from `old` to what an exec would leave of `new`.
pub fn reset_handlers(
    task: &Task,
    child: Pid,
    old: &[SigAction],
    new: &[SigAction],
) -> io::Result<()> {
    let changes = differences(old, &actions_after(new));
    if changes.is_empty() {
        return Ok(());
    }
    let (mut injector, buffer) = (task.injector(child)?, task.stub() + DATA);
    for (signo, _, action) in changes {
        mem::write_all(child.0, buffer, &encode(action))?;
        injector.call(abi::SYS_RT_SIGACTION, padded([signo as u64, buffer, 0, 8]))?;
    }
    injector.finish().map(drop)
}

/// Gives the guest's kernel the program's action again. The thread must be stopped.
pub fn reinstall(current: &Current, signo: i32) -> io::Result<()> {
    let buffer = current.stub() + DATA;
    mem::write_all(current.tid().0, buffer, &encode(current.sigaction(signo)))?;
    current
        .inject(abi::SYS_RT_SIGACTION, [signo as u64, buffer, 0, 8])
        .map(drop)
}

/// Updates a new child's deputy, which mirrors the `old` actions.
pub fn mirror_changes(current: &mut Current, old: &[SigAction]) -> io::Result<()> {
    let mut must_flush = false;
    for (signo, old, new) in differences(old, &current.program().actions) {
        let input = encode(mirrored(signo, new, current.stub()));
        current.deputy().call_soon_with(
            abi::SYS_RT_SIGACTION,
            padded([signo as u64, 0, 0, 8]),
            1,
            input,
        )?;
        must_flush |= is_urgent(signo, old[0], new[0]);
    }
    if must_flush {
        current.deputy().make_later()?;
    }
    Ok(())
}

/// Never deferred: a signal that the deputy caught meanwhile would lose its place in the queue.
pub fn sigprocmask(current: &mut Current, call: &Syscall) -> io::Result<Action> {
    let [how, new, _, size, ..] = call.args;
    if new == 0 || size != 8 || how > SIG_SETMASK {
        return Ok(Action::Native);
    }
    let Some(set) = read_word(current, new) else {
        return Ok(Action::error(EFAULT));
    };
    let set = set & abi::BLOCKABLE;
    let mask = match how {
        SIG_BLOCK => current.thread().mask() | set,
        SIG_UNBLOCK => current.thread().mask() & !set,
        _ => set,
    };
    current.set_deputy_mask(mask)?;
    current.collect_signals()?;
    if current.has_deliverable() {
        // These signals arrived under the old mask.
        return Ok(Action::RESTART);
    }
    current.thread_mut().record_mask(mask);
    Ok(Action::Native)
}

pub fn sigreturn(current: &mut Current, call: &Syscall) -> io::Result<Action> {
    /// The offset of the saved `rip` in `ucontext_t`.
    const CONTEXT_RIP: u64 = 168;
    // The notification can arrive before the caller sleeps.
    let sp = loop {
        match tracked::stack_pointer(current.tid().0)? {
            Some(sp) => break sp,
            None if !current.host().is_awaited(call)? => return Ok(Action::Pending),
            None => std::thread::yield_now(),
        }
    };
    let rip = read_word(current, sp.wrapping_add(CONTEXT_RIP));
    if rip.is_some_and(|rip| current.is_replaced_vdso(rip)) {
        return Ok(Action::GoHome(
            "returns from a signal handler into the home node's vDSO",
        ));
    }
    if is_starved(current, sp) {
        let (restart, why) = (-abi::ERESTARTNOINTR, "receives signals too often");
        current.reply_and_leave(call, restart, MigrationRequest::ATTEMPT_HOME, why)?;
        return Ok(Action::Pending);
    }
    // The handler's `ret` has popped the return address.
    if let Some(mask) = read_word(current, sp.wrapping_add(FRAME_MASK - 8)) {
        current.thread_mut().record_mask(mask);
        current.sync_mask()?;
    }
    current.collect_signals()?;
    if current.has_deliverable() {
        current.thread_mut().starvation.on_preempted();
    }
    Ok(Action::Native)
}

fn is_starved(current: &mut Current, ucontext: u64) -> bool {
    const MCONTEXT: u64 = 40;
    let mut context = std::array::from_fn(|_| 0);
    mem::read_exact(
        current.tid().0,
        ucontext.wrapping_add(MCONTEXT),
        &mut context,
    )
    .is_ok()
        && current
            .thread_mut()
            .starvation
            .on_sigreturn(context, Instant::now())
}

fn read_word(current: &Current, address: u64) -> Option<u64> {
    let mut bytes = [0; 8];
    mem::read_exact(current.tid().0, address, &mut bytes).ok()?;
    Some(u64::from_le_bytes(bytes))
}
