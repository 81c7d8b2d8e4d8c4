//! Shutting a process off from the rest of the machine.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;

use super::errno::check;
use super::process::{effective_uid, exit_now, gid, uid};

/// Kinds of namespaces for [`unshare`].
pub const NEW_USER: i32 = libc::CLONE_NEWUSER;
pub const NEW_NET: i32 = libc::CLONE_NEWNET;
pub const NEW_MOUNT: i32 = libc::CLONE_NEWNS;
pub const NEW_IPC: i32 = libc::CLONE_NEWIPC;
pub const NEW_UTS: i32 = libc::CLONE_NEWUTS;
/// Takes effect for children only.
pub const NEW_PID: i32 = libc::CLONE_NEWPID;
/// Takes effect for children only, as does the offset of its clocks.
pub const NEW_TIME: i32 = 0x80;

/// Puts the calling process into new namespaces.
pub fn unshare(kinds: i32) -> io::Result<()> {
    // SAFETY: no pointers; descriptors and memory are not unshared.
    check(i64::from(unsafe { libc::unshare(kinds) })).map(drop)
}

/// A new user namespace in which only the present user and group exist, with all capabilities in it.
pub fn unshare_user() -> io::Result<()> {
    let (uid, gid) = (uid(), gid());
    unshare(NEW_USER)?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
    fs::write("/proc/self/gid_map", format!("{gid} {gid} 1"))
}

/// Has `/proc` show the pid namespace of the calling process, to it and its children. What others mount later is seen here, too.
pub fn mount_own_proc() -> io::Result<()> {
    unshare(NEW_MOUNT)?;
    let (null, proc) = (std::ptr::null(), c"proc".as_ptr());
    let follows = libc::MS_REC | libc::MS_SLAVE;
    // SAFETY: the string is live; the other pointers may be null.
    check(i64::from(unsafe {
        libc::mount(null, c"/".as_ptr(), null, follows, null.cast())
    }))?;
    let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    // SAFETY: the strings are live; there need be no data.
    let result = unsafe { libc::mount(proc, c"/proc".as_ptr(), proc, flags, null.cast()) };
    check(i64::from(result)).map(drop)
}

/// Of all capabilities in a new user namespace, keeps the one to choose numbers of processes, also for programs that are executed.
pub fn keep_choice_of_numbers() -> io::Result<()> {
    const VERSION_3: u32 = 0x2008_0522;
    const CAP_CHECKPOINT_RESTORE: u64 = 40;
    let bit = 1u32 << (CAP_CHECKPOINT_RESTORE - 32);
    let (mut header, sets) = ([VERSION_3, 0], [0, 0, 0, bit, bit, bit]);
    // SAFETY: a live header, and the two triples of sets that its version has.
    check(unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()) })?;
    let raise = libc::PR_CAP_AMBIENT_RAISE as u64;
    // SAFETY: no pointers.
    let result = unsafe {
        libc::prctl(
            libc::PR_CAP_AMBIENT,
            raise,
            CAP_CHECKPOINT_RESTORE,
            0u64,
            0u64,
        )
    };
    check(i64::from(result)).map(drop)
}

/// Sets what the clocks of a new time namespace show beyond this one's, in nanoseconds. Before its first process is made.
pub fn set_time_offsets(monotonic_ns: i64, boottime_ns: i64) -> io::Result<()> {
    const SECOND: i64 = 1_000_000_000;
    // Offsets are relative to the initial namespace, not to the current one.
    let text = fs::read_to_string("/proc/self/timens_offsets")?;
    let parse = |line: &str| {
        let mut numbers = line.split_whitespace().skip(1).map(str::parse::<i64>);
        let (seconds, nanoseconds) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        Some(seconds * SECOND + nanoseconds)
    };
    let offsets: Vec<i64> = text.lines().filter_map(parse).collect();
    let [monotonic, boottime] = offsets[..] else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let line = |name: &str, ns: i64| {
        format!(
            "{name} {} {}\n",
            ns.div_euclid(SECOND),
            ns.rem_euclid(SECOND)
        )
    };
    let text = line("monotonic", monotonic.saturating_add(monotonic_ns))
        + &line("boottime", boottime.saturating_add(boottime_ns));
    fs::write("/proc/self/timens_offsets", text)
}

/// Moves the caller, which must be single-threaded, into a new time namespace whose monotonic and
/// boot-time clocks are `ns` nanoseconds ahead of its current ones.
pub fn advance_clocks(ns: i64) -> io::Result<()> {
    unshare(NEW_TIME)?;
    set_time_offsets(ns, ns)?;
    let namespace = fs::File::open("/proc/self/ns/time_for_children")?;
    // SAFETY: takes no pointers.
    check(i64::from(unsafe {
        libc::setns(namespace.as_raw_fd(), NEW_TIME)
    }))
    .map(drop)
}

/// Makes the root and the working directory of a process in a mount namespace of its own an empty file system that cannot be written,
/// and keeps no other in use, if the kernel allows that: not where the root is the one that it has started with.
pub fn empty_root() -> io::Result<()> {
    const FSCONFIG_CMD_CREATE: i32 = 6;
    const MOUNT_ATTRS: i32 = 1 | 2 | 4 | 8;
    // SAFETY: the strings are live; all other arguments are numbers or null where that is allowed.
    let fs = check(unsafe { libc::syscall(libc::SYS_fsopen, c"tmpfs".as_ptr(), 1) })?;
    // SAFETY: as above.
    check(unsafe { libc::syscall(libc::SYS_fsconfig, fs, FSCONFIG_CMD_CREATE, 0, 0, 0) })?;
    // SAFETY: as above.
    let root = check(unsafe { libc::syscall(libc::SYS_fsmount, fs, 1, MOUNT_ATTRS) })?;
    let left = leave_mounts(root);
    if let Err(error) = &left {
        log::debug!("a guest keeps file systems in use: {error}");
    }
    // SAFETY: no pointers.
    check(i64::from(unsafe { libc::fchdir(root as i32) }))?;
    // SAFETY: the string is live.
    check(i64::from(unsafe { libc::chroot(c".".as_ptr()) }))?;
    for fd in [fs, root] {
        // SAFETY: both were made above and are known to nobody else.
        unsafe { libc::close(fd as i32) };
    }
    Ok(())
}

/// Has the file system of descriptor `root`, which is mounted nowhere, take the place of all that are mounted in this namespace.
fn leave_mounts(root: i64) -> io::Result<()> {
    const MOVE_MOUNT_F_EMPTY_PATH: i32 = 4;
    let here = c".".as_ptr();
    let ours = libc::MS_REC | libc::MS_PRIVATE;
    let null = std::ptr::null();
    // What happens here does not happen where they come from.
    // SAFETY: the string is live; the other pointers may be null.
    check(i64::from(unsafe {
        libc::mount(null, c"/".as_ptr(), null, ours, null.cast())
    }))?;
    // SAFETY: the strings are live.
    check(unsafe {
        let (from, to) = (c"".as_ptr(), c"/".as_ptr());
        let at = libc::AT_FDCWD;
        libc::syscall(
            libc::SYS_move_mount,
            root,
            from,
            at,
            to,
            MOVE_MOUNT_F_EMPTY_PATH,
        )
    })?;
    // SAFETY: no pointers.
    check(i64::from(unsafe { libc::fchdir(root as i32) }))?;
    // SAFETY: the string is live. This one puts the old root on top of the new one (`pivot_root(2)`).
    check(unsafe { libc::syscall(libc::SYS_pivot_root, here, here) })?;
    // SAFETY: the string is live.
    check(i64::from(unsafe { libc::umount2(here, libc::MNT_DETACH) }))?;
    Ok(())
}

/// Whether this process may do what only root may.
pub fn is_root() -> bool {
    effective_uid() == 0
}

/// Whether this is root without the capabilities to run a guest as another user, as in a container.
pub(crate) fn is_limited_root() -> bool {
    let own = || super::credentials::Credentials::of(super::process::pid());
    is_root() && own().is_ok_and(|it| !it.may_supervise_other_users())
}

/// Forks a sibling: a child of this process's parent. It runs `child` and ends with its result. For processes with one thread.
pub fn fork_sibling(child: impl FnOnce() -> i32) -> io::Result<i32> {
    let flags = libc::CLONE_PARENT | libc::SIGCHLD;
    // SAFETY: without CLONE_VM the child has its own copy of everything, as after `fork`.
    let pid = check(unsafe { libc::syscall(libc::SYS_clone, flags, 0, 0, 0, 0) })? as i32;
    if pid > 0 {
        return Ok(pid);
    }
    let code = std::panic::catch_unwind(std::panic::AssertUnwindSafe(child)).unwrap_or(101);
    exit_now(code)
}
