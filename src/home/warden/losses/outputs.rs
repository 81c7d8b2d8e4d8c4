//! Names the files that processes were writing when they were lost or killed.

use std::collections::BTreeSet;
use std::fmt;

use super::Command;
use crate::home::warden::tree::Tree;
use crate::image::format::areas::{DELETED, is_for_monitors};
use crate::sys::ids::Pid;
use crate::sys::{process, procfs};

/// It is displayed as clauses for a message, or as nothing if it is empty.
#[derive(Default)]
pub(crate) struct LeftFiles {
    /// These were incomplete, and mos has removed them.
    pub removed: BTreeSet<String>,
    pub incomplete: BTreeSet<String>,
}

impl LeftFiles {
    pub(super) fn extend(&mut self, other: &LeftFiles) {
        self.removed.extend(other.removed.iter().cloned());
        self.incomplete.extend(other.incomplete.iter().cloned());
    }
}

impl fmt::Display for LeftFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |paths: &BTreeSet<String>| Vec::from_iter(paths.iter().cloned()).join(", ");
        if !self.removed.is_empty() {
            write!(f, "; removed the incomplete {}", list(&self.removed))?;
        }
        if !self.incomplete.is_empty() {
            write!(f, "; {} may be incomplete", list(&self.incomplete))?;
        }
        Ok(())
    }
}

pub(crate) fn incomplete_files(tree: &Tree, pids: &[Pid]) -> LeftFiles {
    LeftFiles {
        incomplete: pids.iter().flat_map(|it| outputs(tree, *it)).collect(),
        ..LeftFiles::default()
    }
}

/// The same for a pool's worker and its descendants, without the standard output of the pool.
pub(crate) fn incomplete_task_files(tree: &Tree, worker: Pid) -> LeftFiles {
    let mut files = incomplete_files(tree, &Command::led_by(&[worker]).members());
    let parent = procfs::stat(worker.0).map_or(0, |it| it.ppid);
    if process::same_open_file((worker.0, 1), (parent, 1)) == Some(true)
        && let Ok(output) = procfs::descriptor(worker.0, 1)
    {
        files.incomplete.remove(&output);
    }
    files
}

fn outputs(tree: &Tree, pid: Pid) -> impl Iterator<Item = String> {
    const NO_DATA: [&str; 3] = ["/proc/", "/sys/", "/dev/shm/sem."];
    let mut fds = procfs::fds(pid.0).unwrap_or_default();
    fds.retain(|&(fd, _)| {
        let link = procfs::fd_path(pid.0, fd);
        procfs::writes(pid.0, fd).unwrap_or(false)
            && !tree.stderr().is_behind(pid, fd)
            && std::fs::metadata(link).is_ok_and(|it| it.is_file())
    });
    let maps = procfs::maps(pid.0).into_iter().flatten();
    let mapped = maps.filter(|it| it.shared && it.write).map(|it| it.name);
    fds.into_iter().map(|it| it.1).chain(mapped).filter(|path| {
        path.starts_with('/')
            && !path.ends_with(DELETED)
            && !is_for_monitors(path)
            && !NO_DATA.iter().any(|it| path.starts_with(it))
    })
}
