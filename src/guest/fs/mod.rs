//! File syscalls that are answered without a round trip: caches, deferred syscalls and writes,
//! emulated procfs files and private files.
//!
//! Every fd stays open at home. Before a syscall is forwarded, home is given any file offset, size
//! or contents that it depends on.
//!
//! Private files are written back before fork, exec and migration, and the caches start empty
//! afterwards; only the node's cache segments are shared. Open procfs files migrate, but force the
//! process home to fork.

mod cache;
mod close_range;
mod deferred;
mod outputs;
mod private;
mod proc_files;

use std::io;

use crate::guest::cputime::CpuAccount;
use crate::guest::fs::cache::FileCache;
use crate::guest::fs::outputs::Outputs;
use crate::guest::fs::private::PrivateFiles;
use crate::guest::fs::proc_files::ProcFiles;
use crate::guest::host::Syscall;
use crate::guest::mm::{CachedStat, FileMaps, mapped_fd};
use crate::guest::task::{Action, Current, Descriptor, Forwarded, Server, Task, ignore_disconnect};
use crate::sys::abi;
use crate::sys::filesystems::PROCFS;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::syscall::{Change, Forward, GuestMemory};

pub use close_range::close_range;
pub use private::revoke_permits;

pub struct Files {
    cache: FileCache,
    outputs: Outputs,
    procfs: ProcFiles,
    private: PrivateFiles,
}

impl Files {
    /// Restores the open procfs files of the task's image.
    pub fn new(task: &mut Task) -> Files {
        Files {
            procfs: ProcFiles::restore(task),
            ..Files::with_cache(FileCache::new(&task.program().comm))
        }
    }

    fn with_cache(cache: FileCache) -> Files {
        Files {
            cache,
            outputs: Outputs::default(),
            procfs: ProcFiles::default(),
            private: PrivateFiles::default(),
        }
    }

    pub fn on_fork(&self, child: &Task) -> Files {
        Files::with_cache(self.cache.on_fork(&child.program().comm))
    }

    pub fn on_exec(&self, task: &Task) -> Files {
        Files::with_cache(self.cache.on_exec(&task.program().comm))
    }

    pub fn on_program_end(&mut self) {
        self.cache.on_program_end();
    }

    pub fn procfs(&mut self) -> &mut ProcFiles {
        &mut self.procfs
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

    /// Answers a syscall on an open file from the cache. Otherwise corrects the file offsets at
    /// home.
    pub fn try_cached(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        server: Server,
    ) -> io::Result<Option<Action>> {
        self.procfs.before_syscall(current, call)?;
        if self.outputs.expects(call) {
            return Ok(None);
        }
        if server == Server::Cache {
            let served = self.cache.on_fd(current, call);
            if let Some(action) = finish_cached(current, served)? {
                return Ok(Some(action));
            }
            if call.nr == abi::SYS_CLOSE && current.may_defer() {
                // The fd table must keep what determines its result.
                return Ok(None);
            }
        }
        self.bypass_cache(current, call).map(|()| None)
    }

    /// Prepares home for a syscall that the cache does not serve.
    pub fn bypass_cache(&mut self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        self.cache.drop_readahead(current)?;
        current.fds_mut().invalidate_for(call);
        Ok(())
    }

    /// Sets the file offsets at home to those that the program knows.
    pub fn correct_offsets(&mut self, current: &mut Current) -> io::Result<()> {
        self.procfs.flush_offset(current)?;
        self.cache.drop_readahead(current)
    }

    /// How many extra bytes to fetch with a read that has missed the cache.
    pub fn readahead_for(&mut self, current: &mut Current, call: &Syscall) -> io::Result<u64> {
        self.cache.readahead_for(current, call)
    }

    /// Has `map` serve an `mmap` with the cached status of its file.
    pub fn with_mapped_stat<T>(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        map: impl FnOnce(&mut Current, &mut CachedStat) -> T,
    ) -> T {
        self.cache.with_mapped_stat(current, mapped_fd(call), map)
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
        let action = match server {
            Server::Procfs(id) => self.procfs.on_syscall(current, call, id, maps, cpu)?,
            Server::Private => self.private.on_fd(current, call)?,
            Server::Cache if self.outputs.has(call.fd()) => {
                let served = self.outputs.on_query(current, call);
                finish_cached(current, served)?
            }
            Server::Cache if !has_private => match deferred::try_defer(current, call)? {
                None => {
                    let served = self.cache.on_path(current, call);
                    finish_cached(current, served)?
                }
                action => action,
            },
            Server::Cache | Server::Mailbox(_) | Server::Stream(_) | Server::Home => None,
        };
        match action {
            None if has_private => self.private.before_syscall(current, call),
            action => Ok(action),
        }
    }

    /// Call when a request has passed the gate. Returns the result if it need not be sent.
    pub(crate) fn on_request(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        forward: &mut Forward,
    ) -> io::Result<Option<i64>> {
        self.outputs.on_request(current, call, forward)
    }

    /// Stores the output of a reply in the guest, keeps what was read ahead, and returns the
    /// result.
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
        Ok(self.cache.on_reply(current, sent, (value, result), output))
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
        self.cache.on_result(current, call, result);
        self.outputs.on_result(current, call);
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
            && let Some(action) = self.procfs.on_open(current, call, Fd(*fd))?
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
        self.procfs.flush_offset(current)?;
        self.procfs.translate_offsets(current, to_home)?;
        self.private.write_back(current)?;
        self.cache.drop_readahead(current)
    }
}

/// Signals that came with a batch precede the reply. After a miss they stay with the deputy, where
/// they abort the forwarded syscall.
fn finish_cached(
    current: &mut Current,
    served: io::Result<Option<Action>>,
) -> io::Result<Option<Action>> {
    match current.unless_disconnected(served)? {
        Some(Some(action)) => current.collect_signals().map(|()| Some(action)),
        Some(None) => Ok(None),
        None => Ok(Some(Action::Pending)),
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
