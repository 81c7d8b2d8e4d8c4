//! Open file descriptions, and the syscalls on them that may need no request.

use std::collections::{BTreeMap, BTreeSet};

use super::batch::Position;
use super::blocks::Blocks;
use super::head_size::Choice;
use super::query::Query;
use crate::guest::mm::CachedStat;
use crate::guest::task::Task;
use crate::sys::abi;
use crate::sys::ids::Fd;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FileType {
    #[default]
    Unknown,
    /// A regular file that is open for reading only.
    Regular,
    Directory,
    Other,
}

/// What home has reported about an open file. Like the batch, it ends with the next request, so no
/// other process can have obtained the file meanwhile.
pub struct View {
    /// The fd for which it was obtained.
    pub fd: Fd,
    pub position: Position,
    pub stat: Vec<u8>,
    /// No read has outdated `stat`.
    pub has_access_time: bool,
    /// The result of `F_GETFL`.
    pub flags: Option<u64>,
    /// `None` if it is shared. Home's copy follows by a deferred `lseek`.
    pub offset: Option<u64>,
    pub head: Option<Head>,
    /// The open of a regular file, until the view has been revalidated.
    pub origin: Option<(Query, Choice)>,
}

/// The start of a file or directory, which came with the open.
pub struct Head {
    pub position: Position,
    pub data: Vec<u8>,
    pub reaches_end: bool,
    /// Where the last read ended.
    pub cursor: u64,
    pub first_read: Option<FirstRead>,
}

/// How the program's first read updates the access time.
pub enum FirstRead {
    /// Home has not updated it, and must read again.
    Repeat,
    /// This status has the new time.
    Reveal(Vec<u8>),
}

#[derive(Default)]
pub struct OpenFile {
    pub file_type: FileType,
    /// Identifies the path by which a directory was opened.
    pub path_key: u64,
    pub view: Option<View>,
    pub mapped_stat: CachedStat,
    /// The node's own source of the contents.
    pub blocks: Option<Blocks>,
    /// It is known to be on shared storage.
    pub is_shared: bool,
    pub can_read_ahead: Option<bool>,
    /// The bytes read since the last seek, and where the next `pread64` would continue.
    pub sequential: u64,
    pub next_offset: u64,
    /// The bytes that home has sent, and how many justify the next search for `blocks`.
    pub forwarded: u64,
    pub search_at: u64,
}

/// By the ID in the fd table, which duplicates share.
#[derive(Default)]
pub struct OpenFiles {
    files: BTreeMap<u64, OpenFile>,
    last_id: u64,
    /// The only file with a view.
    viewed: u64,
    /// The files with blocks.
    attached: BTreeSet<u64>,
    collect_at: usize,
}

impl OpenFiles {
    pub fn get(&mut self, task: &Task, fd: Fd) -> Option<&mut OpenFile> {
        self.files.get_mut(&task.fds().get(fd).file?)
    }

    pub fn get_or_add(&mut self, task: &mut Task, fd: Fd) -> &mut OpenFile {
        let id = self.id(task, fd);
        self.files.entry(id).or_default()
    }

    fn id(&mut self, task: &mut Task, fd: Fd) -> u64 {
        *task.fds_mut().get_mut(fd).file.get_or_insert_with(|| {
            self.last_id += 1;
            self.last_id
        })
    }

    pub fn set_view(&mut self, task: &mut Task, view: View) {
        let fd = view.fd;
        if let Some(previous) = self.files.get_mut(&self.viewed) {
            previous.view = None;
        }
        self.viewed = self.id(task, fd);
        self.get_or_add(task, fd).view = Some(view);
    }

    pub fn attached(&self) -> usize {
        self.attached.len()
    }

    pub fn set_blocks(&mut self, task: &mut Task, fd: Fd, blocks: Option<Blocks>) {
        let id = self.id(task, fd);
        match blocks {
            Some(_) => self.attached.insert(id),
            None => self.attached.remove(&id),
        };
        self.get_or_add(task, fd).blocks = blocks;
    }

    /// Drops closed files: at once if they may have blocks, and otherwise in bulk.
    pub fn collect(&mut self, task: &Task) {
        if !self.attached.is_empty() || self.files.len() > self.collect_at {
            let open = BTreeSet::from_iter(task.fds().open_files());
            self.files.retain(|id, _| open.contains(id));
            self.attached.retain(|id| open.contains(id));
            self.collect_at = 2 * self.files.len() + 16;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    pub buffer: u64,
    pub len: u64,
    /// `None` for the file offset.
    pub offset: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileOp {
    Read(Read),
    List {
        buffer: u64,
        len: u32,
    },
    /// A `path` must be empty.
    Stat {
        buffer: u64,
        path: Option<u64>,
    },
    Seek {
        offset: i64,
        whence: u64,
    },
    GetFlags,
    IsTerminal,
    /// Returns 0, and changes nothing that is cached.
    Defer,
    Duplicate {
        min: Fd,
    },
    Close,
}

/// The result of an lseek(2) from the offset `now`, unless that depends on the file.
pub fn seek_target(now: u64, offset: i64, whence: u64) -> Option<u64> {
    match whence {
        abi::SEEK_SET => u64::try_from(offset).ok(),
        abi::SEEK_CUR => now.checked_add_signed(offset),
        _ => None,
    }
}

impl FileType {
    /// Classifies a syscall whose first argument is such a file. `None` leaves it to home.
    pub fn dispatch(self, nr: u64, args: &[u64; 6]) -> Option<FileOp> {
        use FileType::{Directory, Other, Regular, Unknown};
        /// Linux shortens longer reads.
        const MAX_READ: u64 = 0x7fff_f000;
        const MAX_OFFSET: u64 = 1 << 62;
        let [_, b, c, d, ..] = *args;
        let read = |offset| {
            (1..=MAX_READ).contains(&c).then_some(FileOp::Read(Read {
                buffer: b,
                len: c,
                offset,
            }))
        };
        Some(match (self, nr) {
            (Unknown | Regular, abi::SYS_READ) => read(None)?,
            (Unknown | Regular, abi::SYS_PREAD64) if d < MAX_OFFSET => read(Some(d))?,
            (Unknown | Regular, abi::SYS_LSEEK) => FileOp::Seek {
                offset: b as i64,
                whence: c,
            },
            (Unknown | Other, _) => return None,
            (_, abi::SYS_CLOSE) => FileOp::Close,
            (_, abi::SYS_FSTAT) => FileOp::Stat {
                buffer: b,
                path: None,
            },
            (_, abi::SYS_NEWFSTATAT) if d == abi::AT_EMPTY_PATH => FileOp::Stat {
                buffer: c,
                path: Some(b),
            },
            (_, abi::SYS_FCNTL) if b == abi::F_GETFL => FileOp::GetFlags,
            (_, abi::SYS_FCNTL) if b == abi::F_SETFD => FileOp::Defer,
            (Regular, abi::SYS_IOCTL) if b == abi::TCGETS => FileOp::IsTerminal,
            (Regular, abi::SYS_FADVISE64) if (b, c, d) == (0, 0, abi::POSIX_FADV_SEQUENTIAL) => {
                FileOp::Defer
            }
            (Directory, abi::SYS_GETDENTS64) if c as i32 > 0 => FileOp::List {
                buffer: b,
                len: c as u32,
            },
            (Directory, abi::SYS_FCNTL) if b == abi::F_DUPFD_CLOEXEC => FileOp::Duplicate {
                min: Fd(c.try_into().ok()?),
            },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::FileType::{Directory, Other, Regular, Unknown};
    use super::*;
    use crate::guest::task::padded;

    fn served<const N: usize>(nr: u64, args: [u64; N]) -> Vec<FileType> {
        let all = [Unknown, Regular, Directory, Other].into_iter();
        all.filter(|it| it.dispatch(nr, &padded(args)).is_some())
            .collect()
    }

    #[test]
    fn the_file_type_decides_what_is_served() {
        assert_eq!(served(abi::SYS_READ, [3, 8, 1]), [Unknown, Regular]);
        assert_eq!(served(abi::SYS_GETDENTS64, [3, 8, 99]), [Directory]);
        assert_eq!(served(abi::SYS_CLOSE, [3]), [Regular, Directory]);
        assert_eq!(served(abi::SYS_IOCTL, [3, abi::TCGETS]), [Regular]);
    }

    #[test]
    fn changes_and_invalid_arguments_are_left_to_home() {
        assert_eq!(served(abi::SYS_WRITE, [3, 8, 1]), []);
        assert_eq!(served(abi::SYS_FCNTL, [3, abi::F_SETFL]), []);
        assert_eq!(served(abi::SYS_READ, [3, 8, 0]), []);
        assert_eq!(served(abi::SYS_READ, [3, 8, u64::MAX]), []);
        assert_eq!(served(abi::SYS_PREAD64, [3, 8, 1, u64::MAX]), []);
        assert_eq!(served(abi::SYS_NEWFSTATAT, [3, 8, 8, 0]), []);
    }
}
