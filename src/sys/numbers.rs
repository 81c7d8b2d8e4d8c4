//! Descriptors of this process by their numbers: those of a program that it is about to be.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use super::errno::check;

/// Whether something is open there.
pub fn is_open(fd: RawFd) -> bool {
    // SAFETY: takes no pointers.
    unsafe { libc::fcntl(fd, libc::F_GETFD) != -1 }
}

/// Whether the next program of this process has what is open there.
pub fn is_passed_on(fd: RawFd) -> bool {
    // SAFETY: takes no pointers.
    unsafe { libc::fcntl(fd, libc::F_GETFD) & libc::FD_CLOEXEC == 0 }
}

/// Gives an open file this number, whatever had it.
///
/// # Errors
///
/// When the number is above the limit.
pub fn put(file: OwnedFd, at: RawFd, closes_on_exec: bool) -> io::Result<()> {
    if file.as_raw_fd() != at {
        return copy(file.as_raw_fd(), at, closes_on_exec);
    }
    std::mem::forget(file);
    let flags = if closes_on_exec { libc::FD_CLOEXEC } else { 0 };
    // SAFETY: takes no pointers.
    check(i64::from(unsafe { libc::fcntl(at, libc::F_SETFD, flags) })).map(drop)
}

/// Gives what `from` stands for another number as well, whatever had it.
///
/// # Errors
///
/// When the number is above the limit, or nothing is open.
pub fn copy(from: RawFd, to: RawFd, closes_on_exec: bool) -> io::Result<()> {
    let flags = if closes_on_exec { libc::O_CLOEXEC } else { 0 };
    // SAFETY: takes no pointers. Whoever calls this gives up all descriptors of this process for those of the program that it becomes.
    check(i64::from(unsafe { libc::dup3(from, to, flags) })).map(drop)
}

/// The same open file under a number from `least` on.
///
/// # Errors
///
/// When there is none below the limit.
pub fn above(file: &impl AsRawFd, least: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: takes no pointers.
    let fd = check(i64::from(unsafe {
        libc::fcntl(file.as_raw_fd(), libc::F_DUPFD_CLOEXEC, least)
    }))?;
    // SAFETY: it was just made, and nobody else has it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as RawFd) })
}

/// Sets how calls on what is open there behave, as `open` takes that (`O_NONBLOCK` and the like).
///
/// # Errors
///
/// When nothing is open.
pub fn set_flags(fd: RawFd, flags: u32) -> io::Result<()> {
    // SAFETY: takes no pointers.
    check(i64::from(unsafe { libc::fcntl(fd, libc::F_SETFL, flags) })).map(drop)
}

/// Sets the position of what is open there.
///
/// # Errors
///
/// When it has none.
pub fn seek(fd: RawFd, position: u64) -> io::Result<()> {
    // SAFETY: takes no pointers.
    check(unsafe { libc::lseek(fd, position as i64, libc::SEEK_SET) }).map(drop)
}
