//! Detects state that a restart will not restore, so that the checkpoint can warn of it.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::notice;
use super::tree::under_way;
use crate::sys::credentials::Credentials;
use crate::sys::tuning::Tuning;
use crate::sys::{connections, ipc_users, namespace, process, procfs, pty, smaps, socket, tracked};

/// Descriptions of what a checkpoint omits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Omissions(BTreeSet<String>);

impl Omissions {
    /// Examines long-lived state. The processes may be running, and those that exit are skipped.
    pub fn of(pids: &[i32]) -> Omissions {
        let mut found = Omissions::default();
        for (kind, ids) in [
            ("message queue", ipc_users::queues(pids)),
            ("semaphore set", ipc_users::semaphores(pids)),
        ] {
            for id in ids {
                found.0.insert(format!("System V {kind} {id}"));
            }
        }
        // A mover has the credentials with which the job was started.
        let original = Credentials::of(process::pid());
        let tuning = Tuning::of(process::pid());
        for &pid in pids {
            if let (Ok(original), Ok(now)) = (&tuning, Tuning::of(pid)) {
                now.changes(original).for_each(|what| found.add(pid, what));
            }
            if let (Ok(original), Ok(now)) = (&original, Credentials::of(pid)) {
                if !now.has_groups_of(original) {
                    found.add(pid, "the changed group IDs");
                }
                // An ordinary user's mover may have capabilities that mosd delegated to it.
                if namespace::is_root() && !now.has_capabilities_of(original) {
                    found.add(pid, "the reduced capabilities");
                }
            }
            if has_growing_mapping(pid).unwrap_or(false) {
                found.add(pid, "the MAP_GROWSDOWN flag on a mapping");
            }
        }
        found
    }

    /// Adds the state of a stopped process tree, whose top process is the first of `pids`.
    pub fn add_tree(&mut self, pids: &[i32], inherited: &[String]) {
        let group = |pid: &i32| procfs::stat(*pid).ok().map(|stat| stat.pgrp);
        let top_group = pids.first().and_then(group);
        let living: BTreeSet<i32> = pids
            .iter()
            .copied()
            .filter(|pid| tracked::alive(*pid))
            .collect();
        for &pid in &living {
            if group(&pid).is_some_and(|it| Some(it) != top_group && !living.contains(&it)) {
                self.add(pid, "the leaderless process group");
            }
            for socket in under_way::own_sockets(pid, inherited) {
                if connections::has_error(&socket) {
                    self.add(pid, "a pending error on a socket");
                } else if connections::listens(&socket).unwrap_or(false) && is_readable(&socket) {
                    self.add(pid, "an unaccepted connection to a socket");
                }
            }
        }
        self.add_terminal_input(&living);
    }

    /// Uses the job's own descriptors: closing a newly opened terminal could hang up its master.
    fn add_terminal_input(&mut self, pids: &BTreeSet<i32>) {
        let (mut internal, mut unread) = (BTreeSet::new(), Vec::new());
        for &pid in pids {
            for (fd, path) in procfs::fds(pid).unwrap_or_default() {
                let copy = || tracked::copy_of_descriptor(pid, fd);
                if path.ends_with("/ptmx") {
                    internal.extend(copy().and_then(|master| pty::terminal_of(&master.into())));
                } else if path.starts_with("/dev/pts/") && copy().is_ok_and(|it| is_readable(&it)) {
                    unread.push(path);
                }
            }
        }
        for path in unread.iter().filter(|path| internal.contains(*path)) {
            self.0.insert(format!("unread input on {path}"));
        }
    }

    fn add(&mut self, pid: i32, what: &str) {
        self.0.insert(format!("{what} of process {pid}"));
    }

    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.0
            .iter()
            .map(|what| format!("the checkpoint omits {what}"))
    }

    /// Prints the warnings on the standard error of `pid`. Call this before recording file offsets.
    pub fn report(&self, pid: i32) {
        self.warnings().for_each(|text| notice::warn(pid, &text));
    }
}

fn has_growing_mapping(pid: i32) -> Option<bool> {
    let mut growing = smaps::noted(pid).ok()?;
    growing.retain(|mapping| mapping.has("gd"));
    // mprotect(2) can split the stack into adjacent mappings.
    Some(growing.windows(2).any(|pair| pair[0].end < pair[1].start))
}

fn is_readable(fd: &OwnedFd) -> bool {
    socket::wait_readable(fd, Duration::ZERO).unwrap_or(false)
}
