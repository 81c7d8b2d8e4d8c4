//! Interprets the [`FileState`] that a deputy reports.

use std::mem::offset_of;

use rustix::fs::{OFlags, StatFs};

pub(crate) use super::stage::file_format::FileState;
use crate::sys::btrfs::Volume;
use crate::sys::filesystems::{Filesystem, WriteLimits};
use crate::sys::mem::word64;

/// The unit of the limits in a `struct if_dqblk`.
const QUOTA_BLOCK: u64 = 1024;

/// The access mode with both bits allows neither reads nor writes.
pub(crate) fn is_writable(flags: OFlags) -> bool {
    [OFlags::WRONLY, OFlags::RDWR].contains(&(flags & OFlags::ACCMODE))
}

fn is_unreadable(quota: &[u64; 9]) -> bool {
    quota.starts_with(&FileState::UNREADABLE_QUOTA)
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

    pub(crate) fn write_limits(&self) -> Option<WriteLimits> {
        let statfs = self.statfs.map(u64::to_le_bytes).concat();
        match Filesystem::parse(&statfs).write_limits()? {
            WriteLimits::Shown if self.quotas.iter().any(is_unreadable) => {
                Some(WriteLimits::Hidden)
            }
            limits => Some(limits),
        }
    }

    /// Its volume, if it is on Btrfs or may be. Overlayfs reports the inodes of its upper filesystem, of
    /// which Btrfs counts none.
    pub(crate) fn btrfs_volume(&self) -> Option<Volume> {
        let field = |offset: usize| self.statfs[offset / size_of::<u64>()];
        let is_btrfs = match field(offset_of!(StatFs, f_type)) as i64 {
            libc::OVERLAYFS_SUPER_MAGIC => field(offset_of!(StatFs, f_files)) == 0,
            kind => kind == libc::BTRFS_SUPER_MAGIC,
        };
        is_btrfs.then(|| Volume(field(offset_of!(StatFs, f_fsid)) as u32))
    }

    /// How many bytes can be written before the filesystem or a known quota is full. It is 0 if a write may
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
            || self.write_limits().is_none()
        {
            return 0;
        }
        let free =
            field(offset_of!(StatFs, f_bavail)).saturating_mul(field(offset_of!(StatFs, f_frsize)));
        let known = self.quotas.iter().filter(|it| !is_unreadable(it));
        let quotas = known.flat_map(|&[hard, soft, used, ..]| {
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

    /// Whether the limits are shown where quotactl(2) has these results for each kind of quota.
    fn shows_limits(info: [i32; 3], quota: [i32; 2]) -> bool {
        let quotactl = |command: u64, _, _| {
            let errors = match (command >> 8) as i32 {
                libc::Q_GETINFO => &info[..],
                libc::Q_GETQUOTA => &quota[..],
                _ => unreachable!(),
            };
            -i64::from(errors[command as u8 as usize])
        };
        let mut state = state();
        super::super::stage::files::read_quotas(&mut state, quotactl);
        assert_eq!(state.room_for_buffered_writes(), 4_096_000);
        state.write_limits() == Some(WriteLimits::Shown)
    }

    #[test]
    fn a_quota_that_cannot_be_read_is_a_hidden_limit() {
        use libc::{EINVAL, ENOSYS, EPERM, ESRCH};
        assert!(shows_limits([ENOSYS; 3], [ENOSYS; 2]));
        assert!(shows_limits([ESRCH, ESRCH, EINVAL], [EPERM; 2]));
        assert!(shows_limits([0, 0, ESRCH], [0, 0]));
        // Another user's, another group's, a project's, and a seccomp filter.
        assert!(!shows_limits([0, ESRCH, ESRCH], [EPERM, ESRCH]));
        assert!(!shows_limits([0, 0, ESRCH], [0, EPERM]));
        assert!(!shows_limits([ESRCH, ESRCH, 0], [ESRCH; 2]));
        assert!(!shows_limits([EPERM; 3], [EPERM; 2]));
    }

    #[test]
    fn some_filesystems_hide_their_limits() {
        for (kind, limits) in [
            (libc::BTRFS_SUPER_MAGIC, WriteLimits::Hidden),
            (libc::OVERLAYFS_SUPER_MAGIC, WriteLimits::Hidden),
            (libc::NFS_SUPER_MAGIC, WriteLimits::OnServer),
        ] {
            let mut state = state();
            state.statfs[0] = kind as u64;
            assert_eq!(state.write_limits(), Some(limits));
        }
    }

    #[test]
    fn writes_that_wait_or_may_fail_have_no_room() {
        for flag in [libc::O_DSYNC, libc::O_SYNC, libc::O_DIRECT] {
            assert_eq!(room(|it| it.flags |= i64::from(flag)), 0);
        }
        for flags in [libc::O_RDONLY, libc::O_ACCMODE, libc::O_PATH] {
            assert_eq!(room(|it| it.flags = flags.into()), 0);
        }
        for kind in [libc::FUSE_SUPER_MAGIC, libc::PROC_SUPER_MAGIC] {
            assert_eq!(room(|it| it.statfs[0] = kind as u64), 0);
        }
        let flags = offset_of!(StatFs, f_flags) / 8;
        assert_eq!(room(|it| it.statfs[flags] = libc::ST_SYNCHRONOUS), 0);
    }
}
