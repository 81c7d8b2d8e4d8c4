//! Appends recovery points to the journal at home.

use std::io;

use crate::guest::task::Current;
use crate::image::format::ranges::{Range, minus, total};
use crate::image::store::journal::{Point, Writer};
use crate::migrate::tracee;
use crate::sys::ids::Fd;
use crate::sys::mem::ProcMem;
use crate::sys::stub::stage::journal::FIRST_RECORD;
use crate::wire::channel::{INLINE_IN, PARKING};

const MAX_REQUEST: usize = (PARKING - INLINE_IN) as usize;
const READ_SIZE: usize = 64 << 10;
/// The log starts anew when it exceeds this size plus this multiple of the memory that it holds.
const MIN_LIMIT: u64 = 32 << 20;
const LIMIT_FACTOR: u64 = 2;
const PUNCH_HOLE: u64 = (libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE) as u64;

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("its recovery point cannot be stored at home: {0}")]
    Storage(io::Error),
    /// The guest or its channel has failed.
    #[error(transparent)]
    Lost(#[from] io::Error),
}

pub struct Log {
    fd: Fd,
    writer: Writer,
    /// File offsets.
    start: u64,
    end: u64,
    /// The pages that the last point has in the log.
    saved: Vec<Range>,
}

impl Log {
    /// The records before `start` stay valid until the first point is complete.
    pub fn new(fd: Fd, start: u64) -> io::Result<Log> {
        Ok(Log {
            fd,
            writer: Writer::new()?,
            start,
            end: start,
            saved: Vec::new(),
        })
    }

    /// `dirty` covers the pages that may have changed since the last point. Returns the bytes sent.
    pub fn write(
        &mut self,
        current: &mut Current,
        point: Point,
        dirty: &[Range],
    ) -> Result<u64, LogError> {
        if self.end - self.start > MIN_LIMIT + LIMIT_FACTOR * total(&point.saved) {
            *self = Log::new(self.fd, self.end)?;
        }
        let (tid, before) = (current.tid().0, self.end);
        let (memory, mut buffer) = (ProcMem::open(tid)?, vec![0; READ_SIZE]);
        for (start, end) in minus(&point.saved, &minus(&self.saved, dirty)) {
            for address in (start..end).step_by(READ_SIZE) {
                let pages = &mut buffer[..READ_SIZE.min((end - address) as usize)];
                memory.read_exact(address, pages)?;
                self.writer.add_pages(address, pages);
                self.send_full_requests(current)?;
            }
        }
        self.saved.clone_from(&point.saved);
        self.writer.add_point(point);
        self.send_full_requests(current)?;
        // A guest that has been killed appears to have no memory.
        tracee::regs(tid)?;
        self.send(current, self.writer.output.len(), Some(self.start))?;
        if before == self.start && before > FIRST_RECORD {
            let args = [
                self.fd.arg(),
                PUNCH_HOLE,
                FIRST_RECORD,
                before - FIRST_RECORD,
            ];
            current.try_home(libc::SYS_fallocate as u64, args)?;
        }
        Ok(self.end - before)
    }

    fn send_full_requests(&mut self, current: &mut Current) -> Result<(), LogError> {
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
    ) -> Result<(), LogError> {
        let stored = current
            .deputy()
            .append(&self.writer.output[..len], self.end, start)?;
        self.writer.output.drain(..len);
        self.end += len as u64;
        stored.map_err(LogError::Storage)
    }
}
