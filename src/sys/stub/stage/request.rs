//! The requests of the second stage. Releases are mixed during an upgrade, so an encoding never
//! changes, and the stubs that lack an operation must answer it with 0 and do nothing.

use super::super::layout::{ACCESS, NO_CALL, REQUEST_LEN, THREAD};

/// The answer to a memory access without a fault.
pub(crate) const ACCESS_DONE: i64 = 1;

/// `wire::channel::Request` as the deputy receives it.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(crate) struct Header {
    pub flags: u64,
    pub nr: u64,
    pub args: [u64; 6],
    pub in_len: u64,
    pub in_ptr: u64,
    pub out_ptr: u64,
    pub out_fixed: u64,
    pub out_max: u64,
    pub mask: u64,
}

const _: () = assert!(size_of::<Header>() == REQUEST_LEN);

/// All addresses are the deputy's.
#[derive(Clone, Copy)]
pub(crate) enum Operation {
    /// Copies from or to shared memory.
    Copy { to: u64, from: u64, len: u64 },
    /// Changes a word atomically, and stores its old value at `out_ptr`.
    Update { address: u64, update: WordUpdate },
    /// Stores consecutive parts of `data` in `count` [`Extent`]s, in order.
    Scatter { extents: u64, count: u64, data: u64 },
    /// Writes the input of the stub at `base` to the journal. Unless `start` is 0, the records from
    /// there on become the recovery point. An `fd` other than 0 names the journal, which then replaces
    /// the stub's own; stubs up to f1c443a3 ignore it.
    Append {
        base: u64,
        len: u64,
        offset: u64,
        start: u64,
        fd: u64,
    },
    /// Runs the entries from `first` to `key`, with a reply from `out_ptr` to at most `limit`.
    Script { first: u64, key: u64, limit: u64 },
    /// Decompresses the input to `list`, runs the list there, and continues as `Script`.
    CompressedScript {
        first: u64,
        key: u64,
        limit: u64,
        list: u64,
    },
    /// Performs the `count` [`Transfer`]s at `out_ptr` until one is incomplete. The reply has them,
    /// followed by what was read. Writes take their bytes from `data`.
    Queue { count: u64, data: u64 },
    /// Stores the `FileState`s of `count` fds at `out_ptr`, and answers with 1. Each fd is a `u64`.
    FileStates { fds: u64, count: u64 },
    /// Runs the list at `mask`, if any, and makes an abortable syscall. If that succeeds, the reply has
    /// the `FileState` of the fd that it has opened or used.
    Describe { nr: u64, args: [u64; 4] },
}

// The flags and `nr` of each operation.
const COPY: (u64, u64) = (ACCESS, 0);
const UPDATE: (u64, u64) = (ACCESS, 1);
const SCRIPT: (u64, u64) = (THREAD, 0);
const APPEND: (u64, u64) = (0, 16 << 32);
const SCATTER: (u64, u64) = (0, 1 << 32);
const QUEUE: (u64, u64) = (0, 2 << 32);
const COMPRESSED_SCRIPT: (u64, u64) = (0, 3 << 32);
// Hosts up to a55edf00 ask for 4 << 32, and defer no writes without it.
const DESCRIBE: (u64, u64) = (0, 5 << 32);
const FILE_STATES: (u64, u64) = (0, 6 << 32);

impl Operation {
    /// Whether the operation with this `nr` runs the list at `mask` itself.
    pub fn takes_list(nr: u64) -> bool {
        nr == DESCRIBE.1
    }

    pub fn encode(self) -> Header {
        let ((flags, nr), args, mask) = match self {
            Operation::Append {
                base,
                len,
                offset,
                start,
                fd,
            } => (APPEND, [base, len, offset, start, fd, 0], 0),
            Operation::Copy { to, from, len } => (COPY, [to, from, len, 0, 0, 0], 0),
            Operation::Update {
                address,
                update: it,
            } => {
                let args = [
                    address,
                    it.changed,
                    it.compared,
                    it.expected,
                    it.and,
                    it.xor,
                ];
                (UPDATE, args, it.add)
            }
            Operation::Scatter {
                extents,
                count,
                data,
            } => (SCATTER, [extents, count, data, 0, 0, 0], 0),
            Operation::Script { first, key, limit } => (SCRIPT, [first, key, limit, 0, 0, 0], 0),
            Operation::CompressedScript {
                first,
                key,
                limit,
                list,
            } => (COMPRESSED_SCRIPT, [first, key, limit, list, 0, 0], 0),
            Operation::Queue { count, data } => (QUEUE, [count, data, 0, 0, 0, 0], 0),
            Operation::FileStates { fds, count } => (FILE_STATES, [fds, count, 0, 0, 0, 0], 0),
            Operation::Describe {
                nr,
                args: [a, b, c, d],
            } => (DESCRIBE, [nr, a, b, c, d, 0], 0),
        };
        Header {
            flags: flags | NO_CALL,
            nr,
            args,
            mask,
            ..Header::default()
        }
    }

    #[cfg(any(stage, test))]
    pub fn decode(header: &Header) -> Option<Operation> {
        Some(
            match ((header.flags & (ACCESS | THREAD), header.nr), header.args) {
                (APPEND, [base, len, offset, start, fd, _]) => Operation::Append {
                    base,
                    len,
                    offset,
                    start,
                    fd,
                },
                (COPY, [to, from, len, ..]) => Operation::Copy { to, from, len },
                (UPDATE, [address, changed, compared, expected, and, xor]) => Operation::Update {
                    address,
                    update: WordUpdate {
                        changed,
                        compared,
                        expected,
                        and,
                        xor,
                        add: header.mask,
                    },
                },
                (SCATTER, [extents, count, data, ..]) => Operation::Scatter {
                    extents,
                    count,
                    data,
                },
                (SCRIPT, [first, key, limit, ..]) => Operation::Script { first, key, limit },
                (COMPRESSED_SCRIPT, [first, key, limit, list, ..]) => Operation::CompressedScript {
                    first,
                    key,
                    limit,
                    list,
                },
                (QUEUE, [count, data, ..]) => Operation::Queue { count, data },
                (FILE_STATES, [fds, count, ..]) => Operation::FileStates { fds, count },
                (DESCRIBE, [nr, a, b, c, d, _]) => Operation::Describe {
                    nr,
                    args: [a, b, c, d],
                },
                _ => return None,
            },
        )
    }
}

/// If the `compared` bits are as `expected`, the `changed` bits become `(old & and ^ xor) + add`.
#[derive(Clone, Copy)]
pub(crate) struct WordUpdate {
    pub changed: u64,
    pub compared: u64,
    pub expected: u64,
    pub and: u64,
    pub xor: u64,
    pub add: u64,
}

/// An address and a length.
pub(crate) type Extent = [u64; 2];

/// The sizes and flags of [scripts](super::super::script).
pub(crate) mod script {
    pub const ENTRY_LEN: usize = 64;
    pub const RECORD_LEN: usize = 16;
    /// The first argument is the result of the last syscall with [`OPENS_FD`].
    pub const USES_FD: u8 = 1;
    pub const OPENS_FD: u8 = 2;
    /// The result is the length of the output.
    pub const COUNTED: u8 = 4;
    /// An `mmap` of the same fd as with [`USES_FD`], which is undone at once. Older stubs ignore
    /// this flag, so the entry must have an invalid fd.
    pub const PROBES_MAPPING: u8 = 8;
    /// An output that the host lacks is not sent, and the result is `ESTALE`. Older stubs send it.
    pub const CONFIRMS: u8 = 16;
    /// In place of a length.
    pub const NONE: u32 = u32::MAX;
}

/// Takes the lock of a pipe, reads or writes one message, and releases the lock. A message starts
/// with the length of its rest, in four big-endian bytes. `applets/workers/queues.py` has the same layout.
///
/// The lock stays held only in the middle of a message. The program then has all the state, so it
/// can continue with another request or, after a migration, by itself.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(crate) struct Transfer {
    pub kind: u64,
    pub fd: u64,
    /// The address of a `sem_t`.
    pub lock: u64,
    /// A `sem_t` to post after the message, or 0.
    pub slots: u64,
    /// How long to wait for the lock and the start of a message to read, or `u64::MAX`.
    pub timeout_ns: u64,
    /// The bytes that remain of a message that has started, or else 0.
    pub remaining: u64,
    /// The size of the buffer.
    pub capacity: u64,
    /// In and out: 1 if the caller holds the lock.
    pub is_locked: u64,
    /// Out: the bytes transferred.
    pub done: u64,
    /// Out: a [`Status`].
    pub status: u64,
}

impl Transfer {
    /// Only takes the semaphore, and keeps it.
    pub const ACQUIRE: u64 = 0;
    pub const READ: u64 = 1;
    pub const WRITE: u64 = 2;

    pub fn from_words(words: [u64; 10]) -> Transfer {
        // SAFETY: the struct consists of ten such words.
        unsafe { core::mem::transmute(words) }
    }

    pub fn to_words(self) -> [u64; 10] {
        // SAFETY: the struct consists of ten such words.
        unsafe { core::mem::transmute(self) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(any(stage, test)), expect(dead_code))]
pub(crate) enum Status {
    /// A signal came before it could wait.
    Aborted = 0,
    Complete = 1,
    /// It was interrupted, or has reached the end of its buffer.
    Incomplete = 2,
    TimedOut = 3,
    /// The program must continue with ordinary syscalls, which show any error.
    Failed = 4,
}
