//! The stub: a page of code that makes the home process of an away program its deputy. `wire::channel` describes its protocol.
//!
//! ```text
//! B + CODE       one page of code (code.rs)
//! B + DATA       state, saved signal actions, queue of caught signals (data.rs)
//! B + FRAME      rollback frame, a complete `rt_sigframe` (frame.rs)
//! B + STAGE      the second stage, compiled from Rust (stage/)
//!   … STACK_TOP  stack
//! B + STAGING    a request's header, its inline input, output of calls
//! ```
//!
//! Whoever starts it keeps all signals blocked from before the first instruction until a `SET_ACTIONS` request has mirrored
//! the dispositions; a `SET_MASK` request then lets signals in. The mirrored actions have no `SA_RESTART` and block all signals.

pub mod aside;
mod code;
mod data;
pub(crate) mod file_state;
pub mod frame;
pub(crate) mod ipc_wait;
pub mod layout;
pub mod rest;
pub(crate) mod script;
mod snapshot;
pub(crate) mod stage;
#[cfg(test)]
mod tests;
pub mod timed;

pub use data::{
    ASIDE_AT, DECIDED, Data, HANDED, LANDING, LEAVING, LOST, LOST_LEN, OPENED, PARKED, SPARE, UNDO,
    landing, leads_home,
};
pub(crate) use data::{COMMITTED, RECOVERY_STATE, ROLLBACK};
pub(crate) use snapshot::Snapshot;

use std::mem::offset_of;
use std::sync::LazyLock;

use layout::{DATA, INTERRUPTED, STAGE};

/// Offset of the first instruction: connect (if told to), then serve.
pub const ENTRY: u64 = 0;
const HANDLER: u64 = 0x10;
const RESTORER: u64 = 0x20;
const GADGET: u64 = 0x30;
/// Offset of the instruction at which a thread begins that is sent home by its tracer: as one that has lost its channel.
pub const LAND: u64 = 0x40;
/// Offset just behind the `syscall` instruction of abortable calls.
const CALL_END: u64 = 0x7a;
/// The same of other calls.
const PLAIN_END: u64 = 0x91;

const STAGE_CODE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/stage.bin"));
const STAGE_POINTERS: &[usize] = include!(concat!(env!("OUT_DIR"), "/stage_pointers.rs"));

/// The code at `CODE`.
pub(crate) fn first_page() -> &'static [u8] {
    code::bytes()
}

/// The code at `STAGE` of the stub at `base`.
pub(crate) fn second_stage(base: u64) -> Vec<u8> {
    stage::relocate::relocated(STAGE_CODE, STAGE_POINTERS, base + STAGE)
}

/// The stub's code, to be copied to `B + CODE` before its data and rollback frame. Any pointers in the second stage are those
/// for the first of [`layout::PLACES`].
pub fn code() -> &'static [u8] {
    static IMAGE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut image = code::bytes().to_vec();
        image.resize(STAGE as usize, 0);
        [image, second_stage(layout::PLACES[0])].concat()
    });
    &IMAGE
}

/// Offset of the signal handler (for actions with `SA_SIGINFO` and all signals blocked).
pub const fn handler() -> u64 {
    HANDLER
}

/// Offset of the handler's return path, the `sa_restorer`.
pub const fn restorer() -> u64 {
    RESTORER
}

/// Offset of a `syscall; int3`.
pub const fn gadget() -> u64 {
    GADGET
}

/// Whether `address` is in the room of stubs.
pub fn is_inside(address: u64) -> bool {
    first_of(address).is_some()
}

/// The base of a process's first stub, by an address in its room.
pub fn first_of(address: u64) -> Option<u64> {
    let mut places = layout::PLACES.into_iter();
    places.find(|base| (*base..base + layout::ROOM).contains(&address))
}

/// Offset of a word that is not zero while the process is a deputy.
pub const fn serving() -> u64 {
    DATA + offset_of!(data::Page, serving) as u64
}

/// Offset of the room for a `struct pollfd` and, [`time`], a `timespec` behind it.
pub const fn ready() -> u64 {
    const { assert!(offset_of!(data::Page, time) == offset_of!(data::Page, ready) + 8) };
    DATA + offset_of!(data::Page, ready) as u64
}

/// Offset of the room for a `timespec`.
pub const fn time() -> u64 {
    DATA + offset_of!(data::Page, time) as u64
}

/// Offset of the number of the thread whose call that is, and of how often it had begun to wait before (64 bits each).
pub fn time_of() -> u64 {
    const {
        assert!(offset_of!(data::Page, time_count) == offset_of!(data::Page, time_of) + 8);
        assert!(offset_of!(data::Page, time_of) == offset_of!(data::Page, time_over) + 8);
    }
    DATA + offset_of!(data::Page, time_of) as u64
}

/// Offset of the point in time at which that is over.
pub const fn time_over() -> u64 {
    DATA + offset_of!(data::Page, time_over) as u64
}

/// Whether a deputy is stopped just behind (or inside) the call of a request.
pub fn is_behind_call(rip: u64, base: u64) -> bool {
    rip == base + CALL_END || rip == base + PLAIN_END
}

/// What a deputy that was stopped by ptrace must be given in `rax` and `orig_rax` so that the stub answers [`INTERRUPTED`]: for a
/// program's call that the kernel interrupted before it had an effect.
///
/// `None`: nothing is to be changed. The stub's own calls go on by themselves, a call that has its result keeps it, and
/// `-EINTR` that came from a caught signal (the handler has run: `orig_rax` is -1) is the program's to see. A deputy may also be
/// found just before its call, so whoever wants it out of a call asks again until the call is answered.
pub fn after_interrupt(rip: u64, rax: u64, orig_rax: u64, base: u64) -> Option<(u64, u64)> {
    let interrupted = matches!(rax as i64, -512 | -513 | -514 | -516 | -4);
    let in_call = rip == base + CALL_END && orig_rax as i64 >= 0;
    (interrupted && in_call).then_some((INTERRUPTED as u64, u64::MAX))
}
