//! Finds the writers of a file that a lease does not reveal.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::fs::{SealFlags, fcntl_get_seals, fstatfs};

use super::errno::{check, is_absent};
use super::openers::own_path;
use super::{process, procfs};

/// The device and inode number in `/proc/PID/maps`. On overlayfs and Btrfs, stat(2) gives others.
pub(crate) type MappedId = (u64, u64);

pub(crate) fn mapped_id(file: &File) -> io::Result<MappedId> {
    let (null, fd) = (std::ptr::null_mut(), file.as_raw_fd());
    // SAFETY: the kernel chooses an unused address, and nothing accesses the mapping.
    let start = unsafe { libc::mmap(null, 1, libc::PROT_NONE, libc::MAP_PRIVATE, fd, 0) };
    check(start as i64)?;
    let maps = procfs::maps(process::pid());
    // SAFETY: removes only the mapping made above.
    unsafe { libc::munmap(start, 1) };
    let own = maps?.into_iter().find(|it| it.start == start as u64);
    own.map(|it| (it.dev, it.inode))
        .ok_or(ErrorKind::NotFound.into())
}

/// Whether a mapping may refer to a file of an underlying filesystem. Once its fd is closed, it
/// does not prevent a lease.
pub(crate) fn is_stacked(file: &File) -> io::Result<bool> {
    Ok([libc::OVERLAYFS_SUPER_MAGIC, libc::FUSE_SUPER_MAGIC].contains(&fstatfs(file)?.f_type))
}

/// Whether another machine's write can be visible before any status shows it. A FUSE server may report
/// what it likes; MooseFS sets the times about a second after the writer's close.
pub(crate) fn may_change_unseen(file: &File) -> bool {
    !fstatfs(file).is_ok_and(|it| it.f_type != libc::FUSE_SUPER_MAGIC)
}

/// Whether the first store through a new mapping always updates the change time.
pub(crate) fn stores_update_ctime(file: &File) -> bool {
    fstatfs(file).is_ok_and(|it| it.f_type != libc::TMPFS_MAGIC)
}

/// Whether the next change to a file will give it another change time, even one in whole seconds.
pub(crate) fn is_settled(status: &Metadata) -> bool {
    const MIN_AGE_S: u64 = 2;
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    now > (status.ctime() as u64).saturating_add(MIN_AGE_S)
}

/// Writes back the dirty pages of a file, so that the next store through any mapping faults.
pub(crate) fn write_back(file: &File) -> io::Result<()> {
    match file.sync_data() {
        // A read-only filesystem need not implement it.
        Err(it) if matches!(it.raw_os_error(), Some(libc::EINVAL | libc::EROFS)) => Ok(()),
        result => result,
    }
}

/// Like [`write_back`] for a file on a local disk, but without a flush of the disk's cache.
pub(crate) fn clean_pages(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE
        | libc::SYNC_FILE_RANGE_WRITE
        | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: takes no pointers.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
    check(i64::from(result)).map(drop)
}

pub(crate) fn is_sealed(file: &File) -> bool {
    fcntl_get_seals(file).is_ok_and(|it| it.contains(SealFlags::WRITE | SealFlags::SHRINK))
}

/// Treats a process as having nothing if it has exited or may not be inspected.
pub(crate) fn if_visible<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if is_absent(&error) || error.kind() == ErrorKind::PermissionDenied => {
            Ok(T::default())
        }
        other => other,
    }
}

/// inotify watches, each of which ends when its file is modified or closed by a writer. They keep
/// neither the file nor its filesystem busy.
pub(crate) struct WriterWatches(OwnedFd);

impl WriterWatches {
    pub(crate) fn new() -> io::Result<WriterWatches> {
        Ok(WriterWatches(inotify::init(
            CreateFlags::CLOEXEC | CreateFlags::NONBLOCK,
        )?))
    }

    /// Returns the same ID for a file for as long as its watch lasts.
    pub(crate) fn add(&self, file: &File) -> io::Result<i32> {
        while rustix::io::read(&self.0, &mut [0u8; 4096]).is_ok() {}
        // Without `MASK_ADD`, the kernel would clear the mask of an existing watch for a moment.
        let how = WatchFlags::ONESHOT | WatchFlags::MASK_ADD;
        let flags = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE | how;
        Ok(inotify::add_watch(&self.0, own_path(file), flags)?)
    }

    pub(crate) fn remove(&self, id: i32) {
        // It may have ended.
        let _ = inotify::remove_watch(&self.0, id);
    }
}
