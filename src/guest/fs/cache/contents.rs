//! The backing of a file at home. Reads are served from a [`Window`], which is filled by the open, from
//! this node's [`Blocks`], or by [`Readahead`].

use std::io;

use super::blocks::{Blocks, MIN_FILE};
use super::head_size::Choice;
use super::opening::AskedOpen;
use super::query::Query;
use super::readahead::Readahead;
use super::window::Window;
use crate::guest::fs::file::{Context, FileOp, FileType, Read, Source, State, Validity};
use crate::guest::task::{Current, Thread};

/// The bytes after which reads count as sequential.
const MIN_RUN: u64 = 128 << 10;
/// A direct read of fewer bytes saves home less than it delays the program.
const MIN_DIRECT: u64 = 16 << 10;

#[derive(Default)]
pub(crate) struct Contents {
    pub(super) window: Window,
    /// The open of a regular file, until its results have been revalidated or replaced.
    pub(super) open: Option<(Query, Choice)>,
    pub(super) blocks: Option<Blocks>,
    /// It is known to be on shared storage.
    pub(super) is_shared: bool,
    /// The bytes that home has sent, and how many justify the next search for `blocks`.
    pub(super) sent: u64,
    pub(super) search_at: u64,
    pub(super) readahead: Readahead,
    /// The bytes read since the last seek, and where the next `pread64` would continue.
    pub(super) run: u64,
    pub(super) next_offset: u64,
}

impl Source for Contents {
    fn prepare(&mut self, state: &mut State, cx: &mut Context, op: &FileOp) -> io::Result<()> {
        let is_jump = match op {
            FileOp::Read(read) => read.offset.is_some_and(|offset| {
                std::mem::replace(&mut self.next_offset, offset + read.len) != offset
            }),
            FileOp::Stat { .. } | FileOp::Seek { .. } => op.is_jump(),
            _ => return Ok(()),
        };
        if is_jump {
            self.run = 0;
            self.readahead.end_run();
        }
        self.revalidate(state, cx)
    }

    fn read(
        &mut self,
        state: &mut State,
        cx: &mut Context,
        read: &Read,
    ) -> io::Result<Option<i64>> {
        let count = match cx.cache.is_usable(cx.current) {
            true => self.read_alone(state, cx, read)?,
            false => self.read_beside_threads(state, cx, read)?,
        };
        let Some(count) = count else {
            return Ok(None);
        };
        if let (None, Some(offset)) = (read.offset, state.offset) {
            state.set_offset(cx, offset + count)?;
        }
        self.on_read(cx.current, count);
        // A program that polls a file would read the same bytes again, or none.
        if count > 0 && cx.cache.batch.is_valid(cx.current.version()) {
            cx.cache.batch.renew();
        }
        Ok(Some(count as i64))
    }

    fn release(&mut self) {
        match self.blocks {
            Some(_) => self.window.data.clear(),
            None => self.window.data = Vec::new(),
        }
        self.window.reaches_end = false;
    }
}

impl Contents {
    /// Only a file that is open for reading can have blocks on this node.
    pub(crate) fn of(file_type: FileType) -> Contents {
        Contents {
            search_at: u64::MAX * u64::from(file_type == FileType::Writable),
            ..Contents::default()
        }
    }

    /// Call when home has executed a read.
    pub(crate) fn on_forwarded_read(&mut self, current: &Current, count: u64) {
        self.sent += count;
        self.readahead.on_request();
        self.on_read(current, count);
    }

    fn on_read(&mut self, current: &Current, count: u64) {
        self.run += count;
        self.readahead.on_read(current.version(), count);
    }

    fn read_alone(
        &mut self,
        state: &mut State,
        cx: &mut Context,
        read: &Read,
    ) -> io::Result<Option<u64>> {
        let ahead = self.readahead.begin_read(cx.current.version(), read.len);
        if let Some(count) = self.read_window(state, cx, read)? {
            return Ok(Some(count));
        }
        let is_large = self.run >= MIN_RUN || read.len >= MIN_FILE;
        if (is_large || self.is_shared && self.run.max(read.len) >= MIN_DIRECT)
            && let Some(count) = self.read_blocks(state, cx, read, is_large)?
        {
            return Ok(Some(count));
        }
        match ahead {
            Some(len) if self.read_ahead(state, cx, read, len)? => {
                self.read_window(state, cx, read)
            }
            _ => Ok(None),
        }
    }

    fn read_window(
        &mut self,
        state: &mut State,
        cx: &mut Context,
        read: &Read,
    ) -> io::Result<Option<u64>> {
        let Some(start) = read.offset.or(state.offset).filter(|_| state.is_valid(cx)) else {
            return Ok(None);
        };
        let count = self.window.count(start, read.len).filter(|count| {
            let (memory, offsets) = (cx.current.memory(), start..start + count);
            self.window.copy(&memory, (read, 0), offsets).is_some()
        });
        if count.is_some() {
            self.window.update_access_time(state, cx)?;
        }
        Ok(count)
    }

    /// Serves a direct read although other threads are active, as they are in a Parquet reader. They
    /// may learn anything at any time, so no result is reused.
    fn read_beside_threads(
        &mut self,
        state: &mut State,
        cx: &mut Context,
        read: &Read,
    ) -> io::Result<Option<u64>> {
        let mut threads = cx.current.threads().iter();
        if read.len < MIN_DIRECT
            || read.offset.is_none() && !threads.all(Thread::has_idle_deputy)
            || !cx.cache.may_run_script(cx.current)
            || !cx.cache.mounts.has_shared()
        {
            return Ok(None);
        }
        cx.current.invalidate_caches();
        let count = self.read_blocks(state, cx, read, false)?;
        cx.current.invalidate_caches();
        Ok(count)
    }

    /// Revalidates the results that came with an open if they have expired: once, or on shared storage
    /// until the first read. That request replaces one for each further syscall on the file.
    fn revalidate(&mut self, state: &mut State, cx: &mut Context) -> io::Result<()> {
        let (cache, current) = (&mut *cx.cache, &mut *cx.current);
        let has_expired = matches!(state.validity, Validity::Batch(position)
            if cache.batch.has_expired_at(position, current.version()));
        let Some((query, choice)) =
            (self.open).take_if(|_| has_expired && cache.is_usable(current))
        else {
            return Ok(());
        };
        log::trace!("revalidating fd {}", cx.fd);
        let mut fetch = cache.begin(current);
        let asked = AskedOpen::again(&mut fetch, &query, cx.fd, choice, &cache.ahead);
        let (predictions, fetched) = cache.request_ahead(current, fetch, &query)?;
        if let Some(opened) = asked.finish(&query, &fetched, &mut cache.batch, &mut cache.ahead) {
            let (validity, flags) = (Validity::Batch(opened.position), state.flags);
            state.renew(validity, state.offset, Some(opened.stat));
            state.flags = flags;
            self.window = opened.head.map(|it| it.1).unwrap_or_default();
            // A forwarded read would have home send what this node has read itself.
            if self.is_shared && state.offset == Some(0) {
                self.open = Some((query, choice));
            }
        }
        // The open is already recorded.
        cache.keep(current, predictions.without_anchor(), fetched);
        Ok(())
    }
}
