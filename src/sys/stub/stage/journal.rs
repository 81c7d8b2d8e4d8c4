//! The stub's state for recovery points (`docs/internals/recovery.md`). Hosts of any release use it,
//! so its layout never changes.

use super::super::layout::{DATA, FRAME, STUB_SIZE, THREADS};

/// A request flag: save the reply before sending it.
pub(crate) const LOGGED: u64 = 1 << 63;

/// A value of the stub's decision word: the process can be recovered from its journal. A request
/// with `PROGRAM` or `COMMIT` is then not executed, and starts the recovery.
pub(crate) const JOURNALED: u32 = 5;

/// Offsets of fields of the data page in a stub.
pub(crate) const DECIDED: u64 = DATA + 24;
pub(crate) const DECISION: u64 = DATA + 40;
pub(crate) const UNDO: u64 = DATA + 264;

/// Offsets of 64-bit words in the first stub. The journal's fd, or 0:
pub(crate) const FD: u64 = FRAME - 128;
/// The file offsets between which the committed records lie.
pub(crate) const START: u64 = FD + 8;
pub(crate) const END: u64 = FD + 16;
/// Nonzero if the process has written to a terminal since the last point.
pub(crate) const HAS_PRINTED: u64 = FD + 24;

/// Offsets of 64-bit words in each stub. The result of the last logged request, or `ABORTED`:
pub(crate) const REPLY_VALUE: u64 = FD + 32;
/// The length of its output, or `u64::MAX` if that could not be saved.
pub(crate) const REPLY_LEN: u64 = FD + 40;
/// The tid of a thread that has lost its channel, or 0.
pub(crate) const WAITER: u64 = FD + 48;
/// One more than the fd of the other end of its new channel, or 0.
pub(crate) const PEER: u64 = FD + 56;

/// The journal is a sparse file. Its records follow a slot for each thread's reply.
pub(crate) const FIRST_RECORD: u64 = 1 << 39;
pub(crate) const MAX_REPLY: u64 = 64 << 20;

/// The file offset of the reply of the stub at `base`.
pub(crate) fn reply_offset(first: u64, base: u64) -> u64 {
    (base - first).saturating_sub(THREADS - STUB_SIZE) / STUB_SIZE * MAX_REPLY
}
