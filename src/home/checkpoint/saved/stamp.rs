//! File metadata by which a restart detects changes, or which it gives to the files that it recreates.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, chown};

use rustix::fs::{AtFlags, CWD, Mode, Timespec, Timestamps, chmod, utimensat};
use rustix::process::{getegid, geteuid};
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
    /// The owner and group of such a file, unless they are those of the job.
    uid: Option<u32>,
    gid: Option<u32>,
}

impl Stamp {
    pub(super) fn of(metadata: &Metadata) -> Option<Stamp> {
        metadata.is_file().then(|| Stamp {
            size: metadata.len(),
            mtime: (metadata.mtime(), metadata.mtime_nsec()),
            ..Stamp::default()
        })
    }

    pub(super) fn line(&self) -> String {
        format!("{} {}.{:09}", self.size, self.mtime.0, self.mtime.1)
    }

    pub(super) fn read(path: &str) -> Option<Stamp> {
        Stamp::of(&fs::metadata(path).ok()?)
    }
}

/// Stamps by pathname. Stored files have the key `stored:N`, where N is a single process's
/// descriptor or an index into a tree's objects.
pub type Stamps = BTreeMap<String, Stamp>;

/// Records the owner, permissions and modification time of stored file `index`.
pub(crate) fn record_copy(stamps: &mut Stamps, index: usize, metadata: &Metadata) {
    let stamp = Stamp {
        size: metadata.len(),
        mtime: (metadata.mtime(), metadata.mtime_nsec()),
        mode: Some(metadata.mode() & 0o7777),
        uid: Some(metadata.uid()).filter(|it| *it != geteuid().as_raw()),
        gid: Some(metadata.gid()).filter(|it| *it != getegid().as_raw()),
    };
    stamps.insert(format!("stored:{index}"), stamp);
}

/// Applies them to the copy of `name` at `path`, which may be impossible to reopen afterwards.
/// Prints a warning on `errors` if the owner cannot be restored.
pub(crate) fn restore(
    stamps: &Stamps,
    index: usize,
    (name, path): (&str, &str),
    errors: &impl AsFd,
) -> io::Result<()> {
    if let Some(stamp) = stamps.get(&format!("stored:{index}"))
        && let Some(mode) = stamp.mode
    {
        let (tv_sec, tv_nsec) = stamp.mtime;
        let time = Timespec { tv_sec, tv_nsec };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        utimensat(CWD, path, &times, AtFlags::empty())?;
        let mut mode = Mode::from_raw_mode(mode);
        if stamp.uid.or(stamp.gid).is_some() && chown(path, stamp.uid, stamp.gid).is_err() {
            let warning =
                format!("mosrun: warning: cannot restore the owner or group of {name:?}\n");
            let _ = rustix::io::write(errors, warning.as_bytes());
            mode.remove(Mode::SUID | Mode::SGID);
        }
        chmod(path, mode)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines of `.NAME.stopped` are compared as text.
    #[test]
    fn a_stored_line_still_matches() {
        let stamp = Stamp {
            size: 4711,
            mtime: (1_799_182_561, 42),
            ..Stamp::default()
        };
        assert_eq!(stamp.line(), "4711 1799182561.000000042");
    }
}
