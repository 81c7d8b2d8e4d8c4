//! Accesses to shared memory at home. The inner error of each is a fault in the deputy.

use std::io;

use super::Deputy;
use crate::sys::mem::word64;
use crate::syscall::Fault;
use crate::wire::channel::{
    ACCESS, ACCESS_COPY, ACCESS_DONE, ACCESS_UPDATE, INLINE_IN, NO_CALL, Request,
};

/// The most bytes that one load or store transfers.
pub(crate) const MAX_ACCESS: u64 = 256 << 10;
const CACHE_LINE: u64 = 64;

/// An atomic read-modify-write: `new = (old & and ^ xor) + add`, if `old` is as expected.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Update {
    pub expected: Option<u64>,
    pub and: u64,
    pub xor: u64,
    pub add: u64,
}

impl Update {
    /// Whether an operand lies in eight bytes of one cache line.
    pub fn fits(address: u64, len: u64) -> bool {
        len <= 8 && address % CACHE_LINE + len <= CACHE_LINE
    }
}

impl Deputy {
    /// The stubs of earlier releases ignore these requests.
    pub(crate) fn can_access(&mut self) -> io::Result<bool> {
        Ok(self.load(0, 0)?.is_ok())
    }

    pub(crate) fn load(&mut self, address: u64, len: u64) -> io::Result<Result<Vec<u8>, Fault>> {
        let request = Request {
            nr: ACCESS_COPY,
            args: [self.base + INLINE_IN, address, len, 0, 0, 0],
            out_fixed: len,
            ..Request::default()
        };
        self.access(request, &[])
    }

    pub(crate) fn store(&mut self, address: u64, data: &[u8]) -> io::Result<Result<(), Fault>> {
        let request = Request {
            nr: ACCESS_COPY,
            args: [address, self.base + INLINE_IN, data.len() as u64, 0, 0, 0],
            ..Request::default()
        };
        Ok(self.access(request, data)?.map(drop))
    }

    /// Returns the old value of an operand that [fits](Update::fits).
    pub(crate) fn update(
        &mut self,
        address: u64,
        len: u64,
        update: Update,
    ) -> io::Result<Result<u64, Fault>> {
        let word = address.min((address | (CACHE_LINE - 1)) - 7);
        let (shift, bits) = (8 * (address - word), u64::MAX >> (64 - 8 * len));
        let placed = |value: u64| (value & bits) << shift;
        let request = Request {
            nr: ACCESS_UPDATE,
            args: [
                word,
                placed(bits),
                update.expected.map_or(0, |_| placed(bits)),
                update.expected.map_or(0, placed),
                placed(update.and),
                placed(update.xor),
            ],
            mask: placed(update.add),
            out_fixed: 8,
            ..Request::default()
        };
        let old = self.access(request, &[])?;
        Ok(old.map(|old| word64(&old, 0) >> shift & bits))
    }

    fn access(&mut self, request: Request, input: &[u8]) -> io::Result<Result<Vec<u8>, Fault>> {
        let request = Request {
            flags: NO_CALL | ACCESS,
            in_len: input.len() as u64,
            out_ptr: self.base + INLINE_IN,
            ..request
        };
        Ok(match self.rpc(&request, input)? {
            (ACCESS_DONE, output) if output.len() as u64 == request.out_fixed => Ok(output),
            _ => Err(Fault),
        })
    }
}
