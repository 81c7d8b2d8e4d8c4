//! A host's copy of the manifest, and the resolution of paths in it. This module does no I/O.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::cache::software::{Change, Entry, EntryId, EntryKind};
use crate::guest::task::FileStat;
use crate::sys::file_status::dirents;

const MAX_LINKS: usize = 40;
const NAME_MAX: usize = 255;

pub struct Node {
    pub entry: Entry,
    /// Those of its pack.
    pub contents: Option<Arc<File>>,
    pub was_opened: AtomicBool,
}

struct Listing {
    node: Arc<Node>,
    /// Whether each name is that of a regular file. They are in lower case, because the directory
    /// may ignore case.
    names: HashMap<Vec<u8>, bool>,
}

pub enum Resolved<'a> {
    Missing,
    Found(&'a Arc<Node>),
}

/// The manifest lacks an entry. The files of one directory and extension have the same value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Gap(pub Vec<u8>);

#[derive(Default)]
pub struct Manifest {
    nodes: HashMap<Vec<u8>, Arc<Node>>,
    listings: HashMap<Vec<u8>, Listing>,
    revoked: HashSet<EntryId>,
    /// The names that have come or gone in each listing, in lower case.
    touched: HashMap<EntryId, HashSet<Vec<u8>>>,
}

/// The path of the directory that contains `path`.
pub fn parent(path: &[u8]) -> &[u8] {
    let slash = path.iter().rposition(|byte| *byte == b'/');
    &path[..slash.unwrap_or(0).max(1).min(path.len())]
}

/// Without a version, as in `libc.so.6`.
fn extension(name: &[u8]) -> &[u8] {
    let suffixes = name.split(|byte| *byte == b'.').skip(1);
    let words = suffixes.filter(|it| !it.iter().all(u8::is_ascii_digit));
    words.last().unwrap_or_default()
}

impl Manifest {
    pub fn add(&mut self, entry: Entry, contents: Option<Arc<File>>) {
        if entry.stat.len() != FileStat::LEN {
            return;
        }
        let path = entry.path.clone();
        let node = Arc::new(Node {
            entry,
            contents,
            was_opened: AtomicBool::new(false),
        });
        if let EntryKind::Listing(_, bytes) = &node.entry.kind {
            let names = dirents(bytes).map(|it| (it.name.to_ascii_lowercase(), it.is_regular));
            let names = names.collect();
            self.listings.insert(path, Listing { node, names });
        } else {
            self.nodes.insert(path, node);
        }
    }

    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Revoked(id) => self.revoked.insert(id),
            Change::Touched(id, name) => {
                let names = self.touched.entry(id).or_default();
                names.insert(name.to_ascii_lowercase())
            }
        };
    }

    /// Whether all of an entry is still true.
    pub fn holds(&self, node: &Node) -> bool {
        !self.revoked.contains(&node.entry.id) && !self.touched.contains_key(&node.entry.id)
    }

    pub fn listing(&self, directory: &[u8]) -> Result<&Arc<Node>, Gap> {
        let node = self.listings.get(directory).map(|it| &it.node);
        node.filter(|it| self.holds(it))
            .ok_or_else(|| Gap(directory.to_vec()))
    }

    fn node(&self, path: &[u8]) -> Option<&Arc<Node>> {
        self.nodes.get(path).filter(|it| self.holds(it))
    }

    /// Resolves an absolute path as the kernel does. Any error but `ENOENT` is a gap.
    pub fn resolve(&self, path: &[u8], follows: bool) -> Result<Resolved<'_>, Gap> {
        let reversed = |path| <[u8]>::rsplit(path, |byte| *byte == b'/');
        let root = self.node(b"/").ok_or(Gap(Vec::new()))?;
        let (mut names, mut at, mut links) = (Vec::from_iter(reversed(path)), root, 0);
        while let Some(name) = names.pop() {
            let directory = &at.entry.path[..];
            let gap = || Gap(directory.to_vec());
            if !matches!(at.entry.kind, EntryKind::Directory) {
                return Err(gap());
            }
            let next = match (name, directory) {
                (b"" | b".", _) => continue,
                (b"..", _) => parent(directory).to_vec(),
                (_, b"/") => [directory, name].concat(),
                _ => [directory, b"/", name].concat(),
            };
            let Some(node) = self.node(&next) else {
                return match self.find_name(directory, name) {
                    Some(None) => Ok(Resolved::Missing),
                    Some(Some(true)) => Err(Gap([directory, b"/*.", extension(name)].concat())),
                    None if names.is_empty() => Err(gap()),
                    _ => Err(Gap(next)),
                };
            };
            match &node.entry.kind {
                EntryKind::Link(target) if follows || !names.is_empty() => {
                    links += 1;
                    if links > MAX_LINKS {
                        return Err(gap());
                    }
                    names.extend(reversed(target));
                    at = if target.starts_with(b"/") { root } else { at };
                }
                _ => at = node,
            }
        }
        Ok(Resolved::Found(at))
    }

    /// `Some(None)` if the name is missing, and otherwise whether it is that of a regular file.
    fn find_name(&self, directory: &[u8], name: &[u8]) -> Option<Option<bool>> {
        let (listing, name) = (self.listings.get(directory)?, name.to_ascii_lowercase());
        let id = listing.node.entry.id;
        let found = listing.names.get(&name).copied();
        // Filesystems may normalize other names, and do not list those such as `.snap` or `.zfs`.
        let is_known = name.is_ascii()
            && name.len() <= NAME_MAX
            && (found.is_some() || !matches!(name.first(), Some(b'.' | b'~')))
            && !self.revoked.contains(&id)
            && !self.touched.get(&id).is_some_and(|it| it.contains(&name));
        is_known.then_some(found)
    }
}
