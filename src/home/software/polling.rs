//! Finds the changes that other machines make to entries on shared storage, which inotify does not
//! report.
//!
//! The paths to the packages, and the directories that hold them, are compared for each request.
//! Installers change those. The inside of the packages is compared then too, and otherwise at intervals.

use std::collections::HashMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::installed::{holds_packages, is_installed};
use crate::sys::writers::is_settled;

const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The interval is at least this many times as long as the comparison takes.
const COST_FACTOR: u32 = 10;
const MAX_OUTSIDE: usize = 128;
/// The time that the file server has for this many paths.
const TIMEOUT: Duration = Duration::from_secs(2);
const PATHS_PER_MESSAGE: usize = 16;

struct Known {
    /// The device, inode number, mode and owner.
    identity: [u64; 5],
    /// The size and times, if they matter and are reliable.
    version: Option<[i64; 5]>,
    /// It holds packages, so each change to it matters.
    is_collection: bool,
}

fn identity(it: &Metadata) -> [u64; 5] {
    let [mode, uid, gid] = [it.mode(), it.uid(), it.gid()].map(u64::from);
    [it.dev(), it.ino(), mode, uid, gid]
}

fn version(it: &Metadata) -> [i64; 5] {
    let size = it.len() as i64;
    [
        size,
        it.mtime(),
        it.mtime_nsec(),
        it.ctime(),
        it.ctime_nsec(),
    ]
}

pub(super) enum Outdated {
    Entry(PathBuf),
    Listing(PathBuf),
}

#[derive(Default)]
pub(super) struct Polling {
    outside: HashMap<PathBuf, Known>,
    inside: HashMap<PathBuf, Known>,
    /// When `inside` is next compared.
    due_at: Option<Instant>,
    blocked: Option<JoinHandle<()>>,
}

impl Polling {
    /// `has_version` is false for a directory without a listing.
    pub(super) fn add(&mut self, path: &Path, status: &Metadata, has_version: bool) {
        let is_collection = status.is_dir() && holds_packages(path) && is_installed(path);
        let is_inside = |it: &Path| self.inside.contains_key(it) || is_installed(it);
        let known = Known {
            identity: identity(status),
            version: (has_version || is_collection && is_settled(status)).then(|| version(status)),
            is_collection,
        };
        match !is_collection && path.parent().is_some_and(is_inside) {
            true => self.inside.insert(path.to_owned(), known),
            false => self.outside.insert(path.to_owned(), known),
        };
    }

    /// Whether further entries outside the packages would delay each request too much.
    pub(super) fn is_full(&self) -> bool {
        self.outside.len() >= MAX_OUTSIDE
    }

    pub(super) fn remove(&mut self, path: &Path) {
        self.outside.remove(path);
        self.inside.remove(path);
    }

    /// Whether the file server has yet to answer an earlier comparison.
    pub(super) fn is_blocked(&self) -> bool {
        self.blocked.as_ref().is_some_and(|it| !it.is_finished())
    }

    /// If the file server does not answer, all entries are outdated.
    pub(super) fn compare(&mut self) -> Vec<Outdated> {
        self.try_compare().unwrap_or_else(|| {
            let paths = self.outside.keys().chain(self.inside.keys());
            paths.cloned().map(Outdated::Entry).collect()
        })
    }

    fn try_compare(&mut self) -> Option<Vec<Outdated>> {
        let mut found = compare(&mut self.outside, &mut self.blocked)?;
        let is_installation = |it: &Outdated| match it {
            Outdated::Entry(path) | Outdated::Listing(path) => is_installed(path),
        };
        let start = Instant::now();
        if found.iter().any(is_installation) || self.due_at.is_none_or(|at| at <= start) {
            found.extend(compare(&mut self.inside, &mut self.blocked)?);
            self.due_at = Some(start + MIN_INTERVAL.max(start.elapsed() * COST_FACTOR));
        }
        Some(found)
    }
}

impl Known {
    /// Whether the result matters more than a lookup of a parent directory, which NFS answers from its cache.
    fn needs_server(&self) -> bool {
        self.version.is_some() || self.is_collection
    }

    fn check(&mut self, path: &Path, now: Option<Metadata>) -> Option<Outdated> {
        let Some(now) = now.filter(|it| identity(it) == self.identity) else {
            return Some(Outdated::Entry(path.to_owned()));
        };
        if !self.is_collection {
            self.version.take_if(|it| *it != version(&now))?;
        } else if self.version == Some(version(&now)) {
            return None;
        } else {
            self.version = is_settled(&now).then(|| version(&now));
        }
        Some(match now.is_dir() {
            true => Outdated::Listing(path.to_owned()),
            false => Outdated::Entry(path.to_owned()),
        })
    }
}

/// A thread makes the syscalls. If one takes too long, that thread is left in `blocked`.
fn compare(
    entries: &mut HashMap<PathBuf, Known>,
    blocked: &mut Option<JoinHandle<()>>,
) -> Option<Vec<Outdated>> {
    if entries.is_empty() {
        return Some(Vec::new());
    }
    let paths = entries.iter();
    let paths = Vec::from_iter(paths.map(|(path, it)| (path.clone(), it.needs_server())));
    let (sender, results) = mpsc::channel();
    let thread = std::thread::Builder::new().spawn(move || {
        for part in paths.chunks(PATHS_PER_MESSAGE) {
            let statuses = part.iter().map(|it| (it.0.clone(), status(&it.0, it.1)));
            if sender.send(Vec::from_iter(statuses)).is_err() {
                break;
            }
        }
    });
    let (thread, mut found) = (thread.ok()?, Vec::new());
    loop {
        match results.recv_timeout(TIMEOUT) {
            Ok(statuses) => {
                let check = |(path, now): (PathBuf, _)| entries.get_mut(&path)?.check(&path, now);
                found.extend(statuses.into_iter().filter_map(check));
            }
            Err(RecvTimeoutError::Disconnected) => return thread.join().ok().map(|()| found),
            Err(RecvTimeoutError::Timeout) => {
                log::info!("shared storage does not answer");
                *blocked = Some(thread);
                return None;
            }
        }
    }
}

/// On NFS, open(2) revalidates the cached attributes, and lstat(2) alone does not.
fn status(path: &Path, needs_server: bool) -> Option<Metadata> {
    if needs_server {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_FORCE_SYNC;
        statx(CWD, path, flags, StatxFlags::BASIC_STATS).ok()?;
    }
    path.symlink_metadata().ok()
}
