//! The fd table: who serves each fd, and what is cached about it.
//!
//! Every fd is open at home. Only this table tracks `close` and `dup`, so nothing outlives the
//! reuse of a number.

pub(super) mod write_rate;

use std::collections::BTreeMap;

use crate::guest::host::Syscall;
use crate::guest::task::fd_table::write_rate::WriteRate;
use crate::guest::task::observe::Stamp;
use crate::guest::task::stat::FileStat;
use crate::sys::ids::Fd;
use crate::syscall::foregone::{self, Around, Foregone, Shown};
use crate::syscall::streams::Transfer;
use crate::syscall::{Change, Fds, GuestMemory, ProcessMemory};
use crate::wire::shortcut::Key;

/// Who serves reads and writes. The value identifies the open file within that subsystem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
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

/// Cached properties of an fd. The default is always safe.
#[derive(Clone, Copy, Debug, Default)]
pub struct FdInfo {
    pub medium: Option<Medium>,
    pub stat: Option<(FileStat, Stamp)>,
    /// The ID of its open file description in the file cache.
    pub file: Option<u64>,
    /// No other fd in any process shares its file offset.
    pub is_exclusive: bool,
    /// The warden has said that it is not a private file.
    pub is_public: bool,
    /// Transfers while it might have been one.
    pub transfers: u32,
    pub writes: WriteRate,
    /// What earlier results have proved, if only that it is open.
    pub proven: Option<Shown>,
}

#[derive(Debug, Default)]
pub struct FdTable {
    /// The fds that are not [`FdKind::Home`].
    kinds: BTreeMap<Fd, FdKind>,
    info: BTreeMap<Fd, FdInfo>,
    /// Channels and other fds of mos, which the program must not see.
    hidden: Fds,
    /// Fds of mapped shared memory. Any syscall on them forces the process home.
    shared_memory: Fds,
    /// Fds may be in flight in a socket, where the warden cannot see them.
    has_sent: bool,
    /// The fd opened last, and whether it has been duplicated, until any other syscall succeeds.
    newest: Option<(Fd, bool)>,
    /// One more than the highest fd obtained under the present `RLIMIT_NOFILE`.
    proven_limit: u32,
    pub(super) installs: u64,
}

/// Whether an open may use the program interface, whose results are not fds.
pub fn may_open_interface(call: &Syscall) -> bool {
    const PREFIX: &[u8] = b"/proc/";
    call.as_open().is_some_and(|(path, _)| {
        ProcessMemory(call.tid().0)
            .read_vec(path, PREFIX.len())
            .is_ok_and(|start| start == PREFIX)
    })
}

impl FdTable {
    pub(super) fn new(shared_memory: &[i32]) -> FdTable {
        let mut table = FdTable::default();
        shared_memory
            .iter()
            .for_each(|fd| table.shared_memory.insert(*fd));
        table
    }

    pub(super) fn inherit(&mut self, parent: &FdTable) {
        self.proven_limit = parent.proven_limit;
        self.installs = parent.installs;
        for (fd, info) in &parent.info {
            if parent.kind(*fd) == FdKind::Home && info.proven.is_some() {
                self.info_mut(*fd).proven = info.proven;
            }
        }
    }

    pub fn kind(&self, fd: Fd) -> FdKind {
        self.kinds.get(&fd).copied().unwrap_or_default()
    }

    /// Whether an fd is the program's, and all of its state is at home.
    pub fn is_plain(&self, fd: Fd) -> bool {
        self.kind(fd) == FdKind::Home && !self.is_hidden(fd) && !self.shared_memory.contains(fd.0)
    }

    pub fn open_files(&self) -> impl Iterator<Item = u64> {
        self.info.values().filter_map(|info| info.file)
    }

    pub fn proven_limit(&self) -> u32 {
        self.proven_limit
    }

    pub fn set_kind(&mut self, fd: Fd, kind: FdKind) {
        match kind {
            FdKind::Home => self.kinds.remove(&fd),
            _ => self.kinds.insert(fd, kind),
        };
    }

    /// The fds that are served on this node.
    pub fn local(&self) -> impl Iterator<Item = (Fd, FdKind)> {
        self.kinds.iter().map(|(fd, kind)| (*fd, *kind))
    }

    pub fn contains(&self, kind: FdKind) -> bool {
        self.kinds.values().any(|other| *other == kind)
    }

    pub fn mail_fds(&self) -> impl Iterator<Item = (Fd, u64)> {
        self.local().filter_map(|(fd, kind)| match kind {
            FdKind::Mail(inode) => Some((fd, inode)),
            _ => None,
        })
    }

    pub fn stream(&self, fd: Fd) -> Option<Key> {
        match self.kind(fd) {
            FdKind::Stream(key) => Some(key),
            _ => None,
        }
    }

    pub fn has_ipc(&self) -> bool {
        self.kinds
            .values()
            .any(|kind| matches!(kind, FdKind::Mail(_) | FdKind::Stream(_)))
    }

    pub fn has_procfs(&self) -> bool {
        self.kinds
            .values()
            .any(|kind| matches!(kind, FdKind::Procfs(_)))
    }

    pub fn info(&self, fd: Fd) -> FdInfo {
        self.info.get(&fd).copied().unwrap_or_default()
    }

    pub fn info_mut(&mut self, fd: Fd) -> &mut FdInfo {
        self.info.entry(fd).or_default()
    }

    pub fn hidden(&self) -> &Fds {
        &self.hidden
    }

    pub fn is_hidden(&self, fd: Fd) -> bool {
        self.hidden.contains(fd.0)
    }

    pub fn hide(&mut self, fd: Fd) {
        self.hidden.insert(fd.0);
    }

    pub fn unhide(&mut self, fd: Fd) {
        self.hidden.remove(fd.0);
    }

    pub fn shared_memory(&self) -> &Fds {
        &self.shared_memory
    }

    /// Changes whenever [`Task::install_fd`](super::Task::install_fd) may have replaced a local fd.
    pub fn installs(&self) -> u64 {
        self.installs
    }

    pub fn has_sent(&self) -> bool {
        self.has_sent
    }

    /// How a successful syscall has changed the fds.
    pub fn change_by(&self, call: &Syscall, result: i64) -> Option<Change> {
        Change::of(call.nr, &call.args, result).filter(|change| self.is_real(call, change))
    }

    /// A message without control data passes no fd, and a result of the program interface may equal
    /// an open fd.
    fn is_real(&self, call: &Syscall, change: &Change) -> bool {
        match change {
            Change::Sent => {
                Transfer::of(call.nr, &call.args, &ProcessMemory(call.tid().0)).is_none()
            }
            Change::Opened(fd) => self.kind(Fd(*fd)) == FdKind::Home || !may_open_interface(call),
            _ => true,
        }
    }

    /// Drops what a syscall may make untrue. Call it before and after the syscall, since other
    /// threads can refill the cache meanwhile.
    pub fn invalidate_for(&mut self, call: &Syscall) {
        if let Some(change) = Change::intended(call.nr, &call.args)
            && self.is_real(call, &change)
        {
            self.invalidate(&change);
        }
    }

    fn invalidate(&mut self, change: &Change) {
        match change {
            Change::Closed(range) if range.start() == range.end() => {
                self.info.remove(&Fd(*range.start()));
            }
            Change::Closed(range) => self.info.retain(|fd, _| !range.contains(&fd.0)),
            Change::Copied { to, .. } | Change::Opened(to) => {
                self.info.remove(&Fd(*to));
            }
            Change::Sent => {
                self.has_sent = true;
                self.share_all();
            }
        }
    }

    pub fn apply(&mut self, change: &Change) {
        self.invalidate(change);
        match *change {
            Change::Closed(ref range) => self.kinds.retain(|fd, _| !range.contains(&fd.0)),
            Change::Opened(fd) => {
                self.set_kind(Fd(fd), FdKind::Home);
                self.info_mut(Fd(fd)).is_exclusive = true;
            }
            Change::Copied { from, to } => {
                self.info_mut(Fd(from)).is_exclusive = false;
                self.info_mut(Fd(to)).file = self.info(Fd(from)).file;
                self.set_kind(Fd(to), self.kind(Fd(from)));
            }
            Change::Sent => {}
        }
    }

    /// Records a successful syscall, whether or not it has changed any fd.
    pub fn on_success(&mut self, change: Option<&Change>) {
        self.newest = match (change, self.newest) {
            (Some(Change::Opened(fd)), _) => Some((Fd(*fd), false)),
            (Some(Change::Copied { from, .. }), Some((fd, _))) if *from == fd.0 => Some((fd, true)),
            _ => None,
        };
        if let Some(change) = change {
            self.apply(change);
        }
    }

    pub fn prove_new(&mut self, fd: Fd, proven: Shown) {
        self.proven_limit = self.proven_limit.max(fd.0 as u32 + 1);
        self.info_mut(fd).proven = Some(proven);
    }

    /// The result of a syscall on an fd, if earlier results determine it.
    pub fn predict(&self, call: &Syscall) -> Option<Foregone> {
        let context = Around {
            is_just_copied: self.newest == Some((call.fd(), true)),
            allowed: self.proven_limit,
        };
        foregone::of_descriptor(call.nr, &call.args, self.info(call.fd()).proven?, context)
    }

    pub fn forget_proven(&mut self) {
        self.proven_limit = 0;
        self.info.values_mut().for_each(|info| info.proven = None);
    }

    /// Another process may now share every open file.
    pub fn share_all(&mut self) {
        self.info
            .values_mut()
            .for_each(|info| info.is_exclusive = false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::abi;

    #[test]
    fn fds_that_may_be_closed_or_sent_are_not_exclusive() {
        let mut table = FdTable::default();
        let mut left = |nr, args: [u64; 2]| {
            (3..6).for_each(|fd| table.apply(&Change::Opened(fd)));
            if let Some(change) = Change::intended(nr, &[args[0], args[1], 0, 0, 0, 0]) {
                table.invalidate(&change);
            }
            (3..6).filter(|fd| table.info(Fd(*fd)).is_exclusive).count()
        };
        assert_eq!(left(abi::SYS_CLOSE, [4, 0]), 2);
        assert_eq!(left(abi::SYS_CLOSE_RANGE, [4, 9]), 1);
        assert_eq!(left(abi::SYS_CLOSE_RANGE, [5, 3]), 3);
        assert_eq!(left(abi::SYS_DUP2, [9, 4]), 2);
        assert_eq!(left(abi::SYS_DUP2, [4, 9]), 3);
        assert_eq!(left(abi::SYS_SENDMSG, [9, 0]), 0);
        assert_eq!(left(abi::SYS_READ, [4, 0]), 3);
        assert!(table.has_sent());
    }

    #[test]
    fn duplicates_keep_their_kind() {
        let mut table = FdTable::default();
        table.set_kind(Fd(3), FdKind::Mail(30));
        table.set_kind(Fd(4), FdKind::Mail(40));
        let mut apply = |change| {
            table.apply(&change);
            Vec::from_iter(table.mail_fds().map(|(fd, inode)| (fd.0, inode)))
        };
        let copied = |from, to| Change::Copied { from, to };
        assert_eq!(apply(copied(3, 5)), [(3, 30), (4, 40), (5, 30)]);
        assert_eq!(apply(copied(9, 5)), [(3, 30), (4, 40)]);
        assert_eq!(apply(copied(3, 4)), [(3, 30), (4, 30)]);
        assert_eq!(apply(Change::Closed(4..=i32::MAX)), [(3, 30)]);
        assert!(apply(Change::Opened(3)).is_empty());
    }
}
