//! Keeps recovery journals out of the memory that the program needs.
//!
//! A journal is on a disk if there is one. One on a tmpfs is emptied when memory gets short, without
//! its host, which may be waiting for a blocked deputy. The file is marked first, so that no warden
//! recovers a process from it, and its host closes it after the next request for space.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::{Resource, getrlimit};

use super::Room;
use super::compactor::Compactor;
use crate::home::mover::recovery::Protection;
use crate::home::warden::tree::next_scan;
use crate::image::store::journal::Compaction;
use crate::sys::ids::Pid;
use crate::sys::stub::stage::journal::FIRST_RECORD;
use crate::sys::{limits, nameless, procfs, tracked};

/// The mode bit that marks an emptied journal.
const DISCARDED: u32 = libc::S_ISVTX;
/// The journals in memory together get at most this fraction of the limit.
const SHARE_DIVISOR: u64 = 4;
/// The bytes per second at which a program is assumed to allocate.
const ALLOCATION_RATE: f64 = 4e9;
const MIN_INTERVAL: Duration = Duration::from_millis(10);
const MAX_INTERVAL: Duration = Duration::from_secs(2);
/// Journals leave this much of a disk free, or a twentieth of a small one.
const DISK_RESERVE: u64 = 4 << 30;

/// Journals in memory are emptied if less than this is free.
fn low_mark(room: Room) -> u64 {
    (room.limit / 3).min(2 << 30)
}

struct Journal {
    /// Its device and inode. Its fd can change, and a copy of that would keep its memory in use.
    id: (u64, u64),
    /// At its last request for space.
    bytes: u64,
}

impl Journal {
    fn open(&self, pid: Pid) -> Option<File> {
        let tid = procfs::living(pid.0);
        // It has one of the highest fds.
        let mut fds = procfs::descriptors(tid).ok()?.into_iter().rev();
        let fd = fds.find(|fd| tracked::file_of(tid, *fd).is_ok_and(|it| it == self.id))?;
        let file = File::from(tracked::copy_of_descriptor(pid.0, fd).ok()?);
        let status = file.metadata().ok()?;
        ((status.dev(), status.ino()) == self.id).then_some(file)
    }
}

#[derive(Default)]
pub(crate) struct Journals {
    /// The journals that are in memory.
    all: HashMap<Pid, Journal>,
    check_at: Option<Instant>,
    pub compactor: Compactor,
}

impl Journals {
    pub fn create(pid: Pid) -> io::Result<File> {
        if limits::of(pid.0, limits::RLIMIT_FSIZE)?.0 != u64::MAX {
            return Err(io::Error::other("the file size is limited (ulimit -f)"));
        }
        if tracked::lacks_fd_access(pid.0) {
            let why = "that needs Linux 6.9 once the main thread has exited";
            return Err(io::Error::other(why));
        }
        let environment = std::fs::read(format!("/proc/{}/environ", procfs::living(pid.0)))?;
        let directory = |prefix: &[u8]| {
            let value =
                (environment.split(|byte| *byte == 0)).find_map(|it| it.strip_prefix(prefix))?;
            Some(Path::new(OsStr::from_bytes(value))).filter(|it| it.is_absolute())
        };
        let mut choices = Vec::from_iter(directory(b"FREEZE_DIR="));
        if choices.is_empty() {
            choices.extend(directory(b"TMPDIR="));
            choices.extend(["/var/tmp", "/tmp"].map(Path::new));
        }
        nameless::as_user(procfs::status(pid.0)?.uid, || {
            choices.sort_by_cached_key(|it| {
                rustix::fs::statfs(*it)
                    .ok()
                    .is_none_or(|it| is_in_memory(&it))
            });
            nameless::create(choices[0]).or_else(|error| {
                let other = choices[1..].iter().find_map(|it| nameless::create(it).ok());
                other.ok_or_else(|| io::Error::other(format!("{}: {error}", choices[0].display())))
            })
        })
    }

    pub fn is_discarded(pid: Pid, fd: u64) -> bool {
        std::fs::metadata(procfs::fd_path(pid.0, fd as i32))
            .is_ok_and(|it| it.mode() & DISCARDED != 0)
    }

    /// Answers a request for space.
    pub fn may_grow(&mut self, pid: Pid, fd: u64, room: impl FnOnce() -> Room) -> io::Result<bool> {
        let path = procfs::fd_path(pid.0, fd as i32);
        let status = rustix::fs::statfs(&path)?;
        let [total, free] = [status.f_blocks, status.f_bavail].map(|it| it * status.f_bsize as u64);
        if !is_in_memory(&status) {
            return Ok(free >= DISK_RESERVE.min(total / 20));
        }
        let (file, room) = (std::fs::metadata(path)?, room());
        let (id, bytes) = ((file.dev(), file.ino()), file.blocks() * 512);
        self.all.insert(pid, Journal { id, bytes });
        self.check_at.get_or_insert_with(Instant::now);
        let quota = room.limit / SHARE_DIVISOR;
        if self.bytes() >= quota {
            self.measure();
        }
        Ok(file.mode() & DISCARDED == 0
            && free >= total / 2
            && self.bytes() < quota
            && room.free > low_mark(room) * 3 / 2)
    }

    /// Answers a request for a compaction, which needs up to `len` bytes.
    pub fn compact(&self, pid: Pid, protection: Protection, len: u64) -> io::Result<bool> {
        let fd = protection.journal as i32;
        let file = File::from(tracked::copy_of_descriptor(pid.0, fd)?);
        // A process may have raised the limit that its warden has too.
        if getrlimit(Resource::Fsize).current.is_some()
            || nameless::room(&file).is_some_and(|free| free / 2 < len)
        {
            return Ok(false);
        }
        let compaction = Compaction::new(file, protection.records, len)?;
        self.compactor.submit(pid, compaction)
    }

    fn measure(&mut self) {
        self.all.retain(|pid, journal| {
            let status = journal.open(*pid).and_then(|it| it.metadata().ok());
            status.map(|it| journal.bytes = it.blocks() * 512).is_some()
        });
    }

    pub fn bytes(&self) -> u64 {
        self.all.values().map(|it| it.bytes).sum()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.check_at
    }

    /// A process whose cgroup stands for all.
    pub fn any_owner(&self) -> Option<Pid> {
        self.all.keys().copied().find(|pid| tracked::alive(pid.0))
    }

    /// Takes a measurement that began at `begun`, and returns whether memory is short.
    pub fn on_check(&mut self, room: Option<Room>, begun: Instant) -> bool {
        self.check_at = room.map(|it| {
            let seconds = it.free.saturating_sub(low_mark(it)) as f64 / ALLOCATION_RATE;
            next_scan(
                begun,
                Duration::from_secs_f64(seconds).clamp(MIN_INTERVAL, MAX_INTERVAL),
            )
        });
        room.is_some_and(|it| it.free < low_mark(it))
    }

    /// Empties the journals that are not being read, and returns their processes.
    pub fn discard(&mut self, is_in_use: impl Fn(Pid) -> bool) -> Vec<Pid> {
        let empty = |(pid, journal): (Pid, Journal)| {
            let file = journal.open(pid)?;
            let len = file.metadata().ok()?.len().checked_sub(FIRST_RECORD)?;
            file.set_permissions(Permissions::from_mode(0o600 | DISCARDED))
                .ok()?;
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            if let Err(error) = fallocate(&file, flags, FIRST_RECORD, len) {
                log::info!("cannot empty the journal of process {pid}: {error}");
            }
            Some(pid)
        };
        Vec::from_iter(
            self.all
                .extract_if(|pid, _| !is_in_use(*pid))
                .filter_map(empty),
        )
    }

    pub fn forget(&mut self, pid: Pid) {
        self.all.remove(&pid);
        self.compactor.cancel(pid);
    }
}

fn is_in_memory(status: &rustix::fs::StatFs) -> bool {
    status.f_type == libc::TMPFS_MAGIC
}
