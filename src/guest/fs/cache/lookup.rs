//! The cache of `stat`, `readlink` and `access`.
//!
//! Compilers and interpreters repeat the same lookups many times, so a miss also refreshes those
//! that were repeated before.

use crate::guest::task::{FileStat, Stamp, Version, batched};
use crate::migrate::deputy::listed::{Done, Given, ListedCall};
use crate::sys::abi::{self, ENOENT};
use crate::syscall::GuestMemory;

/// Misses before batching starts.
const MIN_MISSES: u32 = 8;
/// A batch has the repeated lookups, and a few recent ones.
const MAX_BATCH: usize = 40;
const RECENT: usize = 4;
const MAX_ENTRIES: usize = 128;
pub const MAX_CACHED_PATH: usize = 512;
const STAT: usize = FileStat::LEN;
const MAX_LINK_TARGET: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookupKey {
    /// The `*at` form of the syscall, with `AT_FDCWD`.
    pub(super) nr: u64,
    pub(super) flags: u64,
    /// Includes the NUL.
    pub(super) path: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookupResult {
    pub(super) value: i64,
    pub(super) output: Vec<u8>,
}

pub struct PathQuery {
    pub(super) key: LookupKey,
    pub(super) buffer: u64,
    pub(super) capacity: u64,
}

#[derive(Debug)]
struct Entry {
    key: LookupKey,
    uses: u32,
    found: Option<LookupResult>,
}

#[derive(Debug, Default)]
pub struct LookupCache {
    /// Least recently used first.
    entries: Vec<Entry>,
    misses: u32,
    stamp: Option<Stamp>,
}

impl LookupKey {
    pub fn existence(path: &[u8]) -> LookupKey {
        LookupKey {
            nr: abi::SYS_NEWFSTATAT,
            flags: abi::AT_SYMLINK_NOFOLLOW,
            path: path.to_vec(),
        }
    }

    /// The largest output.
    pub fn capacity(&self) -> usize {
        match self.nr {
            abi::SYS_NEWFSTATAT => STAT,
            abi::SYS_READLINKAT => MAX_LINK_TARGET,
            _ => 0,
        }
    }

    fn follows_links(&self) -> bool {
        match self.nr {
            abi::SYS_READLINKAT => false,
            abi::SYS_NEWFSTATAT => self.flags & abi::AT_SYMLINK_NOFOLLOW == 0,
            _ => true,
        }
    }
}

impl LookupResult {
    fn is_missing(&self) -> bool {
        self.value == -i64::from(ENOENT)
    }
}

impl PathQuery {
    pub fn of(nr: u64, args: &[u64; 6], memory: &dyn GuestMemory) -> Option<PathQuery> {
        const NO_FOLLOW: u64 = abi::AT_SYMLINK_NOFOLLOW;
        let [first, second, third, fourth, ..] = *args;
        let at = first as i32 == abi::AT_FDCWD;
        let (nr, path, flags, buffer, capacity) = match nr {
            abi::SYS_STAT => (abi::SYS_NEWFSTATAT, first, 0, second, STAT as u64),
            abi::SYS_LSTAT => (abi::SYS_NEWFSTATAT, first, NO_FOLLOW, second, STAT as u64),
            abi::SYS_NEWFSTATAT if at => (nr, second, fourth, third, STAT as u64),
            abi::SYS_READLINK if third > 0 => (abi::SYS_READLINKAT, first, 0, second, third),
            abi::SYS_READLINKAT if at && fourth > 0 => (nr, second, 0, third, fourth),
            abi::SYS_ACCESS => (abi::SYS_FACCESSAT, first, second, 0, 0),
            abi::SYS_FACCESSAT if at => (nr, second, third, 0, 0),
            _ => return None,
        };
        let path = memory.read_cstr(path, MAX_CACHED_PATH).ok()?;
        let cacheable = is_cacheable(&path);
        let key = LookupKey { nr, flags, path };
        cacheable.then_some(PathQuery {
            key,
            buffer,
            capacity,
        })
    }
}

pub fn is_cacheable(path: &[u8]) -> bool {
    path.len() > 1 && !path.starts_with(b"/proc")
}

impl LookupCache {
    pub fn get(&mut self, key: &LookupKey, version: Version) -> Option<LookupResult> {
        if !self.is_valid(version) {
            return None;
        }
        let same = |entry: &Entry| entry.key == *key;
        if let Some(at) = self.entries.iter().rposition(same) {
            let mut entry = self.entries.remove(at);
            entry.uses += 1;
            let found = entry.found.clone();
            self.entries.push(entry);
            if found.is_some() {
                return found;
            }
        }
        self.is_missing(&key.path, version).then(|| LookupResult {
            value: -i64::from(ENOENT),
            output: Vec::new(),
        })
    }

    /// Whether the path or one of its directories is known not to exist.
    pub fn is_missing(&self, path: &[u8], version: Version) -> bool {
        let missing = |entry: &Entry| {
            let key = entry.key.path.strip_suffix(&[0]).unwrap_or_default();
            let rest = path.strip_prefix(key);
            let is_prefix = rest.is_some_and(|rest| matches!(rest.first(), Some(0 | b'/')));
            // Otherwise it may be a dangling link.
            let existence = !entry.key.follows_links();
            is_prefix && existence && entry.found.as_ref().is_some_and(LookupResult::is_missing)
        };
        self.is_valid(version) && self.entries.iter().any(missing)
    }

    fn is_valid(&self, version: Version) -> bool {
        self.stamp.is_some_and(|stamp| stamp.is_valid(version))
    }

    pub fn invalidate(&mut self) {
        self.stamp = None;
    }

    /// Returns the batch to fetch, which starts with `key` unless it is empty.
    pub fn on_miss(&mut self, key: &LookupKey) -> Vec<LookupKey> {
        self.misses = self.misses.saturating_add(1);
        let same = |entry: &Entry| entry.key == *key;
        let uses = match self.entries.iter().rposition(same) {
            Some(at) => self.entries.remove(at).uses + 1,
            None => 1,
        };
        if self.entries.len() == MAX_ENTRIES {
            self.evict();
        }
        self.entries.push(Entry {
            key: key.clone(),
            uses,
            found: None,
        });
        self.refresh_batch()
    }

    pub fn refresh_batch(&self) -> Vec<LookupKey> {
        if self.misses < MIN_MISSES {
            return Vec::new();
        }
        let latest = self.entries.iter().rev().enumerate();
        let wanted = latest.filter(|(at, entry)| *at < RECENT || entry.uses > 1);
        wanted
            .map(|(_, entry)| entry.key.clone())
            .take(MAX_BATCH)
            .collect()
    }

    /// Replaces all cached results.
    pub fn fill(&mut self, mut found: Vec<(LookupKey, LookupResult)>, version: Version) {
        for entry in &mut self.entries {
            let same = |(key, _): &(LookupKey, LookupResult)| *key == entry.key;
            let at = found.iter().position(same);
            entry.found = at.map(|at| found.swap_remove(at).1);
        }
        // Prefetched entry count as least recently used.
        let new = found.into_iter().map(|(key, found)| Entry {
            key,
            uses: 0,
            found: Some(found),
        });
        self.entries.splice(0..0, new);
        while self.entries.len() > MAX_ENTRIES {
            self.evict();
        }
        self.stamp = Some(Stamp::new(version));
    }

    /// Prefers entry that were never repeated.
    fn evict(&mut self) {
        let idle = |entry: &Entry| entry.uses <= 1 && entry.found.is_none();
        let at = self.entries.iter().position(idle);
        let at = at.or_else(|| self.entries.iter().position(|entry| entry.uses <= 1));
        self.entries.remove(at.unwrap_or_default());
    }
}

impl LookupKey {
    pub fn syscall(&self) -> ListedCall<'_> {
        let (cwd, path) = (Given::Word(abi::AT_FDCWD as u64), Given::Text(&self.path));
        let (output, flags) = (Given::Room(self.capacity()), Given::Word(self.flags));
        match self.nr {
            abi::SYS_FACCESSAT => batched(self.nr, [cwd, path, flags]),
            abi::SYS_READLINKAT => batched(
                self.nr,
                [cwd, path, output, Given::Word(MAX_LINK_TARGET as u64)],
            ),
            _ => batched(self.nr, [cwd, path, output, flags]),
        }
    }
}

impl PathQuery {
    /// Writes the output and returns the result. A bad buffer or a truncated link is left to home.
    pub fn store(&self, found: &LookupResult, memory: &dyn GuestMemory) -> Option<i64> {
        let is_link = self.key.nr == abi::SYS_READLINKAT;
        if is_link && found.output.len() == MAX_LINK_TARGET {
            return None;
        }
        let len = found.output.len().min(self.capacity as usize);
        if len > 0 {
            memory.write(self.buffer, &found.output[..len]).ok()?;
        }
        Some(if is_link && found.value > 0 {
            len as i64
        } else {
            found.value
        })
    }
}

pub fn parse_lookups(keys: Vec<LookupKey>, results: Vec<Done>) -> Vec<(LookupKey, LookupResult)> {
    let parse = |(key, (value, mut output)): (LookupKey, Done)| {
        match key.nr {
            abi::SYS_READLINKAT => output.truncate(value.max(0) as usize),
            _ if value != 0 => output.clear(),
            _ => {}
        }
        (key, LookupResult { value, output })
    };
    keys.into_iter().zip(results).map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(path: &str) -> LookupKey {
        LookupKey {
            nr: abi::SYS_READLINKAT,
            flags: 0,
            path: format!("{path}\0").into_bytes(),
        }
    }

    fn found(value: i32) -> LookupResult {
        LookupResult {
            value: value.into(),
            output: Vec::new(),
        }
    }

    fn ask(cache: &mut LookupCache, paths: &[&str], value: i32, version: Version) -> usize {
        let mut asked = 0;
        for path in paths {
            let on_miss = cache.on_miss(&link(path));
            asked = on_miss.len();
            let all = on_miss.into_iter().map(|key| (key, found(value)));
            cache.fill(all.collect(), version);
        }
        asked
    }

    #[test]
    fn repeated_lookups_are_refreshed() {
        let mut cache = LookupCache::default();
        let paths = ["/usr", "/usr/a", "/usr", "/usr/b", "/usr", "/usr/c"];
        assert_eq!(ask(&mut cache, &paths, -22, Version::after(1)), 0);
        assert_eq!(cache.get(&link("/usr"), Version::after(1)), None);
        let paths = ["/usr/d", "/usr/e", "/usr/f", "/usr/g", "/usr/h"];
        assert_eq!(ask(&mut cache, &paths, -22, Version::after(2)), RECENT + 1);
        assert_eq!(
            cache.get(&link("/usr"), Version::after(2)),
            Some(found(-22))
        );
        assert_eq!(
            cache.get(&link("/usr/h"), Version::after(2)),
            Some(found(-22))
        );
        assert_eq!(cache.get(&link("/usr/b"), Version::after(2)), None);
        assert_eq!(cache.get(&link("/usr"), Version::after(3)), None);
        cache.invalidate();
        assert_eq!(cache.get(&link("/usr"), Version::after(2)), None);
    }

    #[test]
    fn a_missing_path_answers_all_lookups_below_it() {
        let mut cache = LookupCache::default();
        let paths = ["a", "b", "c", "d", "e", "f", "g", "/no"];
        ask(&mut cache, &paths, -ENOENT, Version::after(5));
        assert!(
            cache.is_missing(b"/no\0", Version::after(5))
                && !cache.is_missing(b"/no\0", Version::after(6))
        );
        let stat = LookupKey {
            nr: abi::SYS_NEWFSTATAT,
            ..link("/no")
        };
        assert_eq!(cache.get(&stat, Version::after(5)), Some(found(-ENOENT)));
        assert!(cache.is_missing(b"/no/more\0", Version::after(5)));
        assert!(
            !cache.is_missing(b"/other\0", Version::after(5))
                && !cache.is_missing(b"/nor\0", Version::after(5))
        );
    }

    #[test]
    fn a_dangling_link_exists() {
        let mut cache = LookupCache::default();
        ask(
            &mut cache,
            &["a", "b", "c", "d", "e", "f", "g"],
            0,
            Version::after(5),
        );
        let stat = LookupKey {
            nr: abi::SYS_NEWFSTATAT,
            ..link("/dangling")
        };
        let all = cache.on_miss(&stat).into_iter();
        cache.fill(
            all.map(|key| (key, found(-ENOENT))).collect(),
            Version::after(6),
        );
        assert_eq!(cache.get(&stat, Version::after(6)), Some(found(-ENOENT)));
        assert_eq!(cache.get(&link("/dangling"), Version::after(6)), None);
        assert!(!cache.is_missing(b"/dangling\0", Version::after(6)));
    }

    #[test]
    fn prefetched_lookups_are_cached() {
        let mut cache = LookupCache::default();
        cache.fill(
            vec![(link("/a"), found(-ENOENT)), (link("/b"), found(0))],
            Version::after(3),
        );
        assert_eq!(cache.get(&link("/b"), Version::after(3)), Some(found(0)));
        assert!(cache.is_missing(b"/a/c\0", Version::after(3)));
        assert_eq!(cache.get(&link("/b"), Version::after(4)), None);
    }

    #[test]
    fn the_cache_is_bounded() {
        let mut cache = LookupCache::default();
        ask(&mut cache, &["/often", "/often"], 0, Version::after(1));
        for number in 0..10 * MAX_ENTRIES {
            ask(&mut cache, &[&number.to_string()], 0, Version::after(1));
        }
        assert_eq!(cache.entries.len(), MAX_ENTRIES);
        assert!(
            cache
                .entries
                .iter()
                .any(|entry| entry.key == link("/often"))
        );
    }
}
