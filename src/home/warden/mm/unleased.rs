//! Shows the changes to a mapped file for which the kernel has no lease, such as another user's.
//!
//! A store through a mapping updates the change time only if its page is clean. The file's pages are
//! therefore written back first. Every later change then shows in its status.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;

use crate::sys::writers;

/// A full table is cleared.
const MAX_FILES: usize = 1024;

/// The fields of a file's status that a write changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Status {
    name: (u64, u64),
    size: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl Status {
    pub(super) fn of(file: &File) -> io::Result<Status> {
        file.metadata().map(|it| Status::from(&it))
    }

    /// Ignores changes of permissions and links.
    pub(super) fn has_data_of(&self, other: &Status) -> bool {
        (self.size, self.modified) == (other.size, other.modified)
    }
}

impl From<&Metadata> for Status {
    fn from(it: &Metadata) -> Status {
        Status {
            name: (it.dev(), it.ino()),
            size: it.len(),
            modified: (it.mtime(), it.mtime_nsec()),
            changed: (it.ctime(), it.ctime_nsec()),
        }
    }
}

/// The versions of the files that have been written back.
#[derive(Default)]
pub(super) struct CleanFiles(HashMap<Status, i64>);

impl CleanFiles {
    /// Returns the status of `file`, which its next change will alter, and its version. That is `new`
    /// unless the file is known. Returns `None` if it has changed too recently.
    pub(super) fn add(&mut self, file: &File, new: i64) -> io::Result<Option<(Status, i64)>> {
        let metadata = file.metadata()?;
        let status = Status::from(&metadata);
        if let Some(version) = self.0.get(&status) {
            return Ok(Some((status, *version)));
        }
        if !writers::is_settled(&metadata) {
            return Ok(None);
        }
        writers::write_back(file)?;
        if self.0.len() == MAX_FILES {
            self.0.clear();
        }
        Ok((Status::of(file)? == status).then(|| (status, *self.0.entry(status).or_insert(new))))
    }
}
