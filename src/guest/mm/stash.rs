//! Moves the deputy's stale pages out of the way of external memory readers.
//!
//! The warden holds a userfaultfd for the emptied ranges, so a reader blocks until the process is
//! home.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::mm::Memory;
use crate::guest::task::{Current, Task, Thread, batched, padded};
use crate::image::format::calls::Calls;
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::listed::{Given, ListedCall};
use crate::migrate::fault;
use crate::sys::ids::Fd;
use crate::sys::missing::Device;
use crate::sys::pagemap::PAGE;
use crate::sys::{abi, stub, writes};
use crate::wire::channel::{ASIDE, ASIDE_LIST, LIST, NO_CALL, PUT_BACK, Request};
use crate::wire::warden::{self, Call};

/// How long the memory at home must be left alone first, which spares short visits the cost.
const DELAY: Duration = Duration::from_millis(100);
/// By now a blocked syscall has allocated its fds, so a temporary fd cannot affect their numbers.
const SETTLE_TIME: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq)]
pub enum Stash {
    DueAt(Instant),
    Impossible,
    Stashed,
    /// Stashed, but the warden that held the userfaultfd is gone.
    Orphaned,
}

impl Stash {
    pub(super) fn scheduled() -> Stash {
        Stash::DueAt(Instant::now() + DELAY)
    }

    pub(super) fn deadline(self) -> Option<Instant> {
        match self {
            Stash::DueAt(at) if Instant::now() < at => Some(at),
            _ => None,
        }
    }
}

impl Memory {
    pub fn is_stashed(&self) -> bool {
        matches!(self.stash, Stash::Stashed | Stash::Orphaned)
    }

    pub fn on_warden_lost(&mut self) {
        if self.is_stashed() {
            self.stash = Stash::Orphaned;
        }
    }

    pub(super) fn stash_if_due(&mut self, task: &mut Task) -> io::Result<()> {
        if self.stash == Stash::Orphaned
            && let Some(index) = task.idle_thread()
        {
            return self.unstash(&mut task.current(index));
        }
        let is_due = matches!(self.stash, Stash::DueAt(at) if at <= Instant::now())
            && self.home_copy.deadline().is_none()
            && task.control().has_warden();
        if is_due && let Some(index) = self.maintenance_thread(task) {
            self.stash = match task.threads().iter().all(is_settled) {
                true => stash_pages(&mut task.current(index))?,
                false => Stash::DueAt(Instant::now() + SETTLE_TIME),
            };
        }
        Ok(())
    }

    /// Restores the pages, or postpones stashing them.
    pub fn unstash(&mut self, current: &mut Current) -> io::Result<()> {
        if let Stash::DueAt(at) = &mut self.stash {
            *at = (Instant::now() + DELAY).max(*at);
        }
        if !self.is_stashed() {
            return Ok(());
        }
        self.stash = Stash::scheduled();
        let request = Request {
            flags: PUT_BACK | NO_CALL,
            ..Request::default()
        };
        if current.deputy().rpc(&request, &[])?.0 != 0 {
            log::warn!(
                "the home node lost its copy of the memory of process {}",
                current.home_pid()
            );
            self.on_home_copy_lost(current)?;
        }
        Ok(())
    }
}

/// Whether a thread's deputy will not allocate an fd, map a file or exit.
fn is_settled(thread: &Thread) -> bool {
    match thread.forwarded() {
        Some(sent) => {
            !matches!(sent.call.nr, abi::SYS_RECVMSG | abi::SYS_RECVMMSG)
                && sent.sent_at.elapsed() >= SETTLE_TIME
        }
        None => thread.has_idle_deputy() && !thread.deputy().queue().has(abi::SYS_MMAP),
    }
}

fn stash_pages(current: &mut Current) -> io::Result<Stash> {
    if current.program().memory_limits != [u64::MAX; 2] {
        // Stashing doubles the address space.
        return Ok(Stash::Impossible);
    }
    let (start, base, excluded) = (Instant::now(), current.stub(), excluded_ranges(current));
    let (list, deputy) = (base + ASIDE, current.deputy());
    let prot = abi::PROT_READ | abi::PROT_WRITE;
    let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_FIXED | abi::MAP_NORESERVE;
    deputy.call(abi::SYS_MMAP, [list, ASIDE_LIST, prot, flags, u64::MAX, 0])?;
    deputy.write_memory(list, &excluded)?;
    let count = register(deputy)?;
    if count <= 0 {
        deputy.call(abi::SYS_MUNMAP, padded([list, ASIDE_LIST]))?;
        // Without a privileged mosd, the warden has only a placeholder for the device.
        return Ok(match [abi::EPERM, abi::ENOTTY].contains(&(-count as i32)) {
            true => Stash::Impossible,
            false => Stash::DueAt(Instant::now() + RETRY_INTERVAL),
        });
    }
    // From here on a rollback undoes the list, however much of it has run.
    deputy.write_memory(base + stub::ASIDE_AT, &list.to_le_bytes())?;
    deputy.rpc(
        &Request {
            flags: LIST | NO_CALL,
            in_ptr: list,
            ..Request::default()
        },
        &[],
    )?;
    log::debug!("stashed {count} VMAs at home in {:?}", start.elapsed());
    Ok(Stash::Stashed)
}

/// Has the warden register the pages with a new userfaultfd. Returns the number of ranges, or `-errno`
/// if no userfaultfd can be opened.
fn register(deputy: &mut Deputy) -> io::Result<i64> {
    loop {
        let fd = match open_userfaultfd(deputy)? {
            error @ ..0 => return Ok(error),
            fd => fd as u64,
        };
        fault::point(fault::STASH_OPEN_POINT)?;
        let open = warden::WatchReaders(Fd::from_arg(fd)).encode();
        let (path, [_, flags, value, ..]) = (open.path() + "\0", open.args().map(Given::Word));
        let args = [Given::Text(path.as_bytes()), flags, value];
        let count = use_and_close(deputy, batched(abi::SYS_OPEN, args), fd)?;
        fault::point(fault::STASH_POINT)?;
        if count != -i64::from(abi::EINTR) {
            return Ok(count.max(0));
        }
    }
}

/// One request does both, since this host may die between two. A process that rolled back with a
/// registered userfaultfd open would block on its next page fault for good.
fn use_and_close(deputy: &mut Deputy, call: ListedCall<'_>, fd: u64) -> io::Result<i64> {
    let close = batched(abi::SYS_CLOSE, [Given::Word(fd)]);
    Ok(deputy.list(&[call, close])?[0].0)
}

/// Opens a userfaultfd that handles kernel faults, through the warden's device if necessary.
fn open_userfaultfd(deputy: &mut Deputy) -> io::Result<i64> {
    let (nr, flags) = writes::OPEN_FOR_ALL;
    let fd = deputy.raw_call(nr, padded([flags]))?;
    if fd != -i64::from(abi::EPERM) {
        return Ok(fd);
    }
    let Ok(device) = deputy.call_warden(warden::OpenUserfaultfd)? else {
        return Ok(fd);
    };
    let (nr, args) = Device::call_by(device.0);
    use_and_close(deputy, (nr, args.map(Given::Word)), device.arg())
}

/// The rseq areas, arguments and environment, encoded for the warden.
fn excluded_ranges(task: &Task) -> Vec<u8> {
    let layout = &task.program().mm;
    let ranges = task
        .threads()
        .iter()
        .filter_map(Thread::rseq_range)
        .chain([(layout.arg_start, layout.env_end)]);
    let bounds = Vec::from_iter(
        ranges.flat_map(|(start, end)| [start / PAGE * PAGE, end.next_multiple_of(PAGE)]),
    );
    [bounds.len() as u64 / 2]
        .into_iter()
        .chain(bounds)
        .flat_map(u64::to_le_bytes)
        .collect()
}
