//! The file cache: lookups, attributes, directories and data. See `docs/internals/files.md`.
//!
//! A user's guests on a node share the cached results. A request has home revalidate those that the
//! program is likely to use next. They form a [`Batch`], which is valid until the program can have
//! learned anything newer.

mod ahead;
mod analogy;
mod batch;
mod blocks;
mod contents;
mod direct;
mod fetch;
mod head_size;
mod history;
mod listing;
mod opening;
mod path_ops;
mod pipes;
mod predict;
mod query;
mod readahead;
mod scan;
mod segment;
mod software;
mod store;
mod window;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::ahead::{FreeFds, OpenAhead};
use self::batch::Batch;
pub(crate) use self::batch::Position;
pub(crate) use self::contents::Contents;
use self::direct::{Heads, Mounts};
use self::fetch::{Fetch, Fetched};
use self::head_size::HeadSize;
use self::history::History;
pub(crate) use self::listing::Listing;
use self::path_ops::directory_key;
pub(crate) use self::pipes::NewPipe;
use self::pipes::Pipes;
use self::predict::Predictor;
use self::query::{CWD, Kind, Query, read_path};
use self::scan::Scan;
pub(crate) use self::software::ManifestFile;
use self::software::{Served, Software};
use self::store::key;
use crate::cache::tally;
use crate::config::Optimization;
use crate::guest::fs::deferred::record_success;
use crate::guest::fs::file::{Backing, FileOp, FileType, OpenFiles};
use crate::guest::host::Syscall;
use crate::guest::mm::mapped_fd;
use crate::guest::task::{Action, Current, Stamp, Task, Thread, is_read};
use crate::sys::abi::{self, ENOENT};
use crate::sys::ids::{Fd, Pid};
use crate::syscall::GuestMemory;

/// The host serves no other thread during a batch, so one of several threads uses the cache only
/// after this many consecutive syscalls.
const MIN_STREAK: u32 = 16;
/// Each syscall of another thread subtracts `MIN_STREAK`, so a long streak outlasts a thread's start.
const MAX_STREAK: u32 = 8 * MIN_STREAK;
/// Limits the effect of one request that has blocked.
const MAX_LATENCY: Duration = Duration::from_millis(30);

pub struct FileCache {
    software: Software,
    batch: Batch,
    predictor: Predictor,
    head_size: HeadSize,
    scan: Scan,
    ahead: OpenAhead,
    pipes: Pipes,
    mounts: Mounts,
    heads: Heads,
    /// Each file that has [`blocks::Blocks`] holds a reference.
    block_slots: Arc<()>,
    /// The number of results that the program has taken from batches.
    hits: u64,
    /// The thread that has made most of the recent syscalls, and their number.
    streak: (Pid, u32),
    last_caller: Pid,
    /// The cache serves syscalls like the current one, even if it has missed this time.
    is_cacheable: bool,
    /// A decaying maximum of the durations of requests, which vary widely on a busy machine.
    latency: Duration,
    free_fds: FreeFds,
    duplicates_directories: bool,
    uses_locks: bool,
    /// An `execve` has failed with `ENOENT`.
    searches_path: bool,
    /// The stub is of a release without scripts.
    scripts_fail: bool,
}

impl FileCache {
    pub fn new(program: &str) -> FileCache {
        FileCache::with_history(Arc::default(), key(program))
    }

    fn with_history(history: Arc<History>, program: u64) -> FileCache {
        FileCache {
            software: Software::default(),
            batch: Batch::default(),
            predictor: Predictor::new(history, program),
            head_size: HeadSize::default(),
            scan: Scan::default(),
            ahead: OpenAhead::default(),
            pipes: Pipes::default(),
            mounts: Mounts::default(),
            heads: Heads::default(),
            block_slots: Arc::default(),
            hits: 0,
            streak: (Pid(0), 0),
            last_caller: Pid(0),
            is_cacheable: false,
            latency: Duration::ZERO,
            free_fds: FreeFds::default(),
            duplicates_directories: false,
            uses_locks: false,
            searches_path: false,
            scripts_fail: false,
        }
    }

    /// A child has a separate history, since it usually does something else.
    pub fn on_fork(&mut self, program: &str) -> FileCache {
        self.pipes.on_fork();
        self.successor(key((program, "child")))
    }

    pub fn on_exec(&self, program: &str) -> FileCache {
        FileCache {
            software: self.software.on_exec(),
            ..self.successor(key(program))
        }
    }

    fn successor(&self, program: u64) -> FileCache {
        FileCache {
            mounts: self.mounts.clone(),
            heads: self.heads.clone(),
            ..FileCache::with_history(Arc::clone(self.predictor.history()), program)
        }
    }

    pub fn on_program_end(&mut self) {
        self.predictor.end_run();
        self.head_size.learn(self.predictor.history());
        if let Some(count) = self.ahead.used() {
            self.predictor.record_opens_ahead(count);
        }
    }

    pub fn begin_syscall(&mut self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        if matches!(
            call.nr,
            abi::SYS_NANOSLEEP | abi::SYS_CLOCK_NANOSLEEP | abi::SYS_FUTEX
        ) {
            // The program may be waiting for a change.
            current.invalidate_caches();
        }
        if call.nr == abi::SYS_FCNTL && abi::LOCK_COMMANDS.contains(&(call.args[1] as i32)) {
            self.ahead.on_lock();
            self.software.on_lock();
            self.uses_locks = true;
        }
        self.uses_locks |= call.nr == abi::SYS_FLOCK;
        if call.nr == abi::SYS_MMAP && call.args[2] & abi::PROT_EXEC != 0 {
            self.head_size.on_library(mapped_fd(call));
        }
        if tally::is_due() {
            current.control().report_reads();
        }
        self.is_cacheable = false;
        let caller = current.tid();
        self.streak = match self.streak {
            (tid, count) if tid == caller => (tid, MAX_STREAK.min(count + 1)),
            (tid, count) if count > MIN_STREAK => (tid, count - MIN_STREAK),
            _ => (caller, 1),
        };
        if std::mem::replace(&mut self.last_caller, caller) != caller
            && !current.is_single_threaded()
        {
            // Threads have separate deputies, and may have told each other anything.
            current.observe_outside()?;
        }
        Ok(())
    }

    /// Whether the calling thread may use cached results, and make requests for new ones.
    pub fn is_usable(&self, current: &Current) -> bool {
        let is_alone = current.is_single_threaded()
            || self.streak.0 == current.tid()
                && self.streak.1 >= MIN_STREAK
                && current.threads().iter().all(Thread::has_idle_deputy);
        is_alone && self.may_run_script(current)
    }

    fn may_run_script(&self, current: &Current) -> bool {
        !self.scripts_fail && !current.thread().has_signals() && !current.is_leaving()
    }

    /// Whether the results at `position` may be used. If so, earlier ones no longer may.
    pub fn advance_to(&mut self, current: &Current, position: Position) -> bool {
        self.is_usable(current) && self.batch.advance_to(position, current.version())
    }

    pub fn has_manifest(&self, current: &Current, generation: u64) -> bool {
        self.is_usable(current) && self.software.is_continuous(current, generation)
    }

    pub fn hits(&self) -> u64 {
        self.hits
    }

    pub fn has_blocks(&self) -> bool {
        Arc::strong_count(&self.block_slots) > 1
    }

    /// Learns how the program uses its files, wherever the syscall is served.
    pub fn on_file_op(&mut self, fd: Fd, file_type: FileType, op: &FileOp) {
        self.is_cacheable =
            matches!(file_type, FileType::Regular | FileType::Directory) && *op != FileOp::Map;
        match op {
            FileOp::Read(read) => self.head_size.on_read(fd, read),
            FileOp::Stat { .. } => self.head_size.on_stat(fd),
            FileOp::Close if self.head_size.last_fd() == Some(fd) => {
                self.head_size.learn(self.predictor.history())
            }
            FileOp::Duplicate { .. } => self.duplicates_directories = true,
            _ => {}
        }
    }

    /// Queues a syscall on the fd of a file that the cache has opened. Cached results stay valid.
    pub fn defer_fd_change(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        op: &FileOp,
    ) -> io::Result<Option<i64>> {
        let (fd, may_defer) = (call.fd(), Optimization::DeferredSyscalls.is_enabled());
        let mut result = 0;
        match *op {
            _ if !self.is_usable(current) => return Ok(None),
            FileOp::Duplicate { min } => {
                self.check_continuity(current);
                let new = current.may_defer().then(|| self.free_fds.take(min));
                let Some(new) = new.flatten() else {
                    return Ok(None);
                };
                current.deputy().give(fd.0, new.0, abi::O_CLOEXEC);
                self.batch.forget(new);
                result = new.0.into();
            }
            FileOp::Close if current.deputy().cancel_open(fd.arg()) => {}
            // Closing releases locks, for which others may be waiting.
            FileOp::Close if self.uses_locks => return Ok(None),
            _ if may_defer => current.deputy().call_later(call.nr, call.args)?,
            _ => return Ok(None),
        }
        if *op == FileOp::Close {
            self.software.on_close(fd);
            self.free_fds.on_close(fd);
            self.batch.forget(fd);
        }
        record_success(current, call, result);
        Ok(Some(result))
    }

    /// Serves a syscall that resolves a path, from the batch or with a new one.
    pub fn on_path(
        &mut self,
        current: &mut Current,
        files: &mut OpenFiles,
        call: &Syscall,
    ) -> io::Result<Option<Action>> {
        if !self.is_usable(current) {
            return Ok(None);
        }
        if let Some(query) = Query::decode_open(call.nr, &call.args, &current.memory()) {
            return match self.software.on_path(current, call, &query)? {
                Some(Served::Answer(answer)) => Ok(Some(Action::Reply(answer.value))),
                Some(Served::Opened(fd, file)) => {
                    files.insert(current, fd, *file);
                    Ok(Some(Action::ReplyCheckingFds(fd.0.into())))
                }
                None => {
                    let base = directory_key(current, files, query.fd);
                    self.open(current, files, call, &Query { base, ..query })
                }
            };
        }
        if let Some(query) = program_lookup(current, call) {
            return Ok(self
                .is_missing_program(current, &query)?
                .then(|| Action::error(ENOENT)));
        }
        let Some((query, buffer)) = Query::decode(call.nr, &call.args, &current.memory()) else {
            return Ok(None);
        };
        let answer = match self.software.on_path(current, call, &query)? {
            Some(Served::Answer(answer)) => Some(answer),
            _ => {
                let base = directory_key(current, files, query.fd);
                self.answer(current, &Query { base, ..query })?
            }
        };
        Ok(answer
            .and_then(|it| it.store(&buffer, &current.memory()))
            .map(Action::Reply))
    }

    /// Looks a program up before its `execve` if that is likely to fail, as in a search of `PATH`.
    fn is_missing_program(&mut self, current: &mut Current, query: &Query) -> io::Result<bool> {
        let (history, key) = (
            self.predictor.history(),
            self.predictor.key_of("exec", query),
        );
        history.store.attach(current);
        if self.searches_path || history.get(key).is_some_and(|failed| failed == [1]) {
            self.searches_path = self
                .answer(current, query)?
                .is_some_and(|it| it.is_missing());
            self.predictor
                .history()
                .put(key, &[self.searches_path.into()]);
        }
        Ok(self.searches_path)
    }

    /// Runs `map`, during which the program is neither waiting nor polling.
    pub fn renewing<T>(&mut self, current: &mut Current, map: impl FnOnce(&mut Current) -> T) -> T {
        let was_valid = self.batch.is_valid(current.version());
        let result = map(current);
        if was_valid {
            self.batch.renew();
        }
        result
    }

    pub fn keeping_fds<T>(&mut self, task: &mut Task, poll: impl FnOnce(&mut Task) -> T) -> T {
        let [batch, software] = [
            self.batch.stamp().map(Stamp::version),
            self.software.version(),
        ]
        .map(|last| last.filter(|it| task.version_since(*it) == Some(*it)));
        let result = poll(task);
        if let Some(now) = batch.and_then(|it| task.version_since(it)) {
            self.batch.expire(now);
        }
        if let Some(now) = software.and_then(|it| task.version_since(it)) {
            self.software.carry_over(now);
        }
        result
    }

    /// Starts a script. Until its request, the process's fds must not change.
    fn begin(&mut self, current: &Current) -> Fetch {
        self.predictor.history().store.attach(current);
        self.check_continuity(current);
        Fetch::new(&self.predictor.history().store)
    }

    fn check_continuity(&mut self, current: &Current) {
        let (stamp, now) = (self.batch.stamp(), current.version());
        if !stamp.is_some_and(|it| it.version().has_same_epoch(now)) {
            self.predictor.end_run();
        }
        if !self.batch.is_latest(now) {
            self.free_fds = FreeFds::default();
        }
    }

    /// Runs a script, and starts an empty batch.
    fn request(
        &mut self,
        current: &mut Current,
        fetch: Fetch,
        area: Option<Range<u64>>,
    ) -> io::Result<Fetched> {
        let start = Instant::now();
        let fetched = fetch.run(current.deputy(), area)?;
        current.load().count_bytes(fetched.results.traffic);
        // One long read can take many requests.
        current.publish_traffic();
        self.scripts_fail = fetched.results.is_unsupported();
        self.latency = start.elapsed().min(MAX_LATENCY).max(self.latency * 7 / 8);
        let stamp = Stamp::renewable(current.version(), self.latency);
        current.deputy().hold_deferred(stamp.limit());
        self.batch.restart(stamp);
        self.pipes.on_request();
        Ok(fetched)
    }

    /// Learns from a forwarded syscall.
    pub fn on_result(
        &mut self,
        current: &mut Current,
        files: &mut OpenFiles,
        call: &Syscall,
        result: i64,
    ) {
        if !self.is_cacheable {
            self.predictor.end_run();
        }
        match (call.nr, result) {
            (nr, 0..) if is_read(nr) => {
                let file = files.get(current, call.fd());
                if let Some(Backing::Home(contents)) = file.map(|it| &mut it.backing) {
                    contents.on_forwarded_read(current, result as u64);
                }
            }
            (abi::SYS_PIPE2, 0) => self.pipes.on_success(current, call),
            (abi::SYS_GETDENTS64, 1..) => {
                let listing = current
                    .memory()
                    .read_vec(call.args[1], (result as usize).min(64 << 10));
                let directory = directory_key(current, files, call.fd());
                self.scan.on_listing(directory, listing.unwrap_or_default());
            }
            (abi::SYS_EXECVE, _) if result == -i64::from(ENOENT) => {
                self.searches_path = true;
                if let Some(query) = program_lookup(current, call) {
                    self.predictor
                        .history()
                        .put(self.predictor.key_of("exec", &query), &[1]);
                }
            }
            _ => {}
        }
    }
}

fn program_lookup(current: &Current, call: &Syscall) -> Option<Query> {
    let address = (call.nr == abi::SYS_EXECVE).then_some(call.args[0])?;
    Some(Query::new(
        Kind::Stat,
        CWD,
        read_path(&current.memory(), address)?,
    ))
}
