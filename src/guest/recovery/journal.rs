//! Appends pages and recovery points to the journal at home.

use std::io;

use super::account::Account;
use super::budget::Pending;
use crate::guest::mm::read_pages;
use crate::guest::task::Current;
use crate::image::format::ranges::{Range, common, minus, total, union};
use crate::image::store::journal::{Cost, Mode, Point, Writer};
use crate::image::transfer::copier::changes::Changes;
use crate::migrate::deputy::journal::Records;
use crate::migrate::tracee;
use crate::sys::abi::PAGE;
use crate::sys::ids::Fd;
use crate::sys::stub::stage::journal::FIRST_RECORD;
use crate::wire::channel::{INLINE_IN, PARKING};
use crate::wire::warden::{CompactJournal, JournalMayGrow};

const MAX_REQUEST: usize = (PARKING - INLINE_IN) as usize;
/// Home compacts the records when the superseded ones exceed both this size and half of the others.
const MIN_SUPERSEDED: u64 = 1 << 20;
/// If home does not, the log starts anew when it exceeds this size plus this multiple of the memory
/// that it holds. It waits for the budget until it has twice that.
const MIN_LIMIT: u64 = 8 << 20;
const LIMIT_FACTOR: u64 = 2;
/// The free space at home is checked each time that this much has been written.
const SPACE_INTERVAL: u64 = 2 << 20;
/// The budget is checked each time that this much memory has been examined.
const PIECE: u64 = 1 << 20;
/// Less new memory than this is finished with compression, however the link is rated meanwhile.
const SMALL_REST: u64 = 8 << 20;
const PUNCH_HOLE: u64 = (libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE) as u64;

#[derive(Debug, thiserror::Error)]
pub enum PointError {
    #[error("its recovery point cannot be stored at home: {0}")]
    Storage(io::Error),
    #[error("its recovery points take too much time")]
    TooExpensive,
    #[error("{0}")]
    Unsupported(&'static str),
    /// The journal cannot be continued after this.
    #[error("its recovery point has failed: {0}")]
    Failed(#[from] io::Error),
}

pub struct Log {
    pub fd: Fd,
    /// The stub does not know `fd`, and so will not close it.
    pub is_detached: bool,
    writer: Writer,
    /// The file offsets of the writer's records, and of those that the last point needs.
    written: Range,
    committed: Range,
    check_space_at: u64,
    /// The space that the writer's records take at home, once the last accepted compaction has ended.
    stored: u64,
    /// The value of `stored` from which a compaction may be requested again.
    compact_at: u64,
    /// The pages of which the writer has a version, and those of them that have not been dirtied since.
    known: Vec<Range>,
    clean: Vec<Range>,
    /// The pages that the next point needs and `clean` lacks, as far as they have not been tried.
    queue: Vec<Range>,
    /// The size of all that it needs.
    size: u64,
}

/// Frees the disk space of these offsets of the journal `fd`.
pub(super) fn free(current: &mut Current, fd: Fd, (start, end): Range) -> io::Result<()> {
    if start < end {
        let args = [fd.arg(), PUNCH_HOLE, start, end - start];
        current.try_home(libc::SYS_fallocate as u64, args)?;
    }
    Ok(())
}

impl Log {
    /// The records before `end` stay valid until the first point is complete.
    pub fn new(fd: Fd, end: u64, is_detached: bool) -> io::Result<Log> {
        // A compaction replaces the first header, which is atomic only within a page.
        let end = end.next_multiple_of(PAGE);
        Ok(Log {
            fd,
            is_detached,
            writer: Writer::new()?,
            written: (end, end),
            committed: (FIRST_RECORD, end),
            check_space_at: end,
            stored: 0,
            compact_at: 0,
            known: Vec::new(),
            clean: Vec::new(),
            queue: Vec::new(),
            size: 0,
        })
    }

    /// Call with the result of every [`take_changes`](crate::guest::mm::Memory::take_changes).
    pub fn on_changes(&mut self, changes: &Changes) -> Pending {
        let needed = &changes.not_at_home;
        self.known = common(&self.known, needed);
        self.clean = common(&minus(&self.clean, &changes.dirty), needed);
        (self.queue, self.size) = (minus(needed, &self.clean), total(needed));
        self.pending()
    }

    /// What is left of the last changes.
    pub fn pending(&self) -> Pending {
        let new = total(&minus(&self.queue, &self.known));
        let changed = total(&self.queue) - new;
        Pending { new, changed }
    }

    pub fn has_queue(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether the next point needs only the changes.
    fn is_incremental(&self) -> bool {
        self.committed.1 > self.written.0
    }

    /// Call before the queue is saved. Starts anew if the journal has grown too long.
    pub fn prepare(&mut self, current: &mut Current, account: &mut Account) -> io::Result<()> {
        let all = Pending {
            new: self.size,
            changed: 0,
        };
        let limit = MIN_LIMIT + LIMIT_FACTOR * self.size;
        if self.stored > 2 * limit
            || self.stored > limit
                && account.affords(current, account.budget.estimate(all, account.is_paused()))?
        {
            self.restart(current)?;
        }
        self.writer.compressor = current.control().home_compressor();
        self.writer.writes_differences = current.control().home_reads_differences();
        self.choose_compression(account);
        Ok(())
    }

    /// The first requests of a transfer may show that the link is faster than was assumed.
    fn choose_compression(&mut self, account: &Account) {
        let pending = self.pending();
        self.writer.compresses = account.budget.should_compress(pending)
            || self.writer.compresses && pending.new < SMALL_REST;
    }

    /// Saves the queue, and then `point`. After a failure, the previous point is still valid.
    pub fn write(
        &mut self,
        current: &mut Current,
        account: &mut Account,
        point: Point,
    ) -> Result<(), PointError> {
        let estimate = account.budget.estimate(self.pending(), true);
        if !account.affords(current, estimate)? {
            return Err(PointError::TooExpensive);
        }
        self.prepare(current, account)?;
        while self.has_queue() {
            self.save_piece(current, account, false)?;
            if self.has_queue() && !account.affords(current, Cost::ZERO)? {
                return Err(PointError::TooExpensive);
            }
        }
        let reserved = self.add_point(current, account, point)?;
        self.send_down_to(MAX_REQUEST, current, account)?;
        // A guest that has been killed appears to have no memory.
        tracee::regs(current.tid().0)?;
        let len = self.writer.output.len();
        self.send(current, account, len, Some(self.written.0))?;
        let obsolete = (self.committed.0, self.written.0);
        (self.committed, self.is_detached) = (self.written, false);
        // The next point chooses anew.
        self.writer.compresses = false;
        self.free(current, obsolete)?;
        Ok(reserved.map_or(Ok(()), |len| self.compact(current, len))?)
    }

    /// Returns the length of the space that follows the point, if a compaction is due.
    fn add_point(
        &mut self,
        current: &mut Current,
        account: &mut Account,
        point: Point,
    ) -> Result<Option<u64>, PointError> {
        let saved = total(&point.saved);
        let needed = self.writer.compacted_len(saved);
        let limit = self.compact_at.max(needed + MIN_SUPERSEDED.max(needed / 2));
        let is_due = account.budget.has_job == Some(true)
            && self.stored + self.writer.output.len() as u64 > limit;
        if !is_due {
            self.writer.add_point(point);
            return Ok(None);
        }
        self.writer.retain(&point.saved);
        self.writer.add_point(point);
        let len = self.writer.compacted_len(saved);
        self.writer.reserve(len);
        self.send_down_to(0, current, account)?;
        self.written.1 += len;
        self.check_space_at += len;
        self.writer.reserve(0);
        Ok(Some(len))
    }

    /// Has the warden compact the committed records, which end with a space of `len` bytes.
    fn compact(&mut self, current: &mut Current, len: u64) -> io::Result<()> {
        match current.deputy().call_warden(CompactJournal(len))? {
            Ok(true) => (self.stored, self.compact_at) = (len, 0),
            Ok(false) => self.compact_at = self.stored + MIN_SUPERSEDED,
            // The warden is of an earlier release, or is being restarted.
            Err(_) => self.compact_at = self.stored + MIN_LIMIT / 2,
        }
        Ok(())
    }

    /// Saves the next part of the queue. A process that `is_running` may have unmapped it.
    pub fn save_piece(
        &mut self,
        current: &mut Current,
        account: &mut Account,
        is_running: bool,
    ) -> Result<(), PointError> {
        self.choose_compression(account);
        let mut left = PIECE;
        let piece = Vec::from_iter(self.queue.iter().map_while(|&(start, end)| {
            let len = left.min(end - start);
            left -= len;
            (len > 0).then_some((start, start + len))
        }));
        self.queue = minus(&self.queue, &piece);
        let read = read_pages(current.tid(), &piece, |address, pages| {
            self.writer.add_pages(address, pages);
            io::Result::Ok(())
        });
        match read {
            Ok(()) => self.on_saved(&piece),
            Err(_) if is_running => {}
            Err(error) => return Err(error.into()),
        }
        let is_last = is_running && !self.has_queue();
        self.send_down_to(if is_last { 0 } else { MAX_REQUEST }, current, account)
    }

    /// Has the deputy write pages that it still has from the departure. They must be readable.
    pub fn save_at_home(
        &mut self,
        current: &mut Current,
        account: &mut Account,
        pages: &[Range],
    ) -> Result<(), PointError> {
        const MAX_EXTENT: u64 = 16 << 20;
        for &(start, end) in pages {
            for start in (start..end).step_by(MAX_EXTENT as usize) {
                let extent = (start, end.min(start + MAX_EXTENT));
                self.writer.add_extent(extent);
                self.send_down_to(0, current, account)?;
                self.append(current, Records::AtHome(extent), None)?;
            }
        }
        self.on_saved(pages);
        self.size += total(pages);
        Ok(())
    }

    fn on_saved(&mut self, pages: &[Range]) {
        (self.known, self.clean) = (union(&self.known, pages), union(&self.clean, pages));
    }

    /// Makes the next point independent of all earlier records.
    pub fn restart(&mut self, current: &mut Current) -> io::Result<()> {
        self.free(current, (self.committed.1, self.written.1))?;
        *self = Log {
            queue: union(&self.queue, &self.clean),
            size: self.size,
            ..Log::new(self.fd, self.committed.1, self.is_detached)?
        };
        Ok(())
    }

    fn free(&self, current: &mut Current, range: Range) -> io::Result<()> {
        free(current, self.fd, range)
    }

    /// Sends the writer's output until at most `rest` bytes are left.
    fn send_down_to(
        &mut self,
        rest: usize,
        current: &mut Current,
        account: &mut Account,
    ) -> Result<(), PointError> {
        while self.writer.output.len() > rest {
            let len = self.writer.output.len().min(MAX_REQUEST);
            self.send(current, account, len, None)?;
        }
        Ok(())
    }

    fn send(
        &mut self,
        current: &mut Current,
        account: &mut Account,
        len: usize,
        start: Option<u64>,
    ) -> Result<(), PointError> {
        self.check_space(current)?;
        let records = Vec::from_iter(self.writer.output.drain(..len));
        // The balancer extrapolates these bytes. All memory is sent only once, and an implied
        // protection ends rather than slow the process down.
        if account.budget.mode() == Mode::Requested && self.is_incremental() {
            current.load().count_bytes(len);
        }
        account.send(current, len as u64, |current| {
            self.append(current, Records::Sent(&records), start)
        })?
    }

    fn check_space(&mut self, current: &mut Current) -> Result<(), PointError> {
        if self.written.1 >= self.check_space_at {
            if current.deputy().call_warden(JournalMayGrow(self.fd))? == Ok(false) {
                let full = io::Error::other(
                    "the disk is nearly full, or is a tmpfs whose memory the job needs",
                );
                return Err(PointError::Storage(full));
            }
            self.check_space_at = self.written.1 + SPACE_INTERVAL;
        }
        Ok(())
    }

    fn append(
        &mut self,
        current: &mut Current,
        records: Records,
        start: Option<u64>,
    ) -> Result<(), PointError> {
        // The stub's own fd is invalid once it has closed the journal, whereas this one may be reused.
        let fd = if self.is_detached { self.fd } else { Fd(0) };
        let offset = self.written.1;
        self.written.1 += records.len();
        self.stored += records.len();
        let stored = current.deputy().append(fd, records, offset, start)?;
        stored.map_err(|error| match error.raw_os_error() {
            Some(libc::ECANCELED) => PointError::Failed(error),
            _ => PointError::Storage(error),
        })
    }
}
