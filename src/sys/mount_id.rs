//! Identifies one mount of a file system among all mounts, including those of earlier boots.

use std::ffi::{CStr, CString};

use super::mem::{word32, word64};

/// The size of `struct statx`.
pub const STATX_LEN: usize = 256;
/// The `statx` mask that [`from_statx`] needs.
pub const MASK: u32 = STATX_MNT_ID_UNIQUE | libc::STATX_CTIME;
/// Mount IDs start over at boot. The change time of this directory, set when it was mounted,
/// distinguishes boots.
pub const BOOT_MARKER: &CStr = c"/proc";

const STATX_MNT_ID_UNIQUE: u32 = 0x4000;
const CTIME_OFFSET: usize = 96;
const MNT_ID_OFFSET: usize = 144;

/// Computes the ID from the `statx` results for a file and for [`BOOT_MARKER`].
///
/// Its highest bit is set. Returns `None` before Linux 6.8, which reuses mount IDs.
pub fn from_statx(file: &[u8], boot: &[u8]) -> Option<u64> {
    let seconds = word64(boot, CTIME_OFFSET);
    let boot = (seconds << 30) | u64::from(word32(boot, CTIME_OFFSET + 8));
    let id = boot.wrapping_add(word64(file, MNT_ID_OFFSET));
    (word32(file, 0) & STATX_MNT_ID_UNIQUE != 0).then_some(id | (1 << 63))
}

/// Returns the ID of the mount that contains `path`.
pub fn of(path: &str) -> Option<u64> {
    from_statx(&statx(&CString::new(path).ok()?)?, &statx(BOOT_MARKER)?)
}

fn statx(path: &CStr) -> Option<[u8; STATX_LEN]> {
    let mut status = [0u8; STATX_LEN];
    let (path, to) = (path.as_ptr(), status.as_mut_ptr());
    // SAFETY: `path` is a live C string, and `to` has room for a `struct statx`.
    let result = unsafe { libc::syscall(libc::SYS_statx, libc::AT_FDCWD, path, 0, MASK, to) };
    (result == 0).then_some(status)
}
