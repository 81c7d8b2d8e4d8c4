//! Prepares the replay of a worker's task log, which only a host can run.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

use super::RecoveryError;
use crate::image::store::journal::Point;
use crate::image::store::task_log::Resumption;
use crate::image::{Area, FileArea};
use crate::sys::mem;
use crate::sys::stub::stage::journal::{TASK_LOG, TASK_LOG_END};

pub(super) struct TaskLog {
    pub has_entries: bool,
    /// `None` if the next host must begin with a point of its own.
    resumption: Option<Resumption>,
    /// The files of which a guest has copies.
    mapped: Vec<FileArea>,
}

impl TaskLog {
    pub fn read(pid: i32, first: u64, point: &Point, has_home_copy: bool) -> io::Result<TaskLog> {
        let end = mem::read_word(pid, first + TASK_LOG_END)?;
        if end == u64::MAX {
            return Err(RecoveryError::MissingReply.into());
        }
        let copied = (point.image.program.areas.iter()).filter(|it: &&Area| !it.is_forwarded());
        let mut mapped = Vec::from_iter(copied.filter_map(|it| it.file.clone()));
        mapped.dedup_by_key(|it| it.inode);
        let resumption = Resumption {
            nmigs: 0,
            needed_at_home: point.needed_at_home(),
            needs_pages: !point.unchanged.is_empty() && !has_home_copy,
        };
        Ok(TaskLog {
            has_entries: end > TASK_LOG,
            resumption: Some(resumption),
            mapped,
        })
    }

    /// The process is not exactly as the point shows it, so no log can follow that.
    pub fn forbid(&mut self) -> Result<(), RecoveryError> {
        self.resumption = None;
        match self.has_entries {
            true => Err(RecoveryError::StaleLog),
            false => Ok(()),
        }
    }

    /// Call once the mapped files are leased. The lost host has noticed any change up to its last write to
    /// the journal, and the next host will notice those from now on.
    pub fn hand_over(&mut self, journal: &File, nmigs: u32) -> io::Result<()> {
        if self.has_entries {
            let written = journal.metadata()?;
            let has_changed = |file: &&FileArea| {
                std::fs::metadata(&file.path).is_ok_and(|it| {
                    it.ino() == file.inode
                        && (it.ctime(), it.ctime_nsec()) >= (written.mtime(), written.mtime_nsec())
                })
            };
            if let Some(file) = self.mapped.iter().find(has_changed) {
                return Err(RecoveryError::InputChanged(file.path.clone()).into());
            }
        }
        let resumption = self.resumption.take().map(|it| Resumption { nmigs, ..it });
        match resumption.map(|it| it.write(journal)) {
            Some(Err(error)) if self.has_entries => Err(error),
            // Without the record, the host takes a point before the first effect.
            _ => Ok(()),
        }
    }
}
