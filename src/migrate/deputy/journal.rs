//! Requests that write a deputy's journal of recovery points.

use std::io;

use super::Deputy;
use crate::sys::mem::word64;
use crate::sys::regs::{REGS, Regs};
use crate::sys::stub::stage::journal::LOGGED;
use crate::sys::stub::stage::request::{ACCESS_DONE, Operation};
use crate::syscall::Fault;
use crate::wire::channel::{INLINE_IN, Request};

/// The reply to a logged store has the old word, the bits compared, their expected value, and the
/// registers with which the thread continues if they matched.
const STORE_REPLY: usize = 8 * (3 + REGS);

/// The thread's registers, if this reply shows that its store was made.
pub(crate) fn after_store(value: i64, output: &[u8]) -> Option<[u64; REGS]> {
    let word = |index: usize| word64(output, 8 * index);
    (value == ACCESS_DONE && output.len() == STORE_REPLY && word(0) & word(1) == word(2))
        .then(|| std::array::from_fn(|index| word(3 + index)))
}

impl Deputy {
    /// How many signals have been received from it, modulo 2¹⁶.
    pub(crate) fn signal_count(&self) -> u16 {
        self.heard
    }

    /// With a `start`, the records from there on become the recovery point. The inner error is that
    /// of the file.
    pub(crate) fn append(
        &mut self,
        records: &[u8],
        offset: u64,
        start: Option<u64>,
    ) -> io::Result<io::Result<()>> {
        let (base, len, start) = (self.base, records.len() as u64, start.unwrap_or(0));
        let request = Request {
            in_len: len,
            ..Request::of(Operation::Append {
                base,
                len,
                offset,
                start,
            })
        };
        Ok(match self.rpc(&request, records)?.0 {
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
        let words = condition.into_iter().chain(after.to_array());
        let mut input = Vec::from_iter(words.flat_map(u64::to_le_bytes));
        input.extend_from_slice(data);
        let mut request = Request {
            in_len: input.len() as u64,
            out_ptr,
            out_fixed: STORE_REPLY as u64,
            ..Request::of(operation)
        };
        request.flags |= LOGGED;
        Ok(match self.rpc(&request, &input)? {
            (ACCESS_DONE, output) => Ok(after_store(ACCESS_DONE, &output).is_some()),
            _ => Err(Fault),
        })
    }
}
