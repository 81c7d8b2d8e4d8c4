//! Knows which workers their pools may replace after a loss (`docs/internals/tasks.md`).

use std::collections::HashMap;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::{fs, io};

use crate::home::mover::roles::{self, TaskRole as Role};
use crate::home::warden::tree::children_of;
use crate::sys::ids::{Fd, Pid};
use crate::sys::{process, procfs};
use crate::wire::tasks::{AWAITS_NEXT_TASK, Event, IS_EXEMPT, Report};

#[derive(Default)]
struct Worker {
    start_time: u64,
    role: Role,
    /// The last report, unless that was of an effect.
    report: Option<Report>,
    /// How many of its files in append mode the hook flushes after each task.
    flushed_files: usize,
    is_replaced: bool,
}

impl Worker {
    fn is_replaceable(&self, pid: Pid, nmigs: u32) -> bool {
        let is_watched = |it: Report| it.event == Event::Watching && it.nmigs == nmigs as u16;
        match (self.report.filter(|it| is_watched(*it)), self.role) {
            (Some(_), Role::Exempt | Role::Watched) => true,
            // No host knows whether its files and children are those of its current task.
            (None, Role::Exempt) => !self.may_hold_output(pid, None).unwrap_or(true),
            (report, _) => report.is_some_and(|it| it.channel != Report::EXEMPT),
        }
    }

    /// Whether it has a child, or a file or connection of its own, for which finished tasks may have
    /// left data in a buffer. One that is exempt has no `report`, and may keep connections, and the files
    /// that the hook flushes.
    fn may_hold_output(&self, pid: Pid, report: Option<Report>) -> io::Result<bool> {
        let parent = procfs::stat(pid.0)?.ppid;
        let path_of = |fd: i32| format!("/proc/{pid}/fd/{fd}");
        let standard = [1, 2].map(|fd| fs::read_link(path_of(fd)).ok());
        let mut appended_files = 0;
        // The hook flushes the standard streams. loky closes fd 0, so any file may have that.
        let fds = procfs::descriptors(pid.0)?.into_iter();
        for fd in fds.filter(|fd| !matches!(fd, 1 | 2)) {
            let path = path_of(fd);
            let (link, file) = (fs::symlink_metadata(&path)?, fs::metadata(&path)?);
            let is_output = match (file.file_type(), report) {
                _ if link.mode() & libc::S_IWUSR == 0 => false,
                (kind, None) if kind.is_file() => file.nlink() > 0,
                (_, None) => false,
                (kind, Some(it)) if kind.is_socket() => {
                    fd != it.channel.0 && fd < it.first_hidden.0
                }
                (kind, _) if kind.is_file() => file.nlink() > 0,
                // Of the files without a name, only another fd for a standard stream has a reader outside.
                _ => match fs::read_link(&path)? {
                    name if name.is_absolute() => name != Path::new("/dev/null"),
                    name => standard.contains(&Some(name)),
                },
            };
            if is_output && process::same_open_file((pid.0, fd), (parent, fd)) != Some(true) {
                if report.is_some() || !is_appending(pid, fd)? {
                    return Ok(true);
                }
                appended_files += 1;
            }
        }
        Ok(appended_files > self.flushed_files || children_of(pid).next().is_some())
    }
}

#[derive(Default)]
pub(crate) struct Workers {
    workers: HashMap<Pid, Worker>,
    /// The number of entries at which those of exited workers are removed.
    prune_at: usize,
}

fn start_time(pid: Pid) -> Option<u64> {
    procfs::stat(pid.0).ok().map(|it| it.start_time)
}

impl Workers {
    fn get(&self, pid: Pid) -> Option<&Worker> {
        self.workers
            .get(&pid)
            .filter(|it| Some(it.start_time) == start_time(pid))
    }

    fn entry(&mut self, pid: Pid) -> &mut Worker {
        if self.workers.len() >= self.prune_at {
            self.workers
                .retain(|pid, it| it.is_replaced || start_time(*pid).is_some());
            self.prune_at = 2 * self.workers.len() + 64;
        }
        let worker = self.workers.entry(pid).or_default();
        if let Some(start_time) = start_time(pid).filter(|it| *it != worker.start_time) {
            *worker = Worker {
                start_time,
                ..Worker::default()
            };
        }
        worker
    }

    pub(super) fn set_role(&mut self, pid: Pid, role: Role) {
        self.entry(pid).role = role;
    }

    pub(super) fn set_flushed_files(&mut self, pid: Pid, count: usize) {
        self.entry(pid).flushed_files = count;
    }

    /// Adds what a checkpoint keeps.
    pub(crate) fn describe(&self, role: &mut roles::Role) {
        if let Some(worker) = self.get(Pid(role.pid)) {
            (role.tasks, role.flushed_files) = (worker.role, worker.flushed_files as u32);
        }
    }

    pub(crate) fn restore(&mut self, role: &roles::Role) {
        if role.tasks != Role::Plain || role.flushed_files > 0 {
            let worker = self.entry(Pid(role.pid));
            (worker.role, worker.flushed_files) = (role.tasks, role.flushed_files as usize);
        }
    }

    /// What a new host needs to know of its role.
    pub(crate) fn role_flag(&self, pid: Pid) -> i64 {
        match self.get(pid).map(|it| it.role) {
            Some(Role::Watched) => AWAITS_NEXT_TASK,
            Some(Role::Exempt) => IS_EXEMPT,
            _ => 0,
        }
    }

    /// Returns the worker's channel if it is being watched from now on.
    pub(crate) fn on_report(&mut self, pid: Pid, report: Report) -> Option<Fd> {
        let worker = self.entry(pid);
        worker.report = match report.event {
            Event::Effect => None,
            Event::Watching if report.channel == Report::NEW_WORKER => Some(report),
            Event::Watching => {
                let strict = Some(report).filter(|it| it.channel != Report::EXEMPT);
                (!worker.may_hold_output(pid, strict).unwrap_or(true)).then_some(report)
            }
            Event::Leaving => worker.report.and(Some(report)),
            // A signal can make the deputy repeat its request.
            Event::Arrived => (worker.report)
                .filter(|it| report.nmigs.wrapping_sub(it.nmigs) <= 1)
                .map(|it| Report {
                    event: Event::Watching,
                    channel: it.channel,
                    ..report
                }),
        };
        worker
            .report
            .filter(|it| it.event == Event::Watching)
            .map(|it| it.channel)
    }

    pub(crate) fn contains(&self, pid: Pid) -> bool {
        self.get(pid).is_some()
    }

    /// Whether its task would be repeated even if it has written files.
    pub(crate) fn is_exempt(&self, pid: Pid) -> bool {
        self.get(pid).is_some_and(|it| it.role == Role::Exempt)
    }

    pub(crate) fn is_replaceable(&self, pid: Pid, nmigs: u32) -> bool {
        self.get(pid)
            .is_some_and(|it| it.is_replaceable(pid, nmigs))
    }

    /// Returns whether its pool will replace it.
    pub(crate) fn on_loss(&mut self, pid: Pid, nmigs: u32) -> bool {
        let is_replaced = self.is_replaceable(pid, nmigs);
        self.workers
            .entry(pid)
            .and_modify(|it| it.is_replaced = is_replaced);
        is_replaced
    }

    pub(super) fn is_replaced(&self, pid: Pid) -> bool {
        self.workers.get(&pid).is_some_and(|it| it.is_replaced)
    }
}

fn is_appending(pid: Pid, fd: i32) -> io::Result<bool> {
    let (flags, _) = procfs::how_open(&procfs::facts(pid.0, fd)?)?;
    Ok(flags & libc::O_APPEND as u32 != 0)
}
