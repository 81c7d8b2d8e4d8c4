//! Shell scripts whose commands are too short to place singly may be placed as a whole.

use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use crate::home::habits::{A_CALL, Used, WHOLE};
use crate::sys::ids::Pid;
use crate::sys::procfs;

const SHELLS: [&[u8]; 6] = [b"sh", b"dash", b"bash", b"ksh", b"mksh", b"zsh"];
/// A script is not placed as a whole if long commands run for more than 1/N of its time.
const LONG_SHARE: u32 = 4;
/// Above this CPU use, its commands run in parallel.
const MAX_SEQUENTIAL_CPUS: f64 = 1.5;

pub fn is_shell(path: &[u8]) -> bool {
    let name = path.rsplit(|byte| *byte == b'/').next();
    name.is_some_and(|name| SHELLS.contains(&name))
}

/// Statistics about the children of a program.
#[derive(Debug, Default)]
pub struct Commands {
    /// Whether the program is a script, once it has had a child.
    is_script: Option<bool>,
    /// For how long it had any children, and any long ones.
    all: Duration,
    long: Duration,
    /// Whether the last sample found a long child.
    has_long: bool,
    /// The usage of exited children, and their average number of busy CPUs.
    used: Used,
    busy: f64,
}

impl Commands {
    /// Records that it had children for `time`. `long`: a descendant is placed on its own.
    pub fn record_interval(&mut self, long: bool, time: Duration) {
        self.all += time;
        self.long += time * u32::from(long);
        self.has_long = long;
    }

    /// Updates the children's usage, if `pid` runs the script `name`.
    pub fn count(&mut self, pid: impl Into<Pid>, name: &[u8], age: Duration) {
        let pid = pid.into();
        let runs_script = || {
            let program = std::fs::read_link(format!("/proc/{pid}/exe"));
            !is_shell(name) && program.is_ok_and(|program| is_shell(program.as_os_str().as_bytes()))
        };
        if !self.all.is_zero()
            && *self.is_script.get_or_insert_with(runs_script)
            && let Ok(stat) = procfs::stat(pid.0)
        {
            let [user, system] =
                [stat.child_utime_ns, stat.child_stime_ns].map(|ns| ns as f64 / 1e9);
            self.set_usage(user, system, age);
        }
    }

    /// Their system time is mostly fork and exec, which slow down remotely as syscalls do.
    fn set_usage(&mut self, user: f64, system: f64, age: Duration) {
        (self.used.seconds, self.used.calls) = (user + system, system / A_CALL);
        self.busy = self.used.seconds / age.as_secs_f64();
    }

    /// Whether they are placed, singly or together.
    pub fn are_placed(&self) -> bool {
        self.has_long || self.used.seconds >= WHOLE
    }

    /// Whether placing them singly gains more.
    pub fn prefer_separate(&self) -> bool {
        self.long * LONG_SHARE > self.all || self.busy > MAX_SEQUENTIAL_CPUS
    }

    /// What they have used, if the program is a script.
    pub fn used(&self) -> Option<Used> {
        (self.is_script == Some(true)).then_some(self.used)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_commands_that_run_in_turn_stay_together() {
        let second = Duration::from_secs(1);
        let prefer_separate = |long: usize, seconds: f64| {
            let mut commands = Commands::default();
            (0..8).for_each(|index| commands.record_interval(index < long, second / 8));
            commands.set_usage(seconds, 0.0, second);
            commands.prefer_separate()
        };
        assert!(!prefer_separate(0, 0.9) && !prefer_separate(2, 0.9));
        assert!(prefer_separate(3, 0.9) && prefer_separate(0, 3.0));
        assert!(is_shell(b"/usr/bin/bash") && !is_shell(b"/bin/sh/ssh"));
    }
}
