//! The state of one fd, and the choice of the subsystem that serves a syscall on it.

use super::FdTable;
use super::write_rate::WriteRate;
use crate::guest::task::FileStat;
use crate::sys::abi::*;
use crate::sys::btrfs::Volume;
use crate::sys::ids::Fd;
use crate::syscall::foregone::Shown;
use crate::wire::shortcut::Key;

/// Who serves reads and writes. The value identifies the open file within that subsystem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FdKind {
    #[default]
    Home,
    /// A private file whose contents are on this node.
    Private(u64),
    /// An emulated procfs file.
    Procfs(u64),
    /// A mailbox or a connection to one, by the inode of its placeholder pipe.
    Mail(u64),
    /// A direct stream.
    Stream(Key),
}

/// How large transfers are forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Medium {
    /// A regular file: uninterruptibly.
    File,
    /// A pipe, or a socket on which a signal has aborted one: in short pieces.
    Stream,
    Other,
}

/// An fd's kind, and what is known about it. All but the kind may be reset at any time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Descriptor {
    pub(super) kind: FdKind,
    pub medium: Option<Medium>,
    /// Its medium is [`Medium::Stream`] although it is no pipe.
    pub(crate) is_stream_socket: bool,
    /// See [`FileStat::short_inode`].
    pub(crate) inode: Option<u32>,
    /// See [`Descriptor::open_file`].
    pub file: Option<u64>,
    /// No other fd in any process shares its file offset.
    pub is_exclusive: bool,
    /// Only those writes to it are deferred that a recovery can undo.
    pub(crate) has_hidden_limits: bool,
    pub(crate) btrfs_volume: Option<Volume>,
    /// Home has mapped it privately with each of [`Descriptor::PROTECTIONS`].
    pub is_mappable: bool,
    /// The warden has said that it is not a private file.
    pub is_public: bool,
    /// Transfers while it might have been one.
    pub transfers: u32,
    pub writes: WriteRate,
    /// What earlier results have proved, if only that it is open.
    pub proven: Option<Shown>,
}

impl Descriptor {
    /// Those of a library's code and data.
    pub const PROTECTIONS: [u64; 2] = [PROT_READ | PROT_EXEC, PROT_READ | PROT_WRITE];

    pub(crate) fn identify(&mut self, stat: &FileStat) {
        self.inode = Some(stat.short_inode());
        self.medium
            .get_or_insert(match (stat.is_regular(), stat.is_pipe()) {
                (true, _) => Medium::File,
                (_, true) => Medium::Stream,
                _ => Medium::Other,
            });
    }

    /// The ID of its open file description in `guest::fs`.
    pub fn open_file(&self) -> Option<u64> {
        self.procfs().or(self.file)
    }

    pub fn is_at_home(&self) -> bool {
        self.kind == FdKind::Home
    }

    pub fn has_same_kind(&self, other: &Descriptor) -> bool {
        self.kind == other.kind
    }

    pub fn private(&self) -> Option<u64> {
        match self.kind {
            FdKind::Private(id) => Some(id),
            _ => None,
        }
    }

    pub fn procfs(&self) -> Option<u64> {
        match self.kind {
            FdKind::Procfs(id) => Some(id),
            _ => None,
        }
    }

    pub fn mail(&self) -> Option<u64> {
        match self.kind {
            FdKind::Mail(inode) => Some(inode),
            _ => None,
        }
    }

    pub fn stream(&self) -> Option<Key> {
        match self.kind {
            FdKind::Stream(key) => Some(key),
            _ => None,
        }
    }
}

/// The subsystem that gets a syscall. It may still leave the syscall to home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Mailbox(u64),
    /// Serves transfers. Other syscalls may end the stream, and then have another server.
    Stream(Key),
    Procfs,
    Private,
    /// The file cache and deferred syscalls. The first argument may also be a path or `AT_FDCWD`.
    Cache,
    Home,
}

const READS: [u64; 5] = [SYS_READ, SYS_READV, SYS_PREAD64, SYS_PREADV, SYS_PREADV2];
#[rustfmt::skip]
const WRITES: [u64; 5] = [SYS_WRITE, SYS_WRITEV, SYS_PWRITE64, SYS_PWRITEV, SYS_PWRITEV2];

pub fn is_read(nr: u64) -> bool {
    READS.contains(&nr)
}

pub fn is_read_or_write(nr: u64) -> bool {
    READS.contains(&nr) || WRITES.contains(&nr)
}

impl FdTable {
    /// Chooses by the fd in the first argument, and for `sendfile` also by its input.
    pub fn server(&self, nr: u64, args: &[u64; 6]) -> Server {
        use FdKind::{Home, Mail, Private, Procfs, Stream};
        let fd = Fd::from_arg(args[0]);
        match (self.get(fd).kind, nr) {
            // The placeholder pipe gives `ESPIPE`.
            (Mail(_), SYS_PREAD64 | SYS_PWRITE64) => Server::Home,
            (Mail(inode), _) if is_read_or_write(nr) => Server::Mailbox(inode),
            (Mail(inode), SYS_FCNTL) if matches!(args[1], F_GETFL | F_SETFL) => {
                Server::Mailbox(inode)
            }
            (
                Mail(inode),
                SYS_IOCTL | SYS_SENDFILE | SYS_SPLICE | SYS_TEE | SYS_VMSPLICE
                | SYS_COPY_FILE_RANGE,
            ) => Server::Mailbox(inode),
            (_, SYS_SENDFILE) => {
                let input = self.get(Fd::from_arg(args[1]));
                input.procfs().map_or(Server::Home, |_| Server::Procfs)
            }
            (Stream(key), _) => Server::Stream(key),
            (Procfs(_), _) if is_read(nr) || matches!(nr, SYS_LSEEK | SYS_SPLICE) => Server::Procfs,
            (Private(_), _) if is_read_or_write(nr) => Server::Private,
            (Private(_), SYS_LSEEK | SYS_FTRUNCATE | SYS_FSYNC | SYS_FDATASYNC | SYS_FADVISE64) => {
                Server::Private
            }
            (Home, _) if !self.is_reserved(fd) => Server::Cache,
            _ => Server::Home,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Server::{Cache, Home, Mailbox, Private, Procfs, Stream};
    use super::*;
    use crate::guest::task::padded;

    /// Fd 0 is plain, 5 is hidden, and 6 is shared memory.
    fn table() -> FdTable {
        let mut table = FdTable::new(&[6]);
        table.set_kind(Fd(1), FdKind::Mail(10));
        table.set_kind(Fd(2), FdKind::Stream(20));
        table.set_kind(Fd(3), FdKind::Procfs(30));
        table.set_kind(Fd(4), FdKind::Private(40));
        table.hide(Fd(5));
        table
    }

    fn servers(nr: u64, second: u64) -> [Server; 5] {
        [0, 1, 2, 3, 4].map(|fd| table().server(nr, &padded([fd, second])))
    }

    #[test]
    fn the_kind_and_the_syscall_choose_the_server() {
        for (nr, second, [mail, procfs, private]) in [
            (SYS_READ, 0, [Mailbox(10), Procfs, Private]),
            (SYS_PREADV2, 0, [Mailbox(10), Procfs, Private]),
            (SYS_PREAD64, 0, [Home, Procfs, Private]),
            (SYS_WRITEV, 0, [Mailbox(10), Home, Private]),
            (SYS_SPLICE, 0, [Mailbox(10), Procfs, Home]),
            (SYS_LSEEK, 0, [Home, Procfs, Private]),
            (SYS_IOCTL, 0, [Mailbox(10), Home, Home]),
            (SYS_FCNTL, F_SETFL, [Mailbox(10), Home, Home]),
            (SYS_FCNTL, F_SETFD, [Home; 3]),
            (SYS_CLOSE, 0, [Home; 3]),
        ] {
            let expected = [Cache, mail, Stream(20), procfs, private];
            assert_eq!(servers(nr, second), expected, "syscall {nr}");
        }
    }

    #[test]
    fn sendfile_depends_on_both_fds() {
        for (input, it) in [(0, Home), (1, Home), (3, Procfs)] {
            assert_eq!(servers(SYS_SENDFILE, input), [it, Mailbox(10), it, it, it]);
        }
    }

    #[test]
    fn the_cache_gets_paths_but_no_reserved_fds() {
        let server = |fd: i32| table().server(SYS_OPENAT, &padded([fd as u64]));
        assert_eq!([-100, 5, 6].map(server), [Cache, Home, Home]);
    }
}
