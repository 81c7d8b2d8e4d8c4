//! Readahead for sequential reads.
//!
//! `read` moves the file offset at home, so it reads ahead only if no other process shares that
//! offset. The offset is moved back when unread data is dropped.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::open_file::OpenFile;
use crate::config::Optimization;
use crate::guest::fs::cache::FileCache;
use crate::guest::host::Syscall;
use crate::guest::task::{Current, Forwarded, Stamp, Version, padded};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::syscall::GuestMemory;

/// The window holds what the program is expected to read in this time.
const HORIZON: Duration = Duration::from_millis(10);
const MAX_BYTES: u64 = 1 << 20;
/// Sequential reads before readahead starts. The threshold doubles when a window is wasted.
const MIN_THRESHOLD: u32 = 4;
const MAX_THRESHOLD: u32 = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Read {
    nr: u64,
    fd: Fd,
    buffer: u64,
    len: u64,
    /// 0 for `read`.
    offset: u64,
}

impl Read {
    fn of(call: &Syscall) -> Option<Read> {
        let (nr, fd, [_, buffer, len, offset, ..]) = (call.nr, call.fd(), call.args);
        let offset = match nr {
            abi::SYS_READ => 0,
            abi::SYS_PREAD64 => offset,
            _ => return None,
        };
        let read = Read {
            nr,
            fd,
            buffer,
            len,
            offset,
        };
        (1..=MAX_BYTES / 2).contains(&len).then_some(read)
    }

    fn follows(&self, last: &Read) -> bool {
        let offset = match last.nr {
            abi::SYS_PREAD64 => last.offset.wrapping_add(last.len),
            _ => 0,
        };
        (self.nr, self.fd, self.offset) == (last.nr, last.fd, offset)
    }
}

/// Sequential reads with no other request between them.
#[derive(Debug)]
struct Run {
    last: Read,
    reads: u32,
    version: Version,
    /// When the last request was sent, and how many reads it has served.
    since: Instant,
    served: u32,
}

impl Run {
    fn new(last: Read, version: Version) -> Run {
        Run {
            last,
            reads: 0,
            version,
            since: Instant::now(),
            served: 0,
        }
    }
}

#[derive(Debug)]
struct Window {
    read: Read,
    data: Vec<u8>,
    /// The unread part of `data`.
    rest: Range<usize>,
    initial_len: usize,
    reaches_eof: bool,
    stamp: Stamp,
}

#[derive(Debug)]
pub struct Readahead {
    run: Option<Run>,
    window: Option<Window>,
    threshold: u32,
}

impl Default for Readahead {
    fn default() -> Readahead {
        Readahead {
            run: None,
            window: None,
            threshold: MIN_THRESHOLD,
        }
    }
}

impl Readahead {
    fn valid(&self, version: Version) -> Option<(&Run, &Window)> {
        let (run, window) = (self.run.as_ref()?, self.window.as_ref()?);
        window.stamp.is_valid(version).then_some((run, window))
    }

    /// The part of the window that answers a sequential read.
    fn next_range(&self, read: &Read, version: Version) -> Option<Range<usize>> {
        let (run, window) = self.valid(version)?;
        let rest = &window.rest;
        let enough = rest.len() as u64 >= read.len || window.reaches_eof && !rest.is_empty();
        let end = rest.end.min(rest.start + read.len as usize);
        (enough && read.follows(&run.last)).then_some(rest.start..end)
    }

    fn served(&mut self, read: Read, bytes: usize) {
        if let (Some(run), Some(window)) = (&mut self.run, &mut self.window) {
            window.rest.start += bytes;
            run.last = read;
            run.reads += 1;
            run.served += 1;
        }
    }

    /// The window is no larger than the run so far.
    fn extra_bytes(&self, read: &Read) -> u64 {
        let Some(run) = self.run.as_ref().filter(|run| run.reads >= self.threshold) else {
            return 0;
        };
        let interval = run.since.elapsed() / run.served.max(1);
        let expected = HORIZON.as_nanos() / interval.as_nanos().max(1);
        let reads = u64::try_from(expected)
            .unwrap_or(u64::MAX)
            .min(run.reads.into());
        read.len * reads.min(MAX_BYTES / read.len).saturating_sub(1)
    }

    fn copy_out(&mut self, current: &Current, read: Read) -> Option<usize> {
        let range = self.next_range(&read, current.version())?;
        let len = range.len();
        current
            .memory()
            .write(read.buffer, self.window.as_ref()?.data.get(range)?)
            .ok()?;
        self.served(read, len);
        Some(len)
    }
}

impl FileCache {
    pub(super) fn read_window(&mut self, current: &Current, call: &Syscall) -> Option<i64> {
        let read = Read::of(call)
            .filter(|_| current.is_single_threaded() && !current.thread().has_signals())?;
        Some(self.readahead.copy_out(current, read)? as i64)
    }

    pub fn readahead_for(&mut self, current: &mut Current, call: &Syscall) -> io::Result<u64> {
        let Some(read) = Read::of(call) else {
            return Ok(0);
        };
        let (state, version) = (&mut self.readahead, current.version());
        let Some(run) = state
            .run
            .as_ref()
            .filter(|run| run.version == version && read.follows(&run.last))
        else {
            state.run = Some(Run::new(read, version));
            return Ok(0);
        };
        let extra = state.extra_bytes(&read);
        let is_allowed = extra > 0
            && Optimization::Readahead.is_enabled()
            && current.is_single_threaded()
            && can_read_ahead(self.files.get_or_add(current, read.fd), current, &read, run)?;
        Ok(if is_allowed { extra } else { 0 })
    }

    /// Keeps the surplus of a read. `value` is home's result, and `result` that of unpacking it.
    pub fn on_reply(
        &mut self,
        current: &mut Current,
        sent: &Forwarded,
        (value, result): (i64, i64),
        data: Vec<u8>,
    ) -> i64 {
        if matches!(sent.call.nr, abi::SYS_READ | abi::SYS_PREAD64) && value > 0 {
            self.files.get_or_add(current, sent.call.fd()).forwarded += data.len() as u64;
        }
        let Some(read) = Read::of(&sent.call) else {
            current.deputy().reuse(data);
            return result;
        };
        let (request, version) = (&sent.forward.request, current.version());
        let count = (value.max(0) as u64).min(request.out_max);
        if count > read.len {
            let rest =
                (request.out_fixed + read.len) as usize..(request.out_fixed + count) as usize;
            self.readahead.window = Some(Window {
                read,
                data,
                initial_len: rest.len(),
                rest,
                reaches_eof: count < request.out_max,
                stamp: Stamp::new(version),
            });
        } else {
            current.deputy().reuse(data);
        }
        let continues =
            |run: &Run| count >= read.len && result >= 0 && run.version.has_same_epoch(version);
        self.readahead.run = self.readahead.run.take().filter(continues).map(|run| Run {
            last: read,
            reads: run.reads + 1,
            version,
            since: sent.sent_at,
            served: 1,
        });
        result.min(read.len as i64)
    }

    /// Drops the window, and moves the file offset at home back to the program's.
    pub fn drop_readahead(&mut self, current: &mut Current) -> io::Result<()> {
        let state = &mut self.readahead;
        let Some(window) = state.window.take() else {
            return Ok(());
        };
        let unread = window.rest.len();
        current.deputy().reuse(window.data);
        match unread {
            0 => state.threshold = MIN_THRESHOLD,
            _ if unread > window.initial_len / 2 => {
                state.threshold = (state.threshold * 2).min(MAX_THRESHOLD)
            }
            _ => {}
        }
        if unread > 0 {
            state.run = None;
            if window.read.nr == abi::SYS_READ {
                let args = [
                    window.read.fd.arg(),
                    (unread as u64).wrapping_neg(),
                    abi::SEEK_CUR,
                ];
                current.deputy().call_later(abi::SYS_LSEEK, padded(args))?;
            }
        }
        Ok(())
    }
}

/// Requires a regular file with blocks, which excludes generated files such as those in procfs.
fn can_read_ahead(
    file: &mut OpenFile,
    current: &mut Current,
    read: &Read,
    run: &Run,
) -> io::Result<bool> {
    /// Only a run this long justifies the warden's scan for other users of the file offset.
    const LONG_RUN: u32 = 32;
    let info = current.fds().get(read.fd);
    let is_exclusive = read.nr == abi::SYS_PREAD64 || info.is_exclusive;
    if file.can_read_ahead == Some(false)
        || !is_exclusive && (current.fds().has_sent() || run.reads < LONG_RUN)
    {
        return Ok(false);
    }
    if is_exclusive && file.can_read_ahead == Some(true) {
        return Ok(true);
    }
    let can = current
        .fstat(read.fd)?
        .is_ok_and(|stat| stat.is_regular() && stat.blocks > 0)
        && (is_exclusive || current.deputy().has_alone(read.fd.0)?);
    let info = current.fds_mut().get_mut(read.fd);
    file.can_read_ahead = Some(can);
    info.is_exclusive |= can && !is_exclusive;
    current.collect_signals().map(|()| can)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pread(offset: u64, len: u64) -> Read {
        Read {
            nr: abi::SYS_PREAD64,
            fd: Fd(3),
            buffer: 0x1000,
            len,
            offset,
        }
    }

    /// The state after `reads` reads of 100 bytes.
    fn readahead(reads: u32, interval: Duration, window: usize, reaches_eof: bool) -> Readahead {
        let run = Run {
            reads,
            since: Instant::now() - interval,
            served: 1,
            ..Run::new(pread(900, 100), Version::after(7))
        };
        let window = Window {
            read: run.last,
            data: vec![0; 64 + window],
            initial_len: window,
            rest: 64..64 + window,
            reaches_eof,
            stamp: Stamp::new(Version::after(7)),
        };
        Readahead {
            run: Some(run),
            window: Some(window),
            ..Readahead::default()
        }
    }

    #[test]
    fn the_window_matches_the_read_rate() {
        let extra_bytes =
            |reads, interval| readahead(reads, interval, 0, false).extra_bytes(&pread(1000, 100));
        assert_eq!(extra_bytes(MIN_THRESHOLD - 1, Duration::ZERO), 0);
        assert_eq!(extra_bytes(MIN_THRESHOLD, Duration::ZERO), 300);
        let most = extra_bytes(u32::MAX, Duration::from_nanos(1));
        assert!(most < MAX_BYTES && most.is_multiple_of(100), "{most}");
        assert!(extra_bytes(1000, HORIZON / 5) <= 400);
        assert_eq!(extra_bytes(1000, HORIZON), 0);
    }

    #[test]
    fn only_sequential_reads_hit() {
        let mut known = readahead(9, Duration::ZERO, 250, false);
        let next = pread(1000, 100);
        assert_eq!(known.next_range(&next, Version::after(7)), Some(64..164));
        assert_eq!(known.next_range(&next, Version::after(8)), None);
        assert_eq!(known.next_range(&pread(1100, 100), Version::after(7)), None);
        assert_eq!(
            known.next_range(&Read { fd: Fd(4), ..next }, Version::after(7)),
            None
        );
        let read = Read {
            nr: abi::SYS_READ,
            ..next
        };
        assert_eq!(known.next_range(&read, Version::after(7)), None);
        known.served(next, 100);
        assert_eq!(
            known.next_range(&pread(1100, 100), Version::after(7)),
            Some(164..264)
        );
        known.served(pread(1100, 100), 100);
        // A read is short only at the end of the file.
        assert_eq!(known.next_range(&pread(1200, 100), Version::after(7)), None);
        known.window.as_mut().unwrap().reaches_eof = true;
        assert_eq!(
            known.next_range(&pread(1200, 100), Version::after(7)),
            Some(264..314)
        );
        assert_eq!(
            known.next_range(&pread(1200, 100), Version::after(7).observed()),
            None
        );
    }
}
