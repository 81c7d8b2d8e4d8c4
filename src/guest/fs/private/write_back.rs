//! Writes local copies back, and drops those of deleted files.

use std::collections::HashSet;
use std::io::{self, Seek};
use std::os::unix::fs::FileExt;

use super::{FileId, LocalFile, TRANSFER_SIZE};
use crate::guest::fs::private::PrivateFiles;
use crate::guest::host::ignore_esrch;
use crate::guest::task::{Current, FdKind, Task};
use crate::image::format::ranges;
use crate::migrate::deputy::checked;
use crate::sys::ids::Fd;
use crate::sys::{abi, backing};

const MIN_PRUNE_THRESHOLD: usize = 8;

impl PrivateFiles {
    /// No thread may be writing. After an error, the local copies are still valid.
    pub fn write_back(&mut self, current: &mut Current) -> io::Result<()> {
        if self.files.is_empty() {
            return Ok(());
        }
        ignore_esrch(current.patches().revoke_all())?;
        self.prune(current)?;
        for local in self.files.values().filter(|local| local.is_dirty) {
            upload(current, local)?;
        }
        let mut fds = Vec::new();
        for (fd, _) in Vec::from_iter(current.fds().local()) {
            if let Some((open, _)) = self.get(current, fd) {
                current.call_home(
                    abi::SYS_LSEEK,
                    [fd.arg(), open.file.stream_position()?, abi::SEEK_SET],
                )?;
                fds.push(fd);
            }
        }
        for fd in fds {
            current.fds_mut().set_kind(fd, FdKind::Home);
        }
        self.descriptions.clear();
        for id in Vec::from_iter(self.files.keys().copied()) {
            self.remove(current, id)?;
        }
        current.collect_signals()
    }

    pub(super) fn remove(&mut self, current: &mut Current, id: FileId) -> io::Result<()> {
        let Some(local) = self.files.remove(&id) else {
            return Ok(());
        };
        // The guest's kernel may still have it open.
        local.contents.set_len(0)?;
        current.fds_mut().unhide(local.handle);
        current.close_at_home(local.handle)
    }

    pub(super) fn drop_closed_descriptions(&mut self, task: &Task) {
        let open = HashSet::<u64>::from_iter(task.fds().local().filter_map(|(_, it)| it.private()));
        self.descriptions.retain(|key, _| open.contains(key));
    }

    /// The files that the program no longer has open, with their handles.
    fn closed(&mut self, task: &Task) -> Vec<(FileId, Fd)> {
        self.drop_closed_descriptions(task);
        let open: HashSet<FileId> = self.descriptions.values().map(|open| open.id).collect();
        let closed = self.files.iter().filter(|(id, _)| !open.contains(id));
        closed.map(|(id, local)| (*id, local.handle)).collect()
    }

    pub(super) fn prune_if_due(&mut self, current: &mut Current) -> io::Result<()> {
        match self.closed(current).len() >= self.prune_threshold.max(MIN_PRUNE_THRESHOLD) {
            true => self.prune(current),
            false => Ok(()),
        }
    }

    /// Drops files that are closed and unlinked.
    pub(super) fn prune(&mut self, current: &mut Current) -> io::Result<()> {
        let mut kept = 0;
        for (id, handle) in self.closed(current) {
            match current.fstat_any(handle)? {
                Ok(stat) if stat.links == 0 => self.remove(current, id)?,
                _ => kept += 1,
            }
        }
        self.prune_threshold = 2 * kept;
        Ok(())
    }

    pub(super) fn update_sizes(&mut self, current: &mut Current) -> io::Result<()> {
        for local in self.files.values_mut().filter(|local| local.is_dirty) {
            let size = local.contents.metadata()?.len();
            if size != local.size_at_home {
                // This also frees the space reserved beyond the end.
                current.call_home(abi::SYS_FTRUNCATE, [local.handle.arg(), size])?;
                (local.size_at_home, local.reserved) = (size, local.reserved.min(size));
                current.collect_signals()?;
            }
        }
        Ok(())
    }
}

fn upload(current: &mut Current, local: &LocalFile) -> io::Result<()> {
    let size = local.contents.metadata()?.len();
    let extents = backing::data(&local.contents, 0, size)?;
    if ranges::total(&extents) < size {
        // Home may have old data where the copy has holes.
        current.call_home(abi::SYS_FTRUNCATE, [local.handle.arg(), 0])?;
    }
    // Writes to allocated space within the size succeed even on a full disk.
    current.call_home(abi::SYS_FTRUNCATE, [local.handle.arg(), size])?;
    let mut buffer = vec![0; TRANSFER_SIZE as usize];
    for (mut offset, end) in extents {
        while offset < end {
            let data = &mut buffer[..(end - offset).min(TRANSFER_SIZE) as usize];
            local.contents.read_exact_at(data, offset)?;
            offset += checked(current.deputy().write_part(local.handle.0, offset, data)?)?.max(1);
        }
    }
    Ok(())
}
