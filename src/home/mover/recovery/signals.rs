//! The signals that a deputy has caught, and that the rewound program has not seen.

use std::io;

use super::RecoveryError;
use crate::migrate::deputy::Deputy;
use crate::sys::stub::Snapshot;
use crate::sys::stub::stage::journal::{POINTS, REQUEUED};
use crate::sys::{abi, mem};
use crate::wire::channel::{INLINE_IN, LIST, LISTED_LEN, Request};

/// The signals of one request, which fit in the staging area.
const BATCH: usize = 1024;

#[derive(Clone, Copy)]
pub(super) enum Recipient {
    Process,
    Thread,
}

/// The `siginfo_t` of each signal of the stub at `base` that no earlier mover has requeued. The point
/// has `pending` for that thread, and was taken after `count` signals.
pub(super) fn unseen(
    (pid, first): (i32, u64),
    base: u64,
    (mut pending, mut count): (Vec<Vec<u8>>, u16),
) -> io::Result<Vec<Vec<u8>>> {
    let requeued = mem::read_word(pid, base + REQUEUED)?;
    if requeued >> 16 == mem::read_word(pid, first + POINTS)? {
        (pending, count) = (Vec::new(), requeued as u16);
    }
    let caught = Snapshot::read(pid, base)?.signals_since(count);
    pending.extend(caught.ok_or(RecoveryError::TooManySignals)?);
    Ok(pending)
}

/// Has `deputy`, which is thread `tid`, return the [`unseen`] signals of the stub at `base` to the
/// kernel. The same request records that in the stub, because this mover may be killed at any time.
pub(super) fn requeue(
    (pid, first): (i32, u64),
    base: u64,
    signals: &[Vec<u8>],
    (deputy, tid): (&mut Deputy, i32),
    recipient: Recipient,
) -> io::Result<()> {
    // The request's own input arrives at `INLINE_IN`.
    let (list, tid) = (deputy.base + INLINE_IN + 8, tid as u64);
    for batch in signals.chunks(BATCH) {
        let (mut calls, mut info_at) = (Vec::new(), list + (batch.len() * LISTED_LEN) as u64 + 8);
        for info in batch {
            let signo = mem::word32(info, 0).into();
            let call = match recipient {
                // The kernel accepts any `si_code` only if the caller names itself.
                Recipient::Process => [abi::SYS_RT_SIGQUEUEINFO, tid, signo, info_at, 0],
                Recipient::Thread => [abi::SYS_RT_TGSIGQUEUEINFO, pid as u64, tid, signo, info_at],
            };
            calls.extend(call.into_iter().flat_map(u64::to_le_bytes));
            calls.resize(calls.len().next_multiple_of(LISTED_LEN), 0);
            info_at += info.len() as u64;
        }
        calls.extend(u64::MAX.to_le_bytes());
        mem::write_all(pid, list, &[calls, batch.concat()].concat())?;
        let count = Snapshot::read(pid, base)?.signal_count();
        let requeued = mem::read_word(pid, first + POINTS)? << 16 | u64::from(count);
        let request = Request {
            flags: LIST,
            nr: abi::SYS_GETPID,
            mask: list,
            in_ptr: base + REQUEUED,
            in_len: 8,
            ..Request::default()
        };
        deputy.rpc(&request, &requeued.to_le_bytes())?;
    }
    Ok(())
}
