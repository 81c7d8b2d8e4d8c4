//! A program's step from the end of one call to the next. At home that takes it a moment, in which others get little done, and some rely on it: a
//! shell that has killed a job looks whether it is over already, and waits for it then. Here the program may have to wait for a processor
//! first, while home goes on. So signals and moves that would come within such a step come at its end.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::process::Guest;
use crate::guest::thread::{Call, Phase, Step};
use crate::sys::{abi, procfs};

/// How long a step lasts at most from when the thread is known to have run, and how often that is looked at.
const LOOK: Duration = Duration::from_micros(200);
/// How long a thread is given to get a processor.
const MOST: Duration = Duration::from_millis(20);

/// Whether what a call does may have others end, and the caller be told so.
pub fn sends_signals(call: &Call) -> bool {
    match (call.notification.nr as u64, call.notification.args) {
        // SIGCHLD terminates no process, and one sent to the caller must be handled before the call returns.
        (abi::SYS_KILL, [_, signal, ..]) | (abi::SYS_TGKILL, [_, _, signal, ..]) => {
            signal as i32 != abi::SIGCHLD
        }
        _ => false,
    }
}

impl Guest {
    /// The thread's call is about to be answered.
    pub fn begin_step(&mut self, t: usize) {
        let now = Instant::now();
        let thread = &mut self.threads[t];
        thread.step = Some(Step {
            turns: procfs::turns(thread.tid).ok(),
            look_at: now + LOOK,
            until: now + MOST,
        });
    }

    /// Whether a signal that has come waits for the end of a step: also the news of a child's end while its killer's call is not over.
    pub fn comes_after_step(&self, t: usize, signo: i32) -> bool {
        let thread = &self.threads[t];
        match thread.phase() {
            Phase::Running => thread.step.is_some(),
            Phase::InCall(call) => signo == abi::SIGCHLD && sends_signals(call),
            _ => false,
        }
    }

    /// Ends a step that has lasted long enough; the thread's next call ends it earlier.
    pub fn check_step(&mut self, t: usize) -> io::Result<()> {
        let thread = &mut self.threads[t];
        let Some(step) = &mut thread.step else {
            return Ok(());
        };
        let now = Instant::now();
        if now < step.look_at {
            return Ok(());
        }
        if step.turns.is_some() {
            let waits = now < step.until && procfs::turns(thread.tid).ok() == step.turns;
            step.turns = step.turns.filter(|_| waits);
            step.look_at = now + LOOK;
            return Ok(());
        }
        thread.step = None;
        self.send_pending(t)?;
        if self.journey.is_leaving() {
            self.interrupt(t)?;
        }
        Ok(())
    }
}
