//! Leases on the data files of which the guest has copies.
//!
//! A pool's worker maps the same array again for each task, so its copy outlives the lease for a
//! moment. It is reused if the next lease has the same version.

use std::io;
use std::ops::Range as Offsets;
use std::time::{Duration, Instant};

use crate::guest::control::copies;
use crate::guest::host::Syscall;
use crate::guest::mm::{FileAtHome, Memory};
use crate::guest::rollback;
use crate::guest::task::{Action, Current, FileStat, batched};
use crate::image::format::areas;
use crate::image::format::ranges::Range;
use crate::migrate::deputy::listed::Given;
use crate::sys::abi;
use crate::sys::backing::Backing;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::syscall::GuestMemory;
use crate::wire::control::HomeFile;
use crate::wire::ctl::UNLEASED;
use crate::wire::ctl_ext::WATCHED;
use crate::wire::warden::{self, Call};

const KEEP_TIME: Duration = Duration::from_secs(1);
/// Each holds an fd open.
const MAX_COPIES: usize = 16;

pub struct KeptCopy {
    pub file: HomeFile,
    pub version: i64,
    pub offsets: Offsets<u64>,
    pub contents: Backing,
    /// Where it was last mapped.
    pub address: u64,
    pub expires: Option<Instant>,
}

#[derive(Default)]
pub struct LeasedCopies(Vec<KeptCopy>);

impl LeasedCopies {
    /// Removes and returns a copy that has these offsets.
    pub fn take(
        &mut self,
        file: &HomeFile,
        version: i64,
        wanted: &Offsets<u64>,
    ) -> Option<KeptCopy> {
        let index = self.0.iter().position(|it| {
            (&it.file, it.version) == (file, version)
                && it.offsets.start <= wanted.start
                && wanted.end <= it.offsets.end
        })?;
        Some(self.0.remove(index))
    }

    pub fn put(&mut self, copy: KeptCopy) {
        if self.0.len() == MAX_COPIES {
            self.0.remove(0);
        }
        self.0.push(copy);
    }

    pub fn on_unmap(&mut self, (start, end): Range) {
        for copy in self
            .0
            .iter_mut()
            .filter(|it| (start..end).contains(&it.address))
        {
            copy.expires.get_or_insert(Instant::now() + KEEP_TIME);
        }
    }

    pub fn expire(&mut self) {
        self.0
            .retain(|it| it.expires.is_none_or(|at| Instant::now() < at));
    }
}

impl Memory {
    /// Whether parts of its copies may be fetched later, and so show a later state of their files.
    pub(crate) fn may_page_files(&self) -> bool {
        self.paging.files.is_some()
    }

    /// Asks the warden whether a file may be copied. If so, returns its version and final status.
    pub(super) fn lease(
        &mut self,
        current: &mut Current,
        fd: Fd,
        is_shared: bool,
    ) -> io::Result<Option<(i64, FileStat)>> {
        let open = match is_shared {
            true => warden::CopyShared(fd, true).encode(),
            false => warden::CopyPrivate(fd, true).encode(),
        };
        let [_, flags, value, ..] = open.args().map(Given::Word);
        let (path, fd) = (open.path() + "\0", Given::Word(fd.arg()));
        let calls = [
            batched(abi::SYS_OPEN, [Given::Text(path.as_bytes()), flags, value]),
            batched(abi::SYS_FSTAT, [fd, Given::Room(FileStat::LEN)]),
        ];
        loop {
            let [(reply, _), (0, stat)] = &current.deputy().list(&calls)?[..] else {
                return Ok(None);
            };
            let version = match *reply {
                errno if errno == -i64::from(abi::EINTR) => continue,
                // The warden is of a release that copies every private mapping.
                errno if errno == -i64::from(abi::ENOENT) && !is_shared => UNLEASED,
                ..UNLEASED => return Ok(None),
                version => version,
            };
            if version != UNLEASED {
                self.may_have_leases = true;
                current.control().on_lease_granted(is_shared);
            }
            if version & WATCHED != 0 {
                current.control().on_watch_granted();
            }
            return Ok(Some((version, FileStat::parse(stat))));
        }
    }

    /// Sends the process home before it opens a leased file for writing. That open would wait for
    /// its own return, and could fail with `EAGAIN` or `EINTR`.
    pub fn before_open(&self, current: &mut Current, call: &Syscall) -> io::Result<Option<Action>> {
        const PATH_MAX: usize = 4096;
        let cwd = abi::AT_FDCWD as u64;
        let (directory, path, flags) = match (call.nr, call.args) {
            _ if !self.may_have_leases && !self.uses_parent_leases => return Ok(None),
            (abi::SYS_OPEN, [path, flags, ..]) => (cwd, path, flags),
            (abi::SYS_OPENAT, [directory, path, flags, ..]) => (directory, path, flags),
            (abi::SYS_OPENAT2, [directory, path, how, ..]) => {
                let how = current.memory().read_vec(how, 8);
                (directory, path, how.map_or(0, |how| word64(&how, 0)))
            }
            (abi::SYS_CREAT | abi::SYS_TRUNCATE, [path, ..]) => (cwd, path, abi::O_TRUNC),
            _ => return Ok(None),
        };
        if flags & (abi::O_ACCMODE | abi::O_TRUNC) == 0 {
            return Ok(None);
        }
        let Ok(path) = current.memory().read_cstr(path, PATH_MAX) else {
            return Ok(None);
        };
        let args = [
            Given::Word(directory),
            Given::Text(&path),
            Given::Room(FileStat::LEN),
        ];
        let results = current
            .deputy()
            .list(&[batched(abi::SYS_NEWFSTATAT, args)])?;
        let is_mapped = match &results[..] {
            [(0, stat)] if FileStat::parse(stat).is_regular() => {
                let mut vmas = areas::areas(current.tid().0)?;
                self.files.label_known(&mut vmas);
                let files = vmas.iter().flat_map(|it| &it.file);
                FileAtHome::At(directory, &path).may_be_among(
                    current,
                    FileStat::parse(stat),
                    files,
                )?
            }
            _ => false,
        };
        current.collect_signals()?;
        if is_mapped && self.uses_parent_leases {
            expire_parent_leases(current)?;
        }
        Ok(is_mapped.then_some(Action::GoHome("writes to a file that it has mapped")))
    }

    /// A parent cannot migrate during a `vfork`, so its leases then cover the child.
    pub(crate) fn leases_prevent_fork(
        &mut self,
        current: &mut Current,
        is_vfork: bool,
    ) -> io::Result<bool> {
        let may_be_stale =
            !copies::share(&current.shared_control())? || current.has_watched_copies();
        Ok(self.uses_parent_leases
            || may_be_stale
            || self.release_unmapped(current)? && !(is_vfork && are_writers_delayed(current)?))
    }

    /// Releases the leases on files that the deputy no longer maps. Returns whether any remain.
    pub fn release_unmapped(&mut self, current: &mut Current) -> io::Result<bool> {
        if self.may_have_leases
            && current.deputy().call_warden(warden::ReleaseUnmapped)? == Ok(false)
        {
            self.may_have_leases = false;
            current.control().on_leases_released();
        }
        Ok(self.may_have_leases)
    }

    /// Releases all leases before the parent can learn of the exit. Returns whether there were any.
    pub fn release_on_exit(&mut self, current: &mut Current) -> io::Result<bool> {
        Ok(self.may_have_leases && current.deputy().call_warden(warden::ReleaseAll)? == Ok(false))
    }
}

/// If not, the parent's leases could make a command's nonblocking open fail with `EAGAIN`.
fn are_writers_delayed(current: &mut Current) -> io::Result<bool> {
    Ok(current.deputy().call_warden(warden::DelaysWriters)?.is_ok())
}

/// Has the parent of a `vfork` child pause until it is home. If that is already migrating, the child's
/// open waits for the kernel to break the lease.
fn expire_parent_leases(current: &mut Current) -> io::Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(20);
    const POLL_INTERVAL: Duration = Duration::from_millis(5);
    rollback::commit(current, Some("it writes to a file that its parent maps"))?;
    let start = Instant::now();
    while current.deputy().call_warden(warden::ExpireParent(true))? == Ok(true)
        && start.elapsed() < TIMEOUT
    {
        std::thread::sleep(POLL_INTERVAL);
    }
    current.collect_signals()
}
