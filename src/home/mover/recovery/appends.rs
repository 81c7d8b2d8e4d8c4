//! Removes what a process has appended to files since its last recovery point.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use rustix::fs::{OFlags, fcntl_getfl};

use super::RecoveryError;
use super::state::{set_word, word};
use crate::home::mover::inject::stubs;
use crate::image::store::journal::Append;
use crate::sys::stub::stage::journal::{APPENDED, FD};
use crate::sys::tracked;

/// The files that a recovery of `pid` would truncate.
pub(in crate::home) fn appended_files(pid: i32) -> io::Result<Vec<Append>> {
    let first = stubs::deputy(pid)?.ok_or(RecoveryError::Unprotected)?;
    if word(pid, first + APPENDED)? == 0 {
        return Ok(Vec::new());
    }
    let journal = tracked::copy_of_descriptor(pid, word(pid, first + FD)? as i32)?;
    Append::read(&journal.into())
}

/// Changes nothing unless all new bytes are the process's own.
pub(super) fn truncate(pid: i32, first: u64, journal: &File) -> io::Result<()> {
    let appended @ 1.. = word(pid, first + APPENDED)? else {
        return Ok(());
    };
    let mut table = Append::read(journal)?;
    let mut files = Vec::new();
    for entry in &table {
        files.push(open(pid, entry).ok_or_else(|| RecoveryError::FileChanged(entry.path.clone()))?);
    }
    // An earlier mover may have been killed after it had truncated them.
    if ![appended, 0].contains(&files.iter().map(|(_, growth)| growth).sum()) {
        let paths = Vec::from_iter(table.drain(..).map(|it| it.path));
        return Err(RecoveryError::FileChanged(paths.join(" or ")).into());
    }
    for ((file, _), entry) in files.iter().zip(&table) {
        file.set_len(entry.size)?;
    }
    set_word(pid, first + APPENDED, 0)
}

/// Also returns by how much the file has grown.
fn open(pid: i32, entry: &Append) -> Option<(File, u64)> {
    let examine = |file: File| {
        let status = file
            .metadata()
            .ok()
            .filter(|it| (it.dev(), it.ino()) == entry.id)?;
        let is_writable = fcntl_getfl(&file)
            .ok()?
            .intersects(OFlags::WRONLY | OFlags::RDWR);
        is_writable.then_some((file, status.len().checked_sub(entry.size)?))
    };
    let by_path = || {
        OpenOptions::new()
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(&entry.path)
    };
    let by_fd = tracked::copy_of_descriptor(pid, entry.fd)
        .ok()
        .map(File::from);
    by_fd.and_then(examine).or_else(|| examine(by_path().ok()?))
}
