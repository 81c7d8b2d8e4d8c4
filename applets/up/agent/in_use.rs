//! Keeps `mos down` from deleting a binary that a temporary node is using.
//!
//! The node's agent holds a record lock on the file, which NFS also shows to the other machines.

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::sys::file_ops::RecordLock;

/// Marks this binary as used until the result is closed in all processes.
pub fn mark() -> io::Result<File> {
    let (path, file) = (std::env::current_exe()?, File::open("/proc/self/exe")?);
    // Some network filesystems have no locks.
    let _ = lock(&path, libc::F_RDLCK).set(&file);
    match path.exists() {
        true => Ok(file),
        false => Err(io::Error::other(
            "the mos binary has just been removed; repeat the command",
        )),
    }
}

pub fn is_marked(path: &Path) -> bool {
    let conflict = || lock(path, libc::F_WRLCK).test(&File::open(path)?);
    path.symlink_metadata().is_ok_and(|it| it.is_file())
        && conflict().is_ok_and(|it| it.kind == libc::F_RDLCK)
}

/// The byte depends on the file name, because a node's binary is a hard link to the cached one.
fn lock(path: &Path, kind: i32) -> RecordLock {
    let name = path.file_name().unwrap_or_default().as_bytes();
    RecordLock {
        kind,
        start: name.iter().copied().map(i64::from).sum(),
        len: 1,
    }
}
