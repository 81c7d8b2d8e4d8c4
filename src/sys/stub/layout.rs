//! Where things are in the stub's range, and the numbers of the protocol that its code serves (`wire::channel` describes it).

/// Size of the stub's range in the address space of a process, and of its reservation in a guest.
pub const STUB_SIZE: u64 = 0x80000;
/// Where the stub is put, the first place where nothing is and all the room behind it is free.
///
/// The first is what all users of fixed addresses leave alone, and what those that look at their mappings take for a program's: the sanitizers
/// of gcc and clang (for threads it must lie below the executables, which the kernel puts at 85.3 TiB and above). Programs that choose addresses
/// by chance (the machines of JavaScript, some allocators) do so below 64 TiB.
pub const PLACES: [u64; 6] = [
    0x5500_0000_0000,
    0x5f00_0000_0000,
    0x4200_0000_0000,
    0x4a00_0000_0000,
    0x6800_0000_0000,
    0x7000_0000_0000,
];
/// What belongs to mos from the base of a process's first stub on: that stub, its larger staging areas, and further threads' stubs.
pub const ROOM: u64 = 256 << 30;
/// Distance from the base of a process's first stub to those of its further threads, side by side.
pub const THREADS: u64 = 2 << 30;
/// Distance from the base of a process's first stub to the list of calls that put things back at home ([`stub::UNDO`](super::UNDO)), and bytes of that.
pub const UNDO_LIST: u64 = 1 << 30;
pub const UNDO_LEN: u64 = 16 << 10;
/// Distance from the base of a process's first stub to the larger staging areas of its threads.
pub const BIG: u64 = 4 << 30;
/// Distance between two of those, and the most that each can have.
pub const BIG_SIZE: u64 = 512 << 20;
/// How many there are; those of further threads are where the kernel puts them.
pub const BIG_AREAS: u64 = 120;
/// Distance from the base of a process's first stub to the list of what was put aside ([`PUT_BACK`]), and most bytes of that; the memory itself
/// lies behind it.
pub const ASIDE: u64 = BIG + BIG_AREAS * BIG_SIZE;
pub const ASIDE_LIST: u64 = 1 << 20;
const _: () = assert!(ASIDE + ASIDE_LIST < ROOM);
/// The base of the stub of a process's thread number `at`; `base` is that of the first.
pub const fn stub_of(base: u64, at: u64) -> u64 {
    if at == 0 {
        base
    } else {
        base + THREADS + (at - 1) * STUB_SIZE
    }
}
/// Offset in the stub's range of its code (one page, read and execute).
pub const CODE: u64 = 0;
/// Offset of the instruction at which a child goes on, whichever stub has forked.
pub(super) const BORN: u64 = 0x48;
/// Offset of the data page (`sys::stub` documents its fields).
pub const DATA: u64 = 0x1000;
/// Offset of the rollback frame: a complete `rt_sigframe` as the kernel lays it out, at most [`FRAME_SIZE`] bytes.
pub const FRAME: u64 = 0x3000;
/// Room for the rollback frame.
pub const FRAME_SIZE: u64 = 0x5000;
/// Offset and size of the second stage (read and execute), which starts with its entry for operations.
pub(crate) const STAGE: u64 = FRAME + FRAME_SIZE;
pub(crate) const STAGE_SIZE: u64 = 0x4000;
/// Offset of its entry for lists.
pub(crate) const STAGE_LIST: u64 = STAGE + 8;
/// Offsets of its entries for saving a reply, and for waiting for a recovery.
pub(crate) const STAGE_SAVE: u64 = STAGE + 16;
pub(crate) const STAGE_AWAIT: u64 = STAGE + 24;
/// Offset just past the stub's stack, which grows down to the second stage. It must hold that stage's frames, under 2 KiB, and one
/// signal frame, which has 12 KiB with AMX.
pub const STACK_TOP: u64 = 0x10000;
/// Offset of the staging area; a request's header is received at its beginning. What comes behind the header begins a page, as
/// direct transfers to devices (`O_DIRECT`) demand.
pub const STAGING: u64 = INLINE_IN - REQUEST_LEN as u64;
/// Size of the staging area.
pub const STAGING_SIZE: u64 = STUB_SIZE - STAGING;
/// Offset of the record of a frozen process, at the end of the staging area: the control message by which its first thread received the
/// descriptors that hold it.
pub const PARKING: u64 = STUB_SIZE - 0x1000;
/// Bytes of a request's header.
pub const REQUEST_LEN: usize = 112;
/// Offset in the stub's range of input that is received inline.
pub const INLINE_IN: u64 = 0x11000;
/// Bytes of an answer's header.
pub const ANSWER_LEN: usize = 16;
/// Bytes of a `siginfo_t`.
pub const SIGINFO_LEN: usize = 128;

/// This request is a call of the program itself: from now on there is no way back to the state at departure.
pub const PROGRAM: u64 = 1;
/// With [`NO_CALL`]: part of the encoding of `stage::request::Operation`.
pub(crate) const ACCESS: u64 = 2;
/// The answer carries as many bytes more as the call's result says: so many, or so many units of the size that stands in the flags
/// from bit [`UNIT_SHIFT`] on (0: bytes).
pub const OUT_BY_RESULT: u64 = 4;
/// See [`OUT_BY_RESULT`].
pub const UNIT_SHIFT: u32 = 32;
/// No system call: only input and output (to write or read the deputy's memory).
pub const NO_CALL: u64 = 8;
/// Signals that are caught while this call has not started yet abort it (`value` is [`ABORTED`]); set on every call of a program.
pub const ABORTABLE: u64 = 16;
/// No system call: store the 64 signal actions (32 bytes each, as `rt_sigaction` gives them) at `out_ptr`.
pub const GET_ACTIONS: u64 = 32;
/// No system call: set the signal actions from 64 entries of 32 bytes at `in_ptr`; entries of SIGKILL and SIGSTOP are skipped.
pub const SET_ACTIONS: u64 = 64;
/// Make the calls of a list, one after the other: with [`NO_CALL`] of that at `in_ptr`, else of that at `mask`, and then the request's own call. Each has
/// [`LISTED_LEN`] bytes: number, six arguments, the result, which is stored there, and room for what the call stores. A number of -1 ends the list.
pub const LIST: u64 = 128;
/// See [`LIST`].
pub const LISTED_LEN: usize = 96;
/// After the call, remember `args[1..]`'s mask as the program's: the call is `rt_sigprocmask(SIG_SETMASK)` of this deputy and
/// the mask is in the request's `mask`.
pub const SET_MASK: u64 = 256;
/// The call is a `clone` of a thread with a stack of its own, on which the address of the entry of its own stub lies.
/// With [`NO_CALL`]: run a script (`script.rs`), after any [`LIST`].
pub const THREAD: u64 = 1024;
/// The call is a `clone` of a process. That serves the channel whose descriptor is in the request's `mask`, which its parent closes, also if the call fails.
/// It does so in the first stub, whose base is `args[5]`.
pub const FORK: u64 = 32768;
/// No system call: close the channel and end this thread with status `args[0]`.
pub const END_THREAD: u64 = 2048;
/// No system call: the hand-over of the whole process is final, by `args[0]`: [`FINAL`] or [`AT_HOME`].
pub const SETTLE: u64 = 4096;
/// The new owner has the process for good.
pub const FINAL: u32 = 1;
/// The process is at home: each thread whose channel ends goes on there, by the frame that was prepared in its stub, when as many have
/// come that far as belong together.
pub const AT_HOME: u32 = 3;
/// Forget the rollback frame without being a program's call.
pub const COMMIT: u64 = 512;

/// With [`NO_CALL`]: put memory back that was put aside, by the list whose address is at `stub::ASIDE_AT` in the first stub's range. The answer is
/// 0, or 1 if some of it could not be. The list is one for [`LIST`], of `mremap`s with `MREMAP_FIXED` that have been made, and of which those count that
/// have succeeded. Behind its end stand the address and the length of the list's own memory, which is unmapped.
pub const PUT_BACK: u64 = 16384;

/// A count of signals stands in the flags from bit [`HEARD_SHIFT`] on, 16 bits: those of which the owner has heard. If there were more, an
/// abortable call has crossed one on its way, and is aborted.
pub const HEARD: u64 = 8192;
/// See [`HEARD`].
pub const HEARD_SHIFT: u32 = 16;

/// `value` of an answer whose call was not started, or was interrupted by a mover before it had any effect: issue it again.
pub const ABORTED: i64 = -5000;
/// The same of a call that had begun to wait: for a signal that comes with it, it counts as interrupted.
pub const INTERRUPTED: i64 = -5001;

/// `value` of an answer to no request: the channel's new owner is gone before the hand-over was final, and its former owner, who
/// receives this, owns the deputy again.
pub const FELL_BACK: i64 = -5002;

/// Kinds of answer frames.
pub const KIND_REPLY: u32 = 1;
pub const KIND_SIGNAL: u32 = 2;
