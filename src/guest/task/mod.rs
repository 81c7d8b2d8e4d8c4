//! The process as every subsystem sees it: threads, deputies, the fd table and pending signals.
//!
//! A subsystem borrows a [`Task`], or a [`Current`] for one of its threads, and returns an
//! [`Action`]. It cannot reach another subsystem through either.
//!
//! - A deputy serves one request at a time. Signals that arrive with a reply are queued until
//!   [`Current::collect_signals`].
//! - Every wait of a thread starts and ends in [`Phase::Running`].
//! - A task only stops its threads for a migration; the event loop performs it.
//!
//! Fork and exec create a new task: see [`Task::inherit_on_fork`] and [`Task::inherit_on_exec`].
//! Only the image migrates.

mod cheap_return;
mod cpu_features;
mod current;
mod deadline;
mod fd_reserve;
mod fd_table;
mod forwarded;
mod getcpu;
mod grace;
mod interrupt;
mod load;
mod migration;
mod observe;
mod overruns;
mod patch;
mod pending;
mod protection;
mod reply;
mod restart;
mod snapshot;
mod starvation;
mod stat;
mod thread;
mod trampoline;
mod vdso;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::guest::control::Control;
use crate::guest::host::{Host, Inbox, lock};
use crate::guest::task::fd_reserve::FdReserve;
use crate::guest::task::fd_table::FdTable;
use crate::guest::task::getcpu::CpuNumbers;
use crate::guest::task::observe::Observed;
use crate::guest::task::protection::PointNeeds;
use crate::image::{HomeId, Meta, Program, restore};
use crate::sys::abi;
use crate::sys::errno::is_cut;
use crate::sys::ids::{Fd, Pid};
use crate::sys::inject::Injector;
use crate::sys::procfs::{self, Maps};
use crate::sys::ptrace::Stopped;
use crate::syscall::Resume;
use crate::wire::channel::BIG_AREAS;

pub(crate) use current::Opened;
pub use current::{HIGH_FDS, batched, padded};
pub use fd_table::descriptor::{Descriptor, FdKind, Medium, Server, is_read, is_read_or_write};
pub use fd_table::may_open_interface;
pub use forwarded::ForwardedMaps;
pub use grace::{GracePeriod, may_kill};
pub use load::LoadStats;
pub use migration::{Migration, PreCopy};
pub use observe::{Freshness, Stamp, Version};
pub use patch::Patches;
pub use pending::{ExtraMask, FRAME_MASK, signal_number};
pub use reply::{Action, timespec};
pub use restart::Repeated;
pub use stat::FileStat;
pub use thread::{ExecBy, Forwarded, Phase, Progress, Sleep, Thread, Wait};

/// Why a guest is no longer served.
#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    /// The deputy closed its channel on exec or exit.
    HomeGone,
    Moved,
    /// The process exited, and home may reuse the host for another program.
    Vacant,
    /// The guest was killed on this node.
    GuestDied,
}

pub struct Task {
    host: Arc<Host>,
    inbox: Arc<Inbox>,
    control: Arc<Mutex<Control>>,
    /// Signal actions, limits and attributes are current; VMAs and threads are as on arrival.
    image: Meta,
    pid: Pid,
    threads: Vec<Thread>,
    fds: FdTable,
    fd_reserve: FdReserve,
    forwarded_maps: ForwardedMaps,
    maps: Arc<Maps>,
    patches: Patches,
    cpu_numbers: CpuNumbers,
    migration: Migration,
    cheap_return: cheap_return::CheapReturn,
    load: LoadStats,
    imports: load::Imports,
    observed: Observed,
    /// `CLOCK_MONOTONIC` and `CLOCK_BOOTTIME` at home minus those here, in nanoseconds.
    clock_offsets: (i64, i64),
    vfork_parent: Option<Arc<Inbox>>,
    ending: Option<Ending>,
    overruns: overruns::Overruns,
    /// The deputy's fd for recovery points.
    journal: Option<Fd>,
    /// What its last point on this host needs of the deputy's memory.
    last_point: Option<PointNeeds>,
    /// The undo list closes every fd that the file cache may open.
    are_fds_covered: bool,
    /// The parent's journal, which a provisional child has instead (`guest::recovery::forks`).
    parent_journal: Option<Fd>,
    /// A signal has ended a wait since the last recovery point.
    was_woken: bool,
    /// Present during a replay.
    held_signals: Option<protection::HeldSignals>,
}

impl Task {
    /// `threads` starts with the thread group leader.
    pub fn new(
        host: Arc<Host>,
        inbox: Arc<Inbox>,
        control: Arc<Mutex<Control>>,
        image: Meta,
        threads: Vec<Thread>,
        clock_offsets: (i64, i64),
    ) -> io::Result<Task> {
        let maps = Arc::new(Maps::open(threads[0].tid().0)?);
        Ok(Task::with_maps(
            (host, inbox, control),
            image,
            threads,
            clock_offsets,
            maps,
        ))
    }

    fn with_maps(
        (host, inbox, control): (Arc<Host>, Arc<Inbox>, Arc<Mutex<Control>>),
        image: Meta,
        threads: Vec<Thread>,
        clock_offsets: (i64, i64),
        maps: Arc<Maps>,
    ) -> Task {
        let pid = threads[0].tid();
        let mut task = Task {
            overruns: overruns::Overruns::default(),
            maps,
            forwarded_maps: ForwardedMaps::new(&image.program.areas),
            fds: FdTable::new(&image.seat.held),
            host,
            inbox,
            control,
            image,
            pid,
            threads: Vec::new(),
            fd_reserve: FdReserve::default(),
            patches: Patches::default(),
            cpu_numbers: CpuNumbers::default(),
            migration: Migration::default(),
            cheap_return: cheap_return::CheapReturn::default(),
            load: LoadStats::default(),
            imports: load::Imports::default(),
            observed: Observed::default(),
            clock_offsets,
            vfork_parent: None,
            ending: None,
            journal: None,
            last_point: None,
            are_fds_covered: false,
            parent_journal: None,
            was_woken: false,
            held_signals: None,
        };
        for thread in threads {
            task.add_thread(thread);
        }
        task
    }

    pub fn inherit_on_fork(&mut self, parent: &Task, is_vfork: bool) {
        self.fds.inherit(&parent.fds);
        self.forwarded_maps = parent.forwarded_maps.on_fork(self.pid);
        self.cpu_numbers = parent.cpu_numbers;
        self.migration = parent.migration.on_fork();
        self.load = parent.load.on_fork();
        self.vfork_parent = is_vfork.then(|| Arc::clone(&parent.inbox));
        self.parent_journal = parent.journal;
        if let Some(fd) = self.parent_journal {
            self.fds.hide(fd);
        }
    }

    /// Also resumes a vfork parent.
    pub fn inherit_on_exec(&mut self, old: &mut Task) {
        self.fds.inherit_on_exec(&old.fds);
        self.migration = old.migration.on_exec();
        self.load = old.load;
        if let Some(parent) = &old.vfork_parent {
            parent.vfork_done(self.home_pid());
        }
    }

    /// Moves the only thread into the task of the program that it has executed.
    pub fn exec(&mut self, image: Meta) -> io::Result<Task> {
        let (host, inbox) = (Arc::clone(&self.host), Arc::clone(&self.inbox));
        let maps = Arc::new(Maps::open(self.pid.0)?);
        let thread = self.threads.remove(0).on_exec(&image.program.threads[0]);
        Ok(Task::with_maps(
            (host, inbox, self.shared_control()),
            image,
            vec![thread],
            self.clock_offsets,
            maps,
        ))
    }

    pub fn host(&self) -> &Arc<Host> {
        &self.host
    }

    pub fn inbox(&self) -> &Arc<Inbox> {
        &self.inbox
    }

    /// Must be released before any request to a deputy.
    pub fn control(&self) -> MutexGuard<'_, Control> {
        lock(&self.control)
    }

    pub fn shared_control(&self) -> Arc<Mutex<Control>> {
        Arc::clone(&self.control)
    }

    pub fn image(&self) -> &Meta {
        &self.image
    }

    pub fn image_mut(&mut self) -> &mut Meta {
        &mut self.image
    }

    pub fn program(&self) -> &Program {
        &self.image.program
    }

    pub fn home(&self) -> &HomeId {
        &self.image.seat.home
    }

    pub fn home_pid(&self) -> Pid {
        Pid(self.home().pid)
    }

    /// The pid on this node.
    pub fn pid(&self) -> Pid {
        self.pid
    }

    /// A thread through which to inspect the process, whose leader may have exited.
    pub fn live_tid(&self) -> Pid {
        self.threads[0].tid()
    }

    /// The address of the first stub at home, and of the host's code page in the guest.
    pub fn stub(&self) -> u64 {
        self.image.program.stub
    }

    pub fn clock_offsets(&self) -> (i64, i64) {
        self.clock_offsets
    }

    pub fn fds(&self) -> &FdTable {
        &self.fds
    }

    pub fn fds_mut(&mut self) -> &mut FdTable {
        &mut self.fds
    }

    pub fn patches(&mut self) -> &mut Patches {
        &mut self.patches
    }

    pub fn migration(&self) -> &Migration {
        &self.migration
    }

    pub fn migration_mut(&mut self) -> &mut Migration {
        &mut self.migration
    }

    pub fn load(&mut self) -> &mut LoadStats {
        &mut self.load
    }

    pub fn may_have_shared_vmas(&self) -> bool {
        self.maps.may_share()
    }

    /// Whether a thread waits for its child to call exec or to exit.
    pub(crate) fn is_in_vfork(&self) -> bool {
        self.threads.iter().any(Thread::is_in_vfork)
    }

    pub fn is_vfork_child(&self) -> bool {
        self.vfork_parent.is_some()
    }

    /// Whether the threads are being stopped for a migration.
    pub fn is_leaving(&self) -> bool {
        self.migration.is_leaving()
    }

    pub(crate) fn has_watched_copies(&self) -> bool {
        self.control().has_watched_copies()
    }

    /// Whether the home process is stopped by a signal.
    pub fn is_stopped(&self) -> bool {
        self.control().is_stopped()
    }

    pub fn has_ended(&self) -> bool {
        self.ending.is_some()
    }

    pub fn end(&mut self, ending: Ending) {
        self.ending = Some(ending);
    }

    pub fn take_ending(&mut self) -> Option<Ending> {
        self.ending.take()
    }

    /// Ends the task and returns `None` if `result` shows that a deputy's channel is closed.
    pub fn unless_disconnected<T>(&mut self, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Err(error) if is_cut(&error) => {
                self.end(Ending::HomeGone);
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    pub fn threads(&self) -> &[Thread] {
        &self.threads
    }

    pub fn threads_mut(&mut self) -> &mut [Thread] {
        &mut self.threads
    }

    pub fn is_single_threaded(&self) -> bool {
        self.threads.len() == 1
    }

    pub fn thread_indices(&self) -> impl Iterator<Item = ThreadIndex> + use<> {
        (0..self.threads.len()).map(ThreadIndex)
    }

    pub fn find_thread(&self, matches: impl Fn(&Thread) -> bool) -> Option<ThreadIndex> {
        self.threads.iter().position(matches).map(ThreadIndex)
    }

    pub fn thread_with_tid(&self, tid: Pid) -> Option<ThreadIndex> {
        self.find_thread(|thread| thread.tid() == tid)
    }

    /// A thread whose deputy can take a request.
    pub fn idle_thread(&self) -> Option<ThreadIndex> {
        self.find_thread(Thread::has_idle_deputy)
    }

    pub fn current(&mut self, index: ThreadIndex) -> Current<'_> {
        Current { task: self, index }
    }

    pub fn first(&mut self) -> Current<'_> {
        self.current(ThreadIndex::FIRST)
    }

    pub fn add_thread(&mut self, mut thread: Thread) -> ThreadIndex {
        thread.deputy_mut().is_protected = self.journal.is_some();
        self.host.add_thread(thread.tid(), &self.inbox);
        self.fds.hide(thread.channel_fd());
        self.threads.push(thread);
        ThreadIndex(self.threads.len() - 1)
    }

    /// Removes one of several threads, and passes its pending signals to another.
    pub fn remove_thread(&mut self, index: ThreadIndex) -> io::Result<Thread> {
        let mut thread = self.threads.remove(index.0);
        self.host.remove_thread(thread.tid());
        // A newer thread may already have reused the fd.
        let fd = thread.channel_fd();
        if self.find_thread(|other| other.channel_fd() == fd).is_none() {
            self.fds.unhide(fd);
        }
        for info in std::mem::take(&mut thread.pending) {
            self.first().receive_signal(info)?;
        }
        Ok(thread)
    }

    /// Whether deputies use the program's own memory at home: for a syscall that started there, or
    /// because there are more threads than staging buffers.
    pub fn uses_home_memory(&self) -> bool {
        let started_at_home = |thread: &Thread| match thread.phase() {
            Phase::Forwarded(sent) => sent.forward.request.nr == abi::SYS_RESTART_SYSCALL,
            _ => matches!(thread.resume, Resume::RestartBlock { .. }),
        };
        self.threads.len() as u64 > BIG_AREAS || self.threads.iter().any(started_at_home)
    }

    /// The pages for which [`Task::uses_home_memory`] is true, if they are known.
    pub(crate) fn home_memory_in_use(&self) -> Option<Vec<(u64, u64)>> {
        let mut ranges = Vec::new();
        for thread in &self.threads {
            match thread.forwarded() {
                Some(sent) if sent.forward.request.nr == abi::SYS_RESTART_SYSCALL => {
                    let [address, count, ..] = sent.call.args;
                    let end = match sent.call.nr {
                        abi::SYS_POLL => address.checked_add(u64::from(count as u32) * 8)?,
                        abi::SYS_FUTEX => address.checked_add(4)?,
                        // A sleep only writes its remaining time.
                        _ => continue,
                    };
                    ranges.push((
                        address / abi::PAGE * abi::PAGE,
                        end.checked_next_multiple_of(abi::PAGE)?,
                    ));
                }
                None if matches!(thread.resume, Resume::RestartBlock { .. }) => return None,
                _ => {}
            }
        }
        ranges.retain(|(start, end)| start < end);
        (self.threads.len() as u64 <= BIG_AREAS).then_some(ranges)
    }

    /// Whether a file is mapped anywhere in a range.
    pub fn maps_file(&self, start: u64, len: u64) -> io::Result<bool> {
        let end = start.saturating_add(len);
        Ok(procfs::file_mapping(self.live_tid().0, start)?.is_some_and(|next| next < end))
    }

    /// Prepares to inject syscalls into a stopped thread of this guest, or of a copy of it.
    pub fn injector(&self, tid: Pid) -> io::Result<Injector> {
        Injector::new(Stopped::known(tid.0), restore::gadget(self.stub()))
    }
}

/// A position in [`Task::threads`], valid until a thread exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThreadIndex(usize);

impl ThreadIndex {
    pub const FIRST: ThreadIndex = ThreadIndex(0);
}

/// A task and the thread on whose behalf the host is working.
pub struct Current<'a> {
    task: &'a mut Task,
    index: ThreadIndex,
}

/// Ignores a closed channel in background work. The event loop detects it on its next pass.
pub fn ignore_disconnect(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if is_cut(&error) => Ok(()),
        other => other,
    }
}
