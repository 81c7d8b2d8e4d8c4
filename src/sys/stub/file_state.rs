//! Interprets the [`FileState`] that a deputy reports.

use std::mem::offset_of;

use rustix::fs::{OFlags, StatFs};

pub(crate) use super::stage::file_format::FileState;
use crate::sys::filesystems::Filesystem;
use crate::sys::mem::word64;

/// The unit of the limits in a `struct if_dqblk`.
const QUOTA_BLOCK: u64 = 1024;

/// The access mode with both bits allows neither reads nor writes.
pub(crate) fn is_writable(flags: OFlags) -> bool {
    [OFlags::WRONLY, OFlags::RDWR].contains(&(flags & OFlags::ACCMODE))
}

impl FileState {
    pub(crate) const LEN: usize = size_of::<FileState>();

    pub(crate) fn decode(bytes: &[u8; FileState::LEN]) -> FileState {
        // SAFETY: the struct consists of words, without padding, and any value is valid for them.
        unsafe { std::mem::transmute(*bytes) }
    }

    /// As a `struct stat`.
    pub(crate) fn status(&self) -> Vec<u8> {
        self.stat.map(u64::to_le_bytes).concat()
    }

    pub(crate) fn open_flags(&self) -> OFlags {
        OFlags::from_bits_retain(self.flags as u32)
    }

    /// How many bytes can be written before the filesystem or a quota is full. It is 0 if a write may
    /// fail for another reason, or has to wait for the storage.
    pub(crate) fn room_for_buffered_writes(&self) -> u64 {
        let statfs = self.statfs.map(u64::to_le_bytes).concat();
        let field = |offset| word64(&statfs, offset);
        let flags = self.open_flags();
        let is_buffered = self.flags >= 0
            && is_writable(flags)
            && !flags.intersects(OFlags::SYNC | OFlags::DIRECT | OFlags::PATH)
            && field(offset_of!(StatFs, f_flags)) & libc::ST_SYNCHRONOUS == 0;
        if !is_buffered
            || self.size_limit[0] != libc::RLIM_INFINITY
            || !Filesystem::parse(&statfs).shows_write_limits()
        {
            return 0;
        }
        let free =
            field(offset_of!(StatFs, f_bavail)).saturating_mul(field(offset_of!(StatFs, f_frsize)));
        let quotas = self.quotas.iter().flat_map(|&[hard, soft, used, ..]| {
            let limits = [hard, soft].into_iter().filter(|limit| *limit != 0);
            limits.map(move |limit| limit.saturating_mul(QUOTA_BLOCK).saturating_sub(used))
        });
        quotas.fold(free, u64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file that is open for writing on an ext4 with 1,000 free blocks of 4 KiB.
    fn state() -> FileState {
        let mut state = FileState::decode(&[0; FileState::LEN]);
        (state.flags, state.size_limit) = (libc::O_WRONLY.into(), [libc::RLIM_INFINITY; 2]);
        state.statfs[0] = libc::EXT4_SUPER_MAGIC as u64;
        state.statfs[offset_of!(StatFs, f_bavail) / 8] = 1000;
        state.statfs[offset_of!(StatFs, f_frsize) / 8] = 4096;
        state
    }

    fn room(change: impl FnOnce(&mut FileState)) -> u64 {
        let mut state = state();
        change(&mut state);
        state.room_for_buffered_writes()
    }

    #[test]
    fn the_nearest_limit_counts() {
        assert_eq!(room(|_| {}), 4_096_000);
        assert_eq!(
            room(|it| it.quotas[0][..3].copy_from_slice(&[9, 0, 24])),
            9192
        );
        assert_eq!(
            room(|it| it.quotas[1][..3].copy_from_slice(&[9, 1, 24])),
            1000
        );
        assert_eq!(
            room(|it| it.quotas[1][..3].copy_from_slice(&[9, 1, 2000])),
            0
        );
        assert_eq!(room(|it| it.size_limit[0] = 1 << 40), 0);
    }

    /// The room where quotactl(2) has these results for each kind of quota, and no limits.
    fn room_with(info: [i32; 3], quota: [i32; 2]) -> u64 {
        let quotactl = |command: u64, _, _| {
            let errors = match (command >> 8) as i32 {
                libc::Q_GETINFO => &info[..],
                libc::Q_GETQUOTA => &quota[..],
                _ => unreachable!(),
            };
            -i64::from(errors[command as u8 as usize])
        };
        room(|it| super::super::stage::files::read_quotas(it, quotactl))
    }

    #[test]
    fn a_quota_that_cannot_be_read_leaves_no_room() {
        use libc::{EINVAL, ENOSYS, EPERM, ESRCH};
        assert_ne!(room_with([ENOSYS; 3], [ENOSYS; 2]), 0);
        assert_ne!(room_with([ESRCH, ESRCH, EINVAL], [EPERM; 2]), 0);
        assert_ne!(room_with([0, 0, ESRCH], [0, 0]), 0);
        // Another user's, another group's, a project's, and a seccomp filter.
        assert_eq!(room_with([0, ESRCH, ESRCH], [EPERM, ESRCH]), 0);
        assert_eq!(room_with([0, 0, ESRCH], [0, EPERM]), 0);
        assert_eq!(room_with([ESRCH, ESRCH, 0], [ESRCH; 2]), 0);
        assert_eq!(room_with([EPERM; 3], [EPERM; 2]), 0);
    }

    #[test]
    fn writes_that_wait_or_may_fail_have_no_room() {
        for flag in [libc::O_DSYNC, libc::O_SYNC, libc::O_DIRECT] {
            assert_eq!(room(|it| it.flags |= i64::from(flag)), 0);
        }
        for flags in [libc::O_RDONLY, libc::O_ACCMODE, libc::O_PATH] {
            assert_eq!(room(|it| it.flags = flags.into()), 0);
        }
        for kind in [
            libc::FUSE_SUPER_MAGIC,
            libc::BTRFS_SUPER_MAGIC,
            libc::NFS_SUPER_MAGIC,
        ] {
            assert_eq!(room(|it| it.statfs[0] = kind as u64), 0);
        }
        let flags = offset_of!(StatFs, f_flags) / 8;
        assert_eq!(room(|it| it.statfs[flags] = libc::ST_SYNCHRONOUS), 0);
    }
}
