//! The format of scripts: lists of syscalls whose outputs are sent only if the host lacks them.
//!
//! `Operation::Script` has three addresses: the first [`Entry`]; the end of the
//! entries, where the [`Key`] lies; and a limit for the reply. For each syscall that it executes, the
//! stub appends a [`Record`] and the output at `out_ptr`. It stops before an output that might pass
//! the limit, and writes up to [`SLACK`] bytes beyond that.
//!
//! Each output is followed by [`CHUNK`] zeros, which is what a test finds after a failure.

use super::stage::digest::CHUNK;
pub(crate) use super::stage::digest::Key;
pub(crate) use super::stage::request::script::*;
use crate::sys::mem::{word32, word64};
use crate::sys::{abi, unix};

pub(crate) const SLACK: usize = RECORD_LEN + CHUNK;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Entry {
    Call(Call),
    /// Skips this many entries unless the test holds.
    SkipUnless(Test, usize),
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Call {
    pub nr: u64,
    pub args: [u64; 5],
    pub flags: u8,
    /// The argument that points to the output, and the size of that buffer.
    pub output: Option<(usize, u32)>,
    /// The length, which is positive, and the digest of the output that the host has.
    pub cached: Option<(u32, u64)>,
}

/// A range check on a word of the last syscall's record or output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Test {
    offset: usize,
    mask: u64,
    low: u64,
    span: u64,
}

impl Test {
    pub const UNCHANGED: Test = Test {
        offset: 4,
        ..Test::equals(0, NONE as u64, NONE as u64)
    };

    /// The result is not negative.
    pub const SUCCEEDED: Test = Test {
        offset: 8,
        ..Test::equals(0, 1 << 63, 0)
    };

    /// Compares the bits in `mask` of the word at `offset` of the output.
    pub const fn equals(offset: usize, mask: u64, value: u64) -> Test {
        Test {
            offset: RECORD_LEN + offset,
            mask,
            low: value,
            span: 0,
        }
    }

    pub const fn differs(offset: usize, value: u64) -> Test {
        Test {
            span: u64::MAX - 1,
            ..Test::equals(offset, u64::MAX, value.wrapping_add(1))
        }
    }
}

impl Entry {
    /// ```text
    /// offset  0       2                3      4              8        12     16      24
    /// call    number  output argument  flags  buffer size    length   clear  digest  arguments
    /// test    -1                              bytes to skip  offset                  mask, low, span
    /// ```
    pub fn encode(&self) -> [u64; ENTRY_LEN / 8] {
        match *self {
            Entry::Call(call) => {
                // Without an output, the stub stores its address in the unused digest.
                let (slot, size) = call
                    .output
                    .map_or((16, 0), |(index, size)| (24 + 8 * index as u64, size));
                let head = call.nr | slot << 16 | u64::from(call.flags) << 24;
                let ((len, digest), [a, b, c, d, e]) =
                    (call.cached.unwrap_or((NONE, 0)), call.args);
                let head = head | u64::from(size) << 32;
                // The kernel does not write the padding between directory entries.
                let clear = if call.nr == abi::SYS_GETDENTS64 {
                    size
                } else {
                    0
                };
                [
                    head,
                    u64::from(len) | u64::from(clear) << 32,
                    digest,
                    a,
                    b,
                    c,
                    d,
                    e,
                ]
            }
            Entry::SkipUnless(test, count) => {
                let (head, at) = (
                    0xffff | ((count * ENTRY_LEN) as u64) << 32,
                    test.offset as u64,
                );
                [head, at, 0, test.mask, test.low, test.span, 0, 0]
            }
        }
    }
}

pub(crate) struct Record {
    /// The low half of the entry's address.
    pub entry: u32,
    /// The length of the output that follows, or `None` if the host has it.
    pub len: Option<u32>,
    pub value: i64,
}

impl Record {
    pub fn decode(bytes: &[u8; RECORD_LEN]) -> Record {
        Record {
            entry: word32(bytes, 0),
            len: Some(word32(bytes, 4)).filter(|len| *len != NONE),
            value: word64(bytes, 8) as i64,
        }
    }
}

impl Key {
    pub fn random() -> Key {
        let mut bytes = [0; CHUNK + 8];
        unix::random(&mut bytes);
        Key {
            pairs: std::array::from_fn(|n| [0, 8].map(|half| word64(&bytes, 16 * n + half))),
            point: word64(&bytes, CHUNK) >> 4 << 3,
        }
    }

    pub fn encode(&self) -> impl Iterator<Item = u64> {
        self.pairs.into_iter().flatten().chain([self.point])
    }

    pub fn digest(&self, data: &[u8]) -> u64 {
        let ((chunks, rest), mut last) = (data.as_chunks(), [0; CHUNK]);
        last[..rest.len()].copy_from_slice(rest);
        let chunks = chunks.iter().chain((!rest.is_empty()).then_some(&last));
        chunks.fold(0, |digest, chunk| self.add(digest, chunk))
    }
}
