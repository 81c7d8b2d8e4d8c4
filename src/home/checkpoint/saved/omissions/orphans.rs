//! Finds processes that may belong to the job although its warden does not know them.
//!
//! A warden misses a process that is orphaned before it makes an intercepted syscall, and the kernel
//! does not show whose seccomp filter a process has. Such a process cannot be saved, because it
//! could belong to another job.

use super::Omissions;
use crate::config::Paths;
use crate::sys::ancestry::lineage;
use crate::sys::{process, procfs, tracked};
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, ToMosd};

impl Omissions {
    /// `saved` begins with the top process. Each process of the job has `filters` seccomp filters.
    pub(crate) fn add_unknown_orphans(&mut self, saved: &[i32], filters: u32) {
        let Ok(top) = procfs::stat(saved[0]) else {
            return;
        };
        let in_session = |pid| {
            procfs::stat(pid)
                .ok()
                .filter(|it| it.session == top.session)
        };
        // The other children of the caller's shell are not orphans.
        let is_shell = |pid: i32| pid == top.ppid && pid != 1 && in_session(pid).is_some();
        let reapers = lineage(top.ppid).filter(|pid| !is_shell(*pid));
        let mut orphans = Vec::from_iter(reapers.flat_map(procfs::children).flatten());
        orphans.retain(|&pid| {
            let shares = |fd| process::same_open_file((pid, fd), (saved[0], fd)) == Some(true);
            !saved.contains(&pid)
                && in_session(pid).is_some_and(|it| it.start_time >= top.start_time)
                && procfs::status(pid).is_ok_and(|it| it.filters >= filters)
                && (procfs::stat(pid).is_ok_and(|it| it.pgrp == top.pgrp) || (0..3).any(shares))
        });
        if orphans.is_empty() {
            return;
        }
        let request = ToMosd::List {
            local: true,
            guests: false,
        };
        let reply = Client::connect(&Paths::from_env()).and_then(|mut mosd| mosd.ask(&request));
        if let Ok(FromMosd::Procs { procs, .. }) = reply {
            orphans.retain(|pid| procs.iter().all(|it| it.pid != *pid));
        }
        for pid in orphans.into_iter().filter(|pid| tracked::alive(*pid)) {
            self.0.insert(format!(
                "orphaned process {pid}, which may belong to the job"
            ));
        }
    }
}
