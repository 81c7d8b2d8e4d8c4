//! Questions about open files: the size limit of private files (`mosrun -X`), and readers.
//!
//! Only `followers` has per-process state, which lasts until exit. Other answers come from `/proc`
//! and from the job's storage, so fork, exec and migration need no handling.

pub(crate) mod followers;
pub(crate) mod software;

use std::ffi::OsStr;
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;

use crate::home::private::storage::{BLOCK, Storage};
use crate::home::warden::tree::{Tree, caller};
use crate::sys::abi::{ENOSPC, O_APPEND};
use crate::sys::ids::{Fd, Pid};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{mem, procfs};
use crate::syscall::{Growth, ProcessMemory, grows};

const PATH_MAX: usize = 4096;

/// A write that may exceed the size limit.
pub struct PendingWrite {
    pid: Pid,
    growth: Growth,
    is_private: bool,
}

/// Whether a syscall in `GROWING` needs more space than is known to be free.
pub fn may_exceed_limit(storage: &Storage, call: &Notification) -> bool {
    let growth = grows(call.nr as u64, &call.args, &ProcessMemory(call.pid));
    growth.is_some_and(|growth| !storage.takes(growth.bytes))
}

impl PendingWrite {
    pub fn of(storage: &Storage, call: &Notification) -> Option<PendingWrite> {
        let mut growth = grows(call.nr as u64, &call.args, &ProcessMemory(call.pid))?;
        let pid = caller(call)?;
        if let Some(source) = growth.source {
            const MAX_PIPE_SIZE: u64 = 1 << 20;
            let file = metadata(pid, Fd(source)).ok().filter(Metadata::is_file);
            growth.bytes = growth.bytes.min(file.map_or(MAX_PIPE_SIZE, |it| it.len()));
        }
        // Data written to a FIFO takes no space.
        let is_private = storage.has(pid.0, growth.fd)
            && !metadata(pid, Fd(growth.fd)).is_ok_and(|it| !it.is_file());
        Some(PendingWrite {
            pid,
            growth,
            is_private,
        })
    }

    pub fn needs_recount(&self, storage: &Storage) -> bool {
        self.is_private || storage.is_stale()
    }

    pub fn decide(&self, storage: &Storage) -> Response {
        let fits = || storage.takes(self.growth.bytes) || self.overwrites().unwrap_or(false);
        match !self.is_private || fits() {
            true => Response::Continue,
            false => Response::Error(ENOSPC),
        }
    }

    /// Whether the range is already allocated.
    fn overwrites(&self) -> io::Result<bool> {
        let growth = &self.growth;
        let (flags, position) = procfs::open_file(self.pid.0, growth.fd)?;
        let file = metadata(self.pid, Fd(growth.fd))?;
        let start = growth.offset.unwrap_or(position);
        Ok(file.blocks() * BLOCK >= file.len()
            && start.saturating_add(growth.bytes) <= file.len()
            && u64::from(flags) & O_APPEND == 0)
    }
}

fn metadata(pid: Pid, fd: Fd) -> io::Result<Metadata> {
    std::fs::metadata(format!("/proc/{pid}/fd/{fd}"))
}

/// Whether a guest may take over a private file: no other process or fd can reach it.
pub fn may_lend(tree: &Tree, pid: Pid, fd: Fd) -> bool {
    let alone = tree.iter().all(|it| it.pid() == pid || !it.is_alive());
    let file = |fd| metadata(pid, fd).map(|it| (it.dev(), it.ino())).ok();
    let own = file(fd);
    let mut all = procfs::descriptors(pid.0).into_iter().flatten().map(Fd);
    alone && !all.any(|other| other != fd && file(other) == own)
}

/// Whether the path at address `at` is a private directory or lies within one.
pub fn is_private_path(storage: &Storage, pid: Pid, at: u64) -> bool {
    mem::read_string(pid.0, at, PATH_MAX)
        .is_ok_and(|name| storage.names.cover(OsStr::from_bytes(&name).as_ref()))
}
