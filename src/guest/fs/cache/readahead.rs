//! Fills a file's window from home during sequential reads.
//!
//! `read` moves the file offset at home, so it reads ahead only if no other process shares that offset.

use std::io;
use std::time::{Duration, Instant};

use super::blocks;
use super::contents::Contents;
use super::opening::HAS_BLOCKS;
use super::query::Asked;
use super::window::Origin;
use crate::config::Optimization;
use crate::guest::forward;
use crate::guest::fs::file::{Context, Read, State, Validity};
use crate::guest::task::{FileStat, Version};
use crate::migrate::deputy::script::Arg;
use crate::sys::abi;
use crate::sys::stub::script::Test;

/// The window holds what the program is expected to read in this time.
const HORIZON: Duration = Duration::from_millis(10);
const MAX_BYTES: u64 = 1 << 20;
/// A larger window needs a staging area.
const MAX_INLINE: u64 = 256 << 10;
/// Sequential reads before readahead starts. The number doubles with each wasted window.
const MIN_READS: u32 = 4;
const MAX_DOUBLINGS: u32 = 8;
/// Only a run this long justifies the warden's scan for other users of the file offset.
const LONG_RUN: u32 = 32;

/// Measures a *run*: sequential reads with no other request between them.
#[derive(Default)]
pub(super) struct Readahead {
    reads: u32,
    /// The length that the current read wants, and the version after the last one.
    wanted: u64,
    version: Option<Version>,
    /// When the last request was answered, and how many reads it has served.
    answered: Option<(Instant, u32)>,
    doublings: u32,
    /// The file is unsuitable.
    is_off: bool,
}

impl Readahead {
    pub fn end_run(&mut self) {
        self.reads = 0;
    }

    /// Returns the size of a new window, if one is worthwhile. It is no larger than the run so far.
    pub fn begin_read(&mut self, version: Version, len: u64) -> Option<u64> {
        if self.version != Some(version) {
            self.end_run();
        }
        self.wanted = len;
        let is_due = !self.is_off && self.reads >= MIN_READS << self.doublings;
        let (since, served) = self.answered.filter(|_| is_due)?;
        let interval = since.elapsed() / served.max(1);
        let expected = HORIZON.as_nanos() / interval.as_nanos().max(1);
        let reads = (expected.min(self.reads.into()) as u64).min(MAX_BYTES / len);
        (reads > 1).then_some(reads * len)
    }

    pub fn on_request(&mut self) {
        self.answered = Some((Instant::now(), 0));
    }

    /// A short read ends the run.
    pub fn on_read(&mut self, version: Version, count: u64) {
        self.reads = match count == self.wanted {
            true => self.reads.saturating_add(1),
            false => 0,
        };
        self.version = Some(version);
        if let Some((_, served)) = &mut self.answered {
            *served += 1;
        }
    }

    /// Call with the size of a window that is replaced, and the part of it that was not read.
    fn on_replaced(&mut self, len: u64, unread: u64) {
        match unread {
            _ if unread < self.wanted => self.doublings = 0,
            _ if unread > len / 2 => self.doublings = MAX_DOUBLINGS.min(self.doublings + 1),
            _ => {}
        }
    }
}

impl Contents {
    /// Has home send `len` bytes from the start of a read on. Returns false if it has not.
    pub(super) fn read_ahead(
        &mut self,
        state: &mut State,
        cx: &mut Context,
        read: &Read,
        len: u64,
    ) -> io::Result<bool> {
        if !Optimization::Readahead.is_enabled() || !self.may_read_ahead(cx, read)? {
            return Ok(false);
        }
        let area = match len > MAX_INLINE {
            true => forward::staging_area(cx.current, blocks::AREA)?,
            false => None,
        };
        let len = area.map_or(len.min(MAX_INLINE), |_| len);
        if len < read.len {
            return Ok(false);
        }
        let old = std::mem::take(&mut self.window);
        if old.origin == Origin::Readahead && !old.data.is_empty() {
            let unread = old.rest(old.used.end).map_or(0, <[u8]>::len);
            (self.readahead).on_replaced((old.data.len() - old.skip) as u64, unread as u64);
        }
        cx.current.deputy().reuse(old.data);
        self.open = None;
        let mut fetch = cx.cache.begin(cx.current);
        let (script, fd) = (&mut fetch.script, Arg::Word(cx.fd.arg()));
        if cx.current.program_flag() != 0 {
            script.commit();
        }
        let stat = Asked::fstat(script, fd).step;
        script.require(HAS_BLOCKS);
        let seek = script.call(
            abi::SYS_LSEEK,
            &[fd, Arg::Word(0), Arg::Word(abi::SEEK_CUR)],
        );
        script.require(Test::SUCCEEDED);
        let nr = read.offset.map_or(abi::SYS_READ, |_| abi::SYS_PREAD64);
        let [size, at] = [len, read.offset.unwrap_or(0)].map(Arg::Word);
        let step = script.call(nr, &[fd, Arg::Counted(len as usize), size, at]);
        let area = area.map(|it| it..it + blocks::AREA);
        let fetched = cx.cache.request(cx.current, fetch, area)?;
        let (Some(stat), Some(offset), Some(data)) = (
            fetched.output(stat).map(FileStat::parse),
            fetched.value(seek).map(|it| it as u64),
            fetched.output(step),
        ) else {
            self.readahead.is_off = true;
            return Ok(false);
        };
        let (start, count) = (read.offset.unwrap_or(offset), data.len() as u64);
        let window = &mut self.window;
        window.restart(Origin::Readahead, start);
        // The data ends the reply.
        window.data = fetched.results.into_buffer();
        window.skip = window.data.len() - count as usize;
        window.reaches_end = count < len && start + count == stat.size;
        self.sent += count;
        self.readahead.on_request();
        // The status is older than the data, so the program does not get it.
        let is_exclusive = cx.current.fds().get(cx.fd).is_exclusive;
        let validity = Validity::Batch(cx.cache.batch.push_position());
        state.renew(validity, is_exclusive.then_some(offset), None);
        state.size = stat.size;
        if read.offset.is_none() {
            state.offset = Some(offset + count);
            state.set_offset(cx, offset)?;
        }
        Ok(true)
    }

    fn may_read_ahead(&mut self, cx: &mut Context, read: &Read) -> io::Result<bool> {
        let (current, fd) = (&mut *cx.current, cx.fd);
        let may_be_shared = read.offset.is_none() && !current.fds().get(fd).is_exclusive;
        if may_be_shared && (current.fds().has_sent() || self.readahead.reads < LONG_RUN) {
            return Ok(false);
        }
        let may = current.is_regular_file(fd)? && (!may_be_shared || current.owns_offset(fd)?);
        self.readahead.is_off = !may;
        Ok(may)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of the window after `reads` reads of 100 bytes, the last of them `interval` ago.
    fn window(reads: u32, interval: Duration, version: Version) -> Option<u64> {
        let mut readahead = Readahead {
            reads,
            version: Some(Version::after(7)),
            answered: Some((Instant::now() - interval, 1)),
            ..Readahead::default()
        };
        if interval.is_zero() {
            readahead.answered = Some((Instant::now(), u32::MAX));
        }
        readahead.begin_read(version, 100)
    }

    #[test]
    fn the_window_matches_the_read_rate() {
        let window = |reads, interval| window(reads, interval, Version::after(7));
        assert_eq!(window(MIN_READS - 1, Duration::ZERO), None);
        assert_eq!(window(MIN_READS, Duration::ZERO), Some(400));
        let most = window(u32::MAX, Duration::ZERO).unwrap();
        assert!(most <= MAX_BYTES && most.is_multiple_of(100), "{most}");
        assert!(window(1000, HORIZON / 5) <= Some(500));
        assert_eq!(window(1000, HORIZON), None);
    }

    #[test]
    fn requests_and_observations_end_a_run() {
        for version in [Version::after(8), Version::after(7).observed()] {
            assert_eq!(window(99, Duration::ZERO, version), None);
        }
    }
}
