//! Processes, their limits and descriptors, clocks.

use std::ffi::{CString, OsStr};
use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;

use super::errno::check;

/// The signal that cannot be caught.
pub const SIGKILL: i32 = libc::SIGKILL;
pub const SIGXCPU: i32 = libc::SIGXCPU;

/// A descriptor that the kernel has just made for us.
pub(super) fn owned(fd: i64) -> OwnedFd {
    // SAFETY: callers pass the fresh result of a call that makes a descriptor.
    unsafe { OwnedFd::from_raw_fd(fd as RawFd) }
}

/// A descriptor that becomes readable when the process ends.
pub fn pidfd_open(pid: i32) -> io::Result<OwnedFd> {
    // SAFETY: no pointers.
    check(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) }).map(owned)
}

/// Whether `/proc` is mounted where this process is, by which all others are seen.
pub fn sees_others() -> bool {
    std::path::Path::new("/proc/self").exists()
}

/// Whether there is a process of this number, also where it cannot be seen.
pub fn exists(pid: i32) -> bool {
    !matches!(kill(pid, 0), Err(error) if error.raw_os_error() == Some(libc::ESRCH))
}

/// The number that was given last.
///
/// # Errors
///
/// Where the kernel does not tell.
pub fn last_number() -> io::Result<i32> {
    let text = std::fs::read_to_string("/proc/sys/kernel/ns_last_pid")?;
    text.trim()
        .parse()
        .map_err(|_| io::ErrorKind::InvalidData.into())
}

/// Has the kernel look for the number of the next process or thread from `number` on.
///
/// # Errors
///
/// `PermissionDenied` without that right (`CAP_CHECKPOINT_RESTORE`).
pub fn number_next(number: i32) -> io::Result<()> {
    let last = number.saturating_sub(1).to_string();
    std::fs::write("/proc/sys/kernel/ns_last_pid", last)
}

/// The number of the calling thread.
pub fn gettid() -> i32 {
    // SAFETY: the call touches no memory and cannot fail.
    unsafe { libc::gettid() }
}

/// Signals a process (or, negative, a process group); signal 0 only checks.
pub fn kill(pid: i32, signo: i32) -> io::Result<()> {
    // SAFETY: no pointers.
    check(i64::from(unsafe { libc::kill(pid, signo) })).map(drop)
}

/// Signals one thread.
pub fn tgkill(pid: i32, tid: i32, signo: i32) -> io::Result<()> {
    // SAFETY: no pointers.
    check(unsafe { libc::syscall(libc::SYS_tgkill, pid, tid, signo) }).map(drop)
}

/// `get_robust_list` of a thread: head and length; (0, 0) when it has none.
pub fn robust_list(tid: i32) -> io::Result<(u64, u64)> {
    let (mut head, mut len) = (0u64, 0u64);
    // SAFETY: the kernel writes one word to each pointer.
    check(unsafe { libc::syscall(libc::SYS_get_robust_list, tid, &raw mut head, &raw mut len) })?;
    Ok(if head == 0 { (0, 0) } else { (head, len) })
}

/// Whether two processes share their memory (as between `vfork` and `exec`). `None` when the kernel does not tell.
pub fn same_memory(a: i32, b: i32) -> Option<bool> {
    const KCMP_VM: i32 = 1;
    same(a, b, KCMP_VM, (0, 0))
}

/// Whether two threads share their descriptors. `None` when the kernel does not tell.
pub fn same_files(a: i32, b: i32) -> Option<bool> {
    const KCMP_FILES: i32 = 2;
    same(a, b, KCMP_FILES, (0, 0))
}

/// Whether descriptor `of_a` of process `a` and `of_b` of `b` stand for one open file, with one position. `None` when the kernel does not tell.
pub fn same_open_file((a, of_a): (i32, i32), (b, of_b): (i32, i32)) -> Option<bool> {
    const KCMP_FILE: i32 = 0;
    same(a, b, KCMP_FILE, (of_a, of_b))
}

fn same(a: i32, b: i32, what: i32, (of_a, of_b): (i32, i32)) -> Option<bool> {
    // SAFETY: no pointers.
    match check(unsafe {
        libc::syscall(libc::SYS_kcmp, a, b, what, i64::from(of_a), i64::from(of_b))
    }) {
        Ok(order) => Some(order == 0),
        Err(_) => None,
    }
}

fn prctl(what: i32, a: u64, b: u64) -> io::Result<i64> {
    // SAFETY: the operations used here take plain numbers.
    check(i64::from(unsafe { libc::prctl(what, a, b, 0u64, 0u64) }))
}

/// Exec no longer grants rights; needed to install filters without privilege.
pub fn set_no_new_privs() -> io::Result<()> {
    prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0).map(drop)
}

/// The signal that this process gets when the thread that made it ends; 0: none.
pub fn set_parent_death_signal(signo: i32) -> io::Result<()> {
    prctl(libc::PR_SET_PDEATHSIG, signo as u64, 0).map(drop)
}

/// Declares a process that may trace this one, and with it all that it has started, where users may not trace all of their own
/// (`kernel.yama.ptrace_scope` 1).
pub const PR_SET_PTRACER: u64 = 0x5961_6d61;

/// Makes that declaration. Programs that this process becomes keep it, its children do not.
pub fn set_tracer(pid: i32) -> io::Result<()> {
    prctl(PR_SET_PTRACER as i32, pid as u64, 0).map(drop)
}

/// The process that has started this one.
pub fn parent() -> i32 {
    // SAFETY: takes no pointers and cannot fail.
    unsafe { libc::getppid() }
}

/// Whether others of the same user may trace and read this process.
pub fn set_dumpable(yes: bool) -> io::Result<()> {
    prctl(libc::PR_SET_DUMPABLE, u64::from(yes), 0).map(drop)
}

/// The name shown by `ps`; cut to 15 bytes.
pub fn set_name(name: &str) -> io::Result<()> {
    let name = c_string(name.as_ref())?;
    // SAFETY: `name` is a live C string.
    check(i64::from(unsafe {
        libc::prctl(libc::PR_SET_NAME, name.as_ptr(), 0u64, 0u64, 0u64)
    }))
    .map(drop)
}

/// Empties all capability sets of the calling thread.
pub fn drop_capabilities() -> io::Result<()> {
    // Version 3 of the interface: header, then two sets of three words.
    let header = [0x2008_0522u32, 0];
    let data = [0u32; 6];
    // SAFETY: both arrays have the layout and size that this version of the interface reads.
    check(unsafe { libc::syscall(libc::SYS_capset, header.as_ptr(), data.as_ptr()) }).map(drop)
}

/// Gives up the group that the caller's program has from its file (set-group-ID), for good.
pub fn give_up_group() -> io::Result<()> {
    let gid = gid();
    // SAFETY: no pointers.
    check(i64::from(unsafe { libc::setresgid(gid, gid, gid) }))?;
    // Its user may look into it again, as who moves it has to.
    set_dumpable(true)
}

/// Gives up the user and the group that this very program has from its file, for good; whether it had any. What a caller has given it stays.
pub fn give_up_set_id() -> io::Result<bool> {
    const SET_UID: u32 = 0o4000;
    const SET_GID: u32 = 0o2000;
    // SAFETY: they cannot fail.
    let (euid, egid) = unsafe { (libc::geteuid(), libc::getegid()) };
    if (euid, egid) == (uid(), gid()) {
        return Ok(false);
    }
    let (mode, owner, group) = match std::fs::metadata("/proc/self/exe") {
        Ok(file) => (file.mode(), file.uid(), file.gid()),
        // Whoever cannot know gives up all.
        Err(_) => (SET_UID | SET_GID, euid, egid),
    };
    let (has_group, has_user) = (
        mode & SET_GID != 0 && group == egid,
        mode & SET_UID != 0 && owner == euid,
    );
    if has_group {
        give_up_group()?;
    }
    if has_user {
        let uid = uid();
        // SAFETY: no pointers.
        check(i64::from(unsafe { libc::setresuid(uid, uid, uid) }))?;
        set_dumpable(true)?;
    }
    Ok(has_group || has_user)
}

/// Becomes that user and group, in all respects and for good, without supplementary groups.
pub fn set_user(uid: u32, gid: u32) -> io::Result<()> {
    // SAFETY: an empty list may be null.
    check(i64::from(unsafe { libc::setgroups(0, std::ptr::null()) }))?;
    // SAFETY: no pointers.
    check(i64::from(unsafe { libc::setresgid(gid, gid, gid) }))?;
    // SAFETY: no pointers.
    check(i64::from(unsafe { libc::setresuid(uid, uid, uid) })).map(drop)
}

pub fn uid() -> u32 {
    // SAFETY: cannot fail.
    unsafe { libc::getuid() }
}

pub fn effective_uid() -> u32 {
    // SAFETY: cannot fail.
    unsafe { libc::geteuid() }
}

pub fn gid() -> u32 {
    // SAFETY: cannot fail.
    unsafe { libc::getgid() }
}

pub fn pid() -> i32 {
    std::process::id() as i32
}

fn clock(id: libc::clockid_t) -> i64 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: `time` is live and writable; these clocks always exist.
    unsafe { libc::clock_gettime(id, &raw mut time) };
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

/// CLOCK_MONOTONIC in nanoseconds.
pub fn monotonic_ns() -> i64 {
    clock(libc::CLOCK_MONOTONIC)
}

/// What the calling thread has used of its processors, in nanoseconds.
pub fn thread_ns() -> i64 {
    clock(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// CLOCK_BOOTTIME in nanoseconds.
pub fn boottime_ns() -> i64 {
    clock(libc::CLOCK_BOOTTIME)
}

/// CLOCK_REALTIME in nanoseconds.
pub fn realtime_ns() -> i64 {
    clock(libc::CLOCK_REALTIME)
}

/// Forks; the child runs `child` and ends with its result as exit status, without running what was registered for exit. For
/// processes with one thread: in a child of a process with more, locks that other threads held stay held.
pub fn fork(child: impl FnOnce() -> i32) -> io::Result<i32> {
    // SAFETY: the child has its own copy of everything; a panic in it must not unwind into the parent's frames, so it ends it.
    let pid = check(i64::from(unsafe { libc::fork() }))?;
    Ok(forked(pid, child))
}

/// Behind a fork: the child's number in its parent; the child does not come back.
fn forked(pid: i64, child: impl FnOnce() -> i32) -> i32 {
    if pid > 0 {
        return pid as i32;
    }
    let code = std::panic::catch_unwind(std::panic::AssertUnwindSafe(child)).unwrap_or(101);
    exit_now(code)
}

/// What `clone3` takes to make a process or thread with the number at address `number`.
pub fn numbered(flags: u64, exit_signal: i32, number: u64) -> [u64; 10] {
    [flags, 0, 0, 0, exit_signal as u64, 0, 0, 0, number, 1]
}

/// The same with a number of its own, if this process may choose one.
///
/// # Errors
///
/// `PermissionDenied` without that right (`CAP_CHECKPOINT_RESTORE`), `AlreadyExists` when another process has the number.
pub fn fork_numbered(number: i32, child: impl FnOnce() -> i32) -> io::Result<i32> {
    let numbers = [number];
    let args = numbered(0, libc::SIGCHLD, numbers.as_ptr() as u64);
    // SAFETY: without CLONE_VM the child has its own copy of everything, as after `fork`. Both arrays are live, and as long as said.
    let pid = check(unsafe { libc::syscall(libc::SYS_clone3, args.as_ptr(), size_of_val(&args)) })?;
    Ok(forked(pid, child))
}

/// Ends the process at once: no handlers, no flushing.
pub fn exit_now(code: i32) -> ! {
    // SAFETY: does not return.
    unsafe { libc::_exit(code) }
}

/// Blocks until a signal arrives.
pub fn pause() {
    // SAFETY: no pointers.
    unsafe { libc::pause() };
}

/// The process group of this process.
pub fn group() -> i32 {
    // SAFETY: takes no pointers and cannot fail.
    unsafe { libc::getpgrp() }
}

/// Enters a process group of its session; 0: leads one of its own.
pub fn join_group(group: i32) -> io::Result<()> {
    // SAFETY: takes no pointers.
    check(i64::from(unsafe { libc::setpgid(0, group) })).map(drop)
}

/// Makes a child the leader of a process group.
pub fn lead_group(child: i32) -> io::Result<()> {
    // SAFETY: no pointers.
    check(i64::from(unsafe { libc::setpgid(child, child) })).map(drop)
}

/// Own session, own process group, no terminal.
pub fn setsid() -> io::Result<()> {
    // SAFETY: no pointers.
    check(i64::from(unsafe { libc::setsid() })).map(drop)
}

/// Sets the disposition of every signal to its default and unblocks all.
pub fn reset_signals() -> io::Result<()> {
    for signo in 1..=64 {
        // SAFETY: SIG_DFL runs no code. Signals that cannot be set (9, 19 and the library's own) stay as they are.
        unsafe { libc::signal(signo, libc::SIG_DFL) };
    }
    // SAFETY: all-zero is an empty set.
    let empty: libc::sigset_t = unsafe { std::mem::zeroed() };
    // SAFETY: `empty` is live.
    check(i64::from(unsafe {
        libc::sigprocmask(libc::SIG_SETMASK, &raw const empty, std::ptr::null_mut())
    }))
    .map(drop)
}

/// Closes all descriptors from `first` to `last`.
pub fn close_range(first: u32, last: u32) -> io::Result<()> {
    // SAFETY: owners of these descriptors in this process must not use them any more; used in fresh children only.
    check(unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) }).map(drop)
}

/// Fills `bytes` with random ones from the kernel.
pub fn random(bytes: &mut [u8]) -> io::Result<()> {
    let mut done = 0;
    while done < bytes.len() {
        let rest = &mut bytes[done..];
        // SAFETY: the kernel writes at most `rest.len()` bytes into `rest`.
        match check(unsafe { libc::getrandom(rest.as_mut_ptr().cast(), rest.len(), 0) } as i64) {
            Ok(n) => done += n as usize,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

pub(super) fn c_string(text: &OsStr) -> io::Result<CString> {
    CString::new(text.as_bytes()).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))
}

// Paths of earlier releases.
#[doc(hidden)]
pub use super::tracked::copy_of_descriptor;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::ptrace::wait_for;
    use crate::sys::status::Status;

    #[test]
    fn a_forked_child_gives_its_status() {
        let pid = fork(|| 42).unwrap();
        assert_eq!(wait_for(pid).unwrap(), Status::Exited(42));
        assert!(kill(pid, 0).is_err());
    }

    #[test]
    fn clocks_are_read() {
        let monotonic = monotonic_ns();
        assert!(monotonic > 0 && boottime_ns() >= monotonic);
        assert!(realtime_ns() > 1_600_000_000_000_000_000);
        let mut bytes = [0; 16];
        random(&mut bytes).unwrap();
        assert_ne!(bytes, [0; 16]);
        assert_eq!(same_memory(pid(), pid()), Some(true));
    }
}
