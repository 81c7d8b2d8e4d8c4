//! Who reads the memory of a process that is away: the process comes home, and he sees it as it is. Its host has put aside what is here of it, and
//! who touches the empty places waits.

use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use crate::home::warden::proc::{Moving, Onlookers, Proc};
use crate::home::warden::state::Warden;
use crate::image::areas;
use crate::image::copier::is_anonymous;
use crate::image::ranges::{Range, minus, sorted};
use crate::sys::mem::{self, word64};
use crate::sys::missing::{Device, Filled};
use crate::sys::pagemap::PAGE;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::writes::WriteWatch;
use crate::sys::{abi, locked, stub, tracked};
use crate::wire::channel::{ASIDE, ROOM};
use crate::wire::control::{Place, Target};
use crate::wire::ctl::ToHost;

/// Why a process comes home for them, as its user reads it.
const WHY: &str = "another process reads its memory";
/// Most ranges that a host says are to stay.
const MOST: u64 = 1 << 16;

/// How often it is called home for them, at intervals, before they are refused.
const CALLS: u32 = 5;
/// How long its host may take to show a page of it.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long it then stays there of itself, for each time that it came for them; at most.
const STAY: Duration = Duration::from_secs(10);
const LONGEST_STAY: Duration = Duration::from_secs(300);

/// What root's mosd has lent this process: ordinary users' own may not open it.
static DEVICE: OnceLock<Device> = OnceLock::new();

/// Keeps the device for all processes of the tree.
pub fn borrow(device: Device) {
    DEVICE.get_or_init(|| device);
}

impl Onlookers {
    /// What tells of them.
    pub fn source(&self) -> Option<RawFd> {
        self.watch.as_ref().map(WriteWatch::as_raw_fd)
    }

    /// Whether some have looked so lately that the process had better stay at home.
    pub fn are_about(&self) -> bool {
        self.stays_until.is_some_and(|until| Instant::now() < until)
    }

    /// They go on, and find what is there.
    pub fn let_go(&mut self) {
        self.watch = None;
        self.waiting.clear();
        self.calls = 0;
        self.expects_nothing();
    }

    fn expects_nothing(&mut self) {
        (self.asked, self.shown, self.owes_since) = (0, 0, None);
    }
}

impl Warden {
    /// Gives a deputy the device, for one call.
    pub fn lend_device(&self, notification: &Notification) -> Response {
        let lent = DEVICE.get().ok_or(io::ErrorKind::PermissionDenied.into());
        match lent.and_then(|device| self.listener.add_fd(notification.id, device.as_fd())) {
            Ok(fd) => Response::Value(fd.into()),
            Err(error) => Response::Error(error.raw_os_error().unwrap_or(abi::EPERM)),
        }
    }

    /// Watches the memory of process `pid` by its descriptor `fd`, and lists what is to be put aside, for its host. `ip`: where the deputy is. How much that
    /// is; 0 if it cannot be now.
    pub fn watch_memory(&mut self, pid: i32, ip: u64, fd: i32) -> i64 {
        if self.has_mover(pid) {
            return 0;
        }
        let listed = stub::first_of(ip).map(|base| list(pid, base, fd));
        match (listed, self.procs.get_mut(&pid)) {
            (Some(Ok((watch, count))), Some(proc)) => {
                // Who has waited by the one before comes again.
                proc.onlookers.let_go();
                proc.onlookers.watch = Some(watch);
                count
            }
            (Some(Err(error)), _) => {
                log::debug!("cannot detect readers of the memory of process {pid}: {error}");
                0
            }
            _ => 0,
        }
    }

    /// Somebody has touched memory that is elsewhere.
    pub fn memory_touched(&mut self, pid: i32) {
        let movers = self.movers_of(pid).map(|mover| mover.child.id() as i32);
        let served: Vec<i32> = movers.chain([pid]).collect();
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        while let Some(watch) = &proc.onlookers.watch {
            match watch.toucher() {
                Ok(Some((tid, _))) if served.contains(&tracked::tgid(tid).unwrap_or(tid)) => {
                    // Its host, or whoever brings it home, could wait for it for ever.
                    log::info!("memory of remote process {pid} was accessed at home");
                    proc.onlookers.let_go();
                }
                Ok(Some((_, page))) => proc.onlookers.waiting.push(page),
                Ok(None) => break,
                Err(error) => {
                    log::warn!("cannot detect readers of the memory of process {pid}: {error}");
                    proc.onlookers.let_go();
                }
            }
        }
        // Who has stopped it may look at once.
        self.see_stop(pid);
        self.answer_onlookers(pid);
    }

    /// The same of all, now and then.
    pub fn answer_all_onlookers(&mut self) {
        let pids: Vec<i32> = self.procs.keys().copied().collect();
        pids.into_iter().for_each(|pid| self.answer_onlookers(pid));
    }

    /// Who waits for the memory of a process has it called home, when no other move is under way. If it does not come, he is told that the memory cannot be
    /// read. While it is stopped, also by him, it cannot come: he is shown what its host has, and it comes when it goes on.
    fn answer_onlookers(&mut self, pid: i32) {
        let away = |proc: &&Proc| proc.place != Place::Home && !proc.onlookers.waiting.is_empty();
        let Some(proc) = self.procs.get(&pid).filter(away) else {
            return;
        };
        let (moves, halted) = (proc.moving.is_some(), proc.halted);
        match (moves, halted, proc.ctl) {
            (false, false, _) if self.call_home(pid, WHY) => {}
            (true, false, _) => {}
            (false, true, Some(ctl)) if self.ask_for_pages(pid, ctl) => {}
            _ => self.refuse_onlookers(pid),
        }
    }

    /// Calls a process home for those who look at it; false: it has been in vain too often.
    pub fn call_home(&mut self, pid: i32, why: &str) -> bool {
        let Some(proc) = self.procs.get_mut(&pid) else {
            return false;
        };
        let onlookers = &mut proc.onlookers;
        if proc.moving.is_some() || onlookers.calls == CALLS {
            return proc.moving.is_some();
        }
        onlookers.calls += 1;
        if onlookers.calls == 1 {
            onlookers.times += 1;
            let stay = (STAY * onlookers.times.min(100)).min(LONGEST_STAY);
            onlookers.stays_until = Some(Instant::now() + stay);
            proc.returned(why.to_owned());
        }
        self.order(pid, Moving::new(None, Target::Home));
        true
    }

    /// False: its host does not answer. It may have asked the deputy for something that this does only when it goes on.
    fn ask_for_pages(&mut self, pid: i32, ctl: u64) -> bool {
        let Some(proc) = self.procs.get_mut(&pid) else {
            return false;
        };
        let onlookers = &mut proc.onlookers;
        let asked = std::mem::replace(&mut onlookers.asked, onlookers.waiting.len());
        let pages = onlookers.waiting[asked..].to_vec();
        if !pages.is_empty() {
            onlookers.owes_since.get_or_insert_with(Instant::now);
        }
        let answers = onlookers
            .owes_since
            .is_none_or(|at| at.elapsed() < PATIENCE);
        for at in pages {
            self.to_host(ctl, &ToHost::Show { pid, at });
        }
        answers
    }

    /// What a stopped process has at this address elsewhere.
    pub fn show(&mut self, pid: i32, at: u64, page: &[u8]) {
        let Some(proc) = self.procs.get_mut(&pid).filter(|proc| proc.halted) else {
            return;
        };
        let onlookers = &mut proc.onlookers;
        onlookers.shown += 1;
        if onlookers.shown >= onlookers.asked {
            onlookers.owes_since = None;
        }
        let Some(watch) = &onlookers.watch else {
            return;
        };
        let shown = match page.len() as u64 {
            PAGE => watch.show(at, page),
            _ => watch.poison(at),
        };
        if !matches!(shown, Ok(Filled::Bytes(_) | Filled::There)) {
            onlookers.let_go();
        }
    }

    fn refuse_onlookers(&mut self, pid: i32) {
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        let onlookers = &mut proc.onlookers;
        let is_refused = |watch: &WriteWatch, page| {
            matches!(watch.poison(page), Ok(Filled::Bytes(_) | Filled::There))
        };
        let mut waiting = onlookers.waiting.iter();
        let watch = onlookers.watch.as_ref();
        if !watch.is_some_and(|watch| waiting.all(|page| is_refused(watch, *page))) {
            // They wait for what is no longer watched.
            onlookers.let_go();
        } else if !proc.halted {
            onlookers.calls = 0;
            onlookers.expects_nothing();
            onlookers.waiting.clear();
        }
    }
}

/// The watch of all that the process may have changed elsewhere, and how much that is.
fn list(pid: i32, base: u64, fd: i32) -> io::Result<(WriteWatch, i64)> {
    let watch = WriteWatch::of_touchers(tracked::copy_of_descriptor(pid, fd)?)?;
    let place = base + ASIDE;
    // The kernel would count what is locked once more each time.
    let stays = [stays(pid, place)?, locked::ranges(pid)?].concat();
    let stays = sorted(stays);
    let mut ranges = Vec::new();
    for area in areas::areas(pid)?.iter().filter(|area| is_anonymous(area)) {
        let ours = base <= area.start && area.start < base + ROOM;
        if ours || u64::from(area.prot) & abi::PROT_WRITE == 0 {
            continue;
        }
        for (start, end) in minus(&[(area.start, area.end)], &stays) {
            // The program may watch it itself.
            if watch.add_holes(start, end).is_ok() {
                ranges.push((start, end));
            }
        }
    }
    let listed = stub::aside::list(base, &ranges);
    let listed = listed.ok_or_else(|| io::Error::other("too many memory ranges"))?;
    mem::write_all(pid, place, &listed)?;
    Ok((watch, ranges.len() as i64))
}

/// What its host has written there.
fn stays(pid: i32, place: u64) -> io::Result<Vec<Range>> {
    let mut count = [0; 8];
    mem::read_exact(pid, place, &mut count)?;
    let count = u64::from_le_bytes(count).min(MOST);
    let bytes = mem::read_vec(pid, place + 8, count as usize * 16)?;
    let ranges = bytes.chunks_exact(16);
    Ok(ranges
        .map(|range| (word64(range, 0), word64(range, 8)))
        .collect())
}
