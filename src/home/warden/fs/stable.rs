//! Decides whether a file's change time identifies its contents, so that other nodes may cache them.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::time::{Duration, UNIX_EPOCH};

use crate::sys::ids::{Fd, Pid};
use crate::sys::openers::{is_of_system, own_path, reference};
use crate::sys::{abi, filesystems, lease};

/// Timestamps advance in clock ticks, so a younger file could change and keep its time.
const MIN_AGE: Duration = Duration::from_millis(100);

/// Whether the contents cannot change before the change time does. That is not so while the file
/// is open for writing: a write may be in progress, or a mapped page may be writable.
pub(crate) fn is_stable(pid: Pid, fd: Fd) -> io::Result<bool> {
    let file = reference(format!("/proc/{pid}/fd/{fd}").as_ref())?;
    if !filesystems::timestamps_all_writers(rustix::fs::fstatfs(&file)?.f_type as u64) {
        return Ok(false);
    }
    let status = file.metadata()?;
    let changed = Duration::new(status.ctime() as u64, status.ctime_nsec() as u32);
    let age = UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .saturating_sub(changed);
    if !status.is_file() || status.ctime_nsec() == 0 || age < MIN_AGE {
        return Ok(false);
    }
    let path = own_path(&file);
    let reader = File::options()
        .read(true)
        .custom_flags(abi::O_NONBLOCK as i32)
        .open(&path)?;
    match lease::take(&reader) {
        Ok(()) => lease::give_back(&reader).map(|()| true),
        // Only the owner can take a lease. The rule for shared mappings applies to others.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Ok(status.permissions().readonly() || is_of_system(&fs::read_link(path)?))
        }
        Err(_) => Ok(false),
    }
}
