//! External readers of a remote process's memory, such as debuggers.
//!
//! The host stashes the stale pages at home, and a userfaultfd blocks any access to the holes. The
//! process is then recalled. If it is stopped, the pages are fetched from its host instead.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, RawFd};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use crate::home::warden::link::{HostId, Notifications, response};
use crate::home::warden::migration::{Mover, Movers};
use crate::home::warden::tree::{Process, Tree};
use crate::image::format::areas;
use crate::image::format::ranges::{Range, minus, sorted};
use crate::image::transfer::copier::is_anonymous;
use crate::sys::abi::{self, EPERM};
use crate::sys::ids::{Fd, Pid};
use crate::sys::mem::{self, word64};
use crate::sys::missing::{Device, Filled};
use crate::sys::pagemap::PAGE;
use crate::sys::poll::{Member, ReadSet};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::writes::WriteWatch;
use crate::sys::{locked, stub, tracked};
use crate::wire::channel::{ASIDE, ROOM};

/// The most ranges that a host may exclude from stashing.
const MAX_RANGES: u64 = 1 << 16;
/// After this many failed recalls, the reads fail.
const MAX_ATTEMPTS: u32 = 5;
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a process stays at home, for each time that it was recalled.
const STAY: Duration = Duration::from_secs(10);
const MAX_STAY: Duration = Duration::from_secs(300);

static DEVICE: OnceLock<Device> = OnceLock::new();

/// Stores the `/dev/userfaultfd` that a privileged mosd has passed to the warden.
pub fn set_device(device: Device) {
    DEVICE.get_or_init(|| device);
}

/// Passes the device to a deputy, for one syscall.
pub fn lend_device(call: &Notification, listener: &Notifications) -> Response {
    let device = DEVICE.get().ok_or(ErrorKind::PermissionDenied.into());
    let fd = device.and_then(|device| listener.add_fd(call.id, device.as_fd()));
    response(fd, EPERM)
}

/// The readers of one process.
#[derive(Debug, Default)]
pub struct Readers {
    watch: Option<Member<WriteWatch>>,
    /// Addresses of the pages that readers are blocked on.
    faults: Vec<u64>,
    requested: usize,
    received: usize,
    fetching_since: Option<Instant>,
    attempts: u32,
    recalls: u32,
    stays_until: Option<Instant>,
}

impl Readers {
    /// Unblocks all readers and stops detecting new ones.
    fn release(&mut self) {
        self.watch = None;
        self.reset();
    }

    fn reset(&mut self) {
        self.faults.clear();
        (self.attempts, self.requested, self.received) = (0, 0, 0);
        self.fetching_since = None;
    }
}

pub enum ReaderAction {
    Recall,
    /// Request pages. If the host is `overdue`, also refuse the readers.
    Fetch {
        host: HostId,
        pages: Vec<u64>,
        overdue: bool,
    },
    Refuse,
}

#[derive(Default)]
pub struct ExternalReaders {
    all: HashMap<Pid, Readers>,
    set: ReadSet,
}

impl ExternalReaders {
    pub(crate) fn fd(&self) -> Option<RawFd> {
        self.set.fd()
    }

    /// The processes that have unread faults.
    pub(crate) fn faulted(&self) -> Vec<Pid> {
        self.set.ready().into_iter().map(Pid::from_arg).collect()
    }

    pub(crate) fn are_blocked(&self, pid: Pid) -> bool {
        self.all.get(&pid).is_some_and(|it| !it.faults.is_empty())
    }

    /// Whether `pid` was read so recently that it should stay at home.
    pub fn are_recent(&self, pid: Pid) -> bool {
        let until = self.all.get(&pid).and_then(|readers| readers.stays_until);
        until.is_some_and(|until| Instant::now() < until)
    }

    pub fn release(&mut self, pid: Pid) {
        self.all.entry(pid).and_modify(Readers::release);
    }

    pub fn forget(&mut self, pid: Pid) {
        self.all.remove(&pid);
    }

    /// Starts detection with the userfaultfd of a deputy at `ip`. Returns the number of ranges to stash.
    pub fn watch(&mut self, tree: &Tree, pid: Pid, ip: u64, fd: Fd) -> i64 {
        match stub::first_of(ip).map(|base| register(&mut self.set, pid, base, fd)) {
            Some(Ok((watch, count))) if tree.contains(pid) => {
                let readers = self.all.entry(pid).or_default();
                // Readers blocked on the previous userfaultfd fault again.
                readers.release();
                readers.watch = Some(watch);
                count
            }
            Some(Err(error)) => {
                log::debug!("cannot detect readers of the memory of process {pid}: {error}");
                0
            }
            _ => 0,
        }
    }

    pub fn read_faults(&mut self, pid: Pid, movers: &Movers) {
        let ours: Vec<Pid> = movers.of(pid).map(Mover::own_pid).chain([pid]).collect();
        while let Some(readers) = self.all.get_mut(&pid)
            && let Some(watch) = &readers.watch
        {
            match watch.toucher() {
                Ok(Some((tid, _))) if ours.contains(&Pid(tracked::tgid(tid).unwrap_or(tid))) => {
                    // Blocking the deputy or a mover would deadlock.
                    log::info!("memory of remote process {pid} was accessed at home");
                    readers.release();
                }
                Ok(Some((_, page))) => readers.faults.push(page),
                Ok(None) => break,
                Err(error) => {
                    log::warn!("cannot detect readers of the memory of process {pid}: {error}");
                    readers.release();
                }
            }
        }
    }

    /// What to do for the blocked readers of a process.
    pub fn next_action(&mut self, process: &Process) -> Option<ReaderAction> {
        let readers = self.all.get_mut(&process.pid())?;
        if process.is_home() || readers.faults.is_empty() {
            return None;
        }
        if !process.is_guest_stopped() {
            return (!process.has_request()).then_some(ReaderAction::Recall);
        }
        let Some(host) = process.host().filter(|_| !process.has_request()) else {
            return Some(ReaderAction::Refuse);
        };
        let pages = readers.faults[readers.requested..].to_vec();
        readers.requested = readers.faults.len();
        if !pages.is_empty() {
            readers.fetching_since.get_or_insert_with(Instant::now);
        }
        // The host may be waiting for the stopped deputy.
        let since = readers.fetching_since;
        Some(ReaderAction::Fetch {
            host,
            pages,
            overdue: since.is_some_and(|at| at.elapsed() >= FETCH_TIMEOUT),
        })
    }

    /// Counts an attempt to recall a process. Returns false if none may be made.
    pub fn try_recall(&mut self, process: &mut Process, why: &str) -> bool {
        let readers = self.all.entry(process.pid()).or_default();
        if process.has_request() || readers.attempts == MAX_ATTEMPTS {
            return false;
        }
        readers.attempts += 1;
        if readers.attempts == 1 {
            readers.recalls += 1;
            let stay = (STAY * readers.recalls.min(100)).min(MAX_STAY);
            readers.stays_until = Some(Instant::now() + stay);
            process.count_return(why.to_owned());
        }
        true
    }

    /// Installs a page fetched from the host of a stopped process.
    pub fn on_page(&mut self, tree: &Tree, pid: Pid, at: u64, page: &[u8]) {
        let stopped = tree.is(pid, Process::is_guest_stopped);
        let Some(readers) = self.all.get_mut(&pid).filter(|_| stopped) else {
            return;
        };
        readers.received += 1;
        if readers.received >= readers.requested {
            readers.fetching_since = None;
        }
        let filled = match &readers.watch {
            Some(watch) if page.len() as u64 == PAGE => watch.show(at, page),
            Some(watch) => watch.poison(at),
            None => return,
        };
        if !is_filled(filled) {
            readers.release();
        }
    }

    /// Makes the blocked reads fail.
    pub fn refuse(&mut self, tree: &Tree, pid: Pid) {
        let Some(readers) = self.all.get_mut(&pid) else {
            return;
        };
        let (mut faults, watch) = (readers.faults.iter(), readers.watch.as_ref());
        if !watch.is_some_and(|watch| faults.all(|page| is_filled(watch.poison(*page)))) {
            // The range is no longer registered.
            readers.release();
        } else if !tree.is(pid, Process::is_guest_stopped) {
            readers.reset();
        }
    }
}

fn is_filled(result: io::Result<Filled>) -> bool {
    matches!(result, Ok(Filled::Bytes(_) | Filled::There))
}

/// Registers all memory that the guest may modify, and lists the ranges in the stub.
fn register(
    set: &mut ReadSet,
    pid: Pid,
    base: u64,
    fd: Fd,
) -> io::Result<(Member<WriteWatch>, i64)> {
    let watch = WriteWatch::of_touchers(tracked::copy_of_descriptor(pid.0, fd.0)?)?;
    let watch = set.add(pid.arg(), watch)?;
    let place = base + ASIDE;
    // The kernel would account locked memory again each time.
    let excluded = [excluded(pid, place)?, locked::ranges(pid.0)?].concat();
    let excluded = sorted(excluded);
    let mut ranges = Vec::new();
    for area in areas::areas(pid.0)?
        .iter()
        .filter(|area| is_anonymous(area))
    {
        let ours = base <= area.start && area.start < base + ROOM;
        if ours || u64::from(area.prot) & abi::PROT_WRITE == 0 {
            continue;
        }
        for (start, end) in minus(&[(area.start, area.end)], &excluded) {
            // The program may have its own userfaultfd there.
            if watch.add_holes(start, end).is_ok() {
                ranges.push((start, end));
            }
        }
    }
    let listed = stub::aside::list(base, &ranges);
    let listed = listed.ok_or_else(|| io::Error::other("too many memory ranges"))?;
    mem::write_all(pid.0, place, &listed)?;
    Ok((watch, ranges.len() as i64))
}

/// Reads the ranges that the host has excluded from stashing.
fn excluded(pid: Pid, place: u64) -> io::Result<Vec<Range>> {
    let mut count = [0; 8];
    mem::read_exact(pid.0, place, &mut count)?;
    let count = u64::from_le_bytes(count).min(MAX_RANGES);
    let bytes = mem::read_vec(pid.0, place + 8, count as usize * 16)?;
    let ranges = bytes.as_chunks::<16>().0.iter();
    Ok(ranges
        .map(|range| (word64(range, 0), word64(range, 8)))
        .collect())
}
