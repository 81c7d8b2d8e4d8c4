//! Cache segments: files in memory that a user's hosts fill with file data and access history.
//!
//! mosd only creates and evicts them. A segment cannot grow, and eviction truncates it, which frees
//! its memory even while hosts have it open.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::time::{Duration, Instant};

use rustix::fs::{SealFlags, fcntl_add_seals};

use crate::sys::backing::Backing;
use crate::wire::control::HomeFile;

/// Each holds an fd open.
const MAX_SEGMENTS: usize = 256;
/// A store that was requested this recently is not evicted for another segment. Its hosts would
/// create it again at once.
const IN_USE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Segments(HashMap<(u32, HomeFile), Segment>);

struct Segment {
    file: File,
    len: u64,
    used: Instant,
}

impl Segment {
    fn new(len: u64, used: Instant) -> io::Result<Segment> {
        let file = Backing::new()?.file()?;
        file.set_len(len)?;
        fcntl_add_seals(&file, SealFlags::GROW | SealFlags::SEAL)?;
        Ok(Segment { file, len, used })
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        if let Err(error) = self.file.set_len(0) {
            log::warn!("cannot release cached file data: {error}");
        }
    }
}

impl Segments {
    /// Finds or creates a segment of `uid`, keeping the total within `capacity` bytes.
    pub(super) fn open(
        &mut self,
        uid: u32,
        name: &HomeFile,
        capacity: impl FnOnce() -> u64,
        now: Instant,
    ) -> Option<File> {
        let key = (uid, name.clone());
        if !self.0.contains_key(&key) {
            let capacity = capacity();
            let in_use = self
                .0
                .iter()
                .filter(|((_, name), it)| name.is_store() && now < it.used + IN_USE);
            let reserved: u64 = in_use.map(|(_, it)| it.len).sum();
            let len = name
                .segment_len()
                .filter(|len| *len <= capacity.saturating_sub(reserved))?;
            while self.0.len() >= MAX_SEGMENTS || self.bytes() + len > capacity {
                let oldest = self
                    .0
                    .iter()
                    .min_by_key(|((_, name), it)| (name.is_store(), it.used));
                let oldest = oldest?.0.clone();
                self.0.remove(&oldest);
            }
            self.0.insert(key.clone(), Segment::new(len, now).ok()?);
        }
        let segment = self.0.get_mut(&key)?;
        segment.used = now;
        segment.file.try_clone().ok()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.values().map(|segment| segment.len).sum()
    }

    /// Evicts the segments that no host has asked for within `idle`.
    pub(super) fn expire(&mut self, now: Instant, idle: Duration) {
        self.0
            .retain(|_, segment| now.saturating_duration_since(segment.used) < idle);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn segments_are_per_user_and_eviction_frees_them() {
        let (mut segments, start) = (Segments::default(), Instant::now());
        let name = HomeFile::store(Ipv4Addr::LOCALHOST, 40);
        let mut open = |uid, second| {
            segments
                .open(uid, &name, || 100, start + Duration::from_secs(second))
                .unwrap()
        };
        let first_byte = |file: &File| {
            let mut byte = [0];
            file.read_exact_at(&mut byte, 0).ok().map(|()| byte[0])
        };
        let own = open(7, 0);
        own.write_all_at(&[1], 0).unwrap();
        assert!(own.write_all_at(&[1], 40).is_err());
        let foreign = open(8, 1);
        assert_eq!([&open(7, 2), &foreign].map(first_byte), [Some(1), Some(0)]);
        open(9, 31);
        assert_eq!([&own, &foreign].map(first_byte), [Some(1), None]);
        assert!(foreign.write_all_at(&[1], 0).is_err());
        assert!(segments.open(8, &name, || 39, start).is_none());
        assert!(segments.open(8, &name, || 100, start).is_none());
        segments.expire(start, Duration::ZERO);
        assert_eq!((segments.bytes(), first_byte(&own)), (0, None));
    }
}
