//! Finds the changes that other machines make to entries on shared storage, which inotify does not
//! report.
//!
//! The paths to the packages, and the directories that hold them, are compared for each request.
//! Installers change those. The inside of the packages is compared then too, and otherwise at intervals.

use std::collections::HashMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::installed::{holds_packages, is_installed};
use crate::sys::writers::is_settled;

const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The interval is at least this many times as long as the comparison takes.
const COST_FACTOR: u32 = 10;
const MAX_OUTSIDE: usize = 128;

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

    pub(super) fn compare(&mut self) -> Vec<Outdated> {
        let mut found = compare(&mut self.outside);
        let is_installation = |it: &Outdated| match it {
            Outdated::Entry(path) | Outdated::Listing(path) => is_installed(path),
        };
        let start = Instant::now();
        if found.iter().any(is_installation) || self.due_at.is_none_or(|at| at <= start) {
            found.extend(compare(&mut self.inside));
            self.due_at = Some(start + MIN_INTERVAL.max(start.elapsed() * COST_FACTOR));
        }
        found
    }
}

fn compare(entries: &mut HashMap<PathBuf, Known>) -> Vec<Outdated> {
    let check = |(path, known): (&PathBuf, &mut Known)| {
        let now = path.symlink_metadata().ok();
        let Some(now) = now.filter(|it| identity(it) == known.identity) else {
            return Some(Outdated::Entry(path.clone()));
        };
        if !known.is_collection {
            known.version.take_if(|it| *it != version(&now))?;
        } else if known.version == Some(version(&now)) {
            return None;
        } else {
            known.version = is_settled(&now).then(|| version(&now));
        }
        Some(match now.is_dir() {
            true => Outdated::Listing(path.clone()),
            false => Outdated::Entry(path.clone()),
        })
    };
    entries.iter_mut().filter_map(check).collect()
}
