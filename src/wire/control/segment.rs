//! Names of cache segments: files in memory that a user's hosts on a node fill together.
//!
//! A host asks for one with `ToMosd::Contents`, and mosd creates it if necessary. The name has a
//! size that no file can have, so a mosd without segments reports a miss.

use std::net::Ipv4Addr;

use super::HomeFile;

const SEGMENT: u64 = 1 << 63;

impl HomeFile {
    /// The segment of `len` bytes for one extent of this version of the file.
    pub(crate) fn segment(&self, extent: u64, len: u32) -> Option<HomeFile> {
        (extent < 1 << 31).then(|| HomeFile {
            size: SEGMENT | extent << 32 | u64::from(len),
            ..self.clone()
        })
    }

    /// A segment of the key-value store for the guests from `home`.
    pub(crate) fn store(home: Ipv4Addr, len: u32) -> HomeFile {
        HomeFile {
            home,
            name: (0, 0),
            size: SEGMENT | u64::from(len),
            changed: [0; 2],
        }
    }

    pub(crate) fn is_store(&self) -> bool {
        self.name == (0, 0)
    }

    /// `None` if this names a file rather than a segment.
    pub(crate) fn segment_len(&self) -> Option<u64> {
        (self.size & SEGMENT != 0).then_some((self.size as u32).into())
    }
}
