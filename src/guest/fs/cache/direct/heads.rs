//! Reads the start of a file directly before its open, which then only has to confirm it.
//!
//! The status at home is not known by then. A file is therefore read only from a local filesystem on
//! which an earlier one had the same status as at home.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::super::query::{Answer, CWD, Query};
use super::{MAX_DEVICES, Mounts, has_status};
use crate::cache::mounted::MountedFile;
use crate::guest::task::FileStat;

/// Home sends a smaller file for less than a second open costs the file server.
const MIN_FILE: u64 = 4 << 10;
/// After this many other files in a row, a tree is no longer tried.
const MAX_MISSES: u8 = 4;
const MAX_TREES: usize = 64;

#[derive(Clone, Default)]
pub struct Heads {
    /// The last known working directory at home.
    cwd: Option<PathBuf>,
    /// A relative path has led to shared storage.
    wants_cwd: bool,
    /// By device at home: how many files were opened there, or `None` once one has matched.
    unmatched: HashMap<u64, Option<u32>>,
    /// The local devices of those matches.
    devices: HashSet<u64>,
    /// The first two components of the paths of suitable files, and the misses there since then.
    trees: HashMap<PathBuf, u8>,
}

fn tree_of(path: &Path) -> PathBuf {
    let directory = path.parent().unwrap_or(path);
    directory.components().take(3).collect()
}

impl Heads {
    /// Whether the script of this open should ask for the working directory.
    pub fn wants_cwd(&self, open: &Query) -> bool {
        self.wants_cwd && open.fd == CWD && !open.path.starts_with(b"/")
    }

    pub fn on_cwd(&mut self, answer: &Answer) {
        let path = answer.output.strip_suffix(b"\0");
        self.cwd = path.map(|it| OsStr::from_bytes(it).into());
    }

    fn absolute(&self, open: &Query) -> Option<PathBuf> {
        let path = Path::new(OsStr::from_bytes(&open.path));
        match path.is_absolute() {
            true => Some(path.to_owned()),
            false => Some(self.cwd.as_ref().filter(|_| open.fd == CWD)?.join(path)),
        }
    }

    /// Whether this node is likely to have the same file.
    pub fn may_read(&self, open: &Query) -> bool {
        !self.trees.is_empty()
            && (self.absolute(open)).is_some_and(|it| self.trees.contains_key(&tree_of(&it)))
    }

    /// Up to `len` bytes of the local file at the path of `open`.
    pub fn read(&self, open: &Query, len: usize) -> Option<Vec<u8>> {
        let (path, devices) = (self.absolute(open)?, self.devices.clone());
        let (_, data) = MountedFile::open(vec![path], move |file, status| {
            devices.get(&status.dev())?;
            let mut data = Vec::with_capacity(len.min(status.len() as usize));
            file.take(len as u64).read_to_end(&mut data).ok()?;
            Some(data)
        })?;
        Some(data)
    }

    /// Learns from a regular file that home has opened, on shared storage or not.
    pub fn on_open(
        &mut self,
        mounts: &mut Mounts,
        open: &Query,
        status: FileStat,
        is_shared: bool,
    ) {
        let is_suitable = is_shared && status.size >= MIN_FILE && mounts.has_shared();
        self.wants_cwd |= is_suitable && !open.path.starts_with(b"/");
        if !is_suitable && self.trees.is_empty() {
            return;
        }
        let Some(path) = self.absolute(open) else {
            return;
        };
        let tree = tree_of(&path);
        if is_suitable && self.is_mounted(path, status) {
            if self.trees.len() == MAX_TREES {
                self.trees.clear();
            }
            self.trees.insert(tree, 0);
        } else if let Some(misses) = self.trees.get_mut(&tree) {
            *misses += 1;
            self.trees.retain(|_, misses| *misses < MAX_MISSES);
        }
    }

    /// Whether this node has had a file of the same filesystem. It is tried ever more rarely.
    fn is_mounted(&mut self, path: PathBuf, status: FileStat) -> bool {
        if self.unmatched.len() > MAX_DEVICES {
            *self = Heads::default();
        }
        let state = self.unmatched.entry(status.dev).or_insert(Some(0));
        let Some(count) = state else {
            return true;
        };
        *count = count.saturating_add(1);
        let device = move |_: &_, local: &_| has_status(local, &status).then(|| local.dev());
        let found = (count.is_power_of_two()).then(|| MountedFile::open(vec![path], device));
        if let Some((_, device)) = found.flatten() {
            self.devices.insert(device);
            *state = None;
        }
        state.is_none()
    }
}
