//! File metadata by which a restart detects changes, or which it gives to the files that it recreates.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{AtFlags, CWD, Mode, Timespec, Timestamps, chmod, utimensat};
use serde::{Deserialize, Serialize};

/// The size and modification time of a regular file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stamp {
    pub(super) size: u64,
    /// Seconds and nanoseconds.
    mtime: (i64, i64),
    /// Permission bits, only for a file that is stored in the checkpoint.
    mode: Option<u32>,
}

impl Stamp {
    pub(super) fn of(metadata: &Metadata) -> Option<Stamp> {
        metadata.is_file().then(|| Stamp {
            size: metadata.len(),
            mtime: (metadata.mtime(), metadata.mtime_nsec()),
            mode: None,
        })
    }

    pub(super) fn read(path: &str) -> Option<Stamp> {
        Stamp::of(&fs::metadata(path).ok()?)
    }
}

/// Stamps by pathname. Stored files have the key `stored:N`, where N is a single process's
/// descriptor or an index into a tree's objects.
pub type Stamps = BTreeMap<String, Stamp>;

/// Records the permissions and modification time of stored file `index`.
pub(crate) fn record_copy(stamps: &mut Stamps, index: usize, metadata: &Metadata) {
    if let Some(stamp) = Stamp::of(metadata) {
        let mode = Some(metadata.mode() & 0o7777);
        stamps.insert(format!("stored:{index}"), Stamp { mode, ..stamp });
    }
}

/// Applies them to the copy that is open as `fd`. It may be impossible to reopen afterwards.
pub(crate) fn restore_copy(stamps: &Stamps, index: usize, fd: i32) -> io::Result<()> {
    if let Some(stamp) = stamps.get(&format!("stored:{index}"))
        && let Some(mode) = stamp.mode
    {
        let (path, (tv_sec, tv_nsec)) = (format!("/proc/self/fd/{fd}"), stamp.mtime);
        let time = Timespec { tv_sec, tv_nsec };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        utimensat(CWD, &path, &times, AtFlags::empty())?;
        chmod(&path, Mode::from_raw_mode(mode))?;
    }
    Ok(())
}
