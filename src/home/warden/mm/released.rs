//! Proves that a file had no writer between two leases, so that a host can reuse its copy. The change
//! time cannot, because it misses stores through mappings.

use std::collections::HashMap;
use std::fs::File;
use std::time::{Duration, Instant};

use crate::sys::filesystems::Filesystem;
use crate::sys::writers::{WriterWatches, is_settled};

/// Longer than a host keeps an unmapped copy.
const LIFETIME: Duration = Duration::from_secs(2);
const MAX_FILES: usize = 256;

#[derive(Default)]
pub(super) struct ReleasedFiles {
    /// Closed while unused, because a user may have only a few inotify instances.
    watches: Option<WriterWatches>,
    /// The version of each file and the time of its release, by watch ID.
    files: HashMap<i32, (i64, Instant)>,
}

impl ReleasedFiles {
    /// Call while the old lease is still held.
    pub(super) fn add(&mut self, file: &File, version: i64) {
        // inotify does not report the writers of other machines.
        let is_recent = !file.metadata().is_ok_and(|it| is_settled(&it));
        if is_recent && Filesystem::of(file).is_ok_and(Filesystem::is_shared) {
            return;
        }
        self.watches = self.watches.take().or_else(|| WriterWatches::new().ok());
        if self.files.len() < MAX_FILES
            && let Some(Ok(id)) = self.watches.as_ref().map(|it| it.add(file))
        {
            self.files.insert(id, (version, Instant::now()));
        }
    }

    /// The version of a file, if that is unchanged. Call when the new lease is held.
    pub(super) fn version(&self, file: &File) -> Option<i64> {
        let watches = self.watches.as_ref()?;
        let id = watches.add(file).ok()?;
        if !self.files.contains_key(&id) {
            watches.remove(id);
        }
        self.files.get(&id).map(|(version, _)| *version)
    }

    pub(super) fn expire(&mut self) {
        let Some(watches) = &self.watches else { return };
        for (id, _) in self.files.extract_if(|_, (_, at)| at.elapsed() > LIFETIME) {
            watches.remove(id);
        }
        self.watches.take_if(|_| self.files.is_empty());
    }
}
