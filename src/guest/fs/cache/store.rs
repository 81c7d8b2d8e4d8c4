//! The node's key-value store, shared by a user's guests from one home. It holds the outputs of
//! lookups, directory listings, the starts of files, and the access history.
//!
//! Home confirms each output before it is used, so any entry may be outdated or lost. Hosts write
//! without locking, and checksums reject torn entries.
//!
//! One cache segment has a hash table. Values that do not fit in a slot are in a second one, a ring
//! buffer that is followed by its next offset.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::guest::host::lock;
use crate::guest::task::Task;
use crate::sys::mem::{word32, word64};
use crate::sys::unix;
use crate::wire::control::HomeFile;

/// A slot has the key, the value's checksum and length, and the value or its offset in the ring.
const SLOT: usize = 256;
const HEADER: usize = 16;
const MAX_INLINE: usize = SLOT - HEADER;
const WAYS: usize = 4;
const BUCKET: usize = WAYS * SLOT;
const TABLE: u64 = 16 << 20;
const PRIVATE_TABLE: u64 = 1 << 20;
const RING: u64 = 64 << 20;
const MAX_VALUE: usize = 256 << 10;
/// How often a busy host asks for the segments again, which also tells mosd that they are in use.
const ATTACH_INTERVAL: Duration = Duration::from_secs(10);

pub fn key(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[derive(Default)]
pub struct Store(Mutex<Option<Segments>>);

struct Segments {
    table: File,
    table_len: u64,
    ring: Option<File>,
    attached: Instant,
}

impl Store {
    /// Opens the node's segments if necessary. If the node has no room, the host has its own table.
    pub fn attach(&self, task: &Task) {
        let is_recent = |it: &Segments| it.attached.elapsed() < ATTACH_INTERVAL;
        if lock(&self.0).as_ref().is_some_and(is_recent) {
            return;
        }
        let [table, ring] = [TABLE, RING + 8].map(|len| {
            task.control()
                .contents(&HomeFile::store(task.home().node, len as u32))
        });
        let mut segments = lock(&self.0);
        let table = table
            .map(|table| (table, TABLE))
            .or(segments.take().map(|it| (it.table, it.table_len)))
            .or_else(|| Some((private(PRIVATE_TABLE)?, PRIVATE_TABLE)));
        *segments = table.map(|(table, table_len)| Segments {
            table,
            table_len,
            ring,
            attached: Instant::now(),
        });
    }

    pub fn get(&self, key: u64) -> Option<Vec<u8>> {
        self.access(|segments| segments.get(key))?
    }

    pub fn put(&self, key: u64, value: &[u8]) {
        self.access(|segments| segments.put(key, value));
    }

    /// An error means that mosd has evicted a segment.
    fn access<T>(&self, access: impl FnOnce(&Segments) -> io::Result<T>) -> Option<T> {
        let mut segments = lock(&self.0);
        let result = access(segments.as_ref()?);
        result.inspect_err(|_| *segments = None).ok()
    }

    #[cfg(test)]
    pub fn private() -> Store {
        Store(Mutex::new(Some(Segments {
            table: private(TABLE).unwrap(),
            table_len: TABLE,
            ring: private(RING + 8),
            attached: Instant::now(),
        })))
    }
}

fn private(len: u64) -> Option<File> {
    let file = unix::memfd(c"mos-cache").ok();
    file.filter(|file| file.set_len(len).is_ok())
}

impl Segments {
    /// The offset and contents of the slot that has `key`, or else of one to replace.
    fn slot(&self, key: u64) -> io::Result<(u64, [u8; SLOT])> {
        let (start, mut bucket) = (
            key.wrapping_mul(BUCKET as u64) % self.table_len,
            [[0; SLOT]; WAYS],
        );
        self.table.read_exact_at(bucket.as_flattened_mut(), start)?;
        let find = |key| bucket.iter().position(|slot| word64(slot, 0) == key);
        // The victim depends on the contents, so that two keys rarely keep replacing each other.
        let victim = || self::key((key, bucket.map(|slot| word64(&slot, 0)))) as usize % WAYS;
        let way = find(key).or_else(|| find(0)).unwrap_or_else(victim);
        Ok((start + (way * SLOT) as u64, bucket[way]))
    }

    fn get(&self, key: u64) -> io::Result<Option<Vec<u8>>> {
        let (_, slot) = self.slot(key)?;
        let (checksum, len) = (word32(&slot, 8), word32(&slot, 12) as usize);
        let value = match &self.ring {
            _ if word64(&slot, 0) != key => return Ok(None),
            _ if len <= MAX_INLINE => slot[HEADER..][..len].to_vec(),
            Some(ring) if len <= MAX_VALUE => {
                let mut value = vec![0; len];
                ring.read_exact_at(&mut value, word64(&slot, HEADER).min(RING - len as u64))?;
                value
            }
            _ => return Ok(None),
        };
        Ok((crc32fast::hash(&value) == checksum).then_some(value))
    }

    fn put(&self, key: u64, value: &[u8]) -> io::Result<()> {
        let body = match &self.ring {
            _ if value.len() <= MAX_INLINE => value,
            Some(ring) if value.len() <= MAX_VALUE => &append(ring, value)?.to_le_bytes(),
            _ => return Ok(()),
        };
        let header = [crc32fast::hash(value), value.len() as u32].map(u32::to_le_bytes);
        let slot = [&key.to_le_bytes(), header.as_flattened(), body].concat();
        self.table.write_all_at(&slot, self.slot(key)?.0)
    }
}

fn append(ring: &File, value: &[u8]) -> io::Result<u64> {
    let (mut next, len) = ([0; 8], value.len() as u64);
    ring.read_exact_at(&mut next, RING)?;
    let next = u64::from_le_bytes(next);
    let offset = if next <= RING - len { next } else { 0 };
    ring.write_all_at(&(offset + len).to_le_bytes(), RING)?;
    ring.write_all_at(value, offset).map(|()| offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn present<const N: usize>(store: &Store, keys: [u64; N]) -> [bool; N] {
        keys.map(|key| store.get(key).is_some())
    }

    #[test]
    fn values_of_any_size_replace_each_other() {
        let store = Store::private();
        for len in [0, MAX_INLINE, MAX_INLINE + 1, MAX_VALUE, 1] {
            store.put(1, &vec![7; len]);
            assert_eq!(store.get(1), Some(vec![7; len]));
        }
    }

    #[test]
    fn a_full_bucket_loses_one_entry() {
        let (store, keys) = (Store::private(), [1, 2, 3, 4, 5].map(|n| n * TABLE));
        keys.iter().for_each(|key| store.put(*key, b"x"));
        let found = present(&store, keys);
        assert!(found[4] && found.iter().filter(|it| **it).count() == WAYS);
    }

    #[test]
    fn overwritten_and_evicted_values_are_not_returned() {
        let store = Store::private();
        let ring = store.access(|it| it.ring.as_ref().unwrap().try_clone());
        let (ring, put) = (ring.unwrap(), |n: u8| store.put(n.into(), &[n; SLOT]));
        [1, 2].into_iter().for_each(put);
        ring.write_all_at(&(RING - 1).to_le_bytes(), RING).unwrap();
        put(3);
        assert_eq!(present(&store, [1, 2, 3]), [false, true, true]);
        ring.set_len(0).unwrap();
        assert_eq!(present(&store, [2, 3]), [false; 2]);
    }
}
