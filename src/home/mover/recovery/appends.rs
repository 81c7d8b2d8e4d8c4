//! Removes what a process has appended to files since its last recovery point.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use rustix::fs::fcntl_getfl;

use super::RecoveryError;
use super::state::set_word;
use crate::home::mover::inject::stubs;
use crate::image::store::journal::{Append, FileChanges};
use crate::migrate::deputy::Deputy;
use crate::sys::stub::file_state::is_writable;
use crate::sys::stub::stage::journal::{APPENDED, FD};
use crate::sys::{abi, mem, tracked};

/// The files that a recovery of `pid` would truncate.
pub(in crate::home) fn appended_files(pid: i32) -> io::Result<Vec<Append>> {
    let first = stubs::deputy(pid)?.ok_or(RecoveryError::Unprotected)?;
    if mem::read_word(pid, first + APPENDED)? == 0 {
        return Ok(Vec::new());
    }
    let journal = tracked::copy_of_descriptor(pid, mem::read_word(pid, first + FD)? as i32)?;
    Ok(FileChanges::read(&journal.into())?.appends)
}

/// Changes nothing unless all new bytes are the process's own. A later mover repeats this and
/// [`reopen`], until [`finish`] has been called.
pub(super) fn truncate(pid: i32, first: u64, journal: &File) -> io::Result<FileChanges> {
    let appended @ 1.. = mem::read_word(pid, first + APPENDED)? else {
        return Ok(FileChanges::default());
    };
    let changes = FileChanges::read(journal)?;
    let mut files = Vec::new();
    for entry in &changes.appends {
        files.push(open(pid, entry).ok_or_else(|| RecoveryError::FileChanged(entry.path.clone()))?);
    }
    // An earlier mover may have been killed after it had truncated them.
    if ![appended, 0].contains(&files.iter().map(|(_, growth)| growth).sum()) {
        let paths = Vec::from_iter(changes.appends.into_iter().map(|it| it.path));
        return Err(RecoveryError::FileChanged(paths.join(" or ")).into());
    }
    for ((file, _), entry) in files.iter().zip(&changes.appends) {
        file.set_len(entry.size)?;
    }
    Ok(changes)
}

/// Opens the files that the process has closed, in place of whatever has their fds now.
pub(super) fn reopen(pid: i32, changes: &FileChanges, deputy: &mut Deputy) -> io::Result<()> {
    for close in &changes.closes {
        let mut entries = changes.appends.iter();
        let entry = entries
            .find(|it| it.fd == close.fd)
            .ok_or(io::ErrorKind::InvalidData)?;
        let (path, flags) = (format!("{}\0", entry.path), u64::from(close.flags));
        let changed = || io::Error::from(RecoveryError::FileChanged(entry.path.clone()));
        let args = [0, flags, 0, 0, 0, 0];
        let opened = deputy
            .call_with(abi::SYS_OPEN, args, 0, path.as_bytes())
            .map_err(|_| changed())?;
        if opened != close.fd as u64 {
            let args = [
                opened,
                close.fd as u64,
                flags & libc::O_CLOEXEC as u64,
                0,
                0,
                0,
            ];
            deputy.call(abi::SYS_DUP3, args)?;
            deputy.call(abi::SYS_CLOSE, [opened, 0, 0, 0, 0, 0])?;
        }
        if tracked::file_of(pid, close.fd)? != entry.id {
            return Err(changed());
        }
    }
    Ok(())
}

pub(super) fn finish(pid: i32, first: u64) -> io::Result<()> {
    set_word(pid, first + APPENDED, 0)
}

/// Also returns by how much the file has grown.
fn open(pid: i32, entry: &Append) -> Option<(File, u64)> {
    let examine = |file: File| {
        let status = file
            .metadata()
            .ok()
            .filter(|it| (it.dev(), it.ino()) == entry.id)?;
        let is_writable = is_writable(fcntl_getfl(&file).ok()?);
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
