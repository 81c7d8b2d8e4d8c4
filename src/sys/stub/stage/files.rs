//! Performs deferred writes, and reports the state of their files.

use super::file_format::FileState;
use super::list::RECORD_HEADER;
use super::machine::syscall;

const SYS_FSTAT: u64 = 5;
const SYS_LSEEK: u64 = 8;
const SYS_FCNTL: u64 = 72;
const SYS_GETRLIMIT: u64 = 97;
const SYS_FSTATFS: u64 = 138;
const SYS_STATX: u64 = 332;
const SYS_QUOTACTL_FD: u64 = 443;
const SEEK_CUR: u64 = 1;
const F_GETFL: u64 = 3;
const RLIMIT_FSIZE: u64 = 1;
/// `QCMD(Q_GETINFO, USRQUOTA)` and `QCMD(Q_GETQUOTA, USRQUOTA)`. The next numbers are those for groups
/// and for projects.
const GET_USER_INFO: u64 = 0x80_0005 << 8;
const GET_USER_QUOTA: u64 = 0x80_0007 << 8;
const QUOTA_KINDS: usize = 3;
const ESRCH: i64 = 3;
const EINTR: i64 = 4;
const EINVAL: i64 = 22;
const ENOSPC: i64 = 28;
const ENOSYS: i64 = 38;

/// Performs a [required](super::list::REQUIRED) `write` or `pwrite64`, and tells `count` of each part.
/// Returns 0 or `-errno`.
///
/// # Safety
///
/// The buffer must hold records with that much data.
pub unsafe fn write_records(nr: u64, args: [u64; 6], count: impl Fn(i64)) -> i64 {
    let [fd, mut data, len, mut offset, ..] = args;
    let (end, mut left) = (offset + len, 0);
    while offset < end {
        if left == 0 {
            // SAFETY: see above.
            left = unsafe { (data as *const u32).read_unaligned() }.into();
            data += RECORD_HEADER as u64;
        }
        // SAFETY: it writes no memory.
        match unsafe { syscall(nr, [fd, data, left, offset, 0, 0]) } {
            0 => return -ENOSPC,
            written @ 1.. => {
                count(written);
                let written = written as u64;
                (data, left, offset) = (data + written, left - written, offset + written);
            }
            error if error == -EINTR => {}
            error => return error,
        }
    }
    0
}

/// How far the offset lies beyond the end of the file. NFS drops the data that its server has refused.
pub fn dropped_bytes(fd: u64) -> u64 {
    let mut stat = [0u64; 18];
    // SAFETY: these syscalls write only `stat`.
    let call = |nr, a, b| unsafe { syscall(nr, [fd, a, b, 0, 0, 0]) };
    match (
        call(SYS_FSTAT, &raw mut stat as u64, 0),
        call(SYS_LSEEK, 0, SEEK_CUR),
    ) {
        (0, offset @ 0..) => (offset as u64).saturating_sub(stat[6]),
        _ => 0,
    }
}

/// The type, owners, inode number and size in the layout of `struct stat`. Unlike fstat(2), this does not
/// make NFS write the file back.
fn read_cached_status(fd: u64, stat: &mut [u64; 18]) {
    const AT_EMPTY_PATH: u64 = 0x1000;
    const AT_STATX_DONT_SYNC: u64 = 0x4000;
    const FIELDS: u64 = 0x31b;
    let (mut statx, flags) = ([0u64; 32], AT_EMPTY_PATH | AT_STATX_DONT_SYNC);
    let args = [
        fd,
        c"".as_ptr() as u64,
        flags,
        FIELDS,
        &raw mut statx as u64,
        0,
    ];
    // SAFETY: it writes only `statx`.
    unsafe { syscall(SYS_STATX, args) };
    let [_, _, links_and_user, group_and_mode, inode, size, ..] = statx;
    stat[3] = links_and_user >> 32 << 32 | group_and_mode >> 32 & 0xffff;
    (stat[1], stat[4], stat[6]) = (inode, group_and_mode & 0xffff_ffff, size);
}

/// A quota that is enabled but cannot be read counts as exhausted, which hosts of any release understand.
/// Only root may read that of another user or of a project.
pub fn read_quotas(state: &mut FileState, quotactl: impl Fn(u64, u64, u64) -> i64) {
    let owners = state.owners();
    for kind in 0..QUOTA_KINDS {
        let mut info = [0u64; 3];
        let result = quotactl(GET_USER_INFO + kind as u64, 0, &raw mut info as u64);
        if matches!(-result, ESRCH | EINVAL | ENOSYS) {
            continue;
        }
        let is_read = owners.get(kind).is_some_and(|owner| {
            let quota = &raw mut state.quotas[kind] as u64;
            quotactl(GET_USER_QUOTA + kind as u64, *owner, quota) == 0
        });
        if !is_read {
            state.quotas[0][..3].copy_from_slice(&FileState::UNREADABLE_QUOTA);
            return;
        }
    }
}

/// Only a file that `is_new` gets its whole status. Whatever a syscall cannot report stays zero.
pub fn describe(fd: u64, is_new: bool, state: &mut FileState) {
    // SAFETY: the struct consists of integers.
    unsafe { core::ptr::write_bytes(state, 0, 1) };
    state.fd = fd;
    // SAFETY: each of these syscalls writes only the field or buffer whose address it gets.
    let call = |nr, a, b, c| unsafe { syscall(nr, [fd, a, b, c, 0, 0]) };
    if is_new {
        call(SYS_FSTAT, &raw mut state.stat as u64, 0, 0);
    } else {
        read_cached_status(fd, &mut state.stat);
    }
    if !state.is_regular() {
        return;
    }
    state.flags = call(SYS_FCNTL, F_GETFL, 0, 0);
    state.offset = call(SYS_LSEEK, 0, SEEK_CUR, 0);
    call(SYS_FSTATFS, &raw mut state.statfs as u64, 0, 0);
    read_quotas(state, |command, id, to| {
        call(SYS_QUOTACTL_FD, command, id, to)
    });
    let args = [RLIMIT_FSIZE, &raw mut state.size_limit as u64, 0, 0, 0, 0];
    // SAFETY: it writes only that field.
    unsafe { syscall(SYS_GETRLIMIT, args) };
}
