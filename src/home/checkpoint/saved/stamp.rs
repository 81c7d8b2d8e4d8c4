//! File metadata by which a restart detects changes.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;

use serde::{Deserialize, Serialize};

/// The size and modification time of a regular file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stamp {
    pub(super) size: u64,
    /// Seconds and nanoseconds.
    mtime: (i64, i64),
}

impl Stamp {
    pub(super) fn of(metadata: &Metadata) -> Option<Stamp> {
        metadata.is_file().then(|| Stamp {
            size: metadata.len(),
            mtime: (metadata.mtime(), metadata.mtime_nsec()),
        })
    }

    pub(super) fn read(path: &str) -> Option<Stamp> {
        Stamp::of(&fs::metadata(path).ok()?)
    }
}

/// Stamps by pathname.
pub type Stamps = BTreeMap<String, Stamp>;
