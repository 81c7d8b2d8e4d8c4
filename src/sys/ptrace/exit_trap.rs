//! Keeps the parent of one process from seeing its end, whatever the cause: the kernel reports a
//! traced zombie only to its tracer.
//!
//! The tracer is a thread of its own, because its exit detaches without stopping the process.
//! [`Running::seize`] removes the trap, so other tracers in this process need not know of it.

use std::io;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::waits::wait_stopped;
use super::{Running, Stopped};
use crate::sys::abi::{EINTR, ERESTARTNOHAND, SYS_CLOSE};
use crate::sys::ids::Pid;
use crate::sys::status::Status;
use crate::sys::{process, procfs, tracked};

static TRAP: Mutex<Option<Trap>> = Mutex::new(None);
/// The process for which a trap was set. Others are seized without the lock, also after a fork.
static TARGET: AtomicI32 = AtomicI32::new(0);

struct Trap {
    pid: i32,
    tracer: i32,
    requests: Sender<()>,
    /// The tracer's tid, after it has attached and after each request.
    replies: Receiver<i32>,
}

impl Trap {
    fn new(pid: i32) -> Option<Trap> {
        let ((requests, inbox), (outbox, replies)) = (channel(), channel());
        let trace = move || {
            let mut is_tracing = Running::attach(pid, 0).is_ok();
            while is_tracing && outbox.send(process::gettid()).is_ok() && inbox.recv().is_ok() {
                is_tracing = pass_signal(pid).unwrap_or_else(|_| tracked::ends(pid));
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

/// Returns false for a job control stop, which must not appear as a tracing stop.
fn pass_signal(pid: i32) -> io::Result<bool> {
    let signo = match wait_stopped(pid, libc::WNOHANG)? {
        None => return Ok(true),
        Some(Status::GroupStop(_)) => return Ok(false),
        Some(Status::SignalStop(signo)) => signo,
        Some(_) => 0,
    };
    // These fail only if it has just been killed.
    let task = Stopped::known(pid);
    // Even an ignored signal interrupts a traced thread. Only a handler may cause `EINTR`.
    if let Ok(mut regs) = task.regs()
        && regs.rax as i64 == -i64::from(EINTR)
        && regs.orig_rax as i64 >= 0
        && regs.orig_rax != SYS_CLOSE
    {
        regs.rax = -ERESTARTNOHAND as u64;
        let _ = task.set_regs(&regs);
    }
    let _ = task.cont(signo);
    Ok(true)
}

fn lock() -> MutexGuard<'static, Option<Trap>> {
    TRAP.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Does nothing if the process is stopped or has a tracer.
pub(crate) fn set(Pid(pid): Pid) {
    TARGET.store(pid, Ordering::SeqCst);
    let mut trap = lock();
    if trap.is_none()
        && procfs::status(pid).is_ok_and(|it| it.tracer == 0)
        && procfs::stat(pid).is_ok_and(|it| !b"TZ".contains(&it.state))
    {
        *trap = Trap::new(pid);
    }
}

pub(crate) fn is_set(Pid(pid): Pid) -> bool {
    lock().as_ref().is_some_and(|it| it.pid == pid)
}

/// Call after each `SIGCHLD`: the process waits for this to receive a signal.
pub(crate) fn serve() {
    let has_ended = |it: &mut Trap| it.requests.send(()).is_err() || it.replies.recv().is_err();
    if let Some(trap) = lock().take_if(has_ended) {
        trap.detach();
    }
}

pub(crate) fn remove() {
    if let Some(trap) = lock().take() {
        trap.detach();
    }
}

/// Frees `pid` for another tracer, unless it is exiting. No trap is set while `attach` runs.
pub(crate) fn yield_to<T>(Pid(pid): Pid, attach: impl FnOnce() -> T) -> T {
    if TARGET.load(Ordering::SeqCst) != pid {
        return attach();
    }
    let mut slot = lock();
    if let Some(trap) = slot.take_if(|_| !tracked::ends(pid)) {
        trap.detach();
    }
    attach()
}
