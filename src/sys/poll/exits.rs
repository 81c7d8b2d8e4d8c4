//! Detects the exit of any number of processes.

use std::collections::{HashMap, HashSet};
use std::os::fd::{OwnedFd, RawFd};

use super::{Member, ReadSet};
use crate::sys::ids::Pid;
use crate::sys::{limits, process, tracked};

/// Uses pidfds up to a quarter of the fd limit, and `/proc` for further processes.
#[derive(Default)]
pub(crate) struct Exits {
    set: ReadSet,
    pidfds: HashMap<Pid, Member<OwnedFd>>,
    polled: HashSet<Pid>,
}

impl Exits {
    pub(crate) fn watch(&mut self, pid: Pid) {
        self.unwatch(pid);
        if self.pidfds.len() < limits::max_fds() / 4
            && let Ok(pidfd) = process::pidfd_open(pid.0)
            && let Ok(member) = self.set.add(pid.arg(), pidfd)
        {
            self.pidfds.insert(pid, member);
        } else {
            self.polled.insert(pid);
        }
    }

    pub(crate) fn unwatch(&mut self, pid: Pid) {
        self.pidfds.remove(&pid);
        self.polled.remove(&pid);
    }

    /// Whether a pidfd shows that the process has not exited, so that no other can have its pid. For
    /// simplicity, false while the exit of any watched process is pending.
    pub(crate) fn shows_alive(&self, pid: Pid) -> bool {
        self.pidfds.contains_key(&pid) && self.set.ready().is_empty()
    }

    /// Readable after the exit of a process that has a pidfd.
    pub(crate) fn fd(&self) -> Option<RawFd> {
        self.set.fd()
    }

    /// The watched processes that have exited, including zombies.
    pub(crate) fn exited(&self) -> Vec<Pid> {
        let polled = self.polled.iter().filter(|pid| !tracked::alive(pid.0));
        let ready = self.set.ready().into_iter().map(Pid::from_arg);
        ready.chain(polled.copied()).collect()
    }
}
