//! Determines which file a mapping or descriptor refers to, and whether it still has a name.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::image::{Area, FileArea};
use crate::sys::{filesystems, procfs};

pub(super) const DELETED: &str = " (deleted)";

/// Whether `path`, as `/proc` shows it, was unlinked.
pub(super) fn is_unlinked(path: &str) -> bool {
    path.ends_with(DELETED) || is_nfs_placeholder(path)
}

/// The process or thread whose directory in `/proc` contains `path`.
pub(super) fn proc_owner(path: &str) -> Option<i32> {
    let id = |text: &str| text.split(['/', ' ']).next()?.parse().ok();
    let rest = path.strip_prefix("/proc/")?;
    id(rest.split_once("/task/").map_or(rest, |(_, thread)| thread))
}

/// An NFS client renames an open file instead of unlinking it, and removes it on the last close.
fn is_nfs_placeholder(path: &str) -> bool {
    const DIGITS: usize = 24;
    path.rsplit_once("/.nfs").is_some_and(|(_, number)| {
        number.len() == DIGITS && number.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// Whether a copy can replace the regular file that `pid` has open as `fd`: it was unlinked, and
/// no other link expects writes to it. On overlayfs, a removed lower file keeps its link count.
pub(super) fn is_replaceable((pid, fd): (i32, i32), path: &str, links: u64) -> bool {
    links <= u64::from(is_nfs_placeholder(path))
        || is_unlinked(path) && procfs::writes(pid, fd).is_ok_and(|writes| !writes)
}

/// The device of a mapped file according to stat(2), or `None` if it cannot be determined.
///
/// `/proc/PID/maps` shows one device for all subvolumes of Btrfs and all layers of overlayfs,
/// although their inode numbers overlap.
pub(super) fn device(pid: i32, area: &Area, file: &FileArea) -> Option<u64> {
    let (pid, start, end) = (procfs::living(pid), area.start, area.end);
    // Following this link requires CAP_CHECKPOINT_RESTORE.
    let link = format!("/proc/{pid}/map_files/{start:x}-{end:x}");
    let stat = |path| fs::metadata(path).ok().filter(|it| it.ino() == file.inode);
    if let Some(metadata) = stat(&link).or_else(|| stat(&file.path)) {
        return Some(metadata.dev());
    }
    match filesystems::type_of(file.dev).as_deref() {
        Some("btrfs") => Some(fs::metadata(Path::new(&file.path).parent()?).ok()?.dev()),
        Some("overlay") => None,
        _ => Some(file.dev),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nfs_placeholders_count_as_unlinked() {
        assert!(is_unlinked("/home/.nfs00000000000a41f200000003"));
        assert!(!is_unlinked("/home/.nfs00000000000a41f200000003/file"));
        assert!(!is_unlinked("/home/.nfsrc"));
    }
}
