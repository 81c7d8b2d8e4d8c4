//! Accesses to shared memory at home. The inner error of each is a fault in the deputy.

use std::io;

use super::Deputy;
use crate::sys::mem::word64;
use crate::sys::stub::stage::request::{ACCESS_DONE, Extent, Operation, WordUpdate};
use crate::syscall::Fault;
use crate::wire::channel::{INLINE_IN, Request};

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
    pub fn replace(old: u64, new: u64) -> Update {
        Update {
            expected: Some(old),
            xor: new,
            ..Update::default()
        }
    }

    /// The address of a word that contains the operand, and the same update of that word.
    pub(super) fn in_word(self, address: u64, len: u64) -> (u64, WordUpdate) {
        let word = address.min((address | (CACHE_LINE - 1)) - 7);
        let (shift, bits) = (8 * (address - word), u64::MAX >> (64 - 8 * len));
        let placed = |value: u64| (value & bits) << shift;
        let update = WordUpdate {
            changed: placed(bits),
            compared: self.expected.map_or(0, |_| placed(bits)),
            expected: self.expected.map_or(0, placed),
            and: placed(self.and),
            xor: placed(self.xor),
            add: placed(self.add),
        };
        (word, update)
    }

    /// Whether an operand lies in eight bytes of one cache line.
    pub fn fits(address: u64, len: u64) -> bool {
        len <= 8 && address % CACHE_LINE + len <= CACHE_LINE
    }
}

/// The operation and input of a scatter whose input is at this aligned address.
pub(super) fn scatter_at(address: u64, extents: &[Extent], data: &[u8]) -> (Operation, Vec<u8>) {
    let words = extents.as_flattened().iter();
    let mut input = Vec::from_iter(words.flat_map(|it| it.to_le_bytes()));
    let operation = Operation::Scatter {
        extents: address,
        count: extents.len() as u64,
        data: address + input.len() as u64,
    };
    input.extend_from_slice(data);
    (operation, input)
}

impl Deputy {
    /// The stubs of earlier releases ignore these requests.
    pub(crate) fn can_access(&mut self) -> io::Result<bool> {
        Ok(self.load(0, 0)?.is_ok())
    }

    pub(crate) fn load(&mut self, address: u64, len: u64) -> io::Result<Result<Vec<u8>, Fault>> {
        let (to, from) = (self.base + INLINE_IN, address);
        self.access(Operation::Copy { to, from, len }, &[], len)
    }

    pub(crate) fn store(&mut self, address: u64, data: &[u8]) -> io::Result<Result<(), Fault>> {
        let (to, from, len) = (address, self.base + INLINE_IN, data.len() as u64);
        Ok(self
            .access(Operation::Copy { to, from, len }, data, 0)?
            .map(drop))
    }

    pub(crate) fn may_scatter(&self) -> bool {
        self.may_scatter
    }

    /// Stores consecutive parts of `data`, in order. Returns false if the stub is too old for that.
    pub(crate) fn scatter(
        &mut self,
        extents: &[Extent],
        data: &[u8],
    ) -> io::Result<Result<bool, Fault>> {
        let (operation, input) = scatter_at(self.base + INLINE_IN, extents, data);
        let request = Request {
            in_len: input.len() as u64,
            ..Request::of(operation)
        };
        Ok(match self.rpc(&request, &input)?.0 {
            ..0 => Err(Fault),
            value => {
                self.may_scatter = value == ACCESS_DONE;
                Ok(self.may_scatter)
            }
        })
    }

    /// Returns the old value of an operand that [fits](Update::fits).
    pub(crate) fn update(
        &mut self,
        address: u64,
        len: u64,
        update: Update,
    ) -> io::Result<Result<u64, Fault>> {
        let (word, update) = update.in_word(address, len);
        let old = self.access(
            Operation::Update {
                address: word,
                update,
            },
            &[],
            8,
        )?;
        Ok(old.map(|old| (word64(&old, 0) & update.changed) >> (8 * (address - word))))
    }

    fn access(
        &mut self,
        operation: Operation,
        input: &[u8],
        out_fixed: u64,
    ) -> io::Result<Result<Vec<u8>, Fault>> {
        let request = Request {
            out_fixed,
            in_len: input.len() as u64,
            out_ptr: self.base + INLINE_IN,
            ..Request::of(operation)
        };
        Ok(match self.rpc(&request, input)? {
            (ACCESS_DONE, output) if output.len() as u64 == request.out_fixed => Ok(output),
            _ => Err(Fault),
        })
    }
}
