//! Completes a forwarded syscall at home, from its saved reply, when its host is lost.

use serde::{Deserialize, Serialize};

use super::unpack::Copy;
use super::{Forward, GuestMemory, Portion, Unpack, When, copies, nr, whole_transfer};
use crate::sys::abi::EINTR;
use crate::sys::regs::is_to_repeat;
use crate::wire::channel::{ABORTED, INTERRUPTED};

#[derive(Serialize, Deserialize)]
#[serde(remote = "When")]
pub(super) enum SavedWhen {
    Success,
    Always,
    Above(i64),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedRequest {
    copies: Vec<Copy>,
    value_at: Option<usize>,
    /// The bytes that earlier requests of the syscall have transferred.
    done: u64,
    /// It only prepares the syscall, and has no effect.
    is_query: bool,
}

pub(crate) enum Completion {
    NotStarted,
    /// It had begun to wait, without any effect.
    Interrupted,
    /// It must transfer what follows this many bytes.
    Partial(u64),
    Returns(i64),
}

impl SavedRequest {
    pub fn of(forward: &Forward) -> SavedRequest {
        let done = match forward.step {
            Portion::Only => Some(0),
            Portion::Piece { done, .. } => Some(done),
            _ => None,
        };
        SavedRequest {
            copies: forward.unpack.copies.clone(),
            value_at: forward.unpack.value_at,
            done: done.unwrap_or(0),
            is_query: done.is_none(),
        }
    }

    /// Stores the output in `memory`.
    pub fn complete(
        self,
        (nr, args): (u64, [u64; 6]),
        memory: &dyn GuestMemory,
        value: i64,
        output: &[u8],
    ) -> Completion {
        let has_waited = value == INTERRUPTED || value == -i64::from(EINTR);
        if self.is_query || has_waited || value == ABORTED || is_to_repeat(value) {
            return match self.done {
                0 if has_waited => Completion::Interrupted,
                0 => Completion::NotStarted,
                done => Completion::Partial(done),
            };
        }
        let unpack = Unpack {
            copies: self.copies,
            value_at: self.value_at,
            hide: None,
        };
        let value = unpack.finish(memory, value, output);
        let total = self.done + value.max(0) as u64;
        match whole_transfer(nr, &args, memory).filter(|_| !may_end_early(nr, &args, memory)) {
            Some(wanted) if value > 0 && total < wanted => Completion::Partial(total),
            _ if total > 0 => Completion::Returns(total as i64),
            _ => Completion::Returns(value),
        }
    }
}

/// Whether a short count can be final although the fd would block. The program may have received it
/// already, and the rest of the transfer could wait for ever.
fn may_end_early(nr: u64, args: &[u64; 6], memory: &dyn GuestMemory) -> bool {
    const CONTROL_LEN: u64 = std::mem::offset_of!(libc::msghdr, msg_controllen) as u64;
    let has_control = || {
        memory
            .read_vec(args[1] + CONTROL_LEN, 8)
            .is_ok_and(|it| it != [0; 8])
    };
    match nr {
        nr::RECVMSG => has_control(),
        _ => copies(nr),
    }
}
