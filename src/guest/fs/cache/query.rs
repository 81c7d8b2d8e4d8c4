//! Syscalls that only inspect the filesystem, so that home may execute them in advance.

use super::fetch::{Fetch, Fetched};
use super::store::key;
use crate::guest::task::FileStat;
use crate::migrate::deputy::script::{Arg, Script, Step};
use crate::sys::abi::{self, AT_SYMLINK_NOFOLLOW, EACCES, EINVAL, ENOENT};
use crate::sys::filesystems::STATFS_LEN;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::sys::mount_id::STATX_LEN;
use crate::syscall::GuestMemory;

pub const CWD: Fd = Fd(abi::AT_FDCWD);
pub const MAX_PATH: usize = 512;
const MAX_LINK: usize = 128;
/// The flags that `F_GETFL` reports, and all that a batched open may have.
const STATUS_FLAGS: u64 = abi::O_LARGEFILE | abi::O_NONBLOCK | abi::O_NOFOLLOW | abi::O_DIRECTORY;
const PLAIN_FLAGS: u64 = STATUS_FLAGS | abi::O_CLOEXEC | abi::O_NOCTTY;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    Stat,
    Statx,
    Readlink,
    Access,
    Getcwd,
    Open,
    Fstatfs,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Query {
    /// Without the NUL.
    pub path: Vec<u8>,
    pub fd: Fd,
    /// The [`path_key`] of `fd` if it is known to be a directory outside procfs, and otherwise 0.
    pub base: u64,
    pub kind: Kind,
    /// `AT_*` flags, or those of an open.
    pub flags: u32,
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
    pub step: Step,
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

/// Identifies a path relative to the directory with the key `base`. The current directory is 0.
pub fn path_key(base: u64, path: &[u8]) -> u64 {
    let names = path.split(|byte| *byte == b'/');
    let names = names.filter(|name| !matches!(*name, b"" | b"."));
    let start = if path.starts_with(b"/") { 1 } else { base };
    names.fold(start, |parent, name| key((parent, name)))
}

impl Kind {
    fn output_len(self) -> usize {
        match self {
            Kind::Stat => FileStat::LEN,
            Kind::Statx => STATX_LEN,
            Kind::Readlink => MAX_LINK,
            Kind::Access | Kind::Open => 0,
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
            base: 0,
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
            flags: flags as u32,
            mask: mask.try_into().ok()?,
            ..Query::new(kind, Fd::from_arg(fd), path)
        };
        let len = len.map_or(kind.output_len(), |len| len as u32 as usize);
        Some((query, Buffer { address, len }))
    }

    /// Accepts opens that do not create the file.
    pub fn decode_open(nr: u64, args: &[u64; 6], memory: &dyn GuestMemory) -> Option<Query> {
        let (fd, path, flags) = match (nr, *args) {
            (abi::SYS_OPEN, [path, flags, ..]) => (CWD, path, flags),
            (abi::SYS_OPENAT, [fd, path, flags, ..]) => (Fd::from_arg(fd), path, flags),
            _ => return None,
        };
        if flags & (abi::O_CREAT | abi::O_TMPFILE) != 0 {
            return None;
        }
        Some(Query {
            flags: flags as u32,
            ..Query::new(Kind::Open, fd, read_path(memory, path)?)
        })
    }

    pub fn has_flags(&self, flags: u64) -> bool {
        u64::from(self.flags) & flags == flags
    }

    /// The result of `F_GETFL` after a plain open.
    pub fn status_flags(&self) -> u64 {
        u64::from(self.flags) & STATUS_FLAGS | abi::O_LARGEFILE
    }

    pub fn is_plain_open(&self) -> bool {
        let is_special = self.path.starts_with(b"/dev/") || self.path.starts_with(b"/sys/");
        u64::from(self.flags) & !PLAIN_FLAGS == 0 && !is_special
    }

    /// The `stat` that resolves the path in the same way as this open.
    pub fn lookup(&self) -> Query {
        Query {
            kind: Kind::Stat,
            flags: match self.has_flags(abi::O_NOFOLLOW) {
                true => AT_SYMLINK_NOFOLLOW as u32,
                false => 0,
            },
            ..self.clone()
        }
    }

    pub fn path_key(&self) -> u64 {
        path_key(self.base, &self.path)
    }

    /// Identifies the output in the store.
    pub fn key(&self) -> u64 {
        key((self.base, &self.path, self.kind, self.flags, self.mask))
    }

    /// For an open, this asks for its lookup.
    pub fn ask(&self, fetch: &mut Fetch) -> Asked {
        let (kind, len, script) = (self.kind, self.kind.output_len(), &mut fetch.script);
        let (path, to, text) = (
            script.input(&self.path),
            Arg::Output(len),
            Arg::Counted(len),
        );
        let [fd, flags, mask, len] = [
            self.fd.arg(),
            self.flags.into(),
            self.mask.into(),
            len as u64,
        ]
        .map(Arg::Word);
        let step = match kind {
            Kind::Stat => script.call(abi::SYS_NEWFSTATAT, &[fd, path, to, flags]),
            Kind::Statx => script.call(abi::SYS_STATX, &[fd, path, flags, mask, to]),
            Kind::Readlink => script.call(abi::SYS_READLINKAT, &[fd, path, text, len]),
            Kind::Access if self.flags == 0 => script.call(abi::SYS_FACCESSAT, &[fd, path, mask]),
            Kind::Access => script.call(abi::SYS_FACCESSAT2, &[fd, path, mask, flags]),
            Kind::Getcwd => script.call(abi::SYS_GETCWD, &[text, len]),
            Kind::Fstatfs => return Asked::fstatfs(script, fd),
            Kind::Open => return self.lookup().ask(fetch),
        };
        if !matches!(kind, Kind::Access | Kind::Getcwd) {
            fetch.cache(step, self.key());
        }
        Asked { kind, step }
    }

    /// The fds to which the path may lead through `/proc/self/fd`.
    pub fn named_fds(&self) -> Vec<Fd> {
        if self.base != 0 && !self.path.contains(&b'/') {
            return Vec::new();
        }
        let names = self.path.split(|byte| *byte == b'/');
        let numbers = names.filter(|name| name.iter().all(u8::is_ascii_digit));
        Vec::from_iter(numbers.filter_map(|it| str::from_utf8(it).ok()?.parse().ok().map(Fd)))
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
        Asked {
            kind: Kind::Stat,
            step: script.call(abi::SYS_FSTAT, &[fd, Arg::Output(FileStat::LEN)]),
        }
    }

    pub fn fstatfs(script: &mut Script, fd: Arg) -> Asked {
        Asked {
            kind: Kind::Fstatfs,
            step: script.call(abi::SYS_FSTATFS, &[fd, Arg::Output(STATFS_LEN)]),
        }
    }

    /// `None` for a truncated link, and for errors that do not describe the file.
    pub fn answer(self, fetched: &Fetched) -> Option<Answer> {
        let value = fetched.value(self.step)?;
        let is_usable = match self.kind {
            _ if value < 0 => [ENOENT, EINVAL, EACCES, abi::ENOTDIR]
                .iter()
                .any(|errno| value == -i64::from(*errno)),
            Kind::Readlink | Kind::Getcwd => (value as usize) < self.kind.output_len(),
            _ => true,
        };
        is_usable.then(|| Answer {
            value,
            output: fetched.output(self.step).unwrap_or_default().to_vec(),
        })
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
