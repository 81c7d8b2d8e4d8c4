//! File syscalls that are answered without a round trip.
//!
//! Every fd stays open at home. It leads to an [open file description](file), whose backing answers what
//! it can. What home must still do joins the deputy's queue, which precedes any forwarded syscall.
//!
//! Private files are written back before fork, exec and migration, and the caches start empty
//! afterwards; only the node's cache segments are shared. Open procfs files migrate, but force the
//! process home to fork.

mod cache;
mod close_range;
mod deferred;
mod file;
mod outputs;
mod private;
mod proc_files;
mod write_buffer;
mod write_limits;

use std::io;
use std::time::{Duration, Instant};

use crate::guest::cputime::CpuAccount;
use crate::guest::fs::cache::FileCache;
use crate::guest::fs::file::{Context, FileOp, OpenFiles};
use crate::guest::fs::outputs::Outputs;
use crate::guest::fs::private::PrivateFiles;
use crate::guest::fs::proc_files::ProcFiles;
use crate::guest::fs::write_buffer::WriteBuffer;
use crate::guest::host::Syscall;
use crate::guest::mm::{CachedStat, FileMaps, mapped_fd};
use crate::guest::task::{Action, Current, Descriptor, Forwarded, Server, Task, ignore_disconnect};
use crate::sys::abi;
use crate::sys::filesystems::PROCFS;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::sys::stub::stage::journal::RECORDED;
use crate::syscall::{self, Change, Forward, GuestMemory};

pub use close_range::close_range;
pub use private::revoke_permits;

pub struct Files {
    open: OpenFiles,
    cache: FileCache,
    outputs: Outputs,
    buffer: WriteBuffer,
    private: PrivateFiles,
}

impl Files {
    /// Restores the open procfs files of the task's image.
    pub fn new(task: &mut Task) -> Files {
        let mut files = Files::with_cache(FileCache::new(&task.program().comm));
        files.procfs().restore(task);
        files
    }

    fn with_cache(cache: FileCache) -> Files {
        Files {
            open: OpenFiles::default(),
            cache,
            outputs: Outputs::default(),
            buffer: WriteBuffer::default(),
            private: PrivateFiles::default(),
        }
    }

    pub fn on_fork(&mut self, child: &Task) -> Files {
        Files::with_cache(self.cache.on_fork(&child.program().comm))
    }

    pub fn on_exec(&self, task: &Task) -> Files {
        Files::with_cache(self.cache.on_exec(&task.program().comm))
    }

    pub fn on_program_end(&mut self) {
        self.cache.on_program_end();
    }

    pub fn procfs(&mut self) -> ProcFiles<'_> {
        ProcFiles(&mut self.open)
    }

    pub fn private(&self) -> &PrivateFiles {
        &self.private
    }

    /// Must precede anything else that is done for a syscall.
    pub fn begin_syscall(&mut self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        self.cache.begin_syscall(current, call)?;
        let begun = self.outputs.begin_syscall(current, call);
        ignore_disconnect(begun)
    }

    /// Forgets what a syscall may change. Call before home executes it.
    pub fn before_forward(&mut self, current: &mut Current, call: &Syscall) {
        let op = FileOp::decode(call, &current.memory()).map(|it| it.1);
        if op.is_none_or(|it| it.may_move_offset()) {
            for fd in syscall::descriptors(call.nr, &call.args) {
                if let Some(file) = self.open.get(current, Fd(fd)) {
                    file.state.offset = None;
                }
            }
        }
        current.fds_mut().invalidate_for(call);
    }

    /// Has `map` serve an `mmap` with the cached status of its file.
    pub fn with_mapped_stat<T>(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        map: impl FnOnce(&mut Current, &mut CachedStat) -> T,
    ) -> T {
        let file = self.open.get_or_add(current, mapped_fd(call));
        let known = file.mapped_stat(&self.cache);
        self.cache.renewing(current, |current| map(current, known))
    }

    /// Runs `poll`, whose requests use no fd. Cached results expire, but can be revalidated.
    pub fn keeping_fds<T>(&mut self, task: &mut Task, poll: impl FnOnce(&mut Task) -> T) -> T {
        self.cache.keeping_fds(task, poll)
    }

    /// Passes a syscall to its server. The last two arguments supply procfs contents.
    pub fn on_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        server: Server,
        maps: &FileMaps,
        cpu: &mut CpuAccount,
    ) -> io::Result<Option<Action>> {
        let has_private = current.image().seat.private;
        if server == Server::Private
            && let Some(action) = self.private.on_fd(current, call)?
        {
            return Ok(Some(action));
        }
        if has_private && let Some(action) = self.private.before_syscall(current, call)? {
            return Ok(Some(action));
        }
        match (server, call.nr) {
            (Server::Procfs, abi::SYS_SENDFILE | abi::SYS_SPLICE) => {
                return Ok(Some(Action::GoHome(proc_files::NEEDS_HOME)));
            }
            (Server::Procfs | Server::Cache, _) => {}
            _ => return Ok(None),
        }
        let mut served = Ok(None);
        if let Some((fd, op)) = FileOp::decode(call, &current.memory()) {
            let (cache, outputs) = (&mut self.cache, &mut self.outputs);
            let cx = &mut Context {
                fd,
                current,
                cache,
                outputs,
                maps,
                cpu,
            };
            served = (self.open.serve(cx, call, &op)).map(|it| it.map(Action::Reply));
        }
        // The host tracks the fds of a job with private files itself.
        if matches!(served, Ok(None)) && server == Server::Cache && !has_private {
            served = self.change_fds_or_look_up(current, call);
        }
        // Signals that came with a reply precede the result. After a miss they stay with the deputy, where
        // they abort the forwarded syscall.
        match current.unless_disconnected(served)? {
            Some(Some(action)) => current.collect_signals().map(|()| Some(action)),
            Some(None) => Ok(None),
            None => Ok(Some(Action::Pending)),
        }
    }

    fn change_fds_or_look_up(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Option<Action>> {
        let (cache, files) = (&mut self.cache, &mut self.open);
        Ok(match call.nr {
            abi::SYS_PIPE2 => {
                (cache.create_pipe(current, files, call)?).then_some(Action::ReplyCheckingFds(0))
            }
            abi::SYS_CLOSE_RANGE => close_range::try_defer(current, call)?,
            _ => match deferred::try_defer(current, call)? {
                None => cache.on_path(current, files, call)?,
                action => action,
            },
        })
    }

    /// Call when a request has passed the gate. Returns the result if it need not be sent.
    pub(crate) fn on_request(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        forward: &mut Forward,
    ) -> io::Result<Option<i64>> {
        let result = match forward.request.flags & RECORDED {
            0 => (self.outputs).on_request(current, &mut self.open, call, forward)?,
            _ => None,
        };
        if result.is_none() {
            self.before_forward(current, call);
        }
        Ok(result)
    }

    /// Whether a recovery point would let a series of writes be deferred, of which this is one.
    pub(crate) fn wants_point(&self, task: &Task, call: &Syscall) -> bool {
        self.outputs.wants_point(task, call)
    }

    /// Call before the reply to a syscall that was deferred. The guest may then buffer further writes until `deadline`.
    pub(crate) fn begin_burst(&mut self, current: &mut Current, call: &Syscall, deadline: Instant) {
        if let Some(first) = self.outputs.as_mergeable(call) {
            self.buffer.begin(current, (call, first), deadline);
        }
    }

    /// Queues the writes that the guest has buffered. Returns their fd and bytes.
    pub(crate) fn end_burst(&mut self, current: &mut Current) -> io::Result<Option<(Fd, u64)>> {
        let Some(burst) = self.buffer.end(current)?.filter(|it| !it.data.is_empty()) else {
            return Ok(None);
        };
        let state = &mut self.open.get_or_add(current, burst.first.fd).state;
        ignore_disconnect(self.outputs.extend(current, state, &burst))?;
        Ok(Some((burst.first.fd, burst.data.len() as u64)))
    }

    /// `None` unless the guest is buffering writes.
    pub(crate) fn burst_timeout(&self) -> Option<Duration> {
        self.buffer.timeout()
    }

    pub(crate) fn run_burst_timers(&mut self, task: &mut Task) -> io::Result<()> {
        self.buffer.run_timer(task)?;
        task.advance_writes()
    }

    /// Stores the output of a reply in the guest, and returns the result.
    pub fn unpack(
        &mut self,
        current: &mut Current,
        sent: &mut Forwarded,
        value: i64,
        output: Vec<u8>,
    ) -> io::Result<i64> {
        self.outputs.on_reply(&sent.call, &output);
        let unpack = &mut sent.forward.unpack;
        if unpack.hides_entries(value, &output) && !is_in_procfs(current, sent.call.fd())? {
            unpack.keep_all_entries();
        }
        let result = unpack.finish(&current.full_memory(), value, &output);
        current.deputy().reuse(output);
        Ok(result)
    }

    /// Updates the fd table and the caches after a forwarded syscall, and returns its effect on
    /// fds.
    pub fn record(&mut self, current: &mut Current, call: &Syscall, result: i64) -> Option<Change> {
        current.fds_mut().invalidate_for(call);
        let change = if result >= 0 {
            deferred::record_success(current, call, result)
        } else {
            None
        };
        self.cache.on_result(current, &mut self.open, call, result);
        self.outputs.on_result(current, &mut self.open, call);
        self.open.collect(current, &self.cache);
        change
    }

    /// Applies a successful syscall to local files. `old` is what its first argument was before.
    pub fn on_fd_change(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        result: i64,
        change: &Change,
        old: &Descriptor,
    ) -> io::Result<Option<Action>> {
        if let Change::Opened(fd) = change
            && let Some(action) = self.procfs().on_open(current, call, Fd(*fd))?
        {
            return Ok(Some(action));
        }
        self.private
            .on_fd_change(current, call, result, change, old)
    }

    /// Brings all files at home up to date for a migration.
    pub fn write_back(&mut self, current: &mut Current, to_home: bool) -> io::Result<()> {
        if !current.is_single_threaded() {
            current.flush_all()?;
        }
        self.procfs().translate_offsets(current, to_home)?;
        self.private.write_back(current)
    }
}

fn is_in_procfs(current: &mut Current, fd: Fd) -> io::Result<bool> {
    let filesystem = current.filesystem(fd)?;
    current.collect_signals()?;
    Ok(filesystem.is_some_and(|it| it.kind == PROCFS))
}

/// The path pointer and flags of `open`, `openat` or `openat2`.
fn open_args(current: &Current, call: &Syscall) -> Option<(u64, u64)> {
    match (call.nr, call.args) {
        (abi::SYS_OPEN, [path, flags, ..]) | (abi::SYS_OPENAT, [_, path, flags, ..]) => {
            Some((path, flags))
        }
        (abi::SYS_OPENAT2, [_, path, how, ..]) => Some((
            path,
            current
                .memory()
                .read_vec(how, 8)
                .map_or(0, |how| word64(&how, 0)),
        )),
        _ => None,
    }
}
