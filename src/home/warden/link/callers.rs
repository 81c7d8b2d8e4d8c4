//! Serves requests exactly once on kernels without `WAIT_KILLABLE_RECV`.
//!
//! There, a signal cancels a notification at any time, even after the kernel has accepted the
//! reply. A request could run twice, and a slow one might never finish between two signals. The
//! warden therefore first stops the caller with ptrace, and later writes the result to its
//! registers.
//!
//! A caller that cannot be traced gets an ordinary reply. If the kernel rejects that, the reply is
//! kept until the caller repeats its request.
//!
//! Only the event loop's thread may use this module, because it is the tracer.

use std::collections::HashMap;
use std::io;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use crate::home::handoff::Handoff;
use crate::home::interruptible;
use crate::home::warden::link::RESTART;
use crate::migrate::tracee;
use crate::sys::abi::{ENOENT, ENOSYS, ERESTARTNOINTR, ESRCH};
use crate::sys::errno::gone;
use crate::sys::ptrace::{Running, Stopped};
use crate::sys::regs::{NO_CALL, Regs, is_to_repeat};
use crate::sys::seccomp::{Listener, Notification, Response};
use crate::sys::status::Status;
use crate::sys::{process, procfs, stub, tracked};
use crate::wire::channel::ABORTED;

/// A caller needs only a CPU to stop, unless its cgroup is frozen.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for another tracer of this job to stop or release the caller.
const TRACER_TIMEOUT: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// Identifies a request across restarts and migrations: its name, access mode and value.
pub type RequestKey = (String, u32, u64);

enum Caller {
    /// In a ptrace stop, with the signal that it was about to receive, or 0.
    Stopped(i32),
    /// In its syscall with all signals blocked, waiting for a mover.
    HandedOff,
    Untraceable,
}

struct HeldRequest {
    id: u64,
    key: RequestKey,
    caller: Caller,
}

/// All maps are by tid.
#[derive(Default)]
pub struct Callers {
    held: HashMap<i32, HeldRequest>,
    handoffs: HashMap<i32, Handoff>,
    undelivered: HashMap<i32, (RequestKey, Response)>,
    /// Traced threads to detach from or reap at their next report.
    abandoned: Vec<i32>,
}

impl Callers {
    /// Keeps the caller in its syscall until [`Callers::respond`]. Returns false if the request
    /// must not be served, because it was interrupted or has been served before.
    pub fn hold(&mut self, listener: &Listener, call: &Notification, key: RequestKey) -> bool {
        self.handoffs.retain(|_, handoff| handoff.is_in_progress());
        let caller = match self.handoffs.contains_key(&call.pid) {
            true => Some(Caller::HandedOff),
            false => self.stop(listener, call),
        };
        let Some(caller) = caller else {
            return false;
        };
        let earlier = self.undelivered.remove(&call.pid);
        let (id, earlier) = (call.id, earlier.filter(|(other, _)| *other == key));
        self.held.insert(call.pid, HeldRequest { id, key, caller });
        earlier.is_none_or(|(_, response)| !self.respond(listener, call, response))
    }

    /// Returns false if the response is for the listener to send.
    pub fn respond(
        &mut self,
        listener: &Listener,
        call: &Notification,
        response: Response,
    ) -> bool {
        let tid = call.pid;
        let is_held = self.held.get(&tid).is_some_and(|held| held.id == call.id);
        let Some(held) = is_held.then(|| self.held.remove(&tid)).flatten() else {
            // The program would see the restart code if no stop were pending. A mover that traces
            // the caller restarts the syscall by stopping it.
            if response == RESTART
                && let Some(Caller::Stopped(signo)) = self.stop(listener, call)
            {
                self.detach(tid, signo);
            }
            return response == RESTART;
        };
        let caller = match held.caller {
            // It must not return before its mask is restored.
            Caller::HandedOff => self
                .stop(listener, call)
                .filter(|it| matches!(it, Caller::Stopped(_))),
            caller => Some(caller),
        };
        let is_delivered = match caller {
            Some(Caller::Stopped(signo)) => {
                if let Err(error) = self.set_result(call, response) {
                    log::debug!("cannot complete a request of {tid}: {error}");
                }
                self.detach(tid, signo);
                true
            }
            _ if response == RESTART => true,
            Some(_) => listener.send(call.id, response).unwrap_or(false),
            None => false,
        };
        if !is_delivered && response != Response::Value(ABORTED) {
            self.undelivered.retain(|tid, _| tracked::alive(*tid));
            self.undelivered.insert(tid, (held.key, response));
        }
        true
    }

    /// Installs `fd` in a stopped caller, which restarts its syscall for that with all signals
    /// blocked. `restarted` takes the ID of its next notification. `None` if it is not stopped.
    pub fn add_fd(
        &mut self,
        listener: &Listener,
        id: u64,
        fd: BorrowedFd<'_>,
        restarted: &dyn Fn(i32) -> Option<u64>,
    ) -> Option<io::Result<i32>> {
        let (&tid, held) = self.held.iter_mut().find(|(_, held)| held.id == id)?;
        let Caller::Stopped(signo) = &mut held.caller else {
            // The listener installs the fd and replies in one step.
            self.held.remove(&tid);
            return None;
        };
        let try_add = || {
            let id = restarted(tid)?;
            let added = match listener.add_fd(id, fd, None, false, false) {
                Err(error) if matches!(error.raw_os_error(), Some(ENOENT | ESRCH)) => return None,
                added => added,
            };
            // The real result follows in `respond`, so this reply may get lost.
            let _ = listener.send(id, Response::Error(ENOENT));
            Some(added)
        };
        Some(rerun(tid, std::mem::take(signo), &try_add))
    }

    /// Call after `SIGCHLD`. A parent cannot wait for a killed caller until its tracer has.
    pub fn reap(&mut self) {
        self.held.retain(|tid, held| {
            !matches!(held.caller, Caller::Stopped(_))
                || matches!(tracee::wait_nohang(*tid), Ok(None))
        });
        for tid in std::mem::take(&mut self.abandoned) {
            match tracee::wait_nohang(tid) {
                Ok(None) => self.abandoned.push(tid),
                Ok(Some(status)) if !status.is_end() => {
                    // If it was killed, `detach` notices.
                    let _ = interruptible::on_stop(tid);
                    self.detach(tid, signal_of(status));
                }
                _ => {}
            }
        }
    }

    /// Stops the caller so that it would restart its syscall. `None` if it has left the syscall.
    fn stop(&mut self, listener: &Listener, call: &Notification) -> Option<Caller> {
        let is_waiting = || listener.is_awaited(call.id).unwrap_or(false);
        let (tid, deadline) = (call.pid, Instant::now() + TRACER_TIMEOUT);
        let mut may_retry = true;
        let thread = loop {
            if !is_waiting() {
                return None;
            }
            match Running::seize(tid, 0) {
                Ok(thread) => break thread,
                Err(_) if may_retry => std::thread::sleep(POLL_INTERVAL),
                Err(_) => return is_waiting().then_some(Caller::Untraceable),
            }
            may_retry = is_traced_by_job(tid) && Instant::now() < deadline;
        };
        // From now on, it cannot leave the syscall without a stop.
        let is_in_syscall = is_waiting();
        let status = (thread.interrupt().is_ok() && is_in_syscall)
            .then(|| tracee::wait_until(tid, Instant::now() + STOP_TIMEOUT));
        match status {
            Some(Ok(Some(status))) if !status.is_end() && prepare_restart(call).is_ok() => {
                Some(Caller::Stopped(signal_of(status)))
            }
            _ => {
                self.abandoned.push(tid);
                None
            }
        }
    }

    fn set_result(&mut self, call: &Notification, response: Response) -> io::Result<()> {
        let task = Stopped::known(call.pid);
        if response == RESTART {
            if !stub::is_inside(call.ip) {
                self.handoffs.insert(call.pid, Handoff::begin(&task)?);
            }
        } else if let Some(result) = response.result() {
            task.set_regs(&Regs {
                rax: result as u64,
                orig_rax: NO_CALL,
                ..task.regs()?
            })?;
        }
        Ok(())
    }

    fn detach(&mut self, tid: i32, signo: i32) {
        // A thread that was killed stays traced until it is reaped.
        if Stopped::known(tid).detach(signo).is_err() || tracer_of(tid) == process::pid() {
            self.abandoned.push(tid);
        }
    }
}

/// Repeats the syscall of a stopped thread until `serve` has replied, and stops it at syscall exit.
/// `signo` becomes pending again.
fn rerun(tid: i32, mut signo: i32, serve: &dyn Fn() -> Option<io::Result<i32>>) -> io::Result<i32> {
    let task = Stopped::known(tid);
    let (mask, mut served) = (task.sigmask()?, None);
    task.set_sigmask(!0)?;
    while served.is_none() {
        Stopped::known(tid).pass_to_syscall(signo)?;
        let status = loop {
            served = served.or_else(serve);
            if let Some(status) = tracee::wait_until(tid, Instant::now() + POLL_INTERVAL)? {
                break status;
            }
        };
        let result = task.regs()?.rax as i64;
        // The result is `-ENOSYS` at syscall entry.
        if status == Status::SyscallStop && !is_to_repeat(result) && result != -i64::from(ENOSYS) {
            break;
        }
        signo = signal_of(status);
    }
    task.set_sigmask(mask)?;
    served.ok_or_else(gone)?
}

fn prepare_restart(call: &Notification) -> io::Result<()> {
    let task = Stopped::known(call.pid);
    Handoff::end(&task)?;
    task.set_regs(&Regs {
        rax: -ERESTARTNOINTR as u64,
        orig_rax: call.nr as u64,
        rip: call.ip,
        ..task.regs()?
    })
}

fn signal_of(status: Status) -> i32 {
    match status {
        Status::SignalStop(signo) => signo,
        _ => 0,
    }
}

/// The tracing thread, or 0.
fn tracer_of(tid: i32) -> i32 {
    procfs::status(tid).map_or(0, |status| status.tracer)
}

/// Whether a mover or a helper thread of the warden traces `tid`.
fn is_traced_by_job(tid: i32) -> bool {
    let (tracer, warden) = (tracer_of(tid), process::pid());
    ![0, warden].contains(&tracer)
        && (tracked::tgid(tracer).is_ok_and(|pid| pid == warden)
            || procfs::stat(tracer).is_ok_and(|stat| stat.ppid == warden))
}
