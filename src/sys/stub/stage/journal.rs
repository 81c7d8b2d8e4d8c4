//! The stub's state for recovery points (`docs/internals/recovery.md`). Hosts of any release use it,
//! so its layout never changes.

use super::super::layout::{DATA, FRAME, STUB_SIZE, THREADS};

/// A request flag: save the reply before sending it.
pub(crate) const LOGGED: u64 = 1 << 63;
/// With `LOGGED`: add the result to [`APPENDED`] instead.
pub(crate) const COUNTED: u64 = 1 << 62;
/// With `LOGGED`: append the request's last two arguments and its reply to the task log instead.
pub(crate) const RECORDED: u64 = 1 << 61;

/// Values of the stub's decision word: the process dies with its channel, or it can be recovered from
/// its journal. A request with `PROGRAM` or `COMMIT` sets the first, and closes the journal.
pub(crate) const COMMITTED: u32 = 1;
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
/// The fd of a terminal that the process has written to since the last point, or 0.
pub(crate) const TERMINAL: u64 = FD + 24;
/// The bytes that it has appended to files since then.
pub(crate) const APPENDED: u64 = FD + 64;
/// The most memory that it has been seen to use, in bytes.
pub(crate) const SIZE: u64 = FD + 72;
/// One more than its migration count, if its host renews its protection.
pub(crate) const RENEWS: u64 = FD + 80;
/// How many points it has committed.
pub(crate) const POINTS: u64 = FD + 88;
/// 1 while a thread replaces its channel, for which it may raise `RLIMIT_NOFILE`.
pub(crate) const LIMIT_LOCK: u64 = FD + 104;
/// The file offset at which the task log ends, or `u64::MAX` if an entry could not be stored. Each point
/// sets it to [`TASK_LOG`], except in the stubs up to 38ef7f4f, which keep no log.
pub(crate) const TASK_LOG_END: u64 = FD + 112;

/// The [`Forker`] of a fork since the last point, or 0. The child inherits it.
pub(crate) const FORKER: u64 = FD + 120;

/// Offsets of 64-bit words in each stub. The result of the last logged request, or `ABORTED`:
pub(crate) const REPLY_VALUE: u64 = FD + 32;
/// The length of its output, or `u64::MAX` if that could not be saved.
pub(crate) const REPLY_LEN: u64 = FD + 40;
/// The tid of a thread that has lost its channel, or 0.
pub(crate) const WAITER: u64 = FD + 48;
/// One more than the fd of the other end of its new channel, or 0.
pub(crate) const PEER: u64 = FD + 56;
/// Which signals a mover has returned to the kernel: those of the point whose [`POINTS`] is in the
/// upper 48 bits, and those caught afterwards, up to the count in the lower 16 bits.
pub(crate) const REQUEUED: u64 = FD + 96;

/// The journal is a sparse file. Its records follow a slot for each thread's reply.
pub(crate) const FIRST_RECORD: u64 = 1 << 39;
pub(crate) const MAX_REPLY: u64 = 64 << 20;
pub(crate) const TASK_LOG: u64 = FIRST_RECORD - (1 << 30);

/// The file offset of the reply of the stub at `base`.
pub(crate) fn reply_offset(first: u64, base: u64) -> u64 {
    (base - first).saturating_sub(THREADS - STUB_SIZE) / STUB_SIZE * MAX_REPLY
}

/// The pid and the reply slot of a thread that forks.
#[derive(Clone, Copy)]
pub(crate) struct Forker(pub u64);

impl Forker {
    pub fn new(pid: i32, first: u64, base: u64) -> Forker {
        Forker((pid as u64) << 32 | (reply_offset(first, base) / MAX_REPLY))
    }

    pub fn pid(self) -> i32 {
        (self.0 >> 32) as i32
    }

    /// The file offset at which a child that exits without an effect writes its pid.
    pub fn marker(self) -> u64 {
        (u64::from(self.0 as u32) + 1) * MAX_REPLY - 4
    }
}
