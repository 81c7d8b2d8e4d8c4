//! The syscall with which the Python hook has its deputy operate a `multiprocessing` queue.
//!
//! It is `writev` on an impossible fd, so that Python needs no `ctypes`, and gets `EBADF` at home
//! and from the hosts of earlier releases. The vector has a [`Transfer`] and its buffer for each
//! transfer, and only the last one may read. The result is 0.
//!
//! An empty vector asks whether the process is remote. One with a single buffer declares the fds in that
//! as those of the pool's library; earlier releases take it for a call without transfers.

use std::mem::offset_of;

use super::memory::{Fault, GuestMemory, word64};
use super::unpack::{Copy, Count, Unpack, When};
use super::{Forward, Portion, nr, segments};
use crate::sys::stub::stage::request::{Operation, Status, Transfer};
use crate::wire::channel::Request;

const FD: i32 = -0x6d6f71;
const MAX_TRANSFERS: u64 = 2;
/// How much of a message home buffers.
const MAX_CAPACITY: u64 = 8 << 20;
const TRANSFER_LEN: usize = size_of::<Transfer>();
const MAX_DECLARED: u64 = 8;
/// The most bytes for [`add_note`].
pub(crate) const MAX_NOTE: usize = 16 << 10;

pub(crate) fn is_queue_call(nr: u64, args: &[u64; 6]) -> bool {
    nr == nr::WRITEV && args[0] as i32 == FD
}

/// Whether a queue call needs a request.
pub(crate) fn has_transfers(args: &[u64; 6]) -> bool {
    args[2] > 1
}

pub(crate) fn declared_fds(
    &[_, vector, count, ..]: &[u64; 6],
    memory: &dyn GuestMemory,
) -> Vec<i32> {
    let buffer = (count == 1).then(|| segments(memory, vector, 1)).flatten();
    let bytes = buffer.and_then(|it| {
        memory
            .read_vec(it[0].0, it[0].1.min(4 * MAX_DECLARED) as usize)
            .ok()
    });
    let bytes = bytes.unwrap_or_default();
    Vec::from_iter(bytes.as_chunks().0.iter().map(|it| i32::from_ne_bytes(*it)))
}

/// The bytes that the result of [`QueueCall::forward`] is to write.
pub(crate) fn written_by(forward: &Forward) -> &[u8] {
    &forward.input[..(forward.request.out_ptr - forward.base) as usize]
}

pub(crate) fn transfers_of(forward: &Forward) -> Vec<Transfer> {
    let transfers = forward.input[written_by(forward).len()..]
        .as_chunks::<TRANSFER_LEN>()
        .0
        .iter();
    Vec::from_iter(transfers.map(|it| parse_transfer(it)))
}

/// Has the reply repeat `note` between the transfers and the data that is read.
pub(crate) fn add_note(forward: &mut Forward, note: &[u8]) {
    let request = &mut forward.request;
    for copy in (forward.unpack.copies.iter_mut()).filter(|it| it.from as u64 == request.out_fixed)
    {
        copy.from += note.len();
    }
    forward.input.extend_from_slice(note);
    request.in_len += note.len() as u64;
    request.out_fixed += note.len() as u64;
}

fn parse_transfer(bytes: &[u8]) -> Transfer {
    Transfer::from_words(std::array::from_fn(|index| word64(bytes, 8 * index)))
}

struct Part {
    transfer: Transfer,
    /// The guest's addresses of the transfer and of its data.
    address: u64,
    buffer: u64,
}

pub(crate) struct QueueCall(Vec<Part>);

impl QueueCall {
    /// Returns `None` if it is malformed.
    pub fn parse(
        &[_, vector, count, ..]: &[u64; 6],
        memory: &dyn GuestMemory,
    ) -> Option<QueueCall> {
        let vector = (count <= 2 * MAX_TRANSFERS).then(|| segments(memory, vector, count))??;
        let mut parts = Vec::new();
        for &[(address, len), (buffer, capacity)] in vector.as_chunks().0 {
            let bytes = memory.read_vec(address, TRANSFER_LEN).ok()?;
            let transfer = Transfer {
                capacity: capacity.min(MAX_CAPACITY),
                done: 0,
                // The stub of an earlier release leaves this unchanged.
                status: Status::Failed as u64,
                ..parse_transfer(&bytes)
            };
            let is_valid = match transfer.kind {
                Transfer::ACQUIRE | Transfer::READ => 2 * (parts.len() + 1) == vector.len(),
                kind => kind == Transfer::WRITE,
            };
            if !is_valid || len != TRANSFER_LEN as u64 {
                return None;
            }
            parts.push(Part {
                transfer,
                address,
                buffer,
            });
        }
        Some(QueueCall(parts))
    }

    pub fn fds(&self) -> impl Iterator<Item = i32> {
        let transfers = self.0.iter().map(|part| part.transfer);
        transfers
            .filter(|it| it.kind != Transfer::ACQUIRE)
            .map(|it| it.fd as i32)
    }

    pub fn semaphores(&self) -> impl Iterator<Item = u64> {
        let transfers = self.0.iter().map(|part| part.transfer);
        transfers
            .flat_map(|it| [it.lock, it.slots])
            .filter(|at| *at != 0)
    }

    /// The size of the buffer that it needs at home.
    pub fn staging_len(&self) -> u64 {
        let len = |part: &Part| TRANSFER_LEN as u64 + part.transfer.capacity.next_multiple_of(8);
        self.0.iter().map(len).sum::<u64>() + MAX_NOTE as u64
    }

    /// The buffer at `base` gets the data to write, the transfers, and the data that is read.
    pub fn forward(&self, memory: &dyn GuestMemory, base: u64) -> Result<Forward, Fault> {
        let (mut input, mut transfers, mut copies) = (Vec::new(), Vec::new(), Vec::new());
        let mut output = |from, to, max, count| {
            copies.push(Copy {
                from,
                to,
                max,
                count,
                skip: 0,
                when: When::Success,
                lenient: false,
            })
        };
        let mut out_max = 0;
        for &Part {
            transfer,
            address,
            buffer,
        } in &self.0
        {
            let start = transfers.len();
            transfers.extend_from_slice(transfer.to_words().map(u64::to_le_bytes).as_flattened());
            output(start, address, TRANSFER_LEN as u64, Count::All);
            if transfer.kind == Transfer::WRITE {
                let end = input.len();
                input.reserve(transfer.capacity as usize + self.0.len() * TRANSFER_LEN + 16);
                input.resize(end + transfer.capacity as usize, 0);
                memory.read(buffer, &mut input[end..])?;
            } else {
                let offset = start + offset_of!(Transfer, done);
                out_max = transfer.capacity;
                output(
                    transfers.len(),
                    buffer,
                    out_max,
                    Count::At { offset, width: 8 },
                );
            }
        }
        input.resize(input.len().next_multiple_of(8), 0);
        let request = Request {
            in_len: (input.len() + transfers.len()) as u64,
            in_ptr: base,
            out_ptr: base + input.len() as u64,
            out_fixed: transfers.len() as u64,
            out_max,
            ..Request::of(Operation::Queue {
                count: self.0.len() as u64,
                data: base,
            })
        };
        input.append(&mut transfers);
        let unpack = Unpack {
            copies,
            ..Unpack::default()
        };
        Ok(Forward {
            request,
            input,
            base,
            unpack,
            step: Portion::Only,
        })
    }
}
