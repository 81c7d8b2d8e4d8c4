//! Syscalls that only inspect the filesystem, so that home may execute them in advance.

use crate::guest::task::FileStat;
use crate::migrate::deputy::script::{Arg, Results, Script, Step};
use crate::sys::abi::{self, AT_SYMLINK_NOFOLLOW, EACCES, EINVAL, ENOENT};
use crate::sys::filesystems::STATFS_LEN;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::sys::mount_id::STATX_LEN;
use crate::syscall::GuestMemory;

pub const CWD: Fd = Fd(abi::AT_FDCWD);
pub const MAX_PATH: usize = 512;
const MAX_LINK: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    Stat,
    Statx,
    Readlink,
    Access,
    Getcwd,
    Fstatfs,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Query {
    /// Without the NUL.
    pub path: Vec<u8>,
    pub fd: Fd,
    pub kind: Kind,
    /// `AT_*` flags.
    pub flags: u16,
    /// The mode of `access`, or the mask of `statx`.
    pub mask: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub value: i64,
    pub output: Vec<u8>,
}

/// A query in a script.
#[derive(Clone, Copy)]
pub struct Asked {
    kind: Kind,
    step: Step,
    pub output: usize,
}

/// Where the program wants the output.
pub struct Buffer {
    address: u64,
    len: usize,
}

/// Reads a path, unless it is empty or long, or its meaning depends on the process's fds.
pub fn read_path(memory: &dyn GuestMemory, address: u64) -> Option<Vec<u8>> {
    let mut path = memory.read_cstr(address, MAX_PATH).ok()?;
    path.pop();
    let excluded = [&b"/proc"[..], b"/dev/fd", b"/dev/std"];
    (!path.is_empty() && !excluded.iter().any(|it| path.starts_with(it))).then_some(path)
}

impl Kind {
    fn output_len(self) -> usize {
        match self {
            Kind::Stat => FileStat::LEN,
            Kind::Statx => STATX_LEN,
            Kind::Readlink => MAX_LINK,
            Kind::Access => 0,
            Kind::Getcwd => MAX_PATH,
            Kind::Fstatfs => STATFS_LEN,
        }
    }
}

impl Query {
    pub fn new(kind: Kind, fd: Fd, path: Vec<u8>) -> Query {
        let fd = if path.starts_with(b"/") { CWD } else { fd };
        Query {
            path,
            fd,
            kind,
            flags: 0,
            mask: 0,
        }
    }

    pub fn decode(nr: u64, args: &[u64; 6], memory: &dyn GuestMemory) -> Option<(Query, Buffer)> {
        let ([a, b, c, d, e, _], cwd) = (*args, CWD.arg());
        let (kind, [fd, path, flags, mask, address], len) = match nr {
            abi::SYS_STAT => (Kind::Stat, [cwd, a, 0, 0, b], None),
            abi::SYS_LSTAT => (Kind::Stat, [cwd, a, AT_SYMLINK_NOFOLLOW, 0, b], None),
            abi::SYS_NEWFSTATAT => (Kind::Stat, [a, b, d, 0, c], None),
            abi::SYS_STATX => (Kind::Statx, [a, b, c, d, e], None),
            abi::SYS_READLINK => (Kind::Readlink, [cwd, a, 0, 0, b], Some(c)),
            abi::SYS_READLINKAT => (Kind::Readlink, [a, b, 0, 0, c], Some(d)),
            abi::SYS_ACCESS => (Kind::Access, [cwd, a, 0, b, 0], None),
            abi::SYS_FACCESSAT => (Kind::Access, [a, b, 0, c, 0], None),
            abi::SYS_FACCESSAT2 => (Kind::Access, [a, b, d, c, 0], None),
            abi::SYS_GETCWD => (Kind::Getcwd, [cwd, 0, 0, 0, a], Some(b)),
            abi::SYS_FSTATFS => (Kind::Fstatfs, [a, 0, 0, 0, b], None),
            _ => return None,
        };
        let allowed = match kind {
            Kind::Access => abi::AT_EACCESS,
            _ => abi::AT_NO_AUTOMOUNT,
        };
        if flags & !(allowed | AT_SYMLINK_NOFOLLOW) != 0 || len.is_some_and(|len| len as i32 <= 0) {
            return None;
        }
        let path = match kind {
            Kind::Getcwd | Kind::Fstatfs => Vec::new(),
            _ => read_path(memory, path)?,
        };
        let query = Query {
            flags: flags as u16,
            mask: mask.try_into().ok()?,
            ..Query::new(kind, Fd::from_arg(fd), path)
        };
        let len = len.map_or(kind.output_len(), |len| len as u32 as usize);
        Some((query, Buffer { address, len }))
    }

    pub fn ask(&self, script: &mut Script) -> Asked {
        self.ask_at(script, Arg::Word(self.fd.arg()))
    }

    /// Like [`Query::ask`], for an fd whose number only the script knows.
    pub fn ask_at(&self, script: &mut Script, fd: Arg) -> Asked {
        let (kind, len) = (self.kind, self.kind.output_len());
        let (path, output) = (script.input(&self.path), script.output(len));
        let [flags, mask, len] = [self.flags.into(), self.mask.into(), len as u64].map(Arg::Word);
        let to = Arg::Output(output);
        let step = match kind {
            Kind::Stat => script.call(abi::SYS_NEWFSTATAT, &[fd, path, to, flags]),
            Kind::Statx => script.call(abi::SYS_STATX, &[fd, path, flags, mask, to]),
            Kind::Readlink => script.call(abi::SYS_READLINKAT, &[fd, path, to, len]),
            Kind::Access if self.flags == 0 => script.call(abi::SYS_FACCESSAT, &[fd, path, mask]),
            Kind::Access => script.call(abi::SYS_FACCESSAT2, &[fd, path, mask, flags]),
            Kind::Getcwd => script.call(abi::SYS_GETCWD, &[to, len]),
            Kind::Fstatfs => script.call(abi::SYS_FSTATFS, &[fd, to]),
        };
        Asked { kind, step, output }
    }

    /// Whether `other` fails with `ENOENT` if this query does.
    pub fn implies_missing(&self, other: &Query) -> bool {
        // `access` may use other credentials.
        let resolves = |it: &Query| matches!(it.kind, Kind::Stat | Kind::Statx | Kind::Readlink);
        let follows = |it: &Query| {
            it.kind != Kind::Readlink && u64::from(it.flags) & AT_SYMLINK_NOFOLLOW == 0
        };
        let is_covered = match other.path.strip_prefix(&self.path[..]) {
            // It may be a dangling link.
            Some([]) => !follows(self) || follows(other),
            Some([b'/', ..]) => true,
            _ => false,
        };
        is_covered && self.fd == other.fd && resolves(self) && resolves(other)
    }

    /// The path up to and including its last slash, and the rest.
    pub fn split(&self) -> (&[u8], &[u8]) {
        let slash = self.path.iter().rposition(|byte| *byte == b'/');
        self.path.split_at(slash.map_or(0, |slash| slash + 1))
    }
}

impl Asked {
    pub fn fstat(script: &mut Script, fd: Arg) -> Asked {
        let output = script.output(FileStat::LEN);
        let step = script.call(abi::SYS_FSTAT, &[fd, Arg::Output(output)]);
        Asked {
            kind: Kind::Stat,
            step,
            output,
        }
    }

    /// `None` for a truncated link, and for errors that do not describe the file.
    pub fn answer(self, results: &Results) -> Option<Answer> {
        let (value, most) = (results.value(self.step), self.kind.output_len());
        let len = match self.kind {
            _ if value < 0 => [ENOENT, EINVAL, EACCES, abi::ENOTDIR]
                .iter()
                .any(|errno| value == -i64::from(*errno))
                .then_some(0)?,
            Kind::Readlink | Kind::Getcwd => Some(value as usize).filter(|len| *len < most)?,
            _ => most,
        };
        Some(Answer {
            value,
            output: results.output(self.output, len).to_vec(),
        })
    }

    /// The output, if the syscall has succeeded.
    pub fn success(self, results: &Results) -> Option<Vec<u8>> {
        self.answer(results)
            .filter(|it| it.value >= 0)
            .map(|it| it.output)
    }
}

impl Answer {
    /// The inode number, if this is a file's status.
    pub fn inode(&self, kind: Kind) -> Option<u64> {
        const STX_INO: usize = 32;
        match (kind, self.value) {
            (Kind::Stat, 0) => Some(FileStat::parse(&self.output).inode),
            (Kind::Statx, 0) => Some(word64(&self.output, STX_INO)),
            _ => None,
        }
    }

    pub fn is_missing(&self) -> bool {
        self.value == -i64::from(ENOENT)
    }

    /// Writes the output and returns the result. A bad or short buffer is left to home.
    pub fn store(&self, buffer: &Buffer, memory: &dyn GuestMemory) -> Option<i64> {
        let is_stored = self.output.is_empty()
            || self.output.len() <= buffer.len
                && memory.write(buffer.address, &self.output).is_ok();
        is_stored.then_some(self.value)
    }
}
