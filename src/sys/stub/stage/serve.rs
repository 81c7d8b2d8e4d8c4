//! Executes lists and operations.

use core::slice;

use super::super::layout::LISTED_LEN;
use super::file_format::FileState;
use super::journal::COUNTED;
use super::list::{END, Failure, REQUIRED, RETRIED};
use super::machine::{Fault, Machine, syscall};
use super::recovery::Base;
use super::request::{ACCESS_DONE, Extent, Header, Operation, Transfer, WordUpdate};
use super::{files, lz77, queue, script};

const SYS_WRITE: u64 = 1;
const SYS_OPEN: u64 = 2;
const SYS_RT_SIGPROCMASK: u64 = 14;
const SYS_PWRITE64: u64 = 18;
const SYS_OPENAT: u64 = 257;
const SIG_SETMASK: u64 = 2;
const SIGBUS: u64 = 7;
const SIGSEGV: u64 = 11;
const EINTR: i64 = 4;
const EFAULT: i64 = 14;

#[repr(C)]
pub struct Answer {
    pub value: i64,
    /// The bytes to send from `out_ptr`.
    pub len: u64,
}

#[repr(C, packed)]
pub struct ListEntry {
    nr: u64,
    args: [u64; 6],
    result: i64,
}

/// Makes the syscalls of a list. One may write the arguments of a later one. Returns 0 or a [`Failure`].
///
/// Signals are blocked during required syscalls, because a fatal one would cut a write short.
///
/// # Safety
///
/// The list must be writable and well formed.
pub unsafe extern "C" fn run_list(mut entry: *mut ListEntry) -> i64 {
    let mut blocked = None;
    // SAFETY: see above; nothing is borrowed.
    unsafe {
        while (*entry).nr != END {
            let (flags, args) = ((*entry).nr, (*entry).args);
            if flags & REQUIRED == 0 {
                blocked = None;
            } else if blocked.is_none() {
                blocked = Some(BlockedSignals::new());
            }
            let count = |written| {
                if args[4] != 0 {
                    Base::new(args[4]).save_reply(written, 0, 0, COUNTED);
                }
            };
            let result = match flags & !(RETRIED | REQUIRED) {
                nr @ (SYS_WRITE | SYS_PWRITE64) if flags & REQUIRED != 0 => {
                    files::write_records(nr, args, count)
                }
                nr => syscall(nr, args),
            };
            if result < 0 && flags & REQUIRED != 0 {
                if args[4] != 0 {
                    Base::new(args[4]).uncount(files::dropped_bytes(args[0]));
                }
                let (fd, errno) = (args[0] as i32, -result as u16);
                return Failure { fd, errno }.encode();
            }
            if result != -EINTR || flags & RETRIED == 0 {
                (*entry).result = result;
                entry = entry.byte_add(LISTED_LEN);
            }
        }
    }
    0
}

/// # Safety
///
/// The operation's buffers must be valid and aligned, except those in shared memory.
pub unsafe fn serve(machine: &impl Machine, header: &Header) -> Answer {
    let (out, mut len) = (header.out_ptr, header.out_fixed);
    let value = match Operation::decode(header) {
        None => 0,
        Some(Operation::Append {
            base,
            len,
            offset,
            start,
            fd,
        }) => {
            // SAFETY: see above.
            unsafe { Base::new(base) }.append(fd, (header.in_ptr, len), offset, start)
        }
        Some(Operation::Copy { to, from, len }) => access(|| machine.copy(to, from, len)),
        Some(Operation::Update { address, update }) => access(|| {
            let old = machine.update(address, |old| updated(old, &update))?;
            machine.copy(out, &raw const old as u64, 8)
        }),
        Some(Operation::Scatter {
            extents,
            count,
            mut data,
        }) => access(|| {
            // SAFETY: see above.
            let extents =
                unsafe { slice::from_raw_parts(extents as *const Extent, count as usize) };
            for &[to, len] in extents {
                machine.copy(to, data, len)?;
                data += len;
            }
            Ok(())
        }),
        Some(Operation::Script { first, key, limit }) => {
            // SAFETY: see above.
            len = unsafe { script::run(first, key, out, limit) } - out;
            len as i64
        }
        Some(Operation::CompressedScript {
            first,
            key,
            limit,
            list,
        }) => {
            // SAFETY: see above.
            unsafe {
                let input =
                    slice::from_raw_parts(header.in_ptr as *const u8, header.in_len as usize);
                lz77::decompress(input, list as *mut u8);
                if let value @ ..0 = run_list(list as *mut ListEntry) {
                    return Answer { value, len: 0 };
                }
                len = script::run(first, key, out, limit) - out;
            }
            len as i64
        }
        Some(Operation::Queue { count, data }) => {
            // SAFETY: see above.
            let transfers =
                unsafe { slice::from_raw_parts_mut(out as *mut Transfer, count as usize) };
            len = queue::run(machine, transfers, data, out + len) - out;
            0
        }
        Some(Operation::FileStates { fds, count }) => {
            let (fds, states) = (fds as *const u64, out as *mut FileState);
            for index in 0..count as usize {
                // SAFETY: see above.
                unsafe { files::describe(*fds.add(index), false, &mut *states.add(index)) };
            }
            1
        }
        Some(Operation::Describe { nr, args }) => {
            // SAFETY: see above.
            return unsafe { describe(machine, header, nr, args) };
        }
    };
    Answer { value, len }
}

/// # Safety
///
/// As for [`serve`].
unsafe fn describe(machine: &impl Machine, header: &Header, nr: u64, args: [u64; 4]) -> Answer {
    if header.mask != 0 {
        // SAFETY: see above.
        if let value @ ..0 = unsafe { run_list(header.mask as *mut ListEntry) } {
            return Answer { value, len: 0 };
        }
    }
    let [a, b, c, d] = args;
    let value = machine.abortable(nr, [a, b, c, d, 0, 0]);
    if value < 0 {
        return Answer { value, len: 0 };
    }
    let is_new = matches!(nr, SYS_OPEN | SYS_OPENAT);
    let fd = if is_new { value as u64 } else { a };
    // SAFETY: see above.
    let state = unsafe { &mut *(header.out_ptr as *mut FileState) };
    files::describe(fd, is_new, state);
    let len = size_of::<FileState>() as u64;
    Answer { value, len }
}

fn updated(old: u64, update: &WordUpdate) -> u64 {
    if old & update.compared != update.expected {
        return old;
    }
    let new = (old & update.and ^ update.xor).wrapping_add(update.add);
    old & !update.changed | new & update.changed
}

/// Unblocks faults during an access, since a blocked one would kill the process.
fn access(run: impl FnOnce() -> Result<(), Fault>) -> i64 {
    let mask = swap_mask(!(1 << (SIGBUS - 1) | 1 << (SIGSEGV - 1)));
    let result = run();
    swap_mask(mask);
    result.map_or(-EFAULT, |()| ACCESS_DONE)
}

/// Blocks all signals until it is dropped.
struct BlockedSignals {
    old_mask: u64,
}

impl BlockedSignals {
    fn new() -> BlockedSignals {
        let old_mask = swap_mask(u64::MAX);
        BlockedSignals { old_mask }
    }
}

impl Drop for BlockedSignals {
    fn drop(&mut self) {
        swap_mask(self.old_mask);
    }
}

fn swap_mask(mut mask: u64) -> u64 {
    let address = &raw mut mask as u64;
    // SAFETY: it writes only `mask`.
    unsafe { syscall(SYS_RT_SIGPROCMASK, [SIG_SETMASK, address, address, 8, 0, 0]) };
    mask
}
