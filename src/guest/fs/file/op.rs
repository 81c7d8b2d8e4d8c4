//! The syscalls on an open file that may need no request, and the types of files for which they do not.

use crate::guest::host::Syscall;
use crate::guest::mm::mapped_fd;
use crate::image::format::areas::TASK_END;
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::syscall::{self, GuestMemory};

/// Linux shortens longer reads.
const MAX_READ: u64 = 0x7fff_f000;
const MAX_OFFSET: u64 = 1 << 62;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FileType {
    #[default]
    Unknown,
    /// A regular file that is open for reading only.
    Regular,
    /// A regular file that is open for writing.
    Writable,
    Directory,
    Pipe,
    /// An emulated procfs file.
    Generated,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FileOp {
    Read(Read),
    List { buffer: u64, len: u32 },
    Stat { buffer: u64 },
    Seek { offset: i64, whence: u64 },
    Map,
    GetFlags,
    IsTerminal,
    SetFdFlags,
    AdviseSequential,
    Duplicate { min: Fd },
    Close,
}

/// Any syscall of the read(2) family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Read {
    /// Addresses and lengths.
    buffers: Vec<(u64, u64)>,
    pub len: u64,
    /// `None` for the file offset.
    pub offset: Option<u64>,
}

impl FileType {
    /// Whether the host tries to serve an operation on such a file.
    pub fn serves(self, op: &FileOp) -> bool {
        use FileType::{Directory, Generated, Pipe, Regular, Unknown, Writable};
        let types: &[FileType] = match op {
            FileOp::Read(_) | FileOp::Seek { .. } => &[Unknown, Regular, Writable, Generated],
            FileOp::Stat { .. } => &[Regular, Writable, Directory, Pipe],
            FileOp::IsTerminal => &[Regular, Writable],
            FileOp::GetFlags | FileOp::SetFdFlags | FileOp::Close => &[Regular, Directory],
            FileOp::Map | FileOp::AdviseSequential => &[Regular],
            FileOp::List { .. } | FileOp::Duplicate { .. } => &[Directory],
        };
        types.contains(&self)
    }
}

impl FileOp {
    /// Other syscalls, and invalid arguments, are left to home.
    pub fn decode(call: &Syscall, memory: &dyn GuestMemory) -> Option<(Fd, FileOp)> {
        match call.nr {
            abi::SYS_MMAP if call.args[3] & abi::MAP_ANONYMOUS == 0 => {
                Some((mapped_fd(call), FileOp::Map))
            }
            nr => Some((call.fd(), FileOp::from_args(nr, call.args, memory)?)),
        }
    }

    fn from_args(nr: u64, args: [u64; 6], memory: &dyn GuestMemory) -> Option<FileOp> {
        let [_, b, c, d, _, flags] = args;
        let vector = || (c <= libc::UIO_MAXIOV as u64).then(|| syscall::segments(memory, b, c))?;
        Some(match nr {
            abi::SYS_READ => FileOp::Read(Read::new(vec![(b, c)], None)?),
            abi::SYS_PREAD64 => FileOp::Read(Read::new(vec![(b, c)], Some(d))?),
            abi::SYS_READV => FileOp::Read(Read::new(vector()?, None)?),
            abi::SYS_PREADV => FileOp::Read(Read::new(vector()?, Some(d))?),
            abi::SYS_PREADV2 if flags == 0 => {
                FileOp::Read(Read::new(vector()?, Some(d).filter(|it| *it != u64::MAX))?)
            }
            abi::SYS_GETDENTS64 if c as i32 > 0 => FileOp::List {
                buffer: b,
                len: c as u32,
            },
            abi::SYS_FSTAT => FileOp::Stat { buffer: b },
            abi::SYS_NEWFSTATAT if d == abi::AT_EMPTY_PATH && memory.read_cstr(b, 1).is_ok() => {
                FileOp::Stat { buffer: c }
            }
            abi::SYS_LSEEK => FileOp::Seek {
                offset: b as i64,
                whence: c,
            },
            abi::SYS_FCNTL if b == abi::F_GETFL => FileOp::GetFlags,
            abi::SYS_FCNTL if b == abi::F_SETFD => FileOp::SetFdFlags,
            abi::SYS_FCNTL if b == abi::F_DUPFD_CLOEXEC => FileOp::Duplicate {
                min: Fd(c.try_into().ok()?),
            },
            abi::SYS_IOCTL if b == abi::TCGETS => FileOp::IsTerminal,
            abi::SYS_FADVISE64 if (b, c, d) == (0, 0, abi::POSIX_FADV_SEQUENTIAL) => {
                FileOp::AdviseSequential
            }
            abi::SYS_CLOSE => FileOp::Close,
            _ => return None,
        })
    }

    pub fn may_move_offset(&self) -> bool {
        match self {
            FileOp::Read(read) => read.offset.is_none(),
            _ => matches!(self, FileOp::List { .. }) || self.is_jump(),
        }
    }

    /// Whether it is a seek that may change the file offset.
    pub fn is_jump(&self) -> bool {
        matches!(*self, FileOp::Seek { offset, whence } if (offset, whence) != (0, abi::SEEK_CUR))
    }
}

impl Read {
    /// `None` if it is empty, or if the kernel rejects its arguments.
    pub fn new(buffers: Vec<(u64, u64)>, offset: Option<u64>) -> Option<Read> {
        let mut len = 0;
        for &(address, size) in &buffers {
            address.checked_add(size).filter(|end| *end <= TASK_END)?;
            len = MAX_READ.min(len + size);
        }
        (len > 0 && offset.is_none_or(|it| it < MAX_OFFSET)).then_some(Read {
            buffers,
            len,
            offset,
        })
    }

    /// Stores `data` after the first `skip` bytes, up to the first bad buffer. Returns the count.
    pub fn store(&self, memory: &dyn GuestMemory, mut skip: u64, mut data: &[u8]) -> usize {
        let total = data.len();
        for &(address, size) in &self.buffers {
            let start = skip.min(size);
            let (part, rest) = data.split_at(data.len().min((size - start) as usize));
            if !part.is_empty() && memory.write(address + start, part).is_err() {
                break;
            }
            (skip, data) = (skip - start, rest);
        }
        total - data.len()
    }
}

#[cfg(test)]
mod tests {
    use super::FileType::{Directory, Generated, Pipe, Regular, Unknown, Writable};
    use super::*;
    use crate::guest::task::padded;
    use crate::syscall::ProcessMemory;

    fn own_memory() -> ProcessMemory {
        ProcessMemory(std::process::id() as i32)
    }

    fn served<const N: usize>(nr: u64, args: [u64; N]) -> Vec<FileType> {
        let op = FileOp::from_args(nr, padded(args), &own_memory());
        let all = [Unknown, Regular, Writable, Directory, Pipe, Generated];
        Vec::from_iter((all.into_iter()).filter(|it| op.as_ref().is_some_and(|op| it.serves(op))))
    }

    #[test]
    fn the_file_type_decides_what_is_served() {
        let readable = [Unknown, Regular, Writable, Generated];
        assert_eq!(served(abi::SYS_READ, [3, 8, 1]), readable);
        assert_eq!(served(abi::SYS_GETDENTS64, [3, 8, 99]), [Directory]);
        assert_eq!(served(abi::SYS_CLOSE, [3]), [Regular, Directory]);
        let terminal = served(abi::SYS_IOCTL, [3, abi::TCGETS]);
        assert_eq!(terminal, [Regular, Writable]);
    }

    #[test]
    fn changes_and_invalid_arguments_are_left_to_home() {
        assert_eq!(served(abi::SYS_WRITE, [3, 8, 1]), []);
        assert_eq!(served(abi::SYS_FCNTL, [3, abi::F_SETFL]), []);
        assert_eq!(served(abi::SYS_READ, [3, 8, 0]), []);
        assert_eq!(served(abi::SYS_READ, [3, 8, u64::MAX]), []);
        assert_eq!(served(abi::SYS_READV, [3, 8, u64::MAX]), []);
        assert_eq!(served(abi::SYS_PREAD64, [3, 8, 1, u64::MAX]), []);
        assert_eq!(served(abi::SYS_NEWFSTATAT, [3, 8, 8, 0]), []);
    }

    #[test]
    fn a_read_fills_its_buffers_in_order_up_to_a_bad_one() {
        let mut bytes = [b'.'; 8];
        let address = bytes.as_mut_ptr() as u64;
        let buffers = vec![(address + 4, 3), (8, 0), (address, 2), (8, 1), (address, 8)];
        let read = Read::new(buffers, None).unwrap();
        assert_eq!(read.store(&own_memory(), 1, b"abcdef"), 4);
        assert_eq!(std::hint::black_box(&mut bytes), b"cd...ab.");
    }
}
