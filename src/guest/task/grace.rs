//! A grace period after a syscall, during which signals and migrations wait for the next one.
//!
//! Natively a thread reaches its next syscall before others react, and some programs rely on that:
//! a shell kills a job and then checks whether it has exited. A guest may first have to wait for a
//! CPU while home continues.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::host::Syscall;
use crate::guest::task::Current;
use crate::guest::task::thread::{Phase, Thread};
use crate::sys::{abi, procfs};

/// The polling interval, and the length of the period once the thread has run.
const INTERVAL: Duration = Duration::from_micros(200);
const MAX_CPU_WAIT: Duration = Duration::from_millis(20);

pub struct GracePeriod {
    /// How often the thread had been scheduled; `None` once it has run again.
    timeslices: Option<u64>,
    check_at: Instant,
    until: Instant,
}

impl GracePeriod {
    pub(super) fn deadline(&self) -> Instant {
        self.check_at
    }
}

/// Whether a syscall may terminate another process.
pub fn may_kill(call: &Syscall) -> bool {
    match (call.nr, call.args) {
        // SIGCHLD terminates no process, and one sent to the caller must be handled before the
        // syscall returns.
        (abi::SYS_KILL, [_, signal, ..]) | (abi::SYS_TGKILL, [_, _, signal, ..]) => {
            signal as i32 != abi::SIGCHLD
        }
        _ => false,
    }
}

impl Thread {
    pub fn begin_grace_period(&mut self) {
        let now = Instant::now();
        self.grace = Some(GracePeriod {
            timeslices: procfs::turns(self.tid().0).ok(),
            check_at: now + INTERVAL,
            until: now + MAX_CPU_WAIT,
        });
    }

    pub fn end_grace_period(&mut self) {
        self.grace = None;
    }

    pub(super) fn postpones(&self, signo: i32) -> bool {
        match self.phase() {
            Phase::Running => self.grace.is_some(),
            Phase::Forwarded(sent) => signo == abi::SIGCHLD && may_kill(&sent.call),
            _ => false,
        }
    }
}

impl Current<'_> {
    pub(super) fn check_grace_period(&mut self) -> io::Result<()> {
        let tid = self.tid();
        let Some(grace) = &mut self.thread_mut().grace else {
            return Ok(());
        };
        let now = Instant::now();
        if now < grace.check_at {
            return Ok(());
        }
        if grace.timeslices.is_some() {
            if now >= grace.until || procfs::turns(tid.0).ok() != grace.timeslices {
                grace.timeslices = None;
            }
            grace.check_at = now + INTERVAL;
            return Ok(());
        }
        self.thread_mut().end_grace_period();
        self.raise_pending()?;
        if self.is_leaving() {
            self.thread().interrupt()?;
        }
        Ok(())
    }
}
