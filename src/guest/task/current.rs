//! Access to one thread: its memory, its deputy, and ptrace.

use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::guest::control::copies;
use crate::guest::host::{Syscall, ignore_esrch};
use crate::guest::task::observe::Freshness;
use crate::guest::task::thread::{Phase, Thread};
use crate::guest::task::{Current, Ending, Task, ThreadIndex};
use crate::image::format::calls::Calls;
use crate::image::restore::gadget;
use crate::migrate::deputy::listed::{Given, ListedCall};
use crate::migrate::deputy::{Deputy, checked};
use crate::migrate::tracee;
use crate::sys::abi;
use crate::sys::filesystems::{Filesystem, STATFS_LEN};
use crate::sys::ids::{Fd, Pid};
use crate::sys::seccomp::Response;
use crate::sys::status::Status;
use crate::syscall::{Fds, MappedMemory, ProcessMemory};

/// Where mos looks for its own fds at home, so that the program's fds keep their usual numbers.
pub const HIGH_FDS: [u64; 5] = [960, 832, 512, 192, 48];

/// What a caller of [`Current::open_high`] has created.
pub(crate) enum Opened {
    /// The lowest free fd from the given number on, if there is one. Do this in one request where the
    /// process can roll back, because the stub remembers only one fd.
    High(Option<u64>),
    /// The lowest free fd of all, which is to be moved.
    Low(u64),
}

impl Deref for Current<'_> {
    type Target = Task;

    fn deref(&self) -> &Task {
        self.task
    }
}

impl DerefMut for Current<'_> {
    fn deref_mut(&mut self) -> &mut Task {
        self.task
    }
}

/// One syscall of a batch for the deputy.
pub fn batched<const N: usize>(nr: u64, args: [Given<'_>; N]) -> ListedCall<'_> {
    (
        nr,
        std::array::from_fn(|index| args.get(index).copied().unwrap_or(Given::Word(0))),
    )
}

/// Pads syscall arguments with zeros.
pub fn padded<const N: usize>(args: [u64; N]) -> [u64; 6] {
    std::array::from_fn(|index| args.get(index).copied().unwrap_or(0))
}

impl Task {
    /// Installs `file` as `fd` in the guest's own kernel.
    pub fn install_fd(&mut self, call: &Syscall, file: BorrowedFd<'_>, fd: Fd) -> io::Result<()> {
        self.fds.installs += 1;
        let guest = (&*self.inbox, gadget(self.stub()));
        self.host.add_fd(guest, call, file, Some(fd)).map(drop)
    }

    /// Installs `file` in the guest's own kernel under a free fd, which survives exec.
    pub fn add_fd(&self, call: &Syscall, file: BorrowedFd<'_>) -> io::Result<Fd> {
        let guest = (&*self.inbox, gadget(self.stub()));
        self.host.add_fd(guest, call, file, None)
    }

    /// Whether a deputy's frame is partly buffered, so that polling would not report it.
    pub fn has_buffered_frame(&self) -> bool {
        self.threads
            .iter()
            .any(|thread| thread.deputy().has_begun())
    }

    /// How long the host may sleep, given the subsystems' earliest deadline.
    pub fn timeout(&self, deadline: Instant) -> Duration {
        if self.has_buffered_frame() {
            return Duration::ZERO;
        }
        let deadline = self
            .threads
            .iter()
            .filter_map(Thread::deadline)
            .fold(deadline, Instant::min);
        deadline
            .saturating_duration_since(Instant::now())
            .min(self.control().timeout().unwrap_or(Duration::MAX))
    }

    pub fn memory_of(&self, tid: Pid) -> MappedMemory {
        MappedMemory {
            memory: ProcessMemory(tid.0),
            maps: Arc::clone(&self.maps),
        }
    }

    /// The thread for which syscall sites are patched.
    pub fn patched_thread(&self) -> Option<ThreadIndex> {
        self.thread_with_tid(self.patches.thread()?)
    }

    /// Removes the patches. If their thread is running, interrupts it instead and returns false.
    pub fn try_unpatch(&mut self) -> io::Result<bool> {
        if let Some(thread) = self.patched_thread().map(|index| &self.threads[index.0])
            && thread.is_running()
            && !thread.in_ptrace_stop
        {
            return thread.interrupt().map(|()| false);
        }
        ignore_esrch(self.patches.remove()).map(|()| true)
    }

    /// The home process has stopped, which makes some syscalls fail with `EINTR`.
    pub fn on_home_stopped(&mut self) {
        for sent in self.threads.iter_mut().filter_map(Thread::forwarded_mut) {
            sent.was_stopped = true;
        }
    }

    pub fn on_home_continued(&mut self) -> io::Result<()> {
        for index in self.thread_indices() {
            let thread = &self.threads[index.0];
            if thread.in_ptrace_stop && !self.is_leaving() && !thread.is_in_vfork() {
                self.current(index).cont(0)?;
            }
        }
        Ok(())
    }
}

impl Current<'_> {
    pub fn thread(&self) -> &Thread {
        &self.task.threads[self.index.0]
    }

    pub fn thread_mut(&mut self) -> &mut Thread {
        &mut self.task.threads[self.index.0]
    }

    pub fn tid(&self) -> Pid {
        self.thread().tid()
    }

    pub fn deputy(&mut self) -> &mut Deputy {
        self.thread_mut().deputy_mut()
    }

    pub fn memory(&self) -> MappedMemory {
        self.memory_of(self.tid())
    }

    /// Executes a syscall at home. Returns its result or `-errno`.
    pub fn try_home<const N: usize>(&mut self, nr: u64, args: [u64; N]) -> io::Result<i64> {
        self.deputy().raw_call(nr, padded(args))
    }

    /// Executes a syscall at home that must succeed.
    pub fn call_home<const N: usize>(&mut self, nr: u64, args: [u64; N]) -> io::Result<u64> {
        checked(self.try_home(nr, args)?)
    }

    /// The filesystem of an fd at home.
    pub(crate) fn filesystem(&mut self, fd: Fd) -> io::Result<Option<Filesystem>> {
        let (args, len) = (padded([fd.arg()]), STATFS_LEN as u64);
        let (result, statfs) = self.deputy().call_out(abi::SYS_FSTATFS, args, 1, len)?;
        Ok((result == 0).then(|| Filesystem::parse(&statfs)))
    }

    pub fn close_at_home(&mut self, fd: Fd) -> io::Result<()> {
        self.try_home(abi::SYS_CLOSE, [fd.arg()]).map(drop)
    }

    /// [`HIGH_FDS`], preceded by the same places near this thread's channel if the program has so
    /// many fds that its channel is higher.
    pub(crate) fn high_fds(&self) -> impl Iterator<Item = u64> + use<> {
        let own = self.thread().channel_fd().arg();
        let block = Some(own - own % Fds::END as u64).filter(|it| *it > 0);
        let near = block.map(|start| HIGH_FDS.map(|min| start + min));
        near.into_iter().flatten().chain(HIGH_FDS)
    }

    /// The first of [`Current::high_fds`] that the limit on fds allows, as this thread's channel shows.
    pub(crate) fn high_fd(&self) -> u64 {
        let own = self.thread().channel_fd().arg();
        self.high_fds().find(|min| *min <= own).unwrap_or(own)
    }

    /// Opens an fd at home, at or above the first of `places` that has room. Returns `None` if none has.
    /// A rollback or recovery closes that fd until the caller revokes [`Deputy::close_on_loss`].
    pub(crate) fn open_high(
        &mut self,
        places: impl IntoIterator<Item = u64>,
        mut open: impl FnMut(&mut Deputy, u64) -> io::Result<Opened>,
    ) -> io::Result<Option<Fd>> {
        let mut low = None;
        let mut open_at = |deputy: &mut Deputy, min| -> io::Result<Option<u64>> {
            let fd = match low.map_or_else(|| open(deputy, min), |fd| Ok(Opened::Low(fd)))? {
                Opened::High(fd) => return Ok(fd),
                Opened::Low(fd) => *low.insert(fd),
            };
            let args = padded([fd, abi::F_DUPFD_CLOEXEC, min]);
            Ok(deputy.raw_call(abi::SYS_FCNTL, args)?.try_into().ok())
        };
        let attempt = |min| self.record_fd(min, &mut open_at).transpose();
        let high = places.into_iter().find_map(attempt).transpose();
        if let Some(low) = low {
            self.close_at_home(Fd::from_arg(low))?;
        }
        match high {
            Err(error) if error.raw_os_error() == Some(abi::EMFILE) => Ok(None),
            high => Ok(high?.map(Fd::from_arg)),
        }
    }

    /// Tells the stub which fd `open` creates, in advance if possible.
    fn record_fd(
        &mut self,
        min: u64,
        open: impl FnOnce(&mut Deputy, u64) -> io::Result<Option<u64>>,
    ) -> io::Result<Option<u64>> {
        if !self.can_roll_back() {
            return open(self.deputy(), min);
        }
        let is_unused = |fd: &u64| !self.fds().is_hidden(Fd::from_arg(*fd));
        let next = (min..).find(is_unused).unwrap_or(min);
        // This host may die before it gets the reply. A syscall in flight could take the number first.
        let is_certain = self.threads.iter().all(|it| it.forwarded().is_none())
            && self.try_home(abi::SYS_FCNTL, [next, abi::F_GETFD])? < 0;
        let expected = is_certain.then_some(next);
        if is_certain {
            self.deputy().close_on_loss(expected)?;
        }
        let opened = open(self.deputy(), next);
        let fd = opened.as_ref().ok().copied().flatten();
        if fd != expected {
            self.deputy().close_on_loss(fd)?;
        }
        opened
    }

    /// Stores a word at this offset in the first stub.
    pub(crate) fn set_stub_word(&mut self, offset: u64, value: u64) -> io::Result<()> {
        let address = self.stub() + offset;
        self.deputy().write_memory(address, &value.to_le_bytes())
    }

    /// Whether no other process shares the code, and all other threads are blocked at home.
    /// Patched syscalls could not use forwarded memory.
    pub fn may_patch(&self) -> bool {
        let is_safe = |thread: &Thread| thread.tid() == self.tid() || thread.forwarded().is_some();
        self.threads.iter().all(is_safe)
            && self.owns_code()
            && self.forwarded_maps.is_empty()
            && !self.has_watched_copies()
    }

    /// Whether its code can be changed, and no other process shares it.
    pub(crate) fn owns_code(&self) -> bool {
        !self.is_vfork_child() && !self.program().code_is_fixed
    }

    /// Executes a syscall in the stopped thread. The filter must allow it from the host's page.
    pub fn inject<const N: usize>(&self, nr: u64, args: [u64; N]) -> io::Result<u64> {
        self.injector(self.tid())?.call(nr, padded(args))
    }

    /// Ends a syscall in a ptrace stop, so that others can be injected before
    /// [`Action::Resume`](super::Action::Resume). Returns false if the thread has died.
    pub fn stop_in(&mut self, call: &Syscall) -> io::Result<bool> {
        self.stop_with(call, Response::Value(0))
    }

    pub(super) fn stop_with(&mut self, call: &Syscall, response: Response) -> io::Result<bool> {
        let tid = self.tid().0;
        ignore_esrch(tracee::interrupt(tid))?;
        self.thread_mut().enter(Phase::Running);
        self.host.respond(call, response)?;
        loop {
            match tracee::wait(tid)? {
                Status::Event(..) | Status::GroupStop(_) => {
                    self.thread_mut().mark_stopped();
                    return ignore_esrch(self.leave_patches()).map(|()| true);
                }
                Status::SignalStop(signo) => {
                    ignore_esrch(tracee::cont(tid, 0))?;
                    self.thread_mut().suppressed.push(signo);
                }
                status if status.is_end() => {
                    self.on_death(status);
                    return Ok(false);
                }
                _ => {}
            }
        }
    }

    fn leave_patches(&mut self) -> io::Result<()> {
        let tid = self.tid();
        if self.patches.thread() != Some(tid) {
            return Ok(());
        }
        let mut regs = tracee::regs(tid.0)?;
        self.patches.rewind(&mut regs);
        tracee::set_regs(tid.0, &regs)?;
        self.patches.remove()
    }

    pub fn on_death(&mut self, status: Status) {
        log::warn!(
            "thread {} of guest {} died: {status:?}",
            self.tid(),
            self.pid
        );
        self.end(Ending::GuestDied);
    }

    /// Resumes the stopped thread with `result` as that of its syscall.
    pub fn resume_with(&mut self, result: i64) -> io::Result<()> {
        let mut regs = tracee::regs(self.tid().0)?;
        regs.rax = result as u64;
        tracee::set_regs(self.tid().0, &regs)?;
        self.resume()
    }

    /// Resumes the stopped thread, unless a migration or a stop signal needs it stopped.
    pub fn resume(&mut self) -> io::Result<()> {
        match self.is_leaving() || self.is_stopped() {
            true => Ok(()),
            false => self.cont(0),
        }
    }

    /// `PTRACE_CONT` with a signal, or 0. If the thread is needed stopped, it stops again after
    /// that.
    pub fn cont(&mut self, signo: i32) -> io::Result<()> {
        if signo != 0 {
            self.abort_critical_section()?;
            ignore_esrch(self.leave_replaced_vdso())?;
        } else if !self.update_cpu_number()? {
            return Ok(());
        }
        self.thread_mut().in_ptrace_stop = false;
        for suppressed in std::mem::take(&mut self.thread_mut().suppressed) {
            self.raise(suppressed)?;
        }
        self.prepare_to_run()?;
        ignore_esrch(tracee::cont(self.tid().0, signo))
    }

    pub(super) fn prepare_to_run(&mut self) -> io::Result<()> {
        let (thread, version) = (self.thread(), self.version().counters());
        let news = (thread.has_idle_deputy()).then(|| (version, thread.deputy().heard()));
        copies::check_after(&self.control, news, self.fds.has_ipc())?;
        if self.is_stopped()
            || self.is_leaving() && self.thread().grace.is_none()
            || self.has_stale_cpu_number()
        {
            self.thread().interrupt()?;
        }
        self.set_freshness(Freshness::at(Instant::now()));
        self.host.mark_running(&self.inbox)
    }
}
