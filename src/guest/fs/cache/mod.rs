//! Results that home has returned in advance: readahead, path lookups, and `fstat` after `open`.
//!
//! An entry is used only while its [`Stamp`](crate::guest::task::Stamp) is valid, and only by a
//! single-threaded process without pending signals.

mod lookup;
mod open;
mod readahead;
mod trace;

use std::io;
use std::sync::Arc;

use crate::config::Optimization;
use crate::guest::fs::cache::lookup::{
    LookupCache, LookupKey, LookupResult, MAX_CACHED_PATH, PathQuery, is_cacheable, parse_lookups,
};
use crate::guest::fs::cache::open::{LastOpened, OpenHistory};
use crate::guest::fs::cache::readahead::Readahead;
use crate::guest::fs::cache::trace::{AccessTrace, AccessTraces};
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current};
use crate::sys::abi::{self, ENOENT};
use crate::syscall::GuestMemory;

/// What the guests of a host have accessed. It predicts requests, and never supplies results.
#[derive(Default)]
pub struct History {
    opens: OpenHistory,
    traces: AccessTraces,
}

pub struct FileCache {
    history: Arc<History>,
    trace: AccessTrace,
    lookups: LookupCache,
    last_opened: Option<LastOpened>,
    readahead: Readahead,
}

impl FileCache {
    pub fn new(history: Arc<History>, program: &str) -> FileCache {
        FileCache::with_trace(history.traces.begin(program), history)
    }

    fn with_trace(trace: AccessTrace, history: Arc<History>) -> FileCache {
        FileCache {
            history,
            trace,
            lookups: LookupCache::default(),
            last_opened: None,
            readahead: Readahead::default(),
        }
    }

    pub fn on_fork(&self, program: &str) -> FileCache {
        FileCache::with_trace(
            self.history.traces.begin_child(program),
            Arc::clone(&self.history),
        )
    }

    pub fn on_exec(&self, program: &str) -> FileCache {
        FileCache::new(Arc::clone(&self.history), program)
    }

    pub fn publish_trace(&mut self) {
        self.history.traces.publish(std::mem::take(&mut self.trace));
    }

    /// Serves a syscall that resolves a path, from the cache or in a batch with likely successors.
    pub fn look_up(&mut self, current: &mut Current, call: &Syscall) -> io::Result<Option<Action>> {
        if !may_use_cache(current) || current.is_leaving() {
            return Ok(None);
        }
        let action = if let Some(path) = required_path(current, call) {
            self.open_or_exec(current, call, &path)
        } else if let Some(query) = PathQuery::of(call.nr, &call.args, &current.memory()) {
            self.answer_query(current, &query)
        } else {
            // The program may be waiting for a change.
            if !matches!(
                call.nr,
                abi::SYS_MMAP | abi::SYS_MUNMAP | abi::SYS_MPROTECT | abi::SYS_BRK
            ) {
                self.lookups.invalidate();
            }
            return Ok(None);
        };
        Ok(current
            .unless_disconnected(action)?
            .unwrap_or(Some(Action::Pending)))
    }

    fn open_or_exec(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        path: &[u8],
    ) -> io::Result<Option<Action>> {
        let key = LookupKey::existence(path);
        if Optimization::LookupPrefetch.is_enabled()
            && Optimization::LookupCache.is_enabled()
            && !self.lookups.is_missing(path, current.version())
            && self.trace.expects(&key)
        {
            // An earlier run of this program did not find it.
            self.fetch(current, &key, vec![key.clone()])?;
        }
        if self.lookups.is_missing(path, current.version()) {
            self.trace.record_lookup(&key);
            return Ok(Some(Action::error(ENOENT)));
        }
        match call.as_open() {
            Some((_, flags)) => self.open_batched(current, path, flags),
            None => Ok(None),
        }
    }

    fn answer_query(
        &mut self,
        current: &mut Current,
        query: &PathQuery,
    ) -> io::Result<Option<Action>> {
        if !Optimization::LookupCache.is_enabled() {
            return Ok(None);
        }
        self.trace.record_lookup(&query.key);
        let mut found = self.lookups.get(&query.key, current.version());
        if found.is_none() {
            let batch = self.lookups.on_miss(&query.key);
            found = self.fetch(current, &query.key, batch)?;
        }
        Ok(found
            .and_then(|found| query.store(&found, &current.memory()))
            .map(Action::Reply))
    }

    /// Looks up `batch`, which is empty or starts with `key`, and the predicted paths. Returns
    /// `None` if there is nothing to batch.
    fn fetch(
        &mut self,
        current: &mut Current,
        key: &LookupKey,
        mut batch: Vec<LookupKey>,
    ) -> io::Result<Option<LookupResult>> {
        let mut predicted = self.trace.predicted();
        predicted.retain(|other| !batch.contains(other));
        if batch.is_empty() {
            if predicted.is_empty() {
                return Ok(None);
            }
            batch.push(key.clone());
        }
        batch.extend(predicted);
        let results = current
            .deputy()
            .list(&Vec::from_iter(batch.iter().map(LookupKey::syscall)))?;
        let results = parse_lookups(batch, results);
        let own = results.first().map(|(_, result)| result.clone());
        self.lookups.fill(results, current.version());
        current.collect_signals().map(|()| own)
    }

    /// Learns from a forwarded syscall.
    pub fn on_result(&mut self, current: &mut Current, call: &Syscall, result: i64) {
        if result >= 0 {
            self.learn_from_success(current, call, result);
        } else if result == -i64::from(ENOENT)
            && let Some(path) = required_path(current, call)
            && is_cacheable(&path)
        {
            self.trace.record_lookup(&LookupKey::existence(&path));
        }
    }
}

fn may_use_cache(current: &Current) -> bool {
    current.is_single_threaded() && !current.thread().has_pending()
}

/// The path of an `execve`, or of an open that does not create the file.
fn required_path(current: &Current, call: &Syscall) -> Option<Vec<u8>> {
    let address = match call.nr {
        abi::SYS_EXECVE => call.args[0],
        _ => {
            call.as_open()
                .filter(|(_, flags)| flags & (abi::O_CREAT | abi::O_TMPFILE) == 0)?
                .0
        }
    };
    current.memory().read_cstr(address, MAX_CACHED_PATH).ok()
}
