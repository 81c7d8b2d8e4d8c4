//! The cache's files in memory, their budget and their eviction.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::{SealFlags, fcntl_add_seals};

use crate::cache::content::{Digest, Kind};
use crate::sys::backing::{self, Backing};
use crate::wire::control::HomeFile;

pub(super) const MAX_IDLE: Duration = Duration::from_secs(900);
/// Most mapped arrays are temporary files.
const MAX_IDLE_DATA: Duration = Duration::from_secs(60);
/// A file that was requested this recently is probably mapped, so evicting it would free nothing.
const IN_USE: Duration = Duration::from_secs(30);

/// A uid and a file of that user.
pub(super) type Name = (u32, HomeFile);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// A sealed copy that guests map.
    Mapped(Kind),
    /// A segment with blocks of a file that guests read.
    Blocks,
    /// A segment with small files and access history.
    KeyValue,
}

pub(super) struct Entry {
    pub file: Arc<File>,
    pub class: Class,
    pub digest: Option<Digest>,
    pub inode: u64,
    pub len: u64,
    used: Instant,
}

impl Entry {
    pub(super) fn sealed(file: Arc<File>, kind: Kind, digest: Option<Digest>) -> io::Result<Entry> {
        if !backing::is_final(&file) {
            return Err(io::Error::other("the file is not sealed"));
        }
        Entry::new(file, Class::Mapped(kind), digest)
    }

    /// A file that hosts fill together. It cannot grow.
    pub(super) fn segment(class: Class, len: u64) -> io::Result<Entry> {
        let file = Backing::new()?.file()?;
        file.set_len(len)?;
        fcntl_add_seals(&file, SealFlags::GROW | SealFlags::SEAL)?;
        Entry::new(Arc::new(file), class, None)
    }

    fn new(file: Arc<File>, class: Class, digest: Option<Digest>) -> io::Result<Entry> {
        let status = file.metadata()?;
        Ok(Entry {
            file,
            class,
            digest,
            inode: status.ino(),
            len: status.len(),
            used: Instant::now(),
        })
    }

    fn is_mapped(&self) -> bool {
        matches!(self.class, Class::Mapped(_))
    }

    fn is_data(&self) -> bool {
        matches!(self.class, Class::Blocks | Class::Mapped(Kind::Data))
    }

    fn is_in_use(&self, now: Instant) -> bool {
        self.class != Class::Blocks && now < self.used + IN_USE
    }
}

impl Drop for Entry {
    /// Truncation frees a segment's memory even while hosts have it open.
    fn drop(&mut self) {
        if !self.is_mapped()
            && let Err(error) = self.file.set_len(0)
        {
            log::warn!("cannot release cached file data: {error}");
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub bytes: u64,
    /// Each holds an fd open.
    pub entries: usize,
}

#[derive(Default)]
pub(super) struct Store(HashMap<Name, Entry>);

impl Store {
    pub(super) fn get(&mut self, name: &Name, now: Instant) -> Option<&Entry> {
        let entry = self.0.get_mut(name)?;
        entry.used = now;
        Some(entry)
    }

    pub(super) fn find(&self, uid: u32, is_it: impl Fn(&Entry) -> bool) -> Option<(&Name, &Entry)> {
        self.0.iter().find(|(name, it)| name.0 == uid && is_it(it))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.values().map(|it| it.len).sum()
    }

    /// Mapped files may exceed the budget while they are in use, so that the workers of a pool
    /// share a large array. A segment that does not fit is dropped.
    pub(super) fn insert(&mut self, name: Name, entry: Entry, budget: Budget, now: Instant) {
        self.0.remove(&name);
        let entries = budget.entries.saturating_sub(1);
        let rest = budget.bytes.checked_sub(entry.len);
        let fits = rest.is_some_and(|bytes| self.trim(Budget { bytes, entries }, now));
        if fits || entry.is_mapped() && self.0.len() <= entries {
            self.0.insert(name, entry);
        }
    }

    /// Evicts the least recently used entries that are not in use. Data goes first if it takes more
    /// space than the rest, so that a large input does not evict the libraries. Returns whether the
    /// budget is met.
    pub(super) fn trim(&mut self, budget: Budget, now: Instant) -> bool {
        // An oversized file in use must not displace everything else.
        let counts = |it: &&Entry| !(it.is_mapped() && it.is_in_use(now) && it.len > budget.bytes);
        loop {
            let counted = self.0.values().filter(counts);
            let total: u64 = counted.clone().map(|it| it.len).sum();
            if total <= budget.bytes && self.0.len() <= budget.entries {
                return true;
            }
            let data: u64 = counted.filter(|it| it.is_data()).map(|it| it.len).sum();
            let idle = self.0.iter().filter(|(_, it)| !it.is_in_use(now));
            let victim = idle.min_by_key(|(_, it)| (it.is_data() != (data > total / 2), it.used));
            let Some(name) = victim.map(|it| it.0.clone()) else {
                return false;
            };
            self.0.remove(&name);
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, it| match it.class {
            Class::Mapped(Kind::Data) => now < it.used + MAX_IDLE_DATA,
            _ => now < it.used + MAX_IDLE,
        });
    }

    /// Frees all memory that guests do not need.
    pub(super) fn shed(&mut self, now: Instant) {
        self.0.retain(|_, it| it.is_mapped() && it.is_in_use(now));
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::cache::service::SERVICE;

    const BUDGET: Budget = Budget {
        bytes: 100,
        entries: 9,
    };

    fn name(uid: u32, inode: u64) -> Name {
        (
            uid,
            HomeFile {
                name: (1, inode),
                ..SERVICE
            },
        )
    }

    /// Returns the inodes that are cached afterwards.
    fn insert(store: &mut Store, inode: u64, class: Class, len: u64, now: Instant) -> Vec<u64> {
        let mut entry = Entry::segment(class, len).unwrap();
        entry.used = now;
        store.insert(name(7, inode), entry, BUDGET, now);
        Vec::from_iter((0..9).filter(|it| store.0.contains_key(&name(7, *it))))
    }

    #[test]
    fn libraries_and_blocks_share_one_budget() {
        let (store, start) = (&mut Store::default(), Instant::now());
        let (library, at) = (Class::Mapped(Kind::Program), |step| start + IN_USE * step);
        insert(store, 1, library, 30, at(0));
        insert(store, 2, Class::Blocks, 30, at(1));
        let blocks = Arc::clone(&store.get(&name(7, 2), at(1)).unwrap().file);
        assert!(blocks.write_all_at(&[1], 29).is_ok() && blocks.write_all_at(&[1], 30).is_err());
        insert(store, 3, Class::Blocks, 30, at(2));
        assert_eq!(insert(store, 4, library, 30, at(3)), [1, 3, 4]);
        assert_eq!(blocks.metadata().unwrap().len(), 0);
        assert_eq!(insert(store, 5, Class::Blocks, 30, at(4)), [3, 4, 5]);
        assert_eq!(insert(store, 6, Class::Blocks, 101, at(5)), [3, 4, 5]);
        assert!(store.get(&name(8, 4), at(5)).is_none() && store.find(8, |_| true).is_none());
        store.expire(at(3) + MAX_IDLE);
        assert_eq!(store.bytes(), 30);
    }

    #[test]
    fn an_oversized_array_stays_only_while_it_is_in_use() {
        let (store, now) = (&mut Store::default(), Instant::now());
        insert(store, 1, Class::Mapped(Kind::Data), 500, now);
        assert_eq!(insert(store, 2, Class::KeyValue, 60, now), [1, 2]);
        assert_eq!(insert(store, 3, Class::KeyValue, 60, now), [1, 2]);
        assert!(store.trim(BUDGET, now + IN_USE));
        assert_eq!(store.bytes(), 60);
    }
}
