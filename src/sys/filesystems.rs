//! Operations on whole filesystems.

use std::fs;

/// Writes all modified data and metadata to disk and waits for completion (sync(2)).
pub fn sync_all() {
    // SAFETY: takes no arguments.
    unsafe { libc::sync() }
}

/// The type of the mounted filesystem that `/proc/PID/maps` shows as `device`.
pub fn type_of(device: u64) -> Option<String> {
    let number = format!("{}:{}", libc::major(device), libc::minor(device));
    let mounts = fs::read("/proc/self/mountinfo").ok()?;
    let mounts = String::from_utf8_lossy(&mounts);
    let mount = mounts
        .lines()
        .find(|line| line.split(' ').nth(2) == Some(&number))?;
    Some(mount.split_once(" - ")?.1.split(' ').next()?.to_owned())
}
