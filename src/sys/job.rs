//! Credentials, inherited attributes and job control for programs run on behalf of a remote caller.

pub(crate) mod exit;

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::abi::bit;
use super::unix::{self, check};
use super::{launch, limits, process, procfs};

/// Attributes that a program inherits across `execve` and that are meaningful on another machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attributes {
    umask: u32,
    nice: i32,
    ignored_signals: u64,
    /// Resource, soft limit and hard limit.
    limits: Vec<(u32, (u64, u64))>,
}

impl Attributes {
    /// Those that this process was started with.
    pub fn current() -> io::Result<Attributes> {
        let umask = unix::umask(0o077);
        unix::umask(umask);
        let ignored_signals = launch::initially_ignored(procfs::status(process::pid())?.ignored);
        let mut limits = limits::all(process::pid())?;
        // This limit counts all of the user's processes on one machine.
        limits.retain(|(resource, _)| *resource != limits::RLIMIT_NPROC);
        // SAFETY: takes no pointers, and cannot fail for the calling process.
        let nice = unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) };
        Ok(Attributes {
            umask,
            nice,
            ignored_signals,
            limits,
        })
    }

    pub fn ignores(&self, signal: i32) -> bool {
        (1..=64).contains(&signal) && self.ignored_signals & bit(signal) != 0
    }

    /// Gives them to a child, within this process's hard limits. The child inherits no fd above 2.
    pub fn apply_to(self, command: &mut Command) {
        let hook = move || {
            unix::umask(self.umask);
            process::reset_signals()?;
            for signal in (1..=64).filter(|signal| self.ignores(*signal)) {
                // SAFETY: SIG_IGN runs no code.
                unsafe { libc::signal(signal, libc::SIG_IGN) };
            }
            for &(resource, (soft, hard)) in &self.limits {
                let (_, allowed) = limits::own(resource)?;
                limits::set_own(resource, (soft.min(allowed), hard.min(allowed)))?;
            }
            // SAFETY: takes no pointers. If the value is not permitted, the current one stays.
            unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, self.nice) };
            let flags = libc::CLOSE_RANGE_CLOEXEC;
            // SAFETY: takes no pointers, and closes nothing before `execve`.
            let result = unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, flags) };
            check(result as i32).map(drop)
        };
        // SAFETY: the hook only makes syscalls.
        unsafe { command.pre_exec(hook) };
    }
}

/// The serial number of the caller's session keyring, or -1.
pub(crate) fn session_keyring() -> i64 {
    let (get_id, session) = (libc::KEYCTL_GET_KEYRING_ID, libc::KEY_SPEC_SESSION_KEYRING);
    // SAFETY: this operation takes no pointers.
    unsafe { libc::syscall(libc::SYS_keyctl, get_id, session, 0usize) }
}

/// Fails where keyrings are unavailable, or if the user's quota of keys is used up.
fn join_new_session_keyring() {
    // SAFETY: a null name requests a new keyring.
    unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, 0usize) };
}

/// Unless the session keyring has a link to the user keyring, replaces it with one that does, as
/// pam_keyinit(8) would. Without that link, a process cannot read its user's keys.
/// The keyring with the serial number `shared` is never modified.
pub(crate) fn attach_user_keyring(shared: i64) {
    let (session, user) = (libc::KEY_SPEC_SESSION_KEYRING, libc::KEY_SPEC_USER_KEYRING);
    let (kind, name) = (
        c"keyring".as_ptr(),
        format!("_uid.{}\0", super::unix::uid()),
    );
    let (keyctl, search) = (libc::SYS_keyctl, libc::KEYCTL_SEARCH);
    // SAFETY: both strings end with a null byte and outlive the call.
    if unsafe { libc::syscall(keyctl, search, session, kind, name.as_ptr(), 0usize) } > 0 {
        return;
    }
    join_new_session_keyring();
    if session_keyring() != shared {
        // SAFETY: this operation takes no pointers.
        unsafe { libc::syscall(keyctl, libc::KEYCTL_LINK, user, session) };
    }
}

/// Irrevocably changes all user and group IDs, and leaves the session keyring.
pub fn set_credentials(uid: u32, gid: u32, groups: &[u32]) -> io::Result<()> {
    // The kernel takes -1 to mean "unchanged".
    if uid == u32::MAX || gid == u32::MAX {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    join_new_session_keyring();
    // SAFETY: pointer and length are those of one live slice; the other calls take no pointers.
    unsafe {
        check(libc::setgroups(groups.len(), groups.as_ptr()))?;
        check(libc::setresgid(gid, gid, gid))?;
        check(libc::setresuid(uid, uid, uid)).map(drop)
    }
}

/// Performs a signal's default action on this process, even if the signal is blocked or ignored.
pub fn raise_default(signal: i32) {
    // SAFETY: all-zero is an empty set, both sets outlive the calls, and SIG_DFL runs no code.
    unsafe {
        let (mut set, mut before) = (std::mem::zeroed(), std::mem::zeroed());
        libc::sigaddset(&raw mut set, signal);
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
        libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const set, &raw mut before);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, std::ptr::null_mut());
    }
}

/// Whether this is the controlling terminal, and another process group is in its foreground.
pub fn in_background(terminal: &impl AsRawFd) -> bool {
    // SAFETY: takes no pointers.
    let foreground = unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) };
    foreground > 0 && foreground != process::group()
}

/// The CPU time in milliseconds of all reaped descendants, and the largest resident size in bytes.
pub(crate) fn children_usage() -> (u64, u64) {
    // SAFETY: the structure consists of integers, and outlives the call.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage);
        usage
    };
    let ms = |time: libc::timeval| (time.tv_sec * 1000 + time.tv_usec / 1000) as u64;
    (
        ms(usage.ru_utime) + ms(usage.ru_stime),
        usage.ru_maxrss as u64 * 1024,
    )
}

/// Seconds since the epoch as local time, in the form 2001-02-03T04:05:06.
pub(crate) fn local_time(seconds: i64) -> String {
    // SAFETY: all-zero is a valid `tm`, and both arguments outlive the call.
    let tm = unsafe {
        let mut tm: libc::tm = std::mem::zeroed();
        libc::localtime_r(&raw const seconds, &raw mut tm);
        tm
    };
    format!(
        "{}-{:02}-{:02}T{:02}:{:02}:{:02}",
        tm.tm_year + 1900,
        tm.tm_mon + 1,
        tm.tm_mday,
        tm.tm_hour,
        tm.tm_min,
        tm.tm_sec
    )
}

/// The numbers of NVIDIA devices and of ROCm devices.
pub(crate) fn count_gpus() -> (usize, usize) {
    let entries = |path| std::fs::read_dir(path).into_iter().flatten().flatten();
    // ROCm's topology also lists the CPUs, with the ID 0.
    let is_gpu = |node: &std::fs::DirEntry| {
        std::fs::read_to_string(node.path().join("gpu_id")).is_ok_and(|id| id.trim() != "0")
    };
    let amd = entries("/sys/class/kfd/kfd/topology/nodes").filter(is_gpu);
    (entries("/proc/driver/nvidia/gpus").count(), amd.count())
}
