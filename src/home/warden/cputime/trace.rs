//! Stops a thread at syscall exit, to add remote time to the result that the kernel has stored.
//!
//! A thread stays traced while it waits for a child. Any other stop ends the tracing; the wait is
//! then restarted and notified again.

use std::time::Instant;

use crate::home::interruptible;
use crate::home::warden::cputime::{CpuTimes, FINAL_REPORT_TIMEOUT, Query};
use crate::migrate::tracee;
use crate::sys::ids::Pid;
use crate::sys::ptrace::{Running, Stopped, exit_trap};
use crate::sys::seccomp::Notification;
use crate::sys::status::Status;
use crate::syscall::ProcessMemory;
use crate::syscall::usage::{self, Whose};

pub struct TracedCall {
    call: Notification,
    pid: Pid,
    whose: Whose,
    stage: TraceStage,
    /// A mover needs the thread, so it is released instead of waiting again.
    wanted: bool,
}

#[derive(Clone, Copy)]
pub enum TraceStage {
    Interrupted,
    /// The syscall is being restarted. The next stop is its entry.
    Entering,
    Blocked,
    /// The syscall has returned. The thread waits for reports until this deadline.
    Stopped(Instant),
}

impl TracedCall {
    /// The stage after a stop at syscall exit, or `None` to detach.
    fn after_exit(&self, may_block: bool) -> Option<TraceStage> {
        let regs = tracee::regs(self.call.pid).ok()?;
        match regs.rax as i64 {
            _ if regs.orig_rax != self.call.nr as u64 || regs.rip != self.call.ip => None,
            _ if regs.args() != self.call.args => None,
            // The ERESTART codes.
            -516..=-512 if may_block => Some(TraceStage::Entering),
            ..0 => None,
            _ => Some(TraceStage::Stopped(Instant::now() + FINAL_REPORT_TIMEOUT)),
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.stage {
            TraceStage::Stopped(deadline) => Some(deadline),
            _ => None,
        }
    }
}

impl CpuTimes {
    /// Returns false if the thread cannot be traced.
    pub(super) fn trace(&mut self, call: Notification, pid: Pid, whose: Whose) -> bool {
        // It could exit between the end of this tracing and the return of its trap.
        if exit_trap::set_if_essential(Pid(call.pid)) {
            return false;
        }
        let Ok(thread) = Running::seize(call.pid, 0) else {
            return false;
        };
        let _ = thread.interrupt();
        let traced = TracedCall {
            call,
            pid,
            whose,
            stage: TraceStage::Interrupted,
            wanted: false,
        };
        self.traced.insert(Pid(call.pid), traced);
        true
    }

    pub fn is_tracing(&self, tid: Pid) -> bool {
        self.traced.contains_key(&tid)
    }

    /// Each traced thread, its process, and its deadline if it is stopped.
    pub fn traced_threads(&self) -> Vec<(Pid, Pid, Option<Instant>)> {
        let all = self.traced.iter();
        all.map(|(tid, it)| (*tid, it.pid, it.deadline())).collect()
    }

    /// Handles pending ptrace events. Returns true as soon as the syscall has a result to adjust.
    pub fn advance(&mut self, tid: Pid) -> bool {
        use TraceStage::{Blocked, Entering, Interrupted};
        while let Some(traced) = self.traced.get_mut(&tid) {
            let status = match tracee::wait_nohang(tid.0) {
                Ok(None) => break,
                Err(_) | Ok(Some(Status::Exited(_) | Status::Signaled(..))) => {
                    self.traced.remove(&tid);
                    break;
                }
                Ok(Some(status)) => status,
            };
            let next = match (traced.stage, status) {
                (Entering, Status::SyscallStop) => Some(Blocked),
                (Blocked, Status::SyscallStop) | (Interrupted, Status::Event(..)) => {
                    traced.after_exit(true)
                }
                (Interrupted, Status::GroupStop(_)) => traced.after_exit(false),
                _ => None,
            };
            traced.stage = next.unwrap_or(traced.stage);
            match (next, status) {
                (Some(TraceStage::Stopped(_)), _) => return true,
                // If it was killed, the next wait reports that.
                (Some(_), _) if !traced.wanted => drop(Stopped::known(tid.0).cont_to_syscall()),
                (_, Status::SignalStop(signo)) => self.detach(tid, signo),
                _ => self.detach(tid, 0),
            }
        }
        false
    }

    fn detach(&mut self, tid: Pid, signo: i32) {
        self.traced.remove(&tid);
        // This fails only if it was killed.
        let _ = interruptible::on_stop(tid.0);
        if let Err(error) = Stopped::known(tid.0).detach(signo) {
            log::debug!("detaching from {tid}: {error}");
        }
    }

    /// The syscall of a stopped thread, and the time that its result lacks.
    pub fn stopped_call(&mut self, tid: Pid) -> Option<(Notification, Query)> {
        let traced = self.traced.get(&tid)?;
        let (call, pid, whose) = (traced.call, traced.pid, traced.whose);
        let Ok(regs) = tracee::regs(tid.0) else {
            self.detach(tid, 0);
            return None;
        };
        let (nr, memory) = (call.nr as u64, ProcessMemory(tid.0));
        let child = usage::waited_child(nr, &call.args, regs.rax as i64, &memory).map(Pid);
        Some((call, Query { pid, whose, child }))
    }

    /// Adds remote time to the result, and resumes the thread.
    pub fn adjust(&mut self, call: &Notification, query: Query) {
        let memory = ProcessMemory(call.pid);
        // The buffer may be gone.
        let _ = usage::add(call.nr as u64, &call.args, self.remote_time(query), &memory);
        let _ = usage::raise_peak(call.nr as u64, &call.args, self.remote_peak(query), &memory);
        self.detach(Pid(call.pid), 0);
    }

    /// Starts to release the threads of `pid` for a mover. Returns true if none is traced.
    pub fn release(&mut self, pid: Pid) -> bool {
        let mut free = true;
        for (tid, traced) in self.traced.iter_mut().filter(|(_, it)| it.pid == pid) {
            (traced.wanted, free) = (true, false);
            if matches!(traced.stage, TraceStage::Entering | TraceStage::Blocked) {
                // If it was killed, the next wait reports that.
                let _ = tracee::interrupt(tid.0);
            }
        }
        free
    }
}
