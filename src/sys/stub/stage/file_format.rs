//! The state of a file, as the stub reports it. As with all requests, this layout never changes.

/// An open file. Only a regular one has more than `fd` and `stat`.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct FileState {
    pub fd: u64,
    /// Except after an open, it has only the type, mode, owners, inode number and size.
    pub stat: [u64; 18],
    /// The results of `F_GETFL` and of `lseek`.
    pub flags: i64,
    pub offset: i64,
    pub statfs: [u64; 15],
    /// A `struct if_dqblk` for the file's user, and one for its group. The first is exhausted if a quota
    /// cannot be read.
    pub quotas: [[u64; 9]; 2],
    /// `RLIMIT_FSIZE`.
    pub size_limit: [u64; 2],
}

impl FileState {
    /// The hard limit, the soft limit and the bytes used that stand for a quota that cannot be read.
    pub const UNREADABLE_QUOTA: [u64; 3] = [1, 1, u64::MAX];

    pub fn is_regular(&self) -> bool {
        self.stat[3] & 0o170_000 == 0o100_000
    }

    /// `st_uid` and `st_gid`.
    #[cfg(any(stage, test))]
    pub fn owners(&self) -> [u64; 2] {
        [self.stat[3] >> 32, self.stat[4] & 0xffff_ffff]
    }
}
