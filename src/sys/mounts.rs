//! Mounts in the caller's own mount namespace.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::ptr::null;

use super::errno::check;
use super::{openers, procfs};

/// The source name of a tmpfs that replaces a directory and has bind mounts of all its entries.
pub const MIRROR: &str = "mos-mirror";

/// A mount, which is not part of any namespace until it is attached.
pub struct Mount(File);

impl Mount {
    /// An empty tmpfs with these mount options.
    pub fn tmpfs(options: &[(&CStr, &str)]) -> io::Result<Mount> {
        const CLOEXEC: u32 = 1;
        const SET_STRING: u32 = 1;
        const CREATE: u32 = 6;
        // SAFETY: the string is live, and the call returns a new fd.
        let context =
            unsafe { new_fd(libc::syscall(libc::SYS_fsopen, c"tmpfs".as_ptr(), CLOEXEC)) }?;
        let fd = context.as_raw_fd();
        for (key, value) in options {
            let value = CString::new(*value)?;
            let (key, value) = (key.as_ptr(), value.as_ptr());
            // SAFETY: both strings are live.
            check(unsafe { libc::syscall(libc::SYS_fsconfig, fd, SET_STRING, key, value, 0) })?;
        }
        // SAFETY: this command takes null pointers.
        check(unsafe { libc::syscall(libc::SYS_fsconfig, fd, CREATE, 0u64, 0u64, 0) })?;
        // SAFETY: takes no pointers, and returns a new fd.
        unsafe { new_fd(libc::syscall(libc::SYS_fsmount, fd, CLOEXEC, 0)) }.map(Mount)
    }

    /// A recursive bind mount of `source`.
    pub fn bind(source: &Path) -> io::Result<Mount> {
        const CLONE: i32 = 1;
        let flags = CLONE | libc::O_CLOEXEC | libc::AT_RECURSIVE | libc::AT_NO_AUTOMOUNT;
        let (at, source) = (libc::AT_FDCWD, c_path(source)?);
        // SAFETY: the string is live, and the call returns a new fd.
        unsafe {
            new_fd(libc::syscall(
                libc::SYS_open_tree,
                at,
                source.as_ptr(),
                flags,
            ))
        }
        .map(Mount)
    }

    pub fn attach(&self, target: &Path) -> io::Result<()> {
        const F_EMPTY_PATH: u32 = 4;
        let (fd, target) = (self.0.as_raw_fd(), c_path(target)?);
        let (from, at, to) = (c"".as_ptr(), libc::AT_FDCWD, target.as_ptr());
        // SAFETY: both strings are live.
        check(unsafe { libc::syscall(libc::SYS_move_mount, fd, from, at, to, F_EMPTY_PATH) })
            .map(drop)
    }

    pub fn detach(self) -> io::Result<()> {
        let path = c_path(&self.path())?;
        // SAFETY: the string is live.
        check(unsafe { libc::umount2(path.as_ptr(), libc::MNT_DETACH) }.into()).map(drop)
    }

    /// Does not affect the mounts below this one.
    pub fn make_read_only(&self) -> io::Result<()> {
        let flags = libc::MS_REMOUNT | libc::MS_BIND | libc::MS_RDONLY;
        change(&c_path(&self.path())?, flags)
    }

    /// A pathname of its root directory that is valid for as long as `self`.
    pub fn path(&self) -> PathBuf {
        openers::own_path(&self.0)
    }
}

/// Keeps the caller's mounts from propagating to other namespaces. Theirs still propagate here.
pub fn stop_propagation() -> io::Result<()> {
    change(c"/", libc::MS_REC | libc::MS_SLAVE)
}

/// The ID of the mount that `path` leads to, following symbolic links.
pub fn id_of(path: &Path) -> io::Result<u64> {
    let file = openers::reference(path)?;
    let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"));
    id.and_then(|id| id.trim().parse().ok())
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Whether the root directory of `pid` is a [`MIRROR`] of the real one.
pub fn has_mirrored_root(pid: i32) -> bool {
    let source = format!(" - tmpfs {MIRROR} ");
    let is_mirror = |line: &str| line.split(' ').nth(4) == Some("/") && line.contains(&source);
    std::fs::read_link(format!("/proc/{pid}/root")).is_ok_and(|root| root == Path::new("/"))
        && procfs::text(pid, "mountinfo").is_ok_and(|mounts| mounts.lines().any(is_mirror))
}

/// The total size in bytes of the filesystem that contains `file`.
pub fn capacity(file: &File) -> io::Result<u64> {
    // SAFETY: the structure consists of integers.
    let mut stats: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: the structure is live.
    check(unsafe { libc::fstatvfs(file.as_raw_fd(), &raw mut stats) }.into())?;
    Ok(stats.f_blocks.saturating_mul(stats.f_frsize))
}

fn change(target: &CStr, flags: u64) -> io::Result<()> {
    // SAFETY: the string is live; the other pointers may be null when a mount is changed.
    check(unsafe { libc::mount(null(), target.as_ptr(), null(), flags, null()) }.into()).map(drop)
}

pub(super) fn c_path(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

/// # Safety
///
/// `result` must come from a syscall that returns a new fd.
unsafe fn new_fd(result: i64) -> io::Result<File> {
    let fd = check(result)? as i32;
    // SAFETY: nothing else owns the fd.
    Ok(unsafe { File::from_raw_fd(fd) })
}
