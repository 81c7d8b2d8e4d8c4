//! Requests that write a deputy's journal of recovery points.

use std::io;

use super::Deputy;
use super::access::scatter_at;
use crate::image::format::ranges::Range;
use crate::migrate::fault;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::sys::regs::{REGS, Regs};
use crate::sys::stub::stage::journal::LOGGED;
use crate::sys::stub::stage::request::{ACCESS_DONE, Extent, Operation};
use crate::syscall::Fault;
use crate::wire::channel::{INLINE_IN, Request};

/// The reply to a logged store has the old word, the bits compared, their expected value, and the
/// registers with which the thread continues if they matched. An XSAVE area may follow.
const STORE_REPLY: usize = 8 * (3 + REGS);

/// The thread's registers and any new XSAVE area, if this reply shows that its store was made.
pub(crate) fn after_store(value: i64, output: &[u8]) -> Option<([u64; REGS], &[u8])> {
    let (word, xsave) = (
        |index: usize| word64(output, 8 * index),
        output.get(STORE_REPLY..)?,
    );
    (value == ACCESS_DONE && word(0) & word(1) == word(2))
        .then(|| (std::array::from_fn(|index| word(3 + index)), xsave))
}

/// The input of an append.
pub(crate) enum Records<'a> {
    Sent(&'a [u8]),
    /// A range of the deputy's own memory.
    AtHome(Range),
}

impl Records<'_> {
    pub(crate) fn len(&self) -> u64 {
        match self {
            Records::Sent(bytes) => bytes.len() as u64,
            Records::AtHome((start, end)) => end - start,
        }
    }
}

impl Deputy {
    /// How many signals have been received from it, modulo 2¹⁶.
    pub(crate) fn signal_count(&self) -> u16 {
        self.heard
    }

    /// How many requests it has been sent, except those that have written its journal.
    pub(crate) fn requests_outside_journal(&self) -> u64 {
        self.requests - self.journal_requests
    }

    /// Writes to the stub's journal. The inner error is that of the file.
    pub(crate) fn write_journal(&mut self, data: &[u8], offset: u64) -> io::Result<io::Result<()>> {
        self.append(Fd(0), Records::Sent(data), offset, None)
    }

    /// Writes to the journal `fd`. With a `start`, the records from there on become the recovery point.
    pub(crate) fn append(
        &mut self,
        fd: Fd,
        records: Records,
        offset: u64,
        start: Option<u64>,
    ) -> io::Result<io::Result<()>> {
        let len = records.len();
        let (records, in_ptr) = match records {
            Records::Sent(bytes) => (bytes, 0),
            Records::AtHome((start, _)) => (&[][..], start),
        };
        let request = Request {
            in_len: records.len() as u64,
            in_ptr,
            ..Request::of(Operation::Append {
                base: self.base,
                len,
                offset,
                start: start.unwrap_or(0),
                fd: fd.arg(),
            })
        };
        let (result, _) = self.rpc(&request, records)?;
        self.journal_requests += 1;
        Ok(match result {
            ACCESS_DONE => Ok(()),
            errno if errno < 0 => Err(io::Error::from_raw_os_error(-errno as i32)),
            _ => Err(io::ErrorKind::Unsupported.into()),
        })
    }

    /// Writes to shared memory, and logs the registers that the thread has `after` that. Returns false
    /// if the memory did not have the `expected` contents, of at most eight bytes.
    pub(crate) fn store_logged(
        &mut self,
        address: u64,
        data: &[u8],
        expected: Option<&[u8]>,
        after: &Regs,
    ) -> io::Result<Result<bool, Fault>> {
        let (out_ptr, len) = (self.base + INLINE_IN, data.len() as u64);
        let number = |bytes: &[u8]| bytes.iter().rfold(0, |sum, it| sum << 8 | u64::from(*it));
        let (operation, condition) = match expected {
            None => {
                let (to, from) = (address, out_ptr + STORE_REPLY as u64);
                (Operation::Copy { to, from, len }, [0; 3])
            }
            Some(old) => {
                let update = super::access::Update::replace(number(old), number(data));
                let (address, update) = update.in_word(address, len);
                (
                    Operation::Update { address, update },
                    [0, update.compared, update.expected],
                )
            }
        };
        self.log_store(operation, &store_reply(condition, after, &[]), data)
    }

    /// Like [`Deputy::scatter`], and logs the state that the thread has `after` that.
    pub(crate) fn scatter_logged(
        &mut self,
        extents: &[Extent],
        data: &[u8],
        (after, xsave): (&Regs, &[u8]),
    ) -> io::Result<Result<bool, Fault>> {
        let reply = store_reply([0; 3], after, xsave);
        let (operation, input) =
            scatter_at(self.base + INLINE_IN + reply.len() as u64, extents, data);
        let stored = self.log_store(operation, &reply, &input)?;
        fault::point(fault::BATCH_POINT).map(|()| stored)
    }

    fn log_store(
        &mut self,
        operation: Operation,
        reply: &[u8],
        data: &[u8],
    ) -> io::Result<Result<bool, Fault>> {
        let mut request = Request {
            in_len: (reply.len() + data.len()) as u64,
            out_ptr: self.base + INLINE_IN,
            out_fixed: reply.len() as u64,
            ..Request::of(operation)
        };
        request.flags |= LOGGED;
        Ok(match self.rpc(&request, &[reply, data].concat())? {
            (ACCESS_DONE, output) => Ok(after_store(ACCESS_DONE, &output).is_some()),
            _ => Err(Fault),
        })
    }
}

fn store_reply(condition: [u64; 3], after: &Regs, xsave: &[u8]) -> Vec<u8> {
    let words = condition.into_iter().chain(after.to_array());
    let mut reply = Vec::from_iter(words.flat_map(u64::to_le_bytes));
    reply.extend_from_slice(xsave);
    reply
}
