//! Lets a guest collect a series of short writes without its host (`docs/internals/writes.md`).
//!
//! After a deferred write, the guest gets a memfd under the same number, and the site of that syscall is
//! patched to write there. This *burst* ends at the next intercepted syscall or stop, before anything else
//! sees that. The host then removes the patch, and queues the data behind that write.

use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use crate::config::Optimization;
use crate::guest::forward;
use crate::guest::host::{Syscall, ignore_esrch};
use crate::guest::task::{Current, Task};
use crate::image::format::gadget::{LAST_WRITES, OPERAND};
use crate::migrate::deputy::deferred::{AREA, MAX_BATCH, MAX_INLINE};
use crate::migrate::deputy::queue::WRITE_OVERHEAD;
use crate::sys::abi::PAGE;
use crate::sys::backing::Backing;
use crate::sys::bypass::{LAST_WRITE_LEN, Permit};
use crate::sys::ids::Fd;
use crate::sys::mem::{self, word32};
use crate::sys::tracked;

const SIZE: u64 = 1 << 20;
const _: () = assert!(SIZE as usize + WRITE_OVERHEAD <= MAX_BATCH);
/// The size of the guest's table, which has the last write that starts in each page of the file.
const TABLE_LEN: usize = (SIZE / PAGE + 1) as usize * LAST_WRITE_LEN;
const _: () = assert!(LAST_WRITES + TABLE_LEN as u64 <= OPERAND);
/// The limits on the duration of a burst. Its data is delayed by as much.
const MIN_TIME: Duration = Duration::from_millis(2);
const MAX_TIME: Duration = Duration::from_millis(25);
/// A burst costs about as much as this many intercepted writes.
const BREAK_EVEN: u64 = 32;
/// The writes before the first burst. That number doubles after each one that has not paid.
const MIN_WAIT: u32 = 64;
const MAX_WAIT: u32 = 1 << 14;

/// A deferred write with which later ones may be merged.
#[derive(Clone, Copy)]
pub(super) struct Mergeable {
    pub fd: Fd,
    /// See [`Write`](crate::migrate::deputy::queue::Write).
    pub counted_by: Option<u64>,
    /// The file offset at which it ends.
    pub end: u64,
}

/// What the guest has written in a burst.
pub(super) struct Buffered {
    pub first: Mergeable,
    pub data: Vec<u8>,
    /// The ascending positions in `data` at which its pieces end.
    ends: Vec<usize>,
}

impl Buffered {
    /// Each piece is a single write, or whole writes within one page of the file.
    pub(super) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        (starts.zip(&self.ends)).map(|(start, end)| &self.data[*start..*end])
    }
}

/// Divides `len` bytes at both ends of each write in `table`, whose positions start at `origin`.
/// The guest records a write before it makes it, and can overwrite the table.
fn piece_ends(table: &[u8], origin: usize, len: usize) -> Vec<usize> {
    let writes = table.as_chunks::<LAST_WRITE_LEN>().0.iter();
    let edges = writes.flat_map(|entry| {
        let [start, len] = [0, 4].map(|at| word32(entry, at) as usize);
        [start, start + len].map(|it| it.saturating_sub(origin))
    });
    let mut ends = Vec::from_iter(edges.filter(|it| (1..len).contains(it)).chain([len]));
    ends.sort_unstable();
    ends.dedup();
    ends
}

struct Burst {
    first: Mergeable,
    /// The bytes with which it pays.
    min_bytes: u64,
    ends: Instant,
}

#[derive(Default)]
pub(super) struct WriteBuffer {
    /// The guest shares its offset.
    file: Option<File>,
    burst: Option<Burst>,
    /// The writes that must still precede a burst, and how many there were. `None` before the first.
    waits: Option<(u32, u32)>,
}

fn create_file() -> io::Result<File> {
    let mut backing = Backing::new()?;
    // No write of the guest then allocates memory, which could fail.
    backing.write(0, &vec![0; SIZE as usize])?;
    backing.seal(true)?;
    backing.file()
}

fn may_begin(current: &Current) -> bool {
    Optimization::SyscallPatching.is_enabled()
        && current.is_single_threaded()
        && current.patched_thread().is_none()
        && current.owns_code()
        && !current.fds().has_ipc()
        && !current.is_stopped()
        && current.migration().is_idle()
        && !current.migration().has_postponed()
}

impl WriteBuffer {
    /// Call before the reply to a deferred write. The host's other timers are not due before `deadline`.
    pub(super) fn begin(
        &mut self,
        current: &mut Current,
        (call, first): (&Syscall, Mergeable),
        deadline: Instant,
    ) {
        let (now, [_, address, len, ..]) = (Instant::now(), call.args);
        let (left, _) = self.waits.get_or_insert((MIN_WAIT, MIN_WAIT));
        *left = left.saturating_sub(1);
        let min_bytes = len.saturating_mul(BREAK_EVEN);
        if *left > 0 || min_bytes > SIZE || deadline < now + MIN_TIME || !may_begin(current) {
            return;
        }
        // The guest's kernel cannot read forwarded memory.
        let sources = current.forwarded_maps().gap_around(address);
        let room = match forward::has_staging(current, AREA as u64) {
            true => SIZE,
            false => (MAX_INLINE - WRITE_OVERHEAD) as u64,
        };
        let lent = self.lend(current, call).and_then(|()| {
            let (stub, position) = (current.stub(), first.end % PAGE);
            mem::write_all(call.tid().0, stub + LAST_WRITES, &[0; TABLE_LEN])?;
            let room = position + room;
            (current.patches()).patch_for_buffer((stub, call), Permit { position, room }, sources)
        });
        if let Err(error) = &lent {
            log::debug!("cannot buffer the writes of a guest: {error}");
        }
        // After a failure, the site may be patched all the same.
        self.burst = Some(Burst {
            first,
            min_bytes,
            ends: deadline.min(now + MAX_TIME),
        });
    }

    fn lend(&mut self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(create_file()?),
        };
        current.install_fd(call, file.as_fd(), call.fd())
    }

    /// Ends the burst, and returns its data. The thread must be in a syscall, stopped outside the patch, or dead.
    pub(super) fn end(&mut self, task: &mut Task) -> io::Result<Option<Buffered>> {
        let Some(burst) = self.burst.take() else {
            return Ok(None);
        };
        if let Err(error) = ignore_esrch(task.patches().remove())
            && !tracked::ends(task.pid().0)
        {
            return Err(error);
        }
        let mut data = Vec::new();
        if let Some(file) = &mut self.file {
            data.resize(file.stream_position()?.min(SIZE) as usize, 0);
            file.read_exact_at(&mut data, 0)?;
            file.rewind()?;
        }
        log::trace!("the guest has buffered {} bytes", data.len());
        self.waits = self.waits.map(|(_, last)| {
            let next = (2 * last).min(MAX_WAIT);
            match data.len() as u64 >= burst.min_bytes {
                true => (0, MIN_WAIT),
                false => (next, next),
            }
        });
        // The data of a dead guest stays in one piece.
        let table = mem::read_vec(task.pid().0, task.stub() + LAST_WRITES, TABLE_LEN);
        let (first, table) = (burst.first, table.unwrap_or_default());
        let ends = piece_ends(&table, (first.end % PAGE) as usize, data.len());
        Ok(Some(Buffered { first, data, ends }))
    }

    /// How long the host may sleep during a burst.
    pub(super) fn timeout(&self) -> Option<Duration> {
        Some((self.burst.as_ref()?.ends).saturating_duration_since(Instant::now()))
    }

    /// Stops a guest whose burst has lasted long enough.
    pub(super) fn run_timer(&mut self, task: &mut Task) -> io::Result<()> {
        let now = Instant::now();
        let Some(burst) = self.burst.as_mut().filter(|it| it.ends <= now) else {
            return Ok(());
        };
        burst.ends = now + MAX_TIME;
        (task.threads().iter()).try_for_each(|it| it.interrupt())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_divided_around_the_writes_that_cross_pages() {
        let ends = |words: &[u32], len| {
            let table = Vec::from_iter(words.iter().flat_map(|it| it.to_le_bytes()));
            piece_ends(&table, 1000, len)
        };
        let table = [4000, 200, 4200, 9000, 0, 0, 13_500, 100, 0, 0];
        assert_eq!(ends(&table, 12_600), [3000, 3200, 12_200, 12_500, 12_600]);
        // The last write was recorded, but not made.
        assert_eq!(ends(&table, 12_500), [3000, 3200, 12_200, 12_500]);
        assert_eq!(ends(&[u32::MAX, u32::MAX, 1007, 0, 1003, 0], 9), [3, 7, 9]);
        assert_eq!(ends(&[], 9), [9]);
    }
}
