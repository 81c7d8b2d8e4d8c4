//! Regular files that the guest is writing. See `docs/internals/writes.md`.
//!
//! An open for writing, or a repeated write, returns the state of its file. If that shows that further
//! writes cannot fail, they are deferred. So are those that may meet a hidden limit, if a recovery can
//! undo them. Any syscall through which the program could tell or learn
//! something first waits for them, and discards all states.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use rustix::fs::OFlags;

use super::file::{Context, FileOp, FileType, OpenFiles, Source, State, Validity};
use super::write_buffer::{Buffered, Mergeable};
use super::write_limits::{HiddenLimits, LIFETIME, Limits};
use crate::config::Optimization;
use crate::guest::forward;
use crate::guest::host::Syscall;
use crate::guest::task::{
    Current, FileStat, Medium, Stamp, Task, Thread, Version, may_open_interface,
};
use crate::migrate::deputy::deferred::{AREA, MAX_BATCH, MAX_INLINE};
use crate::migrate::deputy::queue::{Output, WRITE_OVERHEAD, Write};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::sys::stub::file_state::FileState;
use crate::sys::stub::stage::journal::{COUNTED, LOGGED};
use crate::syscall::{self, Change, Forward, GuestMemory, Portion};

const MAX_FILES: usize = 256;
/// After this many writes with an offset that may be shared, and at each doubling, the warden is asked.
const MIN_UNMERGED: u64 = 256;

/// The backing of such a file.
pub(crate) struct OutputFile {
    /// The validity of the status, which comes only with an open.
    opened: Stamp,
}

impl Source for OutputFile {
    fn prepare(&mut self, state: &mut State, cx: &mut Context, _: &FileOp) -> io::Result<()> {
        (state.status).take_if(|_| !self.opened.is_valid(cx.current.version()));
        Ok(())
    }

    fn seek(&mut self, state: &mut State, cx: &mut Context, target: u64) -> io::Result<bool> {
        (cx.outputs).defer(cx.current, (cx.fd, state), Output::Seek(target))
    }
}

#[derive(Default)]
pub(crate) struct Outputs {
    files: BTreeMap<Fd, Limits>,
    /// As of the last change to `files`.
    version: Option<Version>,
    /// The ID of the last write that was deferred.
    deferred_id: Option<u64>,
    /// That write, if it has left the offset at its end, and no other process shares that.
    mergeable: Option<Mergeable>,
    /// The deferred writes whose offset may be shared.
    unmerged: u64,
    /// The writes to files since the last syscall that has discarded the states.
    recent_writes: u32,
    /// The ID of the syscall that has asked for a state, and that state.
    asked: Option<(u64, Option<FileState>)>,
    /// Writes do not ask again before this time, because a file has proved unsuitable.
    retry_at: Option<Instant>,
    /// The file cache may have results that deferred writes have outdated.
    has_deferred: bool,
    hidden: HiddenLimits,
}

impl Outputs {
    /// Call after the file cache has seen the syscall, and before anything serves it.
    pub(super) fn begin_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<()> {
        self.check_version(current);
        let fd = call.fd();
        let is_unknown = |current: &Current| current.fds().get(fd).inode.is_none();
        let is_worth_asking = match is_write(call) {
            true => self.recent_writes > 1 && current.fds().get(fd).medium.is_none(),
            false => self.recent_writes > 0 && is_input(call) && is_unknown(current),
        };
        if is_worth_asking && fd.0 >= 0 && current.fds().is_plain(fd) {
            current.identify(fd)?;
            current.collect_signals()?;
        }
        let medium = current.fds().get(fd).medium;
        let keeps_states = if is_write(call) {
            medium == Some(Medium::File) && current.fds().is_plain(fd)
        } else {
            self.reads_other_file(current, call)
                || self.has(fd) && (call.nr == abi::SYS_CLOSE || is_query(current, call))
                || is_unobservable(call)
        };
        match is_write(call) && matches!(medium, None | Some(Medium::File)) {
            true => self.recent_writes = self.recent_writes.saturating_add(1),
            false if keeps_states && call.nr != abi::SYS_CLOSE => {}
            false => self.recent_writes = 0,
        }
        if keeps_states {
            return Ok(());
        }
        self.clear();
        if std::mem::take(&mut self.has_deferred) || current.deputy().has_writes() {
            current.invalidate_caches();
            // An open now needs a request, which follows the queue.
            if call.as_open().is_none() || may_open_interface(call) || !may_skip_wait(current) {
                current.flush_all()?;
                current.collect_signals()?;
            }
        }
        Ok(())
    }

    fn clear(&mut self) {
        self.files.clear();
        self.asked = None;
    }

    /// A signal, shared memory or another thread may have told the program that a disk is full.
    fn check_version(&mut self, current: &Current) {
        let now = current.version();
        if !self
            .version
            .replace(now)
            .is_some_and(|it| it.has_same_epoch(now))
        {
            self.clear();
        }
    }

    /// Whether a syscall reads or seeks in a regular file that is not being written.
    fn reads_other_file(&self, current: &Current, call: &Syscall) -> bool {
        let info = current.fds().get(call.fd());
        let is_other = |inode| self.files.values().all(|it| it.inode != inode);
        is_input(call) && info.medium == Some(Medium::File) && info.inode.is_some_and(is_other)
    }

    fn has(&self, fd: Fd) -> bool {
        self.files.contains_key(&fd)
    }

    /// Whether the state of this file is current.
    pub(super) fn is_writing(&mut self, current: &Current, fd: Fd) -> bool {
        self.check_version(current);
        self.has(fd)
    }

    /// Call when a request has passed the gate. Returns the result if it need not be sent.
    pub(super) fn on_request(
        &mut self,
        current: &mut Current,
        files: &mut OpenFiles,
        call: &Syscall,
        forward: &mut Forward,
    ) -> io::Result<Option<i64>> {
        self.check_version(current);
        let (fd, flags) = (call.fd(), forward.request.flags);
        if forward.step != Portion::Only {
            return Ok(None);
        }
        if is_write(call) && !self.hidden.admits_write(current, fd, flags)? {
            return Ok(None);
        }
        if flags & (LOGGED | COUNTED) != LOGGED && self.has(fd) {
            if call.nr == abi::SYS_CLOSE
                && current.deputy().queue().outputs().contains(&fd)
                && self.files[&fd].permits(Output::Close, current.version())
            {
                return close(current, fd).map(|()| Some(0));
            }
            if let Some(data) = data_of(current, call, forward) {
                let state = &mut files.get_or_add(current, fd).state;
                let offset = (call.nr == abi::SYS_PWRITE64).then_some(call.args[3]);
                let write = Write {
                    data: &data,
                    offset,
                    counted_by: (flags & COUNTED != 0).then(|| current.deputy().base),
                    position: state.offset.map(|own| offset.unwrap_or(own)),
                };
                if self.defer(current, (fd, state), Output::Write(write))? {
                    current.load().count_bytes(data.len());
                    self.deferred_id = Some(call.id());
                    let end = state.offset.filter(|_| call.nr == abi::SYS_WRITE);
                    let counted_by = write.counted_by;
                    self.mergeable = end.map(|end| Mergeable {
                        fd,
                        counted_by,
                        end,
                    });
                    self.count_unmerged(current, fd)?;
                    return Ok(Some(data.len() as i64));
                }
            }
        }
        if self.wants_state(current, call) && current.deputy().supports_writes()? {
            forward.request = current.deputy().with_file_state(&forward.request);
            self.asked = Some((call.id(), None));
        }
        Ok(None)
    }

    pub(super) fn wants_point(&self, task: &Task, call: &Syscall) -> bool {
        self.hidden.wants_point(task, call, self.recent_writes)
    }

    /// The file may have been inherited, or opened before a migration.
    fn count_unmerged(&mut self, current: &mut Current, fd: Fd) -> io::Result<()> {
        if current.fds().get(fd).is_exclusive {
            return Ok(());
        }
        self.unmerged += 1;
        let is_due = self.unmerged >= MIN_UNMERGED && self.unmerged.is_power_of_two();
        if is_due && current.owns_offset(fd)? {
            // The next write gets the offset.
            self.clear();
            self.unmerged = 0;
        }
        Ok(())
    }

    pub(super) fn as_mergeable(&self, call: &Syscall) -> Option<Mergeable> {
        (self.mergeable).filter(|it| self.deferred_id == Some(call.id()) && self.has(it.fd))
    }

    /// Queues data that the guest has already written behind a deferred write.
    pub(super) fn extend(
        &mut self,
        current: &mut Current,
        state: &mut State,
        burst: &Buffered,
    ) -> io::Result<()> {
        let Buffered { first, data, .. } = burst;
        state.offset = state.offset.map(|it| it + data.len() as u64);
        (state.status, self.has_deferred) = (None, true);
        current.load().count_bytes(data.len());
        let area = forward::extend_staging(current, AREA as u64)?;
        let capacity = area.map_or(MAX_INLINE, |_| MAX_BATCH);
        let (flags, deputy, mut position) = (current.program_flag(), current.deputy(), first.end);
        for data in burst.pieces() {
            if deputy.queue().size() + WRITE_OVERHEAD + data.len() > capacity {
                deputy.send_writes()?;
            }
            let write = Output::Write(Write {
                data,
                offset: None,
                counted_by: first.counted_by,
                position: Some(position),
            });
            deputy.queue_output((first.fd, write), flags, area)?;
            position += data.len() as u64;
        }
        deputy.advance_writes()
    }

    fn wants_state(&self, current: &Current, call: &Syscall) -> bool {
        let is_wanted = match (call.nr, call.args) {
            (abi::SYS_OPEN, [_, flags, ..]) | (abi::SYS_OPENAT, [_, _, flags, ..]) => {
                flags & abi::O_ACCMODE != 0 && !may_open_interface(call)
            }
            (abi::SYS_LSEEK, _) => self.has(call.fd()),
            _ => {
                is_write(call)
                    && self.recent_writes > 1
                    && current.fds().get(call.fd()).medium == Some(Medium::File)
                    && self.retry_at.is_none_or(|at| at <= Instant::now())
            }
        };
        is_wanted
            && Optimization::DeferredSyscalls.is_enabled()
            && !current.image().seat.private
            && !current.is_vfork_child()
            && !current.is_provisional()
            && !current.rolls_back_to_departure()
    }

    /// Returns false if the syscall must wait for its result.
    fn defer(
        &mut self,
        current: &mut Current,
        (fd, state): (Fd, &mut State),
        output: Output,
    ) -> io::Result<bool> {
        let (len, start) = match output {
            Output::Write(it) => (WRITE_OVERHEAD + it.data.len(), it.offset.unwrap_or(0)),
            Output::Seek(target) => (WRITE_OVERHEAD, target),
            Output::Close => (WRITE_OVERHEAD, 0),
        };
        if len >= MAX_BATCH || !self.may_defer(current, (fd, output), start) {
            return Ok(false);
        }
        let mut area = None;
        if current.deputy().queue().size() + len > MAX_INLINE {
            area = forward::extend_staging(current, AREA as u64)?;
            let capacity = area.map_or(MAX_INLINE, |_| MAX_BATCH);
            let fits = |current: &mut Current| current.deputy().queue().size() + len <= capacity;
            if !fits(current) {
                current.deputy().send_writes()?;
            }
            if !fits(current) || !self.may_defer(current, (fd, output), start) {
                return Ok(false);
            }
        }
        state.offset = state.offset.map(|offset| match output {
            Output::Seek(target) => target,
            Output::Write(it) if it.offset.is_none() => offset + it.data.len() as u64,
            _ => offset,
        });
        (state.status, self.has_deferred) = (None, true);
        let flags = current.program_flag();
        current.deputy().output_later((fd, output), flags, area)?;
        Ok(true)
    }

    fn may_defer(
        &mut self,
        current: &mut Current,
        (fd, output): (Fd, Output),
        offset: u64,
    ) -> bool {
        if let Some((states, at)) = current.deputy().take_file_states() {
            for state in states {
                if let Some(file) = self.files.get_mut(&Fd::from_arg(state.fd)) {
                    file.update(&state, at);
                }
            }
        }
        let (is_in_batch, now) = (current.deputy().is_writing_to(fd), current.version());
        (self.files.get(&fd))
            .is_some_and(|it| it.has_room(offset, is_in_batch) && it.permits(output, now))
    }

    /// Takes the output of a forwarded syscall.
    pub(super) fn on_reply(&mut self, call: &Syscall, output: &[u8]) {
        if let Some((_, state)) = self.asked.as_mut().filter(|(id, _)| *id == call.id()) {
            *state = output.try_into().ok().map(FileState::decode);
        }
    }

    /// Call after a syscall of any thread that home has executed, once the fd table is up to date.
    pub(super) fn on_result(
        &mut self,
        current: &mut Current,
        files: &mut OpenFiles,
        call: &Syscall,
    ) {
        self.check_version(current);
        let asked = self.asked.take_if(|(id, _)| *id == call.id());
        match asked.and_then(|(_, state)| state) {
            Some(state) if state.is_regular() && !is_in_use(current, Fd::from_arg(state.fd)) => {
                self.add(current, files, &state, call);
            }
            _ if self.deferred_id == Some(call.id()) || self.reads_other_file(current, call) => {}
            _ => self.clear(),
        }
    }

    fn add(
        &mut self,
        current: &mut Current,
        files: &mut OpenFiles,
        state: &FileState,
        call: &Syscall,
    ) {
        let is_new = matches!(call.nr, abi::SYS_OPEN | abi::SYS_OPENAT);
        let fd = Fd::from_arg(state.fd);
        let stat = FileStat::parse(&state.status());
        current.fds_mut().get_mut(fd).identify(&stat);
        // Those of the batches that this request has waited for are older.
        current.deputy().take_file_states();
        let is_appending = state.open_flags().contains(OFlags::APPEND);
        let has_own_offset = current.fds().get(fd).is_exclusive;
        let mut is_exclusive = has_own_offset && !is_appending;
        // Many processes may each add a record to it. A series of writes asks for another state.
        let may_be_log = is_appending && !is_write(call);
        let limits = Limits::new(state, has_own_offset && !may_be_log, current.version());
        let known = current.fds_mut().get_mut(fd);
        known.has_hidden_limits = limits.needs_recovery();
        known.btrfs_volume = state.btrfs_volume();
        if !limits.is_suitable() && !may_be_log {
            self.retry_at = Some(Instant::now() + LIFETIME);
        }
        if !limits.is_suitable() || self.files.len() == MAX_FILES {
            self.clear();
        }
        self.files.remove(&fd);
        let inode = stat.short_inode();
        for (other, _) in self.files.iter().filter(|(_, it)| it.inode == inode) {
            (files.get_or_add(current, *other).state.offset, is_exclusive) = (None, false);
        }
        self.files.insert(fd, limits);
        let (opened, file) = (Stamp::new(current.version()), files.get_or_add(current, fd));
        let offset = u64::try_from(state.offset).ok().filter(|_| is_exclusive);
        (file.state.file_type, file.backing) = (FileType::Writable, OutputFile { opened }.into());
        (file.state).renew(Validity::Writing, offset, is_new.then(|| state.status()));
    }
}

/// Closes a file in one request with its last writes. It waits for them, because they set the file's
/// times, which must not be later than any clock that the program reads next.
fn close(current: &mut Current, fd: Fd) -> io::Result<()> {
    let flags = current.program_flag();
    let deputy = current.deputy();
    deputy.requests += 1;
    deputy.output_later((fd, Output::Close), flags, None)?;
    deputy.finish_writes()
}

/// Whether only the program's next request can show if its writes have been made.
fn may_skip_wait(current: &Current) -> bool {
    current.may_defer() && !current.can_roll_back() && !current.control().has_watched_copies()
}

/// Whether another thread has a syscall in flight that may close an fd, or move its offset.
fn is_in_use(current: &Current, fd: Fd) -> bool {
    let mut in_flight = current.threads().iter().filter_map(Thread::forwarded);
    in_flight.any(|it| {
        let Syscall { nr, args, .. } = it.call;
        syscall::descriptors(nr, &args).any(|other| other == fd.0)
            || Change::intended(nr, &args).is_some()
    })
}

fn is_write(call: &Syscall) -> bool {
    matches!(
        call.nr,
        abi::SYS_WRITE | abi::SYS_PWRITE64 | abi::SYS_WRITEV
    )
}

fn is_input(call: &Syscall) -> bool {
    matches!(call.nr, abi::SYS_READ | abi::SYS_PREAD64 | abi::SYS_LSEEK)
}

/// Whether a syscall concerns no file and no other process.
fn is_unobservable(call: &Syscall) -> bool {
    match call.nr {
        abi::SYS_MMAP => call.args[3] & abi::MAP_ANONYMOUS != 0,
        abi::SYS_MUNMAP | abi::SYS_MREMAP | abi::SYS_MADVISE => true,
        nr => matches!(nr, abi::SYS_GETPID | abi::SYS_GETTID),
    }
}

/// The bytes of a write, if it has some and all can be read.
fn data_of<'a>(current: &Current, call: &Syscall, forward: &'a Forward) -> Option<Cow<'a, [u8]>> {
    let [_, address, len, ..] = call.args;
    let data = match call.nr {
        abi::SYS_WRITE | abi::SYS_PWRITE64 => Cow::Borrowed(forward.input.get(..len as usize)?),
        abi::SYS_WRITEV if len <= libc::UIO_MAXIOV as u64 => {
            let (memory, mut data) = (current.memory(), Vec::new());
            for (address, len) in syscall::segments(&memory, address, len)? {
                let start = data.len();
                data.resize(
                    start
                        .checked_add(len as usize)
                        .filter(|end| *end <= MAX_BATCH)?,
                    0,
                );
                memory.read(address, &mut data[start..]).ok()?;
            }
            Cow::Owned(data)
        }
        _ => return None,
    };
    (!data.is_empty()).then_some(data)
}

/// Whether it is one of the syscalls that usually follow an open.
fn is_query(current: &Current, call: &Syscall) -> bool {
    let op = FileOp::decode(call, &current.memory()).map(|it| it.1);
    matches!(
        op,
        Some(FileOp::Stat { .. } | FileOp::IsTerminal | FileOp::Seek { .. })
    )
}
