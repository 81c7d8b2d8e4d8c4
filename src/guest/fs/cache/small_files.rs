//! Whole small files in a cache segment, which an open need not transfer again.
//!
//! The segment has a table by path, the number of bytes ever appended, and a ring of contents. The
//! path only suggests a version; the open must report the same one. A writer advances the count
//! before it overwrites anything, so a reader needs no lock if it checks the count last.

use std::fs::File;
use std::os::unix::fs::FileExt;

use rustix::fs::{FlockOperation, flock};

use super::history::Table;
use crate::guest::task::{FileStat, Task};
use crate::sys::mem::word64;
use crate::wire::control::HomeFile;

/// Less is sent as quickly as it is found.
pub const MIN_FILE: u64 = 8 << 10;
const TABLE: Table<64> = Table {
    start: 0,
    slots: 1 << 15,
};
const COUNT_AT: u64 = TABLE.end();
const RING_AT: u64 = COUNT_AT + 8;
const RING: u64 = 46 << 20;
/// Positions that stand for entries without contents.
const SEEN: u64 = u64::MAX;
const UNSUITABLE: u64 = u64::MAX - 1;

#[derive(Debug, PartialEq, Eq)]
pub enum State {
    /// The next reader stores it. Most files are read only once.
    Seen,
    Unsuitable,
    Stored(Vec<u8>),
}

pub struct Entry {
    version: [u64; 5],
    pub state: State,
}

impl Entry {
    pub fn describes(&self, file: &FileStat) -> bool {
        self.version == file.version()
    }
}

/// Shared by the guests of a host.
#[derive(Default)]
pub struct SmallFiles {
    segment: Option<File>,
    has_asked: bool,
}

impl SmallFiles {
    pub fn attach(&mut self, task: &Task) {
        if !std::mem::replace(&mut self.has_asked, true) {
            // No file is on device 0.
            let name = HomeFile {
                name: (0, 1),
                ..HomeFile::history(task.home().node, (RING_AT + RING) as u32)
            };
            self.segment = task.control().lockable_segment(&name);
        }
    }

    pub fn get(&mut self, key: u64) -> Option<Entry> {
        let segment = self.segment.as_ref()?;
        let Ok(value) = TABLE.get(segment, key) else {
            *self = SmallFiles::default();
            return None;
        };
        let value = value.filter(|it| it.len() == 48)?;
        let [position, version @ ..]: [u64; 6] = std::array::from_fn(|n| word64(&value, 8 * n));
        let state = match position {
            SEEN => State::Seen,
            UNSUITABLE => State::Unsuitable,
            _ => read(segment, position, version[0]).map_or(State::Seen, State::Stored),
        };
        Some(Entry { version, state })
    }

    pub fn put(&mut self, key: u64, file: &FileStat, state: &State) {
        let Some(segment) = &self.segment else {
            return;
        };
        let position = match state {
            State::Seen => Some(SEEN),
            State::Unsuitable => Some(UNSUITABLE),
            State::Stored(data) => append(segment, data),
        };
        if let Some(position) = position {
            let words = [position].into_iter().chain(file.version());
            TABLE.put(
                segment,
                key,
                &Vec::from_iter(words.flat_map(u64::to_le_bytes)),
            );
        }
    }

    pub fn remove(&mut self, key: u64) {
        if let Some(segment) = &self.segment {
            TABLE.put(segment, key, &[]);
        }
    }
}

fn append(segment: &File, data: &[u8]) -> Option<u64> {
    let len = data.len() as u64;
    flock(segment, FlockOperation::NonBlockingLockExclusive).ok()?;
    let position = count(segment).and_then(|mut position| {
        if position % RING + len > RING {
            position = position.checked_next_multiple_of(RING)?;
        }
        segment
            .write_all_at(&position.checked_add(len)?.to_le_bytes(), COUNT_AT)
            .ok()?;
        segment.write_all_at(data, RING_AT + position % RING).ok()?;
        Some(position)
    });
    flock(segment, FlockOperation::Unlock).ok().and(position)
}

fn count(segment: &File) -> Option<u64> {
    let mut count = [0; 8];
    segment.read_exact_at(&mut count, COUNT_AT).ok()?;
    Some(u64::from_le_bytes(count))
}

fn read(segment: &File, position: u64, len: u64) -> Option<Vec<u8>> {
    let mut data = vec![0; (len <= RING).then_some(len as usize)?];
    segment
        .read_exact_at(&mut data, RING_AT + position % RING)
        .ok()?;
    (len..=RING)
        .contains(&count(segment)?.checked_sub(position)?)
        .then_some(data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guest::fs::cache::history::key;
    use crate::sys::unix;

    fn states(files: &mut SmallFiles) -> [Option<State>; 3] {
        [1u8, 2, 3].map(|n| files.get(key(n)).map(|it| it.state))
    }

    #[test]
    fn overwritten_and_evicted_contents_are_not_returned() {
        let segment = unix::memfd(c"test").unwrap();
        segment.set_len(RING_AT + RING).unwrap();
        let files = &mut SmallFiles {
            segment: segment.try_clone().ok(),
            has_asked: true,
        };
        let file = FileStat {
            size: 4,
            ..FileStat::parse(&[0; FileStat::LEN])
        };
        let stored = |n: u8| State::Stored(vec![n; 4]);
        for n in [1u8, 2] {
            files.put(key(n), &file, &stored(n));
        }
        assert_eq!(states(files), [Some(stored(1)), Some(stored(2)), None]);
        segment
            .write_all_at(&(RING - 1).to_le_bytes(), COUNT_AT)
            .unwrap();
        files.put(key(3u8), &file, &stored(3));
        assert_eq!(states(files), [State::Seen, stored(2), stored(3)].map(Some));
        let entry = files.get(key(2u8)).unwrap();
        assert!(
            entry.describes(&file)
                && !entry.describes(&FileStat {
                    ctime: [0, 1],
                    ..file
                })
        );
        segment.set_len(0).unwrap();
        assert_eq!(states(files), [None, None, None]);
    }
}
