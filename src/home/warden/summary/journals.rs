//! The disk space of the job's recovery journals, which no directory lists.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::os::unix::fs::MetadataExt;

use serde::Serialize;

use crate::sys::ids::{Fd, Pid};
use crate::sys::{procfs, tracked};

const MAX_DIRECTORIES: usize = 8;

struct Journal {
    fd: i32,
    /// The device and inode number.
    id: (u64, u64),
    bytes: u64,
}

impl Journal {
    /// Returns false if the process has closed it.
    fn measure(&mut self, pid: Pid) -> bool {
        let (tid, id) = (procfs::living(pid.0), self.id);
        let is_journal = |fd: &i32| tracked::file_of(tid, *fd).is_ok_and(|it| it == id);
        // It moves to another high fd when the protection ends.
        let search = || procfs::descriptors(tid).ok()?.into_iter().rfind(is_journal);
        let Some(fd) = Some(self.fd).filter(is_journal).or_else(search) else {
            return false;
        };
        let status = std::fs::metadata(procfs::fd_path(tid, fd));
        (self.fd, self.bytes) = (fd, status.map_or(0, |it| it.blocks() * 512));
        true
    }
}

#[derive(Default)]
pub struct JournalSizes {
    all: HashMap<Pid, Journal>,
    report: JournalReport,
}

impl JournalSizes {
    /// `fd` is the journal of `pid`.
    pub fn on_use(&mut self, pid: Pid, Fd(fd): Fd) {
        let path = procfs::fd_path(procfs::living(pid.0), fd);
        let (Ok(status), Ok(name)) = (std::fs::metadata(&path), std::fs::read_link(&path)) else {
            return;
        };
        let (id, bytes) = ((status.dev(), status.ino()), status.blocks() * 512);
        self.all.insert(pid, Journal { fd, id, bytes });
        if self.report.directories.len() < MAX_DIRECTORIES {
            let directory = name.parent().map(|it| it.display().to_string());
            self.report.directories.extend(directory);
        }
        self.update_peak();
    }

    /// For a process that may end before the next sample.
    pub fn measure(&mut self, pid: Pid) {
        if self.all.get_mut(&pid).is_some_and(|it| !it.measure(pid)) {
            self.forget(pid);
        }
        self.update_peak();
    }

    pub fn sample(&mut self) {
        self.all.retain(|pid, journal| journal.measure(*pid));
        self.update_peak();
    }

    pub fn forget(&mut self, pid: Pid) {
        self.all.remove(&pid);
    }

    fn update_peak(&mut self) {
        let bytes = self.all.values().map(|it| it.bytes).sum();
        self.report.peak_bytes = self.report.peak_bytes.max(bytes);
    }

    /// `None` unless a process has had a journal.
    pub fn report(&self) -> Option<JournalReport> {
        (!self.report.directories.is_empty()).then(|| self.report.clone())
    }
}

#[derive(Clone, Default, Serialize)]
pub struct JournalReport {
    /// The highest sample of the allocated blocks of all journals together.
    peak_bytes: u64,
    directories: BTreeSet<String>,
}

impl fmt::Display for JournalReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = self.peak_bytes as f64 / 1e6;
        let directories = Vec::from_iter(self.directories.iter().map(String::as_str)).join(", ");
        write!(
            f,
            "up to {megabytes:.1} MB of unlinked files in {directories}"
        )
    }
}
