//! Keeps the parent of a process from seeing its end, whatever the cause: the kernel reports a
//! traced zombie only to its tracer.
//!
//! The tracer is a thread of its own, because its exit detaches without stopping the process.
//! [`Running::seize`] removes the trap, so other tracers in this process need not know of it.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::waits::{wait_stopped, zombie_status};
use super::{Running, Stopped};
use crate::sys::abi::{EINTR, ERESTARTNOHAND, SYS_CLOSE, SYS_EXIT_GROUP};
use crate::sys::ids::Pid;
use crate::sys::job::exit;
use crate::sys::status::Status;
use crate::sys::{ancestry, process, procfs, tracked, unix};

/// By pid. An entry stays while its trap has made way for another tracer.
static TRAPS: Mutex<BTreeMap<i32, Option<Trap>>> = Mutex::new(BTreeMap::new());
/// The processes whose traps take precedence over optional tracing.
static ESSENTIAL: Mutex<BTreeMap<Pid, OnFailure>> = Mutex::new(BTreeMap::new());
static OBSERVERS: Mutex<BTreeMap<Pid, Arc<dyn Observer>>> = Mutex::new(BTreeMap::new());
/// The process that has set traps. Its forked children must not take the lock.
static OWNER: AtomicI32 = AtomicI32::new(0);
/// The process that was last passed to [`set`].
static TARGET: AtomicI32 = AtomicI32::new(0);

/// What happens when a process exits with a status other than 0.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnFailure {
    Exit,
    /// It dies of `SIGKILL` instead. Its main thread stops at each syscall for that; the exit of another
    /// thread is not seen in time.
    Kill,
}

/// Sees each syscall of a trapped process's main thread, on entry and on exit.
pub(crate) trait Observer: Send + Sync {
    /// If not, it is asked about the same stop at each [`serve`].
    fn may_continue(&self, task: &Stopped) -> bool;
}

struct Trap {
    pid: i32,
    tracer: i32,
    requests: Sender<()>,
    /// The tracer's tid, after it has attached and after each request.
    replies: Receiver<i32>,
}

impl Trap {
    fn new(mut tracer: Tracer) -> Option<Trap> {
        let pid = tracer.pid;
        let ((requests, inbox), (outbox, replies)) = (channel(), channel());
        let trace = move || {
            let mut is_tracing = Running::attach(pid, 0)
                .is_ok_and(|it| !tracer.sees_syscalls() || it.interrupt().is_ok());
            while is_tracing && outbox.send(process::gettid()).is_ok() && inbox.recv().is_ok() {
                is_tracing = tracer.resume().unwrap_or_else(|_| tracked::ends(pid));
            }
        };
        let thread = std::thread::Builder::new().name("exit-trap".to_owned());
        thread.spawn(trace).ok()?;
        let tracer = replies.recv().ok()?;
        Some(Trap {
            pid,
            tracer,
            requests,
            replies,
        })
    }

    /// Joining the thread would not suffice: it detaches late in its exit.
    fn detach(self) {
        drop(self.requests);
        while procfs::status(self.pid).is_ok_and(|it| it.tracer == self.tracer) {
            std::thread::sleep(Duration::from_micros(50));
        }
    }
}

/// The state of a trap's thread.
struct Tracer {
    pid: i32,
    on_failure: OnFailure,
    observer: Option<Arc<dyn Observer>>,
    /// The observer keeps the process in a syscall stop.
    is_held: bool,
}

impl Tracer {
    fn sees_syscalls(&self) -> bool {
        self.on_failure == OnFailure::Kill || self.observer.is_some()
    }

    /// Returns false for a job control stop, which must not appear as a tracing stop.
    fn resume(&mut self) -> io::Result<bool> {
        // Its requests fail only if it has just been killed.
        let task = Stopped::known(self.pid);
        let held = self.is_held.then_some(Status::SyscallStop);
        let Some(status) = wait_stopped(self.pid, libc::WNOHANG)?.or(held) else {
            return Ok(true);
        };
        // The first stop is not at a syscall, but can follow one that has just returned.
        self.is_held = (self.observer.as_ref()).is_some_and(|it| !it.may_continue(&task));
        let signo = match status {
            Status::GroupStop(_) => return Ok(false),
            Status::SyscallStop if self.is_held => return Ok(true),
            Status::SyscallStop => {
                let is_failing = task.regs().is_ok_and(|it| {
                    it.is_64_bit() && it.orig_rax == SYS_EXIT_GROUP && it.rdi as u8 != 0
                });
                if is_failing && self.on_failure == OnFailure::Kill {
                    unix::kill(self.pid, libc::SIGKILL)?;
                }
                let _ = task.cont_to_syscall();
                return Ok(true);
            }
            Status::SignalStop(signo) => signo,
            _ => 0,
        };
        // Even an ignored signal interrupts a traced thread. Only a handler may cause `EINTR`.
        if let Ok(mut regs) = task.regs()
            && regs.rax as i64 == -i64::from(EINTR)
            && regs.orig_rax as i64 >= 0
            && regs.orig_rax != SYS_CLOSE
        {
            regs.rax = -ERESTARTNOHAND as u64;
            let _ = task.set_regs(&regs);
        }
        let _ = match self.sees_syscalls() {
            true => task.pass_to_syscall(signo),
            false => task.cont(signo),
        };
        Ok(true)
    }
}

fn observers() -> MutexGuard<'static, BTreeMap<Pid, Arc<dyn Observer>>> {
    OBSERVERS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn lock() -> MutexGuard<'static, BTreeMap<i32, Option<Trap>>> {
    TRAPS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn essential() -> MutexGuard<'static, BTreeMap<Pid, OnFailure>> {
    ESSENTIAL.lock().unwrap_or_else(PoisonError::into_inner)
}

fn arm(pid: i32) {
    OWNER.store(process::pid(), Ordering::SeqCst);
    let on_failure = essential().get(&Pid(pid)).copied();
    let observer = observers().get(&Pid(pid)).cloned();
    let mut traps = lock();
    let trap = traps.entry(pid).or_default();
    if trap.is_none()
        && procfs::status(pid).is_ok_and(|it| it.tracer == 0)
        && procfs::stat(pid).is_ok_and(|it| !b"TZ".contains(&it.state))
    {
        *trap = Trap::new(Tracer {
            pid,
            on_failure: on_failure.unwrap_or(OnFailure::Exit),
            observer,
            is_held: false,
        });
    }
}

fn disarm(pid: i32) {
    if let Some(trap) = lock().remove(&pid).flatten() {
        trap.detach();
    }
}

/// Sets the trap that [`remove`] removes. Does nothing if the process is stopped or has a tracer.
pub(crate) fn set(Pid(pid): Pid) {
    TARGET.store(pid, Ordering::SeqCst);
    arm(pid);
}

pub(crate) fn remove() {
    disarm(TARGET.load(Ordering::SeqCst));
}

/// The trap of a further process. It is removed when any guard of that process is dropped.
pub(crate) struct Guard(Pid);

impl Guard {
    /// With `essential`, the trap takes precedence over optional tracing.
    pub(crate) fn new(pid: Pid, essential: Option<OnFailure>) -> Guard {
        self::essential().extend(essential.map(|it| (pid, it)));
        Guard(pid)
    }

    /// Removes any trap that the process has, because the next must stop at syscalls.
    pub(crate) fn observed(pid: Pid, observer: Arc<dyn Observer>) -> Guard {
        observers().insert(pid, observer);
        disarm(pid.0);
        Guard(pid)
    }

    /// Does nothing if the process is stopped or has a tracer.
    pub(crate) fn set(&self) {
        arm(self.0.0);
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        essential().remove(&self.0);
        observers().remove(&self.0);
        disarm(self.0.0);
    }
}

/// The status of a process that has ended. It can be unknown if the process had no trap.
pub(crate) fn wait_status(Pid(pid): Pid, pidfd: &OwnedFd) -> Option<i32> {
    // A program that passes a fatal signal on may first make itself undumpable. `/proc` then shows 0.
    let shown = || {
        let zombie = procfs::stat(pid).ok().filter(procfs::Stat::is_over)?;
        // A process that has just been reaped does not count as concealed.
        (!tracked::is_concealed(pid) && procfs::stat(pid).is_ok()).then_some(zombie.exit_status)
    };
    (zombie_status(pid).or_else(shown)).or_else(|| exit::status_of(pidfd))
}

pub(crate) fn is_essential(pid: Pid) -> bool {
    essential().contains_key(&pid)
}

/// Returns false if `pid` is available for optional tracing.
pub(crate) fn set_if_essential(pid: Pid) -> bool {
    is_essential(pid).then(|| arm(pid.0)).is_some()
}

pub(crate) fn is_set(Pid(pid): Pid) -> bool {
    lock().get(&pid).is_some_and(Option::is_some)
}

/// Call after each `SIGCHLD`: a process waits for this to receive a signal, or to make a traced syscall.
pub(crate) fn serve() {
    let has_ended = |it: &mut Trap| it.requests.send(()).is_err() || it.replies.recv().is_err();
    for trap in lock().values_mut().filter_map(|it| it.take_if(has_ended)) {
        trap.detach();
    }
}

/// Frees `pid` for another tracer, and also its descendants, which a checkpoint may include.
pub(crate) fn yield_to<T>(Pid(pid): Pid, attach: impl FnOnce() -> T) -> T {
    yield_if(|it| ancestry::lineage(it).any(|it| it == pid), attach)
}

/// Frees the matching processes, unless they are exiting. They get no trap while `attach` runs.
pub(super) fn yield_if<T>(is_wanted: impl Fn(i32) -> bool, attach: impl FnOnce() -> T) -> T {
    let traps = (OWNER.load(Ordering::SeqCst) == process::pid()).then(lock);
    let Some(mut traps) = traps.filter(|it| it.keys().any(|pid| is_wanted(*pid))) else {
        return attach();
    };
    for (&pid, slot) in traps.iter_mut() {
        if let Some(trap) = slot.take_if(|_| is_wanted(pid) && !tracked::ends(pid)) {
            trap.detach();
        }
    }
    attach()
}
