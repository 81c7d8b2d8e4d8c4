//! The process table: which processes belong to the job, where each runs, and its pending requests.
//!
//! An entry is identified by pid and start time, and may outlive its process until the next scan.
//! Forks are not reported: a child is added when it is first seen, and inherits its parent's
//! settings but no requests. Exec keeps the entry. Each migration increments `nmigs`, which orders
//! the reports of movers and hosts.

mod process;
mod request;
mod sessions;
mod stderr;

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

pub use self::process::Process;
pub use self::request::{Forwarded, OwnRequest, OwnStep, Request};
pub use self::sessions::{Inherited, Sessions, ancestors};
pub(crate) use self::stderr::Stderr;
use crate::home::interface::Settings;
use crate::home::mark;
use crate::image::capture::check;
use crate::sys::ids::Pid;
use crate::sys::seccomp::Notification;
use crate::sys::{ancestry, procfs, sharers, tracked};
use crate::wire::cpu::Cpu;

/// Facts that do not change while the warden runs.
#[derive(Clone, Copy)]
pub struct JobInfo {
    pub id: u64,
    /// The process that mosrun became.
    pub root: Pid,
    /// The number of seccomp filters that every process of the job has at least.
    pub filters: u32,
    pub home: Ipv4Addr,
    /// The CPU features of the home node.
    pub cpu: Cpu,
    /// What the first program requires of a CPU, unless that is all of `cpu`.
    pub portable: Option<Cpu>,
}

pub struct Tree {
    job: JobInfo,
    processes: HashMap<Pid, Process>,
    sessions: Sessions,
    stderr: Stderr,
    /// The children of the job's ancestors that lack its mark. `None` if the mark proves nothing.
    unmarked: Option<HashSet<Pid>>,
}

impl Tree {
    pub(crate) fn new(job: JobInfo, sessions: Sessions, stderr: Stderr) -> Tree {
        Tree {
            job,
            processes: HashMap::new(),
            sessions,
            stderr,
            unmarked: Some(HashSet::new()),
        }
    }

    pub fn job(&self) -> &JobInfo {
        &self.job
    }

    pub(crate) fn stderr(&self) -> &Stderr {
        &self.stderr
    }

    pub fn get(&self, pid: Pid) -> Option<&Process> {
        self.processes.get(&pid)
    }

    pub fn get_mut(&mut self, pid: Pid) -> Option<&mut Process> {
        self.processes.get_mut(&pid)
    }

    pub fn contains(&self, pid: Pid) -> bool {
        self.processes.contains_key(&pid)
    }

    /// Whether `pid` is in the table and passes `test`.
    pub fn is(&self, pid: Pid, test: impl FnOnce(&Process) -> bool) -> bool {
        self.get(pid).is_some_and(test)
    }

    /// Applies `change` if `pid` is in the table.
    pub fn update<T>(&mut self, pid: Pid, change: impl FnOnce(&mut Process) -> T) -> Option<T> {
        self.get_mut(pid).map(change)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Process> {
        self.processes.values()
    }

    /// Whether a listing of the job reads the fds of `pid`.
    pub(crate) fn fds_to_check(&self, pid: Pid) -> check::Fds {
        const MANY_PROCESSES: usize = 64;
        match self.processes.len() > MANY_PROCESSES {
            true => check::Fds::unless_many(pid.0),
            false => check::Fds::Read,
        }
    }

    pub fn pids(&self) -> Vec<Pid> {
        self.processes.keys().copied().collect()
    }

    /// The processes that may have exited or gained children since the previous call: those that
    /// have run, and in that case all parents, because orphans pass to an ancestor.
    pub(crate) fn take_active(&mut self) -> Vec<Pid> {
        let (mut active, mut parents) = (Vec::new(), Vec::new());
        for (&pid, process) in &mut self.processes {
            let clock = tracked::cpu_ns(pid);
            let has_run = std::mem::replace(&mut process.clock, clock) != clock;
            if has_run || clock.is_none() {
                active.push(pid);
            } else if process.is_parent {
                parents.push(pid);
            }
        }
        if !active.is_empty() {
            active.extend(parents);
        }
        active
    }

    /// Makes the next [`Tree::take_active`] include `pid`.
    pub(crate) fn mark_active(&mut self, pid: Pid) {
        self.update(pid, |it| it.clock = None);
    }

    /// The children of `pid` that are not in the table.
    pub(crate) fn new_children(&mut self, pid: Pid) -> Vec<Pid> {
        let mut children = Vec::from_iter(children_of(pid));
        self.update(pid, |it| it.is_parent = !children.is_empty());
        children.retain(|child| !self.contains(*child));
        children
    }

    pub fn remove(&mut self, pid: Pid) -> Option<Process> {
        self.processes.remove(&pid)
    }

    /// Adds or replaces an entry. Returns false if the process does not exist.
    pub fn add(&mut self, pid: Pid, settings: Settings) -> bool {
        let Ok(stat) = procfs::stat(pid.0) else {
            return false;
        };
        self.processes
            .insert(pid, Process::new(pid, stat.start_time, settings));
        true
    }

    /// Like [`Tree::add`], with inherited state.
    pub fn add_child(&mut self, pid: Pid, inherited: &Inherited) -> bool {
        let added = self.add(pid, inherited.settings.without_checkpoints());
        self.update(pid, |process| process.inherit(inherited));
        added
    }

    /// What the children of `pid` inherit. For an unknown process, the job's initial settings.
    pub fn inherited_from(&self, pid: Pid) -> Inherited {
        self.get(pid)
            .map_or_else(|| self.sessions.initial(), Process::inheritable)
    }

    /// The (child, parent) pairs to add so that `pid` is known, ancestors first.
    pub fn missing_lineage(&self, pid: Pid) -> Vec<(Pid, Pid)> {
        // A zombie keeps its entry: notifications of its threads may still be handled.
        if self.is(pid, Process::exists) {
            return Vec::new();
        }
        let parent_of = |pid| parent(pid).unwrap_or(Pid(0));
        let mut chain = vec![pid, parent_of(pid)];
        while let Some(&oldest) = chain.last()
            && !self.contains(oldest)
        {
            if oldest <= Pid(1) {
                // An orphan, or the descendant of one.
                chain.truncate(2);
                break;
            }
            chain.push(parent_of(oldest));
        }
        chain
            .windows(2)
            .rev()
            .map(|pair| (pair[0], pair[1]))
            .collect()
    }

    /// Whether the loss of `pid` is still to be reported. Each of its threads announces it.
    pub(crate) fn mark_lost(&mut self, pid: Pid) -> bool {
        // The entry of a dead process may have been removed and added again.
        self.is_alive(pid) && self.update(pid, Process::mark_lost) == Some(true)
    }

    /// Whether the entry for `pid` still describes a running process.
    pub fn is_alive(&self, pid: Pid) -> bool {
        self.is(pid, Process::is_alive)
    }

    /// Whether a pid named by another node can belong to the job.
    pub fn may_contain(&self, pid: Pid) -> bool {
        self.is_alive(pid) || tracked::may_be_in_job(pid.0, self.job.filters)
    }

    /// Maps a mosrun that waits for a restarted program to that program.
    pub fn resolve(&self, pid: Pid) -> Pid {
        self.get(pid).and_then(Process::proxy_for).unwrap_or(pid)
    }

    /// Whether a program that `pid` executes starts on the node where `pid` runs.
    pub fn keeps_node(&self, pid: Pid) -> bool {
        let known = lineage(pid).find_map(|pid| self.get(pid));
        known.is_some_and(|process| process.settings.keeps_node && !process.native)
    }

    /// Records the session that `pid` is about to create.
    pub fn on_setsid(&mut self, pid: Pid) -> io::Result<()> {
        // setsid(2) fails for a process group leader.
        if procfs::stat(pid.0).is_ok_and(|stat| stat.pgrp != pid.0) {
            let inherited = self.inherited_from(pid);
            self.sessions.by_sid.insert(pid, inherited);
            self.sessions.write()?;
        }
        Ok(())
    }

    /// Call once the job may have a checkpoint: a restart gives its mark to another job's processes.
    pub(crate) fn distrust_mark(&mut self) {
        self.unmarked = None;
    }

    /// Adds and returns the job's orphans.
    pub fn adopt_orphans(&mut self) -> Vec<Pid> {
        [self.adopt_by_session(), self.adopt_by_mark()].concat()
    }

    fn adopt_by_mark(&mut self) -> Vec<Pid> {
        // This saves the scan for each of the many plain programs that one shell may have started.
        let has_no_orphans = self.processes.len() == 1
            && procfs::stat(self.job.root.0).is_ok_and(|it| !it.exiting && it.child_faults == 0);
        let Some(known) = self.unmarked.take_if(|_| !has_no_orphans) else {
            return Vec::new();
        };
        let children = self.sessions.possible_orphans().into_iter();
        let is_marked = |pid| !sharers::is_of_other_user(pid) && mark::is_on(pid, self.job.id);
        let (marked, unmarked): (HashSet<_>, _) = children
            .filter(|it| !self.contains(*it))
            .partition(|it| !known.contains(it) && is_marked(*it));
        self.unmarked = Some(unmarked);
        let inherited = self.sessions.initial();
        let adopt = |pid: &Pid| {
            tracked::alive(pid.0) && self.may_contain(*pid) && self.add_child(*pid, &inherited)
        };
        marked.into_iter().filter(adopt).collect()
    }

    /// Also forgets empty sessions.
    fn adopt_by_session(&mut self) -> Vec<Pid> {
        let mut added = Vec::new();
        if self.sessions.by_sid.is_empty() {
            return added;
        }
        let session = |pid: &Pid| procfs::stat(pid.0).ok().map(|stat| Pid(stat.session));
        // A leader cannot leave its session, so the others need to be read only after its exit.
        let mut in_use: HashSet<Pid> = self.sessions.by_sid.keys().copied().collect();
        if !in_use.iter().all(|leader| self.contains(*leader)) {
            in_use = self.processes.keys().filter_map(session).collect();
        }
        for reaper in std::mem::take(&mut self.sessions.ancestors) {
            let Ok(children) = procfs::children(reaper.0) else {
                continue;
            };
            self.sessions.ancestors.push(reaper);
            for child in children.into_iter().map(Pid) {
                // A reaper can have thousands of other children.
                if ancestry::session(child).is_none_or(|it| self.sessions.by_sid.contains_key(&it))
                    && let Ok(stat) = procfs::stat(child.0)
                    && let Some(inherited) = self.sessions.by_sid.get(&Pid(stat.session)).cloned()
                    && !self.is_alive(child)
                    && !stat.is_over()
                    && self.may_contain(child)
                {
                    added.extend(self.add_child(child, &inherited).then_some(child));
                    in_use.insert(Pid(stat.session));
                }
            }
        }
        let sessions = &mut self.sessions;
        let before = sessions.by_sid.len();
        sessions.by_sid.retain(|sid, _| in_use.contains(sid));
        if sessions.by_sid.len() != before
            && let Err(error) = sessions.write()
        {
            log::warn!("session record: {error}");
        }
        added
    }
}

fn parent(pid: Pid) -> Option<Pid> {
    procfs::stat(pid.0).ok().map(|stat| Pid(stat.ppid))
}

/// A process, followed by its ancestors.
pub fn lineage(pid: Pid) -> impl Iterator<Item = Pid> {
    std::iter::successors(Some(pid), |pid| parent(*pid))
}

pub fn children_of(pid: Pid) -> impl Iterator<Item = Pid> {
    procfs::children(pid.0).into_iter().flatten().map(Pid)
}

/// The process whose thread made a syscall, unless the thread has exited.
pub fn caller(call: &Notification) -> Option<Pid> {
    tracked::tgid(call.pid).ok().map(Pid)
}

/// Whether a process is stopped by a signal.
pub fn is_stopped(pid: Pid) -> bool {
    procfs::stat(procfs::living(pid.0)).is_ok_and(|stat| stat.state == b'T')
}

/// When to repeat a scan of all processes that began at `begun` and has just ended. With thousands
/// of processes a scan can exceed its `period`, and must leave most of the time to their syscalls.
pub fn next_scan(begun: Instant, period: Duration) -> Instant {
    let took = begun.elapsed();
    begun + period.max(took + (7 * took).min(MAX_PAUSE))
}

const MAX_PAUSE: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    impl Tree {
        pub(crate) fn with_processes(root: Pid, others: impl IntoIterator<Item = Pid>) -> Tree {
            let job = JobInfo {
                id: 1,
                root,
                filters: 0,
                home: Ipv4Addr::LOCALHOST,
                cpu: Cpu::default(),
                portable: None,
            };
            let record = crate::sys::unix::memfd(c"sessions").unwrap();
            let sessions = Sessions::new(record, Vec::new(), &Settings::default()).unwrap();
            let mut tree = Tree::new(job, sessions, Stderr::default());
            for pid in [root].into_iter().chain(others) {
                tree.add(pid, Settings::default());
            }
            tree
        }
    }

    #[test]
    fn a_late_notification_neither_replaces_an_entry_nor_repeats_a_loss() {
        let mut sleep = std::process::Command::new("sleep");
        let mut child = sleep.arg("1000").spawn().unwrap();
        let (pid, settings) = (Pid(child.id() as i32), Settings::default());
        let mut tree = Tree::with_processes(pid, []);
        let reports = [tree.mark_lost(pid), tree.mark_lost(pid)];
        child.kill().unwrap();
        while tree.is_alive(pid) {
            std::thread::yield_now();
        }
        assert_eq!(reports, [true, false]);
        assert!(tree.missing_lineage(pid).is_empty());
        assert!(tree.add(pid, settings) && !tree.mark_lost(pid));
        child.wait().unwrap();
    }

    #[test]
    fn a_slow_scan_is_not_due_again_when_it_is_over() {
        let (now, period) = (Instant::now(), Duration::from_millis(200));
        assert!(next_scan(now, period) >= now + period);
        assert!(next_scan(now - period, period) >= now + 7 * period);
        assert!(next_scan(now - 100 * period, period) <= Instant::now() + MAX_PAUSE);
    }
}
