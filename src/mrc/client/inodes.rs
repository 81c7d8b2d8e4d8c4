//! The inodes that the kernel knows, and the names under which the server finds them.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::time::Instant;

use fuser::Errno;

use super::Result;
use crate::mrc::protocol::{Attr, Entry, FileRef, Handle, Ino, ROOT, Version};

/// No valid path has more components. Renames by other machines can leave cycles in the table.
const MAX_DEPTH: usize = libc::PATH_MAX as usize / 2;

/// A directory, and a name in it.
pub type Name = (Ino, OsString);

#[derive(Default)]
pub struct Inode {
    /// The kernel's reference count.
    lookups: u64,
    /// The most recently used one is last.
    names: Vec<Name>,
    /// The name that it lost last.
    pub former_name: Name,
    /// Tells a removed directory from a new one with the same number.
    pub generation: u64,
    /// As last reported to the kernel.
    pub attr: Attr,
    /// The last lookup was answered from the cache.
    pub unverified: bool,
    pub handles: Vec<Handle>,
    /// Owners that may hold record locks.
    pub lock_owners: Vec<u64>,
    /// Data requested before this time is out of date.
    pub data_changed: Option<Instant>,
    /// The page cache holds nothing older than this version.
    pub cached: Option<Version>,
}

impl Inode {
    pub fn name(&self) -> Option<&Name> {
        self.names.last()
    }

    pub fn report(&mut self, attr: Attr) {
        if attr.version() != self.attr.version() {
            self.data_changed = Some(Instant::now());
        }
        self.attr = attr;
    }
}

pub struct Inodes {
    inodes: HashMap<Ino, Inode>,
    by_name: HashMap<Name, Ino>,
}

impl Inodes {
    pub fn new() -> Inodes {
        Inodes {
            inodes: HashMap::from([(ROOT, Inode::default())]),
            by_name: HashMap::new(),
        }
    }

    pub fn get(&mut self, ino: Ino) -> Result<&mut Inode> {
        self.inodes.get_mut(&ino).ok_or(Errno::ESTALE)
    }

    /// Counts a reference that is about to be given to the kernel.
    pub fn reference(&mut self, name: Name, attr: Attr) -> &mut Inode {
        let inode = self.inodes.entry(attr.ino).or_default();
        inode.report(attr);
        inode.generation += u64::from(attr.kind() == libc::S_IFDIR && inode.names.is_empty());
        self.bind(name, attr.ino);
        let inode = self.inodes.entry(attr.ino).or_default();
        inode.lookups += 1;
        inode.unverified = false;
        inode
    }

    pub fn forget(&mut self, ino: Ino, count: u64) {
        let Ok(inode) = self.get(ino) else { return };
        inode.lookups = inode.lookups.saturating_sub(count);
        if inode.lookups == 0 && ino != ROOT {
            for name in std::mem::take(&mut inode.names) {
                self.by_name.remove(&name);
            }
            self.inodes.remove(&ino);
        }
    }

    pub fn bind(&mut self, name: Name, ino: Ino) {
        self.unbind(&name);
        if let Ok(inode) = self.get(ino) {
            inode.names.push(name.clone());
            self.by_name.insert(name, ino);
        }
    }

    /// Returns the inode that had the name.
    pub fn unbind(&mut self, name: &Name) -> Option<Ino> {
        let ino = self.by_name.remove(name)?;
        let inode = self.get(ino).ok()?;
        inode.names.retain(|other| other != name);
        inode.former_name.clone_from(name);
        Some(ino)
    }

    pub fn find(&self, name: &Name) -> Option<Ino> {
        self.by_name.get(name).copied()
    }

    /// The most recently used name of an inode, unless that is `name`.
    pub fn other_name(&self, ino: Ino, name: &Name) -> Option<Name> {
        let last = self.inodes.get(&ino)?.name()?;
        (last != name).then(|| last.clone())
    }

    pub fn path(&self, ino: Ino) -> Result<FileRef> {
        let mut parts = Vec::new();
        let mut at = ino;
        while at != ROOT {
            let name = self.inodes.get(&at).and_then(Inode::name);
            let (parent, part) = name
                .filter(|_| parts.len() < MAX_DEPTH)
                .ok_or(Errno::ESTALE)?;
            parts.push(part.as_os_str());
            at = *parent;
        }
        parts.push(OsStr::new("."));
        let path: PathBuf = parts.iter().rev().collect();
        Ok(FileRef::Path(path.into(), ino))
    }

    pub fn entry(&self, (directory, name): &Name) -> Result<Entry> {
        Ok(Entry(self.path(*directory)?, name.clone()))
    }
}
