//! The requests that the task log can hold, and their digests.

use blake3::Hasher;

use super::inputs::{add_words, finish};
use crate::guest::host::Syscall;
use crate::guest::task::Current;
use crate::image::store::task_log::Kind;
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::sys::mem::word32;
use crate::sys::stub::stage::request::Transfer;
use crate::syscall::queue::{self, is_queue_call};
use crate::syscall::{Forward, GuestMemory, Portion};

const POLLFD_LEN: usize = size_of::<libc::pollfd>();
const MAX_POLLED: u64 = 8;

/// The fds of a syscall with which a program talks to a child, and `None` for any other syscall.
pub fn fds_of(memory: &dyn GuestMemory, call: &Syscall) -> Option<Vec<Fd>> {
    let [first, second, third, fourth, ..] = call.args;
    Some(match call.nr {
        // The warden has a child's remote CPU time only once.
        abi::SYS_WAIT4 if fourth == 0 => Vec::new(),
        abi::SYS_POLL if (1..=MAX_POLLED).contains(&second) => {
            let polled = memory.read_vec(first, second as usize * POLLFD_LEN).ok()?;
            Vec::from_iter(polled.chunks(POLLFD_LEN).map(|it| Fd(word32(it, 0) as i32)))
        }
        // A loss would cut a longer write short.
        abi::SYS_WRITE if third <= libc::PIPE_BUF as u64 => vec![call.fd()],
        abi::SYS_READ | abi::SYS_CLOSE | abi::SYS_LSEEK | abi::SYS_FSTAT | abi::SYS_NEWFSTATAT => {
            vec![call.fd()]
        }
        _ => return None,
    })
}

/// The kind of the entry for such a syscall.
pub fn kind_of(call: &Syscall, fds: &[Fd]) -> Kind {
    Kind::Syscall {
        nr: call.nr as u16,
        subject: fds.first().unwrap_or(&call.fd()).0,
    }
}

/// A request that is about to be sent.
pub struct Loggable {
    pub kind: Kind,
    /// The fds that it reads or closes, unless it also gives anything to another process.
    pub only_takes_from: Option<Vec<Fd>>,
}

impl Loggable {
    pub fn of(memory: &dyn GuestMemory, call: &Syscall, forward: &Forward) -> Option<Loggable> {
        if is_queue_call(call.nr, &call.args) {
            let transfers = queue::transfers_of(forward);
            let read_fd = |it: &Transfer| (it.kind == Transfer::READ).then_some(Fd(it.fd as i32));
            // A worker of the broker, which needs no lock, chooses its requests by the time.
            return transfers.iter().all(|it| it.lock != 0).then(|| Loggable {
                kind: Kind::Queue {
                    transfers: transfers.len() as u32,
                },
                only_takes_from: transfers.iter().map(read_fd).collect(),
            });
        }
        let is_plain = forward.step == Portion::Only && forward.request.nr == call.nr;
        let fds = fds_of(memory, call).filter(|_| is_plain)?;
        Some(Loggable {
            kind: kind_of(call, &fds),
            only_takes_from: Some(fds).filter(|it| !it.is_empty() && call.nr != abi::SYS_WRITE),
        })
    }
}

/// What identifies a request in the log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Signature {
    /// The thread's position in the order of creation, which a replay repeats, unlike its ID.
    pub thread: u8,
    pub digest: u64,
}

impl Signature {
    const DIGEST_BITS: u32 = u64::BITS - u8::BITS;

    pub fn of(current: &Current, call: &Syscall, forward: &Forward) -> Signature {
        Signature {
            thread: thread_position(current),
            digest: digest(call, forward) >> u8::BITS,
        }
    }

    pub fn pack(self) -> u64 {
        u64::from(self.thread) << Signature::DIGEST_BITS | self.digest
    }

    pub fn unpack(word: u64) -> Signature {
        Signature {
            thread: (word >> Signature::DIGEST_BITS) as u8,
            digest: word & ((1 << Signature::DIGEST_BITS) - 1),
        }
    }
}

pub fn thread_position(current: &Current) -> u8 {
    let position = (current.threads().iter()).position(|it| it.tid() == current.tid());
    position
        .and_then(|it| it.try_into().ok())
        .unwrap_or(u8::MAX)
}

/// Covers all that a request passes to home, except timeouts, which depend on the clock.
fn digest(call: &Syscall, forward: &Forward) -> u64 {
    let (mut hasher, [_, second, third, ..]) = (Hasher::new(), call.args);
    match call.nr {
        _ if is_queue_call(call.nr, &call.args) => {
            for transfer in queue::transfers_of(forward) {
                add_words(
                    &mut hasher,
                    Transfer {
                        timeout_ns: 0,
                        ..transfer
                    }
                    .to_words(),
                );
            }
            hasher.update(queue::written_by(forward));
        }
        abi::SYS_POLL => {
            let without_result = std::mem::offset_of!(libc::pollfd, revents);
            for polled in forward
                .input
                .as_chunks::<POLLFD_LEN>()
                .0
                .iter()
                .take(second as usize)
            {
                hasher.update(&polled[..without_result]);
            }
        }
        abi::SYS_READ => add_words(&mut hasher, [third]),
        abi::SYS_LSEEK => add_words(&mut hasher, [second, third as u32 as u64]),
        abi::SYS_WAIT4 => add_words(&mut hasher, [u64::from(second == 0), third as u32 as u64]),
        abi::SYS_WRITE => drop(hasher.update(&forward.input)),
        _ => {}
    }
    finish(&hasher)
}
