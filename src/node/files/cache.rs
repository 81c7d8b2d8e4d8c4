//! An LRU cache of the programs and libraries that guests map, so that each is fetched from home once.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use crate::node::clients::{ClientId, Clients, Message};
use crate::node::files::segments::Segments;
use crate::sys::ids::{Fd, Pid};
use crate::sys::socket::Peer;
use crate::sys::{backing, room};
use crate::wire::control::{FromMosd, HomeFile};

/// Entries unused for this long are dropped.
const IDLE: Duration = Duration::from_secs(900);

/// A file is worth fetching whole once this many hosts have missed it.
const POPULAR: usize = 3;
/// Hosts that start this close together probably run one program, so their first miss suffices.
const SIBLING_WINDOW: Duration = Duration::from_secs(1);
const MAX_MISSES: usize = 1024;
const PRESSURE_INTERVAL: Duration = Duration::from_secs(1);

/// Keyed by uid, so that users cannot learn what others run.
#[derive(Default)]
pub struct FileCache {
    files: HashMap<(u32, HomeFile), Entry>,
    /// The hosts that have missed each file.
    misses: HashMap<(u32, HomeFile), Vec<ClientId>>,
    /// These have a separate budget, so that a large input does not evict the libraries.
    segments: Segments,
    pressure_checked: Option<Instant>,
}

struct Entry {
    contents: File,
    bytes: u64,
    used: Instant,
}

impl FileCache {
    fn find(&mut self, uid: u32, file: &HomeFile, now: Instant) -> Option<&File> {
        let entry = self.files.get_mut(&(uid, file.clone()))?;
        entry.used = now;
        Some(&entry.contents)
    }

    /// Returns whether the host should fetch the whole file for the cache.
    fn record_miss(&mut self, name: (u32, HomeFile), host: ClientId) -> bool {
        if self.misses.len() == MAX_MISSES {
            self.misses.clear();
        }
        let hosts = self.misses.entry(name).or_default();
        if !hosts.contains(&host) {
            hosts.push(host);
        }
        let popular = hosts.len() == POPULAR;
        if popular {
            hosts.clear();
        }
        popular
    }

    /// Inserts an entry, evicting the least recently used ones to stay within `capacity` bytes.
    fn insert(&mut self, name: (u32, HomeFile), entry: Entry, capacity: u64) {
        if entry.bytes > capacity {
            return;
        }
        self.files.remove(&name);
        while self.bytes() + entry.bytes > capacity
            && let Some((oldest, _)) = self.files.iter().min_by_key(|(_, entry)| entry.used)
        {
            let oldest = oldest.clone();
            self.files.remove(&oldest);
        }
        self.files.insert(name, entry);
    }

    fn bytes(&self) -> u64 {
        self.files.values().map(|entry| entry.bytes).sum()
    }

    pub fn expire(&mut self, now: Instant) {
        let is_used = |entry: &Entry| now.saturating_duration_since(entry.used) < IDLE;
        self.files.retain(|_, entry| is_used(entry));
        self.segments.expire(now, IDLE);
        let is_due = self
            .pressure_checked
            .is_none_or(|at| now >= at + PRESSURE_INTERVAL);
        if is_due && self.segments.bytes() > 0 {
            self.pressure_checked = Some(now);
            if room::available().is_ok_and(|free| free < 2 * self.segments.bytes()) {
                self.segments.expire(now, Duration::ZERO);
            }
        }
    }

    /// Answers a host's request for a file. `memory_mb` is the node's total memory.
    pub fn lookup(
        &mut self,
        clients: &Clients,
        host: ClientId,
        file: HomeFile,
        memory_mb: u32,
    ) -> Vec<Message> {
        let Some(uid) = clients.uid(host) else {
            return Vec::new();
        };
        if file.segment_len().is_some() {
            let capacity = || capacity(memory_mb).min(room::available().unwrap_or(0) / 4);
            let fd = self
                .segments
                .open(uid, &file, capacity, Instant::now())
                .map(OwnedFd::from);
            return vec![Message::new(host, FromMosd::Contents { file }).with_fd(fd)];
        }
        let found = self.find(uid, &file, Instant::now());
        let fd = found.and_then(|it| it.try_clone().ok()).map(OwnedFd::from);
        let cacheable = !clients.is_outdated(host) && file.size <= capacity(memory_mb) / 2;
        let mut replies = Vec::new();
        if fd.is_none()
            && cacheable
            && (clients.has_sibling(host, SIBLING_WINDOW)
                || self.record_miss((uid, file.clone()), host))
        {
            replies.push(Message::new(host, FromMosd::Popular { file: file.clone() }));
        }
        replies.push(Message::new(host, FromMosd::Contents { file }).with_fd(fd));
        replies
    }

    /// Caches the contents that a host has open as `fd`.
    pub fn store(&mut self, host: Peer, file: HomeFile, fd: Fd, memory_mb: u32) {
        match open_sealed(Pid(host.pid), fd) {
            Ok(entry) => self.insert((host.uid, file), entry, capacity(memory_mb)),
            Err(error) => log::debug!("file not cached: {error}"),
        }
    }
}

/// The cache size in bytes: 1/16 of the node's memory, at most 1 GiB.
fn capacity(memory_mb: u32) -> u64 {
    ((u64::from(memory_mb) << 20) / 16).min(1 << 30)
}

fn open_sealed(pid: Pid, fd: Fd) -> io::Result<Entry> {
    let contents = File::open(format!("/proc/{pid}/fd/{fd}"))?;
    if !backing::is_final(&contents) {
        return Err(io::Error::other("the file is not sealed"));
    }
    Ok(Entry {
        bytes: contents.metadata()?.len(),
        contents,
        used: Instant::now(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn the_least_recently_used_file_is_evicted() {
        let begin = Instant::now();
        let at = |second: u64| begin + Duration::from_secs(second);
        let file = |inode: u64| HomeFile {
            home: Ipv4Addr::LOCALHOST,
            name: (1, inode),
            size: 0,
            changed: [0; 2],
        };
        let entry = |bytes: u64, second: u64| Entry {
            contents: File::open("/dev/null").unwrap(),
            bytes,
            used: at(second),
        };
        let mut cache = FileCache::default();
        cache.insert((7, file(1)), entry(40, 0), 100);
        cache.insert((7, file(2)), entry(40, 1), 100);
        assert!(cache.find(7, &file(1), at(2)).is_some());
        assert!(cache.find(8, &file(1), at(2)).is_none(), "another user's");
        cache.insert((7, file(4)), entry(101, 3), 100);
        cache.insert((7, file(3)), entry(50, 3), 100);
        assert!(cache.find(7, &file(2), at(4)).is_none());
        assert!(cache.find(7, &file(1), at(4)).is_some());
        // Replacing an entry frees its old size.
        cache.insert((7, file(3)), entry(60, 5), 100);
        assert_eq!(cache.bytes(), 100);
        cache.expire(at(4) + IDLE);
        assert_eq!((cache.files.len(), cache.bytes()), (1, 60));
        let popular = [1, 1, 2, 3, 4].map(|host| cache.record_miss((7, file(9)), ClientId(host)));
        assert_eq!(popular, [false, false, false, true, false]);
    }
}
