//! Decides which state of a job a checkpoint can hold.
//!
//! Each submodule enumerates what the kernel shows and compares it with a list of what a restart
//! restores. Anything else is reported as omitted, even if mos has no name for it. [`check`] refuses
//! the state with which a save or a restart would fail.

mod files;
mod memory;
mod orphans;
mod shm;
mod tasks;

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use self::files::OpenFile;
use self::tasks::Task;
use super::tree::{Tree, restorable};
use super::{identity, notice};
use crate::image::format::calls::Calls;
use crate::sys::{ipc_users, process, procfs, pty, socket, tracked};

/// Fails if `pids` cannot be saved. Call this before opening any of their files.
pub(crate) fn check(pids: &[i32], inherited: &[String]) -> io::Result<()> {
    for &pid in pids {
        memory::check(pid)?;
        OpenFile::all(pid, inherited).try_for_each(|file| file.check())?;
        let cwd = fs::read_link(format!("/proc/{}/cwd", procfs::living(pid))).unwrap_or_default();
        let name = cwd.to_string_lossy();
        let is_removed = cwd.starts_with("/sys") && identity::is_unlinked(&name);
        if is_removed || identity::proc_owner(&name).is_some() {
            return Err(refusal(format!(
                "process {pid} has the working directory {name:?}"
            )));
        }
    }
    Ok(())
}

fn refusal(what: String) -> io::Error {
    io::Error::other(format!("{what}, which cannot be checkpointed"))
}

/// The `name: value` lines of a file in `/proc`.
fn fields(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let pairs = text.lines().filter_map(|line| line.split_once(':'));
    pairs.map(|(name, value)| (name, value.trim()))
}

/// Descriptions of what a checkpoint omits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Omissions(BTreeSet<String>);

impl Omissions {
    /// Examines long-lived state. The processes may be running, and those that exit are skipped.
    pub fn of(pids: &[i32]) -> Omissions {
        Omissions::of_job(pids, false)
    }

    /// Like [`Self::of`]. `private` says that the job runs under `mosrun -X`.
    pub(crate) fn of_job(pids: &[i32], private: bool) -> Omissions {
        let mut found = Omissions::default();
        for (kind, ids) in [
            ("message queue", ipc_users::queues(pids)),
            ("semaphore set", ipc_users::semaphores(pids)),
        ] {
            for id in ids {
                found.0.insert(format!("System V {kind} {id}"));
            }
        }
        let mover = Task::of(process::pid(), private);
        for &pid in pids {
            let threads = procfs::threads(pid).unwrap_or_default().into_iter();
            let mut threads =
                Vec::from_iter(threads.filter_map(|tid| Some((tid, Task::of(tid, private).ok()?))));
            threads.sort_by_key(|(tid, _)| *tid != pid);
            let mut omitted = memory::omitted(pid).unwrap_or_default();
            if let Ok(mover) = &mover {
                omitted.extend(
                    threads
                        .iter()
                        .flat_map(|(_, it)| it.omitted(&threads[0].1, mover)),
                );
            }
            omitted.iter().for_each(|what| found.add(pid, what));
        }
        found
    }

    /// Adds the attributes of a stopped process, which executes `calls`.
    pub(crate) fn add_stopped(&mut self, pid: i32, calls: &mut impl Calls) -> io::Result<()> {
        for what in tasks::omitted_when_stopped(pid, calls)? {
            self.add(pid, what);
        }
        Ok(())
    }

    /// Adds the state of the open files of stopped processes.
    pub(crate) fn add_descriptors(&mut self, pids: &[i32], inherited: &[String]) {
        let files = pids.iter().flat_map(|pid| OpenFile::all(*pid, inherited));
        let files = Vec::from_iter(files);
        self.add_files(&files, pids);
        self.add_private_mappings(&files, pids);
    }

    /// Adds the sessions, process groups and exit statuses that a restart will not recreate.
    pub(crate) fn add_members(&mut self, tree: &Tree) {
        const CORE_DUMPED: i32 = 0x80;
        let groups = restorable::Groups::of(tree);
        for member in &tree.members {
            for (is_lost, what) in [
                (!groups.keeps_session(member), "the session"),
                (!groups.keeps_group(member), "the process group"),
                (
                    member.ended.unwrap_or(0) & CORE_DUMPED != 0,
                    "the core dump flag",
                ),
            ] {
                if is_lost {
                    self.add(member.pid, what);
                }
            }
        }
    }

    /// Adds the state of a stopped process tree, whose top process is the first of `pids`.
    pub fn add_tree(&mut self, pids: &[i32], inherited: &[String]) {
        let living: BTreeSet<i32> = pids
            .iter()
            .copied()
            .filter(|pid| tracked::alive(*pid))
            .collect();
        self.add_descriptors(pids, inherited);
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

fn is_readable(fd: &OwnedFd) -> bool {
    socket::wait_readable(fd, Duration::ZERO).unwrap_or(false)
}
