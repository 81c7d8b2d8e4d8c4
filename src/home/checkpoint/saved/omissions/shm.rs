//! Finds the closed files in `/dev/shm` that a checkpoint lacks, and that a reboot would remove.
//!
//! The kernel does not show who has created a file. One that may belong to another job cannot be
//! stored, because recreating it could affect that job. For the same reason, no warning goes to the
//! standard error of a job that continues.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::Omissions;
use crate::config::Paths;
use crate::image::format::areas::MEMORY_DIR;
use crate::sys::unix;

const NS: i64 = 1_000_000_000;
/// The job is paused for about 5 us per directory entry. Outside the pause, the search would miss
/// the files that the job creates or removes meanwhile.
const MAX_ENTRIES: usize = 5000;

impl Omissions {
    /// Adds the user's files that have changed since `began_ns`, in nanoseconds since 1970, unless
    /// `is_known`. Adds none if `checkpoint` would be removed with them. The search is limited unless
    /// the job `exits`.
    pub(crate) fn add_memory_files(
        &mut self,
        checkpoint: &Path,
        began_ns: i64,
        exits: bool,
        is_known: &dyn Fn(&Path, &Metadata) -> bool,
    ) {
        let device = |path: &Path| Some(path.metadata().ok()?.dev());
        if checkpoint.parent().and_then(device) == device(MEMORY_DIR.as_ref()) {
            return;
        }
        let mut left = if exits { usize::MAX } else { MAX_ENTRIES + 1 };
        let mut entries = |path: &Path| {
            let all = fs::read_dir(path).into_iter().flatten().flatten();
            let taken = Vec::from_iter(all.take(left));
            left -= taken.len();
            taken
        };
        let (node, mut found) = (Paths::from_env(), Vec::new());
        let mut pending = entries(MEMORY_DIR.as_ref());
        while let Some(entry) = pending.pop() {
            let path = entry.path();
            let Some(it) = entry.metadata().ok().filter(|it| it.uid() == unix::euid()) else {
                continue;
            };
            if it.is_dir() && path != node.root() && !Paths::under(&path).is_temporary() {
                pending.extend(entries(&path));
            } else if it.is_file()
                && (it.ctime(), it.ctime_nsec()) >= (began_ns / NS, began_ns % NS)
                && !is_known(&path, &it)
            {
                found.push(path);
            }
        }
        if left == 0 {
            self.0.insert(format!(
                "any closed files of the job in /dev/shm, of which only {MAX_ENTRIES} entries were examined"
            ));
        }
        if let Some(first) = found.iter().min() {
            let others = match found.len() - 1 {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            self.0.insert(format!(
                "the closed file {first:?}{others}, which may belong to the job and would not survive a reboot"
            ));
        }
    }
}
