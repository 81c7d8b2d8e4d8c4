//! The limits on a user's processes, which also count threads: `RLIMIT_NPROC` and `pids.max`.
//!
//! At such a limit, `fork` fails with `EAGAIN`. That does not name the limit, and the caller of a
//! daemon sees only a closed connection. So a failure is attributed to a limit that is nearly reached.

use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt;

use rustix::process::{Resource, getrlimit};

use super::cgroup::Cgroups;
use super::{process, procfs};

/// The most processes that one step of mos creates, and that have exited when its failure is reported.
const MARGIN: u64 = 8;
const ULIMIT: &str = "ulimit -u";
const CGROUP: &str = "pids.max of the cgroup";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessLimit {
    /// The name by which a user knows it.
    setting: &'static str,
    pub max: u64,
    /// May be too low, since `/proc` does not show all processes to an ordinary user.
    used: u64,
}

impl ProcessLimit {
    /// The tightest limit that lets this process create fewer than `count` more.
    pub(crate) fn below(count: u64) -> Option<ProcessLimit> {
        let limits = [of_user(count), of_cgroup()].into_iter().flatten();
        (limits.filter(|it| it.room() < count)).min_by_key(ProcessLimit::room)
    }

    /// The limit that has probably caused a failure just now.
    pub(crate) fn reached() -> Option<ProcessLimit> {
        ProcessLimit::below(MARGIN)
    }

    /// The lowest limit, whatever is in use.
    pub(crate) fn lowest() -> Option<ProcessLimit> {
        let limits = [rlimit(), of_cgroup()].into_iter().flatten();
        limits.min_by_key(|it| it.max)
    }

    pub(crate) fn room(&self) -> u64 {
        self.max.saturating_sub(self.used)
    }

    /// A clause that names the limit and its room.
    pub(crate) fn shortage(&self) -> String {
        match self.room() {
            0 => format!("{self} is reached"),
            room => format!("{self} leaves room for only {room} more"),
        }
    }

    #[cfg(test)]
    pub(crate) fn example(max: u64) -> ProcessLimit {
        ProcessLimit {
            setting: ULIMIT,
            max,
            used: 0,
        }
    }
}

impl fmt::Display for ProcessLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the limit of {} processes ({})", self.max, self.setting)
    }
}

/// The message for a failure to start something, with the limit that may have caused it.
pub(crate) fn explain(failure: impl fmt::Display) -> String {
    let failure = failure.to_string();
    if is_named_in(&failure) {
        return failure;
    }
    match ProcessLimit::reached() {
        Some(limit) => format!("{failure}; {}", limit.shortage()),
        None => failure,
    }
}

/// Whether a message, which may be from another node, names such a limit.
pub(crate) fn is_named_in(message: &str) -> bool {
    message.contains(ULIMIT) || message.contains(CGROUP)
}

/// A clause for a `fork` that has failed with `EAGAIN`. The limit may be invisible, as in a container.
pub(crate) fn exhausted() -> String {
    match ProcessLimit::reached() {
        Some(limit) => format!("{limit} is reached"),
        None => format!("a limit on processes ({ULIMIT}, or {CGROUP}) is reached"),
    }
}

fn of_cgroup() -> Option<ProcessLimit> {
    Cgroups::own().pids_limit().map(|it| ProcessLimit {
        setting: CGROUP,
        max: it.max,
        used: it.current,
    })
}

/// Without the number in use.
fn rlimit() -> Option<ProcessLimit> {
    // The kernel does not apply this limit to root.
    let max = getrlimit(Resource::Nproc).current;
    max.filter(|_| process::uid() != 0).map(|max| ProcessLimit {
        setting: ULIMIT,
        max,
        used: 0,
    })
}

/// Reads all of `/proc` only if the machine has so many threads that `count` more may not fit.
fn of_user(count: u64) -> Option<ProcessLimit> {
    let may_be_near = |it: &ProcessLimit| machine_threads().is_none_or(|all| all + count > it.max);
    rlimit().filter(may_be_near).map(|limit| ProcessLimit {
        used: user_threads(),
        ..limit
    })
}

fn machine_threads() -> Option<u64> {
    let text = fs::read_to_string("/proc/loadavg").ok()?;
    text.split_once('/')?.1.split(' ').next()?.parse().ok()
}

fn user_threads() -> u64 {
    let threads = |pid| {
        let task = fs::metadata(format!("/proc/{pid}/task")).ok()?;
        // The limit counts this user namespace and those below it. The link of any other is unreadable.
        let is_counted = task.uid() == process::uid() && procfs::namespace(pid, "user").is_ok();
        // The directory has a link for each thread, besides the usual two.
        is_counted.then(|| task.nlink().saturating_sub(2))
    };
    let pids = procfs::processes().unwrap_or_default();
    pids.into_iter().filter_map(threads).sum()
}
