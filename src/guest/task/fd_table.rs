//! The fd table: a [`Descriptor`] for each fd.
//!
//! Every fd is open at home. Only this table tracks `close` and `dup`, so nothing outlives the
//! reuse of a number.

pub(super) mod descriptor;
mod write_rate;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::guest::host::Syscall;
use crate::guest::task::fd_table::descriptor::{Descriptor, FdKind};
use crate::sys::ids::Fd;
use crate::syscall::foregone::{self, Around, Foregone, Shown};
use crate::syscall::streams::Transfer;
use crate::syscall::{Change, Fds, GuestMemory, ProcessMemory};

#[derive(Debug, Default)]
pub struct FdTable {
    entries: BTreeMap<Fd, Descriptor>,
    /// An index of the entries that are not [`FdKind::Home`].
    local: BTreeSet<Fd>,
    /// Channels and other fds of mos, which the program must not see.
    hidden: Fds,
    /// Fds of mapped shared memory. Any syscall on them forces the process home.
    shared_memory: Fds,
    /// Fds may be in flight in a socket, where the warden cannot see them.
    has_sent: bool,
    /// The fd opened last, and whether it has been duplicated, until any other syscall succeeds.
    newest: Option<(Fd, bool)>,
    /// The files that have been opened or duplicated since [`FdTable::take_new_files`], and are still open.
    new_files: BTreeSet<Fd>,
    /// One more than the highest fd obtained under the present `RLIMIT_NOFILE`.
    proven_limit: u32,
    /// Home has executed `close_range` for the process or a relative, which all have the same filters.
    has_close_range: Arc<AtomicBool>,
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
        self.has_close_range = Arc::clone(&parent.has_close_range);
        for (fd, info) in &parent.entries {
            if info.is_at_home() && info.proven.is_some() {
                self.get_mut(*fd).proven = info.proven;
            }
        }
    }

    /// Keeps what is known of the fds that stay open.
    pub(super) fn inherit_on_exec(&mut self, old: &FdTable) {
        self.has_close_range = Arc::clone(&old.has_close_range);
        for (fd, info) in old.entries.iter().filter(|(_, it)| it.is_at_home()) {
            if info.proven.is_some_and(|it| it.cloexec == Some(false)) {
                self.get_mut(*fd).proven = info.proven;
            }
        }
    }

    /// Whether an fd is the program's, and all of its state is at home.
    pub fn is_plain(&self, fd: Fd) -> bool {
        self.get(fd).is_at_home() && !self.is_reserved(fd)
    }

    fn is_reserved(&self, fd: Fd) -> bool {
        self.is_hidden(fd) || self.shared_memory.contains(fd.0)
    }

    pub fn open_files(&self) -> impl Iterator<Item = u64> {
        self.entries.values().filter_map(Descriptor::open_file)
    }

    pub fn proven_limit(&self) -> u32 {
        self.proven_limit
    }

    pub fn set_kind(&mut self, fd: Fd, kind: FdKind) {
        self.get_mut(fd).kind = kind;
        match kind {
            FdKind::Home => self.local.remove(&fd),
            _ => self.local.insert(fd),
        };
    }

    /// The fds that are served on this node.
    pub fn local(&self) -> impl Iterator<Item = (Fd, Descriptor)> {
        self.local.iter().map(|fd| (*fd, self.get(*fd)))
    }

    pub fn mail_fds(&self) -> impl Iterator<Item = (Fd, u64)> {
        self.local().filter_map(|(fd, it)| Some((fd, it.mail()?)))
    }

    pub fn has_ipc(&self) -> bool {
        self.local()
            .any(|(_, it)| it.mail().is_some() || it.stream().is_some())
    }

    pub fn has_procfs(&self) -> bool {
        self.local().any(|(_, it)| it.procfs().is_some())
    }

    pub fn get(&self, fd: Fd) -> Descriptor {
        self.entries.get(&fd).copied().unwrap_or_default()
    }

    pub fn get_mut(&mut self, fd: Fd) -> &mut Descriptor {
        self.entries.entry(fd).or_default()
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

    /// Whether a file has been opened or duplicated since the last call, and is still open.
    pub(crate) fn take_new_files(&mut self) -> bool {
        !std::mem::take(&mut self.new_files).is_empty()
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
            Change::Opened(fd) => self.get(Fd(*fd)).is_at_home() || !may_open_interface(call),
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
            Change::Closed(range) if range.start() == range.end() => self.reset(Fd(*range.start())),
            Change::Closed(range) => {
                let fds = self.entries.keys().filter(|fd| range.contains(&fd.0));
                for fd in Vec::from_iter(fds.copied()) {
                    self.reset(fd);
                }
            }
            Change::Copied { to, .. } | Change::Opened(to) => self.reset(Fd(*to)),
            Change::Sent => {
                self.has_sent = true;
                self.share_all();
            }
        }
    }

    /// Keeps only the kind, which changes when the syscall has succeeded.
    fn reset(&mut self, fd: Fd) {
        if let Some(old) = self.entries.remove(&fd).filter(|it| !it.is_at_home()) {
            self.get_mut(fd).kind = old.kind;
        }
    }

    pub fn apply(&mut self, change: &Change) {
        self.invalidate(change);
        match *change {
            Change::Closed(ref range) => {
                for fd in self.local.iter().filter(|fd| range.contains(&fd.0)) {
                    self.entries.remove(fd);
                }
                self.local.retain(|fd| !range.contains(&fd.0));
                while let Some(&fd) = self.new_files.range(Fd(*range.start())..).next()
                    && range.contains(&fd.0)
                {
                    self.new_files.remove(&fd);
                }
            }
            Change::Opened(fd) => {
                self.set_kind(Fd(fd), FdKind::Home);
                self.get_mut(Fd(fd)).is_exclusive = true;
                self.new_files.insert(Fd(fd));
            }
            Change::Copied { from, to } => {
                self.get_mut(Fd(from)).is_exclusive = false;
                self.get_mut(Fd(to)).file = self.get(Fd(from)).file;
                self.set_kind(Fd(to), self.get(Fd(from)).kind);
                self.new_files.insert(Fd(to));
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
        self.get_mut(fd).proven = Some(proven);
    }

    /// The result of a syscall on an fd, if earlier results determine it.
    pub fn predict(&self, call: &Syscall) -> Option<Foregone> {
        let context = Around {
            is_just_copied: self.newest == Some((call.fd(), true)),
            allowed: self.proven_limit,
        };
        foregone::of_descriptor(call.nr, &call.args, self.get(call.fd()).proven?, context)
    }

    pub fn has_close_range(&self) -> bool {
        self.has_close_range.load(Ordering::Relaxed)
    }

    pub fn prove_close_range(&self) {
        self.has_close_range.store(true, Ordering::Relaxed);
    }

    pub fn forget_proven(&mut self) {
        self.proven_limit = 0;
        self.entries
            .values_mut()
            .for_each(|info| info.proven = None);
    }

    /// Another process may now share every open file.
    pub fn share_all(&mut self) {
        self.entries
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
            (3..6).filter(|fd| table.get(Fd(*fd)).is_exclusive).count()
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
    fn the_kind_lasts_until_a_close_has_succeeded() {
        for close in [Change::Closed(3..=3), Change::Closed(0..=9)] {
            let mut table = FdTable::default();
            table.apply(&Change::Opened(3));
            table.set_kind(Fd(3), FdKind::Procfs(7));
            table.invalidate(&close);
            assert_eq!(table.get(Fd(3)).procfs(), Some(7));
            assert!(table.has_procfs() && !table.get(Fd(3)).is_exclusive);
            table.apply(&close);
            assert!(table.entries.is_empty() && table.local.is_empty());
        }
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
