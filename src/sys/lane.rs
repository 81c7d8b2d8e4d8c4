//! Code by which a guest sends and receives on a connection of its host, and the *board*: memory of both, in which they tell each other what may be
//! done and what was.
//!
//! A *frame* is a head of four words with a text behind it. A `write` puts one into the board's *log* and sends it from there, as the host can again. A
//! `read` receives one, or of a stream a part of one. A wait that does not wait looks for heads. The reader of a stream sends *receipts*, which give
//! its writer room. Whatever else happens, the program makes its call as it would have, and its host goes on from where
//! the code has got.

mod record;
mod snapshot;
#[cfg(test)]
mod tests;

use std::arch::global_asm;
use std::mem::offset_of;
use std::ops::Range;

use super::backing::HUGE;
use super::bypass::CALL_LEN;
use record as at;
pub use record::{
    Carriage, Frames, HEAD_LEN, LONG_FRAME, LONGEST, SEND_FLAGS, Terms, WAIT, Window, record, wait,
};
pub use snapshot::{Snapshot, Spot, Tally};

/// Offset in the host's page of code of the code for lanes, which ends with that page.
pub const CODE: u64 = 0x780;
/// Offset from that page of the board, and bytes of that. It may have huge pages.
pub const BOARD: u64 = HUGE;
pub const BOARD_LEN: u64 = LOG.end;
/// Where the board has its log. Before that it has what concerns the call under way, and a record for each lane.
pub const LOG: Range<u64> = (at::STAGING + at::STAGING_LEN) as u64..8 * HUGE;
/// How many records there are.
pub const LANES: usize = 16;
const _: () = assert!(record(LANES) <= WAIT as u64);
/// The call by which the code asks for more than its terms allow; no other has this number. Its first argument is the descriptor.
pub const RENEW: u64 = 0xffe;
/// The calls of a program that the code makes: waits, if they do not wait, and transfers.
pub const WAITS: [u64; 2] = [libc::SYS_poll as u64, libc::SYS_epoll_wait as u64];
pub const CALLS: [u64; 7] = [
    libc::SYS_readv as u64,
    libc::SYS_writev as u64,
    libc::SYS_read as u64,
    libc::SYS_write as u64,
    libc::SYS_recvfrom as u64,
    libc::SYS_sendto as u64,
    libc::SYS_sendmsg as u64,
];

unsafe extern "C" {
    static mos_lane_begin: u8;
    static mos_lane_saved: u8;
    static mos_lane_called: u8;
    static mos_lane_counted: u8;
    static mos_lane_done: u8;
    static mos_lane_back: u8;
    static mos_lane_end: u8;
}

global_asm!(
    include_str!("lane.s"),
    board = const BOARD - CODE,
    rax = const at::RAX,
    rdi = const at::RDI,
    rsi = const at::RSI,
    rdx = const at::RDX,
    r8 = const at::R8,
    r9 = const at::R9,
    r10 = const at::R10,
    call = const at::CALL,
    result = const at::RESULT,
    way = const at::WAY,
    asked = const at::ASKED,
    offset = const at::OFFSET,
    parts = const at::PARTS,
    parts_len = const at::PARTS_LEN,
    count = const at::COUNT,
    text = const at::TEXT,
    looks = const at::LOOKS,
    entry = const at::ENTRY,
    waits = const at::WAITS,
    lacks = const at::LACKS,
    staging = const at::STAGING,
    staging_len = const at::STAGING_LEN,
    wait = const WAIT,
    list = const at::LIST,
    entries_len = const at::ENTRIES_LEN,
    entries = const at::ENTRIES,
    records = const at::ENTRY_RECORDS,
    fd = const at::FD,
    model = const at::MODEL,
    len_at = const at::LEN_AT,
    kind = const at::KIND,
    flags = const at::FLAGS,
    send_flags = const at::SEND_FLAGS,
    log = const at::LOG,
    long = const at::LONG,
    file = const at::FILE,
    sends = const at::SENDS,
    receives = const at::RECEIVES,
    sent = const at::SENT,
    gone = const at::GONE,
    received = const at::RECEIVED,
    given = const at::GIVEN,
    taken = const at::TAKEN,
    last_len = const at::LAST_LEN,
    last_note = const at::LAST_NOTE,
    head = const at::HEAD,
    receipt = const at::RECEIPT,
    read_before = const at::READ_BEFORE,
    every = const at::EVERY,
    heard = const at::HEARD,
    credit = const at::CREDIT,
    awaits = const at::AWAITS,
    told = const at::TOLD,
    seen = const at::SEEN,
    peeked = const at::PEEKED,
    short_frame = const at::SHORT_FRAME,
    head_len = const HEAD_LEN,
    longest = const LONGEST,
    call_len = const CALL_LEN,
    messages = const Carriage::Messages as u64,
    socket = const Carriage::Socket as u64,
    renew = const RENEW,
    read = const libc::SYS_read,
    write = const libc::SYS_write,
    recvfrom = const libc::SYS_recvfrom,
    sendto = const libc::SYS_sendto,
    sendmsg = const libc::SYS_sendmsg,
    name = const offset_of!(libc::msghdr, msg_name),
    vector = const offset_of!(libc::msghdr, msg_iov),
    vector_len = const offset_of!(libc::msghdr, msg_iovlen),
    control_len = const offset_of!(libc::msghdr, msg_controllen),
    sendfile = const libc::SYS_sendfile,
    readv = const libc::SYS_readv,
    writev = const libc::SYS_writev,
    poll = const libc::SYS_poll,
    epoll_wait = const libc::SYS_epoll_wait,
    most_parts = const libc::UIO_MAXIOV,
    most_count = const i32::MAX,
    readable = const libc::EPOLLIN,
    writable_bit = const libc::POLLOUT.trailing_zeros(),
    whole = const libc::PIPE_BUF,
    eagain = const libc::EAGAIN,
    dontwait = const libc::MSG_DONTWAIT,
    peek = const libc::MSG_PEEK,
    waitall = const libc::MSG_WAITALL,
    nosignal = const libc::MSG_NOSIGNAL,
);

/// The code, which runs at [`CODE`].
pub fn code() -> &'static [u8] {
    let len = offset(&raw const mos_lane_end) as usize;
    // SAFETY: the symbols bound one piece of code in this binary's text, which is never written.
    unsafe { std::slice::from_raw_parts(&raw const mos_lane_begin, len) }
}

/// Offset in the code of one of its symbols.
fn offset(symbol: *const u8) -> u64 {
    symbol as u64 - &raw const mos_lane_begin as u64
}

/// What a thread at this address is doing, where the host has its page of code at `stub`.
pub fn spot(stub: u64, address: u64) -> Spot {
    let at = address.wrapping_sub(stub + CODE);
    let between = |from, to| (offset(from)..offset(to)).contains(&at);
    if between(&raw const mos_lane_begin, &raw const mos_lane_saved) {
        Spot::Saves
    } else if between(&raw const mos_lane_called, &raw const mos_lane_counted) {
        Spot::Called
    } else if between(&raw const mos_lane_done, &raw const mos_lane_back) {
        Spot::Done
    } else if at < offset(&raw const mos_lane_end) {
        Spot::Within
    } else {
        Spot::Outside
    }
}
