//! The file cache: lookups, attributes, directories and data. See `docs/internals/files.md`.
//!
//! Each request also executes the queries that are likely to follow. The results form a [`Batch`],
//! which is valid until the program can have learned anything newer. What outlives a batch is shared
//! by a user's guests on the node: the access history, small files, and the blocks of large files.

mod batch;
mod blocks;
mod fd_ops;
mod head;
mod head_size;
mod history;
mod nfs;
mod open_file;
mod opening;
mod predict;
mod query;
mod readahead;
mod segment;
mod small_files;
mod stable;

use std::io;
use std::sync::{Arc, Mutex};

use self::batch::Batch;
use self::head_size::HeadSize;
use self::history::{History, key};
use self::open_file::OpenFiles;
use self::opening::Open;
use self::predict::Predictor;
use self::query::{Answer, Asked, CWD, Kind, Query, read_path};
use self::readahead::Readahead;
use self::small_files::SmallFiles;
use crate::config::Optimization;
use crate::guest::host::Syscall;
use crate::guest::mm::CachedStat;
use crate::guest::task::{Action, Current, Thread};
use crate::migrate::deputy::script::{Results, Script};
use crate::sys::abi::{self, ENOENT};
use crate::sys::ids::{Fd, Pid};
use crate::syscall::GuestMemory;

/// The host serves no other thread during a batch, so one of several threads uses the cache only
/// after this many consecutive syscalls.
const MIN_STREAK: u32 = 16;

pub struct FileCache {
    batch: Batch,
    files: OpenFiles,
    predictor: Predictor,
    head_size: HeadSize,
    small_files: Arc<Mutex<SmallFiles>>,
    readahead: Readahead,
    /// The thread that made the last syscalls, and their number.
    streak: (Pid, u32),
    /// A bit for each low fd that is free, as long as all requests are batches.
    free_fds: Option<u32>,
    duplicates_directories: bool,
    uses_locks: bool,
    /// An `execve` has failed with `ENOENT`.
    searches_path: bool,
    /// Home forbids the syscall that passes values within a script.
    scripts_fail: bool,
}

impl FileCache {
    pub fn new(program: &str) -> FileCache {
        FileCache::with_history(Arc::default(), key(program))
    }

    fn with_history(history: Arc<History>, program: u64) -> FileCache {
        FileCache {
            batch: Batch::default(),
            files: OpenFiles::default(),
            predictor: Predictor::new(history, program),
            head_size: HeadSize::default(),
            small_files: Arc::default(),
            readahead: Readahead::default(),
            streak: (Pid(0), 0),
            free_fds: None,
            duplicates_directories: false,
            uses_locks: false,
            searches_path: false,
            scripts_fail: false,
        }
    }

    /// A child has a separate history, since it usually does something else.
    pub fn on_fork(&self, program: &str) -> FileCache {
        self.successor(key((program, "child")))
    }

    pub fn on_exec(&self, program: &str) -> FileCache {
        self.successor(key(program))
    }

    fn successor(&self, program: u64) -> FileCache {
        FileCache {
            small_files: Arc::clone(&self.small_files),
            ..FileCache::with_history(Arc::clone(self.predictor.history()), program)
        }
    }

    pub fn on_program_end(&mut self) {
        self.predictor.end_run();
        self.head_size.learn(self.predictor.history());
    }

    pub fn begin_syscall(&mut self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        if matches!(
            call.nr,
            abi::SYS_NANOSLEEP | abi::SYS_CLOCK_NANOSLEEP | abi::SYS_FUTEX
        ) {
            // The program may be waiting for a change.
            current.invalidate_caches();
        }
        let (tid, count) = std::mem::replace(&mut self.streak, (current.tid(), 1));
        if tid == current.tid() {
            self.streak.1 = count.saturating_add(1);
        } else if !current.is_single_threaded() {
            // Threads have separate deputies, and may have told each other anything.
            current.observe_outside()?;
        }
        Ok(())
    }

    fn is_usable(&self, current: &Current) -> bool {
        let is_alone = current.is_single_threaded()
            || self.streak.1 >= MIN_STREAK && current.threads().iter().all(Thread::has_idle_deputy);
        is_alone
            && !current.thread().has_signals()
            && !current.is_leaving()
            && !current.image().seat.private
    }

    /// Serves a syscall that resolves a path, from the batch or with a new one.
    pub fn on_path(&mut self, current: &mut Current, call: &Syscall) -> io::Result<Option<Action>> {
        if !self.is_usable(current) {
            return Ok(None);
        }
        if let Some(open) = Open::decode(current, call) {
            if self.take_missing(current, &open.lookup) {
                return Ok(Some(Action::error(ENOENT)));
            }
            let is_batched = Optimization::OpenBatching.is_enabled()
                && open.is_plain()
                && !self.scripts_fail
                && !current.can_roll_back();
            return if is_batched {
                self.open(current, call, &open)
            } else {
                Ok(None)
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
        let answer = self.answer(current, &query)?;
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
        history.attach(current);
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

    fn take_missing(&mut self, current: &mut Current, query: &Query) -> bool {
        match self.batch.take(query, current.version()) {
            Some((asked, answer)) if answer.is_missing() => self.predictor.on_query(asked),
            _ => return false,
        }
        self.on_hit(current);
        true
    }

    /// The status that `mmap` would use precedes the result that was just taken.
    fn on_hit(&mut self, current: &Current) {
        let fd = self.head_size.last_fd();
        if let Some(file) = fd.and_then(|fd| self.files.get(current, fd)) {
            file.mapped_stat = None;
        }
    }

    pub fn mapped_stat(&mut self, current: &mut Current, fd: Fd) -> &mut CachedStat {
        &mut self.files.get_or_add(current, fd).mapped_stat
    }

    fn answer(&mut self, current: &mut Current, query: &Query) -> io::Result<Option<Answer>> {
        if !Optimization::LookupCache.is_enabled() {
            return Ok(None);
        }
        if let Some((asked, answer)) = self.batch.take(query, current.version()) {
            self.predictor.on_query(asked);
            let answer = answer.clone();
            self.on_hit(current);
            return Ok(Some(answer));
        }
        self.prepare(current);
        let (mut queries, anchor) = self.predictor.predict(query, false);
        queries.insert(0, query.clone());
        let mut script = new_script(current);
        let asked = Vec::from_iter(queries.iter().map(|query| query.ask(&mut script)));
        let results = self.request(current, script, None)?;
        let answer = asked[0].answer(&results);
        self.predictor.on_query(query);
        self.predictor.on_request(anchor);
        self.keep(current, queries, &asked, results);
        Ok(answer)
    }

    /// Precedes a prediction.
    fn prepare(&mut self, current: &Current) {
        self.predictor.history().attach(current);
        self.check_continuity(current);
    }

    fn check_continuity(&mut self, current: &Current) {
        if !self.batch.is_latest(current.version()) {
            self.predictor.end_run();
            self.free_fds = None;
        }
    }

    /// Runs a script, and starts an empty batch.
    fn request(
        &mut self,
        current: &mut Current,
        script: Script,
        area: Option<u64>,
    ) -> io::Result<Results> {
        self.check_continuity(current);
        let results = current.deputy().run(script, area)?;
        current.load().count_bytes(results.traffic);
        self.batch.restart(current.version());
        Ok(results)
    }

    fn keep(
        &mut self,
        current: &mut Current,
        queries: Vec<Query>,
        asked: &[Asked],
        results: Results,
    ) {
        for (query, asked) in queries.into_iter().zip(asked) {
            self.batch.push(query, asked.answer(&results));
        }
        current.deputy().reuse(results.into_buffer());
    }

    /// Learns from a forwarded syscall.
    pub fn on_result(&mut self, current: &mut Current, call: &Syscall, result: i64) {
        match (call.nr, result) {
            (abi::SYS_READ | abi::SYS_PREAD64, 1..) => {
                self.files.get_or_add(current, call.fd()).sequential += result as u64;
            }
            (abi::SYS_GETDENTS64, 1..) => {
                let listing = current
                    .memory()
                    .read_vec(call.args[1], (result as usize).min(64 << 10));
                self.predictor.set_listing(listing.unwrap_or_default());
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
        self.files.collect(current);
    }
}

fn new_script(current: &Current) -> Script {
    Script::new(current.thread().home_tid())
}

fn program_lookup(current: &Current, call: &Syscall) -> Option<Query> {
    let address = (call.nr == abi::SYS_EXECVE).then_some(call.args[0])?;
    Some(Query::new(
        Kind::Stat,
        CWD,
        read_path(&current.memory(), address)?,
    ))
}
