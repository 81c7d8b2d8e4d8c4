//! Appends recovery points to the journal at home.

use std::io;
use std::time::Instant;

use super::budget::{Limit, Sent};
use crate::guest::mm::read_pages;
use crate::guest::task::Current;
use crate::image::format::ranges::{Range, minus, total};
use crate::image::store::journal::{Point, SPACE, Writer};
use crate::migrate::tracee;
use crate::sys::ids::Fd;
use crate::sys::stub::stage::journal::FIRST_RECORD;
use crate::wire::channel::{INLINE_IN, PARKING};

const MAX_REQUEST: usize = (PARKING - INLINE_IN) as usize;
/// The log starts anew when it exceeds this size plus this multiple of the memory that it holds.
const MIN_LIMIT: u64 = 32 << 20;
const LIMIT_FACTOR: u64 = 2;
/// The free space at home is checked each time that this much has been written.
const SPACE_INTERVAL: u64 = 2 << 20;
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
    fd: Fd,
    writer: Writer,
    /// The file offsets of the writer's records, and of those that the last point needs.
    written: Range,
    committed: Range,
    check_space_at: u64,
    /// Since the last call of [`Log::take_sent`].
    sent: Sent,
    /// The pages whose contents the writer knows, unless they have been dirtied since.
    saved: Vec<Range>,
}

impl Log {
    /// The records before `end` stay valid until the first point is complete.
    pub fn new(fd: Fd, end: u64) -> io::Result<Log> {
        Ok(Log {
            fd,
            writer: Writer::new()?,
            written: (end, end),
            committed: (FIRST_RECORD, end),
            check_space_at: end,
            sent: Sent::default(),
            saved: Vec::new(),
        })
    }

    pub fn take_sent(&mut self) -> Sent {
        std::mem::take(&mut self.sent)
    }

    /// `dirty` covers the pages that may have changed since the last call.
    /// After a failure, the previous point is still valid.
    pub fn write(
        &mut self,
        current: &mut Current,
        point: Point,
        dirty: &[Range],
        limit: Limit,
    ) -> Result<(), PointError> {
        let fits = |bytes| limit.allows(Instant::now(), bytes);
        let (size, new) = (
            total(&point.saved),
            total(&minus(&point.saved, &self.saved)),
        );
        self.saved = minus(&self.saved, dirty);
        if !fits(new) {
            return Err(PointError::TooExpensive);
        }
        if total(&[self.written]) > MIN_LIMIT + LIMIT_FACTOR * size && fits(size) {
            self.restart(current)?;
        }
        let result = self.append(current, point, limit);
        if let Err(PointError::Storage(_)) = result {
            self.restart(current)?;
        }
        result
    }

    fn append(
        &mut self,
        current: &mut Current,
        point: Point,
        limit: Limit,
    ) -> Result<(), PointError> {
        let changed = minus(&point.saved, &self.saved);
        let (start, size, mut done) = (Instant::now(), total(&changed), 0);
        read_pages(current.tid(), &changed, |address, pages| {
            if limit.is_exceeded((start, Instant::now()), done, size) {
                return Err(PointError::TooExpensive);
            }
            done += pages.len() as u64;
            self.writer.add_pages(address, pages);
            self.send_full_requests(current)
        })?;
        self.saved.clone_from(&point.saved);
        self.writer.add_point(point);
        self.send_full_requests(current)?;
        // A guest that has been killed appears to have no memory.
        tracee::regs(current.tid().0)?;
        self.send(current, self.writer.output.len(), Some(self.written.0))?;
        let obsolete = (self.committed.0, self.written.0);
        self.committed = self.written;
        Ok(self.free(current, obsolete)?)
    }

    /// Makes the next point independent of all earlier records.
    fn restart(&mut self, current: &mut Current) -> io::Result<()> {
        self.free(current, (self.committed.1, self.written.1))?;
        *self = Log::new(self.fd, self.committed.1)?;
        Ok(())
    }

    fn free(&self, current: &mut Current, (start, end): Range) -> io::Result<()> {
        if start < end {
            let args = [self.fd.arg(), PUNCH_HOLE, start, end - start];
            current.try_home(libc::SYS_fallocate as u64, args)?;
        }
        Ok(())
    }

    fn send_full_requests(&mut self, current: &mut Current) -> Result<(), PointError> {
        while self.writer.output.len() > MAX_REQUEST {
            self.send(current, MAX_REQUEST, None)?;
        }
        Ok(())
    }

    fn send(
        &mut self,
        current: &mut Current,
        len: usize,
        start: Option<u64>,
    ) -> Result<(), PointError> {
        let (deputy, offset) = (current.deputy(), self.written.1);
        if offset >= self.check_space_at {
            if deputy.ask_warden(SPACE, 0, self.fd.arg())? == 0 {
                return Err(PointError::Storage(io::Error::other(
                    "the disk is nearly full",
                )));
            }
            self.check_space_at = offset + SPACE_INTERVAL;
        }
        let began = Instant::now();
        let stored = deputy.append(&self.writer.output[..len], offset, start)?;
        self.writer.output.drain(..len);
        self.written.1 += len as u64;
        self.sent.bytes += len as u64;
        self.sent.time += began.elapsed();
        stored.map_err(|error| match error.raw_os_error() {
            Some(libc::ECANCELED) => PointError::Failed(error),
            _ => PointError::Storage(error),
        })
    }
}
