//! The input and output of the operations on files. As with all requests, these layouts never change.

/// A `write`, `pwrite64`, `lseek` from the start, or `close`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileStep {
    pub fd: i32,
    pub nr: u16,
    /// 1 if a recovery has to remove these bytes.
    pub is_counted: u16,
    pub len: u64,
    pub offset: u64,
}

impl FileStep {
    pub const LEN: usize = size_of::<FileStep>();
    pub const WRITE: u16 = 1;
    pub const CLOSE: u16 = 3;
    pub const SEEK: u16 = 8;
    const WRITE_AT: u16 = 18;

    pub fn write(fd: i32, len: u64, offset: Option<u64>, is_counted: bool) -> FileStep {
        FileStep {
            fd,
            nr: offset.map_or(FileStep::WRITE, |_| FileStep::WRITE_AT),
            is_counted: is_counted.into(),
            len,
            offset: offset.unwrap_or(0),
        }
    }

    pub fn seek(fd: i32, offset: u64) -> FileStep {
        FileStep {
            nr: FileStep::SEEK,
            ..FileStep::write(fd, 0, Some(offset), false)
        }
    }

    pub fn close(fd: i32) -> FileStep {
        FileStep {
            nr: FileStep::CLOSE,
            ..FileStep::seek(fd, 0)
        }
    }

    /// Whether one longer write can replace the two.
    pub fn is_continued_by(&self, next: &FileStep) -> bool {
        (self.fd, self.nr, self.is_counted) == (next.fd, next.nr, next.is_counted)
            && (self.nr == FileStep::WRITE
                || self.nr == FileStep::WRITE_AT && self.offset + self.len == next.offset)
    }

    pub fn to_words(self) -> [u64; 3] {
        // SAFETY: the struct has the size of three words, and no padding.
        unsafe { core::mem::transmute(self) }
    }
}

/// How many steps have succeeded, and the `errno` of the next one. It is positive, unlike the answer of
/// a stub without the operation.
#[derive(Clone, Copy)]
pub(crate) struct StepsDone(pub i64);

impl StepsDone {
    #[cfg(any(stage, test))]
    pub fn new(count: usize, errno: i64) -> StepsDone {
        StepsDone((count as i64 + 1) << 16 | errno)
    }

    pub fn parts(self) -> (usize, i64) {
        (((self.0 >> 16) as usize).saturating_sub(1), self.0 & 0xffff)
    }
}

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
    pub fn is_regular(&self) -> bool {
        self.stat[3] & 0o170_000 == 0o100_000
    }

    /// `st_uid` and `st_gid`.
    #[cfg(any(stage, test))]
    pub fn owners(&self) -> [u64; 2] {
        [self.stat[3] >> 32, self.stat[4] & 0xffff_ffff]
    }
}
