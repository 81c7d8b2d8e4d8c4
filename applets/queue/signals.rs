//! The signals that interrupt a queue, and whether they reached its commands too.

use std::io;

use crate::home::launch;
use crate::sys::abi::{DefaultAction, bit, default_action};
use crate::sys::process;
use crate::sys::unix::{self, Fork, SIGKILL};

/// All catchable signals that terminate a process by default.
pub fn fatal() -> impl Iterator<Item = i32> {
    // The C library reserves 32 and 33.
    (1..32).chain(34..=64).filter(|signal| {
        let action = default_action(*signal);
        *signal != SIGKILL && matches!(action, DefaultAction::Terminate | DefaultAction::Core)
    })
}

/// An idle child in which signals to the whole process group or batch job stay pending.
///
/// The recipient of a signal cannot tell whether other processes got it too. Only if the commands
/// did not does an exit status of 0 show that they completed.
pub struct Sentinel {
    pid: i32,
}

impl Sentinel {
    /// The caller must have blocked the [`fatal`] signals that it does not ignore.
    pub fn start() -> io::Result<Sentinel> {
        let parent = std::process::id() as i32;
        if let Fork::Parent { child } = unix::fork()? {
            return Ok(Sentinel { pid: child });
        }
        // These only keep it out of mosps.
        let _ = process::set_name("mos-sentinel");
        let _ = launch::become_native();
        if unix::die_with_parent(parent, SIGKILL).is_err() {
            std::process::exit(1);
        }
        loop {
            std::thread::park();
        }
    }

    /// Whether it was sent a fatal signal; true if that cannot be determined.
    pub fn was_signaled(&self) -> bool {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let field = status.lines().find_map(|line| line.strip_prefix("ShdPnd:"));
        let pending = field.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        pending.is_none_or(|mask| fatal().any(|signal| mask & bit(signal) != 0))
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        // If it was killed and reaped earlier, its pid may belong to another process.
        if matches!(unix::reap(self.pid, false), Ok(None)) && unix::kill(self.pid, SIGKILL).is_ok()
        {
            let _ = unix::reap(self.pid, true);
        }
    }
}
