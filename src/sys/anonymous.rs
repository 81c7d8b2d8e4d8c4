//! Files that the kernel makes for a program and that have no name: counters, clocks, lists of what is waited for.

use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::time::Duration;

use super::errno::check;
use super::process::owned;

/// An `eventfd` with this count, from which each read takes one if it is a semaphore.
///
/// # Errors
///
/// When descriptors have run out, as for all others.
pub fn counter(count: u64, semaphore: bool) -> io::Result<OwnedFd> {
    let flags = if semaphore { libc::EFD_SEMAPHORE } else { 0 };
    // SAFETY: takes no pointers.
    let fd = check(i64::from(unsafe {
        libc::eventfd(0, flags | libc::EFD_CLOEXEC)
    }))?;
    if count > 0 {
        // SAFETY: the kernel reads one live word.
        check(unsafe { libc::write(fd as RawFd, (&raw const count).cast(), 8) } as i64)?;
    }
    Ok(owned(fd))
}

/// A `timerfd` of this clock that is due after `left` (zero: it is not set), and then every `interval`.
///
/// # Errors
///
/// Those of `timerfd_create`.
pub fn clock(clock: i32, left: Duration, interval: Duration) -> io::Result<OwnedFd> {
    let time = |time: Duration| libc::timespec {
        tv_sec: time.as_secs() as i64,
        tv_nsec: i64::from(time.subsec_nanos()),
    };
    // SAFETY: takes no pointers.
    let fd = check(i64::from(unsafe {
        libc::timerfd_create(clock, libc::TFD_CLOEXEC)
    }))?;
    let set = libc::itimerspec {
        it_interval: time(interval),
        it_value: time(left),
    };
    // SAFETY: the kernel reads one live `itimerspec`; the old one is not asked for.
    check(i64::from(unsafe {
        libc::timerfd_settime(fd as RawFd, 0, &raw const set, std::ptr::null_mut())
    }))?;
    Ok(owned(fd))
}

/// A `signalfd` of these signals, a bit each.
///
/// # Errors
///
/// Those of `signalfd`.
pub fn signals(mask: u64) -> io::Result<OwnedFd> {
    let (at, len) = (&raw const mask, size_of::<u64>());
    // SAFETY: the kernel reads a set of eight bytes.
    let fd = unsafe { libc::syscall(libc::SYS_signalfd4, -1, at, len, libc::O_CLOEXEC) };
    check(fd).map(owned)
}

/// An empty list for `epoll`.
///
/// # Errors
///
/// Those of `epoll_create1`.
pub fn list() -> io::Result<OwnedFd> {
    // SAFETY: takes no pointers.
    check(i64::from(unsafe {
        libc::epoll_create1(libc::EPOLL_CLOEXEC)
    }))
    .map(owned)
}

/// Adds a descriptor to such a list.
///
/// # Errors
///
/// Those of `epoll_ctl`.
pub fn list_add(list: RawFd, fd: RawFd, events: u32, data: u64) -> io::Result<()> {
    let mut event = libc::epoll_event { events, u64: data };
    // SAFETY: the kernel reads one live event.
    let added = unsafe { libc::epoll_ctl(list, libc::EPOLL_CTL_ADD, fd, &raw mut event) };
    check(i64::from(added)).map(drop)
}
