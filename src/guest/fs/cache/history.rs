//! What a user's programs have accessed on this node: a hash table in a cache segment.
//!
//! It predicts requests and never supplies results, so any entry may be lost. Hosts write without
//! locking, and a checksum rejects torn entries.

use std::collections::HashSet;
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;

use super::query::{CWD, Kind, MAX_PATH, Query};
use crate::config::Optimization;
use crate::guest::host::lock;
use crate::guest::task::Task;
use crate::sys::mem::word32;
use crate::sys::unix;
use crate::wire::control::HomeFile;

const SLOT: usize = 256;
const TABLE: Table<SLOT> = Table {
    start: 0,
    slots: 48 << 10,
};
/// A second copy of the few values that fill their slot.
const LONG: Table<1024> = Table {
    start: TABLE.end(),
    slots: 4 << 10,
};
const LEN: u64 = LONG.end();
/// The checksum and the length.
const HEADER: usize = 8;
const MAX_ROOTS: usize = 4096;
/// In the order of their discriminants.
const KINDS: [Kind; 5] = [
    Kind::Stat,
    Kind::Statx,
    Kind::Readlink,
    Kind::Access,
    Kind::Getcwd,
];

/// Shared by the guests of a host.
#[derive(Default)]
pub struct History {
    table: Mutex<Option<File>>,
    /// The [`root`]s of the paths that these guests have used.
    roots: Mutex<HashSet<u64>>,
}

pub fn key(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Identifies the first two components of an absolute path, or the first directory of another.
fn root(query: &Query) -> u64 {
    let (path, count) = match query.path.starts_with(b"/") {
        true => (&query.path[..], 3),
        false => (query.split().0, 1),
    };
    key(Vec::from_iter(path.split(|byte| *byte == b'/').take(count)))
}

fn checksum(key: u64, value: &[u8]) -> u32 {
    crc32fast::hash(value) ^ (key >> 32) as u32
}

/// The layout of a hash table in a segment, with slots of `SLOT` bytes.
pub struct Table<const SLOT: usize> {
    pub start: u64,
    pub slots: u64,
}

impl<const SLOT: usize> Table<SLOT> {
    pub const fn end(&self) -> u64 {
        self.start + self.slots * SLOT as u64
    }

    fn offset(&self, key: u64) -> u64 {
        self.start + (key % self.slots) * SLOT as u64
    }

    /// Fails if mosd has evicted the segment.
    pub fn get(&self, segment: &File, key: u64) -> io::Result<Option<Vec<u8>>> {
        let mut slot = [0; SLOT];
        segment.read_exact_at(&mut slot, self.offset(key))?;
        let value = slot[HEADER..].get(..word32(&slot, 4) as usize);
        Ok(value
            .filter(|it| word32(&slot, 0) == checksum(key, it))
            .map(Vec::from))
    }

    /// Truncates a long value.
    pub fn put(&self, segment: &File, key: u64, value: &[u8]) {
        let value = &value[..value.len().min(SLOT - HEADER)];
        let header = [checksum(key, value), value.len() as u32].map(u32::to_le_bytes);
        // The next read detects an eviction.
        let _ = segment.write_all_at(&[header.as_flattened(), value].concat(), self.offset(key));
    }
}

impl History {
    /// Opens the node's table if necessary, or else a private one.
    pub fn attach(&self, task: &Task) {
        if Optimization::LookupPrefetch.is_enabled() && lock(&self.table).is_none() {
            let shared = task
                .control()
                .contents(&HomeFile::history(task.home().node, LEN as u32));
            *lock(&self.table) = shared.or_else(private_table);
        }
    }

    pub fn get(&self, key: u64) -> Option<Vec<u8>> {
        let mut table = lock(&self.table);
        let found = TABLE.get(table.as_ref()?, key);
        if found.is_err() {
            *table = None;
        }
        let value = found.ok()??;
        match value.len() < SLOT - HEADER {
            true => Some(value),
            false => LONG.get(table.as_ref()?, key).ok()?.or(Some(value)),
        }
    }

    pub fn put(&self, key: u64, value: &[u8]) {
        if let Some(table) = &*lock(&self.table) {
            if value.len() >= SLOT - HEADER {
                LONG.put(table, key, value);
            }
            TABLE.put(table, key, value);
        }
    }

    pub fn note_root(&self, query: &Query) {
        let mut roots = lock(&self.roots);
        if roots.len() == MAX_ROOTS {
            roots.clear();
        }
        roots.insert(root(query));
    }

    /// Another job's history must not lead this one into an automount or to a dead file server.
    pub fn has_root(&self, query: &Query) -> bool {
        lock(&self.roots).contains(&root(query))
    }

    #[cfg(test)]
    pub fn private() -> History {
        History {
            table: Mutex::new(private_table()),
            ..History::default()
        }
    }
}

fn private_table() -> Option<File> {
    unix::memfd(c"mos-history")
        .ok()
        .filter(|file| file.set_len(LEN).is_ok())
}

/// Each path omits the prefix that it shares with the previous one.
pub fn encode(queries: &[Query]) -> Vec<u8> {
    let (mut bytes, mut previous) = (Vec::new(), &[][..]);
    for query in queries {
        let shared = query
            .path
            .iter()
            .zip(previous)
            .take_while(|(a, b)| a == b)
            .take(255)
            .count();
        // The low byte of the allowed flags is zero.
        bytes.extend([query.kind as u8, (query.flags >> 8) as u8, shared as u8]);
        bytes.extend(query.mask.to_le_bytes());
        bytes.extend_from_slice(&query.path[shared..]);
        bytes.push(0);
        previous = &query.path[..];
    }
    bytes
}

/// Stops at the first incomplete or invalid query.
pub fn decode(mut bytes: &[u8]) -> impl Iterator<Item = Query> {
    let mut path = Vec::new();
    std::iter::from_fn(move || {
        let (&[kind, flags, shared, low, high], rest) = bytes.split_first_chunk::<5>()?;
        let end = rest.iter().take(MAX_PATH).position(|byte| *byte == 0)?;
        path.truncate(shared.into());
        path.extend_from_slice(&rest[..end]);
        bytes = &rest[end + 1..];
        Some(Query {
            flags: u16::from(flags) << 8,
            mask: u16::from_le_bytes([low, high]),
            ..Query::new(*KINDS.get(usize::from(kind))?, CWD, path.clone())
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_cut_between_queries() {
        let query = |n: usize| Query {
            flags: 0x900,
            mask: n as u16,
            ..Query::new(KINDS[n % 5], CWD, format!("/usr/{n}").into())
        };
        let (history, all) = (History::private(), Vec::from_iter((0..500).map(query)));
        history.put(key(1), &encode(&all));
        let found = Vec::from_iter(decode(&history.get(key(1)).unwrap()));
        assert!(found.len() > 100 && all.starts_with(&found));
        assert_eq!(history.get(key(1).wrapping_add(TABLE.slots << 32)), None);
    }
}
