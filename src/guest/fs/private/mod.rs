//! Local copies of private files (`mosrun -X`).
//!
//! While a process is alone in its tree, nobody else can see these files. Those that it uses are
//! copied here and opened in the guest under the same fds. Home reserves space for all writes, and
//! gets the data before any syscall that depends on it.

mod acquire;
mod store;
mod write_back;

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

use crate::guest::fs::private::store::Store;
use crate::guest::host::{Syscall, ignore_esrch};
use crate::guest::task::{Action, Current, Descriptor, Task, is_read_or_write};
use crate::sys::bypass::{self, Permit};
use crate::sys::ids::Fd;
use crate::sys::{abi, procfs};
use crate::syscall::{self, Change, fork, grows};

const NEED_SIZE: [u64; 6] = [
    abi::SYS_STAT,
    abi::SYS_LSTAT,
    abi::SYS_FSTAT,
    abi::SYS_NEWFSTATAT,
    abi::SYS_STATX,
    abi::SYS_LSEEK,
];
const IGNORE_CONTENTS: [u64; 9] = [
    abi::SYS_CLOSE,
    abi::SYS_DUP,
    abi::SYS_DUP2,
    abi::SYS_DUP3,
    abi::SYS_FLOCK,
    abi::SYS_FCHMOD,
    abi::SYS_FCHOWN,
    abi::SYS_OPENAT,
    abi::SYS_EPOLL_CTL,
];
/// Syscalls that can affect a file without naming its fd.
const AFFECT_ANY: [u64; 6] = [
    abi::SYS_EXECVE,
    abi::SYS_EXECVEAT,
    abi::SYS_SENDMSG,
    abi::SYS_SENDMMSG,
    abi::SYS_CLOSE_RANGE,
    abi::SYS_TRUNCATE,
];
/// A file is written back before it is locked, because closing its handle would release the lock.
const F_SETLK: u64 = 6;
const F_SETLKW: u64 = 7;
/// Larger files stay at home.
const MAX_SIZE: u64 = 64 << 20;
const TRANSFER_SIZE: u64 = 256 << 10;
/// The unit of `st_blocks`.
const BLOCK: u64 = 512;
const NEEDS_HOME: &str = "uses private files in a way that needs its home node";
/// The device and inode at home.
type FileId = (u64, u64);

struct LocalFile {
    contents: File,
    /// A hidden fd at home for the write-back.
    handle: Fd,
    size_at_home: u64,
    reserved: u64,
    is_dirty: bool,
}

/// An open file description, which the host shares with the guest.
struct Description {
    id: FileId,
    file: File,
    appends: bool,
    is_duplicated: bool,
}

#[derive(Default)]
pub struct PrivateFiles {
    files: HashMap<FileId, LocalFile>,
    /// By [`Descriptor::private`].
    descriptions: BTreeMap<u64, Description>,
    store: Option<Store>,
    backoff_until: Option<Instant>,
    /// The number of closed files at which to look for deleted ones.
    prune_threshold: usize,
}

/// Revokes in-guest file I/O before a syscall whose effect on fds, offsets and space is unknown.
pub fn revoke_permits(task: &mut Task, call: &Syscall) -> io::Result<()> {
    match bypass::CALLS.contains(&call.nr) {
        true => Ok(()),
        false => ignore_esrch(task.patches().revoke_all()),
    }
}

impl PrivateFiles {
    fn get(&mut self, task: &Task, fd: Fd) -> Option<(&mut Description, &mut LocalFile)> {
        let open = self.descriptions.get_mut(&task.fds().get(fd).private()?)?;
        let local = self.files.get_mut(&open.id)?;
        Some((open, local))
    }

    /// Prepares the home node for a syscall. A transfer may instead fetch its file, and run here.
    pub(super) fn before_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Option<Action>> {
        if started_at_home(current, call) {
            return Ok(None);
        }
        if is_read_or_write(call.nr) {
            let action = self.acquire(current, call)?;
            return Ok(self.on_fd(current, call)?.or(action));
        }
        if self.files.is_empty() {
            return Ok(None);
        }
        if NEED_SIZE.contains(&call.nr) {
            return self.update_sizes(current).map(|()| None);
        }
        match needs_contents(current, call) {
            true => self.release(current, Action::GoHome(NEEDS_HOME)),
            false => Ok(None),
        }
    }

    /// Runs a syscall on the local copy, if there is one.
    pub(super) fn on_fd(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Option<Action>> {
        match self.get(current, call.fd()) {
            Some((_, local)) if !started_at_home(current, call) => {
                local.is_dirty |= call.nr == abi::SYS_FTRUNCATE
            }
            _ => return Ok(None),
        }
        if is_read_or_write(call.nr)
            && let Some(growth) = grows(call.nr, &call.args, &current.memory())
            && !self.reserve(current, &growth)?
        {
            return Ok(Some(Action::GoHome(
                "has no space for private files on the remote node",
            )));
        }
        current.clear_extra_mask()?;
        ignore_esrch(self.permit(current, call))?;
        Ok(Some(Action::Native))
    }

    /// Lets further I/O on the fd run without interception.
    fn permit(&mut self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        if !bypass::CALLS.contains(&call.nr)
            || !current.is_single_threaded()
            || !current.may_patch()
        {
            return Ok(());
        }
        let stub = current.stub();
        if current.migration().is_idle() {
            current.patches().patch(stub, call);
        }
        let Some((open, local)) = self
            .get(current, call.fd())
            .filter(|_| current.patches().is_patched())
        else {
            return Ok(());
        };
        let position = match call.nr {
            abi::SYS_LSEEK => u64::MAX,
            abi::SYS_READ | abi::SYS_WRITE => {
                open.file.stream_position()?.saturating_add(call.args[2])
            }
            _ => open.file.stream_position()?,
        };
        // The in-guest code cannot track the offset of an appending or duplicated fd.
        let may_write = local.is_dirty && !open.appends && !open.is_duplicated;
        current.patches().permit(
            call.fd(),
            Permit {
                position,
                room: if may_write { local.reserved } else { 0 },
            },
        )
    }

    /// Writes everything back. If other threads may be writing, returns `go_home` instead.
    fn release(&mut self, current: &mut Current, go_home: Action) -> io::Result<Option<Action>> {
        match self.files.is_empty() || current.is_single_threaded() {
            true => self.write_back(current).map(|()| None),
            false => Ok(Some(go_home)),
        }
    }

    pub(super) fn on_fd_change(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        result: i64,
        change: &Change,
        old: &Descriptor,
    ) -> io::Result<Option<Action>> {
        if self.files.is_empty() {
            return Ok(None);
        }
        let is_mirrored = match *change {
            Change::Closed(_) if call.nr == abi::SYS_CLOSE && old.private().is_some() => {
                self.prune_if_due(current)?;
                current.clear_extra_mask()?;
                return Ok(Some(Action::Native));
            }
            Change::Closed(_) | Change::Sent => true,
            Change::Opened(fd) => self.on_open(current, call, Fd(fd))?,
            Change::Copied { to, .. } => self.get(current, Fd(to)).is_none_or(|(open, _)| {
                open.is_duplicated = true;
                current.install_fd(call, open.file.as_fd(), Fd(to)).is_ok()
            }),
        };
        match is_mirrored {
            true => Ok(None),
            false => self.release(current, Action::ReplyAndGoHome(result, NEEDS_HOME)),
        }
    }

    /// A program can write without a permit by jumping into mos's code, so usage is also measured.
    pub fn exceeds_quota(&self, task: &Task) -> bool {
        let Some(store) = &self.store else {
            return false;
        };
        let tid = task.live_tid();
        let fds = procfs::descriptors(tid.0).unwrap_or_default().into_iter();
        let files = fds.filter_map(|fd| std::fs::metadata(format!("/proc/{tid}/fd/{fd}")).ok());
        let used: HashMap<u64, u64> = files
            .map(|file| (file.ino(), file.len().min(file.blocks() * BLOCK)))
            .collect();
        // Fetching a file fills its holes, which are not charged.
        used.values().sum::<u64>() > store.limit + MAX_SIZE
    }
}

/// Such a transfer must also end there.
fn started_at_home(current: &mut Current, call: &Syscall) -> bool {
    current.thread_mut().continuation().nr() == Some(call.nr)
}

fn needs_contents(current: &Current, call: &Syscall) -> bool {
    let Syscall { nr, args, .. } = *call;
    match nr {
        abi::SYS_FORK | abi::SYS_VFORK | abi::SYS_CLONE | abi::SYS_CLONE3 => {
            fork::parse(nr, &args, &current.memory())
                .is_ok_and(|clone| clone.flags & fork::CLONE_THREAD == 0)
        }
        abi::SYS_FCNTL if ![abi::F_SETFL, F_SETLK, F_SETLKW].contains(&args[1]) => false,
        abi::SYS_IOCTL if args[1] == abi::TCGETS => false,
        _ if IGNORE_CONTENTS.contains(&nr) => false,
        _ if AFFECT_ANY.contains(&nr) => true,
        _ => {
            syscall::descriptors(nr, &args).any(|fd| current.fds().get(Fd(fd)).private().is_some())
        }
    }
}
