//! The commands of a shell script. Where each is too short to gain by a start elsewhere, the script may go there as a whole.

use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use crate::home::habits::{A_CALL, Used, WHOLE};
use crate::sys::procfs;

const SHELLS: [&[u8]; 6] = [b"sh", b"dash", b"bash", b"ksh", b"mksh", b"zsh"];
/// It does not go as a whole if commands that are placed for themselves ran for more than this part of the time.
const RARELY: u32 = 4;
/// With more processors busy than these, its commands run side by side, and it is no one process to a node.
const IN_TURN: f64 = 1.5;

/// Whether a program of this name runs scripts.
pub fn is_shell(path: &[u8]) -> bool {
    let name = path.rsplit(|byte| *byte == b'/').next();
    name.is_some_and(|name| SHELLS.contains(&name))
}

/// What has been seen of the children of a program.
#[derive(Debug, Default)]
pub struct Commands {
    /// Whether the program is a script, once it has had a child.
    is_script: Option<bool>,
    /// For how long it had children, and for how long one of them was long.
    all: Duration,
    long: Duration,
    /// One was at the last look.
    has_long: bool,
    /// What those have used that have ended, and how many processors that kept busy.
    used: Used,
    busy: f64,
}

impl Commands {
    /// A look that stands for so much `time` has found children; `long`: one that is placed for itself, or has such a one.
    pub fn seen(&mut self, long: bool, time: Duration) {
        self.all += time;
        self.long += time * u32::from(long);
        self.has_long = long;
    }

    /// Counts what they have used so far, if process `pid`, which is so old, runs a script of this name.
    pub fn count(&mut self, pid: i32, name: &[u8], age: Duration) {
        let runs_script = || {
            let program = std::fs::read_link(format!("/proc/{pid}/exe"));
            !is_shell(name) && program.is_ok_and(|program| is_shell(program.as_os_str().as_bytes()))
        };
        if !self.all.is_zero()
            && *self.is_script.get_or_insert_with(runs_script)
            && let Ok(stat) = procfs::stat(pid)
        {
            let [user, system] =
                [stat.child_utime_ns, stat.child_stime_ns].map(|ns| ns as f64 / 1e9);
            self.have_used(user, system, age);
        }
    }

    /// What the kernel does for them is mostly to make them, which takes so much longer elsewhere as calls do.
    fn have_used(&mut self, user: f64, system: f64, age: Duration) {
        (self.used.seconds, self.used.calls) = (user + system, system / A_CALL);
        self.busy = self.used.seconds / age.as_secs_f64();
    }

    /// Whether one of them is placed for itself, or all of them together are.
    pub fn are_placed(&self) -> bool {
        self.has_long || self.used.seconds >= WHOLE
    }

    /// Whether they gain more each for itself.
    pub fn spread(&self) -> bool {
        self.long * RARELY > self.all || self.busy > IN_TURN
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
        let spread = |long: usize, seconds: f64| {
            let mut commands = Commands::default();
            (0..8).for_each(|look| commands.seen(look < long, second / 8));
            commands.have_used(seconds, 0.0, second);
            commands.spread()
        };
        assert!(!spread(0, 0.9) && !spread(2, 0.9));
        assert!(spread(3, 0.9) && spread(0, 3.0));
        assert!(is_shell(b"/usr/bin/bash") && !is_shell(b"/bin/sh/ssh"));
    }
}
