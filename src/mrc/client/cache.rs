//! Recently seen names and attributes. It performs no I/O, and never records that a name is absent.
//!
//! Each item has the time at which it was requested. It is valid if that is recent and later than
//! the last invalidation, so a reply that was in transit during a change cannot hide that change.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::inodes::Name;
use crate::mrc::protocol::{Attr, Ino};

/// How long a change by another machine may go unnoticed, except by an open or after a lock.
pub const TTL: Duration = Duration::from_secs(1);
/// The number of misses in a directory within one `TTL` at which it is listed.
const PREFETCH_AT: u32 = 3;

pub struct Cache {
    names: HashMap<Name, (Ino, Instant)>,
    inodes: HashMap<Ino, Item>,
    cleared: Instant,
    purged: Instant,
}

#[derive(Default)]
struct Item {
    attr: Attr,
    requested: Option<Instant>,
    invalidated: Option<Instant>,
    misses: u32,
}

impl Cache {
    pub fn new() -> Cache {
        Cache {
            names: HashMap::new(),
            inodes: HashMap::new(),
            cleared: Instant::now(),
            purged: Instant::now(),
        }
    }

    /// Whether information about `ino` that was requested at this time may be used.
    pub fn is_valid(&self, ino: Ino, requested: Instant) -> bool {
        let invalidated = self.inodes.get(&ino).and_then(|item| item.invalidated);
        requested.elapsed() < TTL && requested > self.cleared && Some(requested) > invalidated
    }

    pub fn attr(&self, ino: Ino) -> Option<Attr> {
        let item = self.inodes.get(&ino)?;
        self.is_valid(ino, item.requested?).then_some(item.attr)
    }

    /// Finds only regular files, because only their names are verified by an open.
    pub fn lookup(&self, name: &Name) -> Option<Attr> {
        let &(ino, requested) = self.names.get(name)?;
        let attr = self.attr(ino)?;
        let is_file = attr.kind() == libc::S_IFREG && attr.nlink > 0;
        (is_file && self.is_valid(name.0, requested)).then_some(attr)
    }

    pub fn insert_attr(&mut self, attr: Attr, requested: Instant) {
        let item = self.item(attr.ino);
        if Some(requested) >= item.requested {
            (item.attr, item.requested) = (attr, Some(requested));
        }
    }

    pub fn insert(&mut self, name: Name, attr: Attr, requested: Instant) {
        self.insert_attr(attr, requested);
        self.names.insert(name, (attr.ino, requested));
    }

    /// Counts a miss, and returns whether to list the directory.
    pub fn count_miss(&mut self, directory: Ino) -> bool {
        let item = self.item(directory);
        item.misses += 1;
        item.misses == PREFETCH_AT
    }

    /// Invalidates the attributes of `ino` and, if it is a directory, the names in it.
    pub fn invalidate(&mut self, ino: Ino) {
        self.item(ino).invalidated = Some(Instant::now());
    }

    pub fn clear(&mut self) {
        self.cleared = Instant::now();
    }

    fn item(&mut self, ino: Ino) -> &mut Item {
        let now = Instant::now();
        let is_recent = |time| now - time < TTL;
        if !is_recent(self.purged) {
            self.purged = now;
            self.names.retain(|_, (_, time)| is_recent(*time));
            self.inodes.retain(|_, item| {
                item.misses = 0;
                item.requested.max(item.invalidated).is_some_and(is_recent)
            });
        }
        self.inodes.entry(ino).or_default()
    }
}
