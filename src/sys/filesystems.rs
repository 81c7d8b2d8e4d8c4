//! Operations on whole filesystems.

use std::fs;
use std::path::PathBuf;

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

/// Decodes a path in `/proc/PID/mountinfo`.
pub(super) fn unescape(path: &str) -> PathBuf {
    let escapes = [
        ("\\040", " "),
        ("\\011", "\t"),
        ("\\012", "\n"),
        ("\\134", "\\"),
    ];
    escapes
        .iter()
        .fold(path.to_owned(), |path, (code, text)| {
            path.replace(code, text)
        })
        .into()
}

/// Each mount point, paired with each path of the same directory in another mount. Further mounts
/// may hide either path.
pub(crate) fn bind_mounts() -> Vec<(PathBuf, PathBuf)> {
    let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let mounts = Vec::from_iter(table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(2);
        Some((
            fields.next()?,
            unescape(fields.next()?),
            unescape(fields.next()?),
        ))
    }));
    let mut pairs = Vec::new();
    for (device, root, point) in &mounts {
        for (_, outer_root, outer_point) in mounts.iter().filter(|it| it.0 == *device) {
            let path = root
                .strip_prefix(outer_root)
                .map(|rest| outer_point.join(rest));
            pairs.extend(
                path.ok()
                    .filter(|it| it != point)
                    .map(|it| (point.clone(), it)),
            );
        }
    }
    pairs
}
