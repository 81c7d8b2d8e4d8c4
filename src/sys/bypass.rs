//! Code by which a guest reads and writes some of its descriptors without its host. A filter cannot know which these are, but it can tell where a call
//! comes from. So a call of the program is led here: with a permit it is made here, and without one where it was, from where it is notified.

use std::arch::global_asm;
use std::ops::Range;

use super::abi::PAGE;
use super::ids::Fd;

/// How many permits there are. The last is that of waits; descriptors below its number can have one.
pub const PERMITS: usize = 1024;
pub const WAITS: i32 = PERMITS as i32 - 1;
/// Bytes of one.
pub const PERMIT_LEN: usize = 16;
/// Bytes of an entry in the table of [`code_for_buffer`]: the position and the length of a write, as `u32`.
pub(crate) const LAST_WRITE_LEN: usize = 8;
/// Most bytes of the program's instruction that the code begins with.
const DISPLACED: usize = 5;
/// Bytes of the instruction that makes a call.
pub const CALL_LEN: u64 = 2;
/// The calls that the code makes.
pub const CALLS: [u64; 5] = [
    libc::SYS_read as u64,
    libc::SYS_write as u64,
    libc::SYS_pread64 as u64,
    libc::SYS_pwrite64 as u64,
    libc::SYS_lseek as u64,
];

unsafe extern "C" {
    static mos_bypass_begin: u8;
    static mos_bypass_called: u8;
    static mos_bypass_data: u8;
    static mos_bypass_end: u8;
    static mos_buffered_begin: u8;
    static mos_buffered_called: u8;
    static mos_buffered_data: u8;
}

global_asm!(
    include_str!("bypass.s"),
    displaced = const DISPLACED,
    waits = const WAITS,
    poll = const libc::SYS_poll,
    epoll_wait = const libc::SYS_epoll_wait,
    permit_shift = const PERMIT_LEN.ilog2(),
    page_shift = const PAGE.ilog2(),
    last_write_shift = const LAST_WRITE_LEN.ilog2(),
    read = const libc::SYS_read,
    write = const libc::SYS_write,
    pread = const libc::SYS_pread64,
    pwrite = const libc::SYS_pwrite64,
    lseek = const libc::SYS_lseek,
    seek_set = const libc::SEEK_SET,
    seek_cur = const libc::SEEK_CUR,
);

/// What may be done with a descriptor: it can be read, and written as far as there is room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permit {
    /// Its position is not further than this.
    pub position: u64,
    /// So long the file may get by it.
    pub room: u64,
}

impl Permit {
    /// As the code reads it. Zeros permit nothing.
    pub fn bytes(self) -> Vec<u8> {
        let words = [self.position, self.room.saturating_add(1)];
        words.map(u64::to_le_bytes).concat()
    }
}

/// A permit that leads to the lane with its record at this address ([`lane`](super::lane)), as the code reads it.
pub fn lane_permit(record: u64) -> Vec<u8> {
    [record, 0].map(u64::to_le_bytes).concat()
}

/// Offset in the code of one of its symbols.
fn offset(symbol: *const u8) -> usize {
    symbol as usize - &raw const mos_bypass_begin as usize
}

/// Bytes of the code.
pub fn len() -> usize {
    offset(&raw const mos_bypass_end)
}

/// Where in the code a thread is that has made its call. Anywhere else it can begin again.
pub fn called() -> usize {
    offset(&raw const mos_bypass_called)
}

/// The code, which runs wherever it is put, for a program's call at address `call`. `displaced`: the instruction in front of that, whose place the jump
/// to here has taken. `permits` and `lane`: where those are, and the code for lanes.
///
/// # Panics
///
/// If the instruction is longer than a jump.
pub fn code(displaced: &[u8], call: u64, permits: u64, lane: u64) -> Vec<u8> {
    // SAFETY: the symbols bound one piece of code in this binary's text, which is never written.
    let whole = unsafe { std::slice::from_raw_parts(&raw const mos_bypass_begin, len()) };
    let mut code = whole[..offset(&raw const mos_bypass_data)].to_vec();
    code[..DISPLACED][..displaced.len()].copy_from_slice(displaced);
    code.extend(
        [call, call + CALL_LEN, permits, lane]
            .map(u64::to_le_bytes)
            .concat(),
    );
    code
}

/// Like [`code`], but it makes only writes to `fd` from `sources`, within the permit at address `permit`.
/// It records the last write that starts in each page in the table at address `table`.
/// It is shorter than [`len`]. Also returns what [`called`] does.
pub(crate) fn code_for_buffer(
    (displaced, call): (&[u8], u64),
    (fd, permit): (Fd, u64),
    table: u64,
    sources: &Range<u64>,
) -> (Vec<u8>, usize) {
    let begin = &raw const mos_buffered_begin;
    let [called, data] = [&raw const mos_buffered_called, &raw const mos_buffered_data]
        .map(|it| it as usize - begin as usize);
    // SAFETY: the symbols bound one piece of code in this binary's text, which is never written.
    let mut code = unsafe { std::slice::from_raw_parts(begin, data) }.to_vec();
    code[..DISPLACED][..displaced.len()].copy_from_slice(displaced);
    let words = [
        call,
        call + CALL_LEN,
        permit,
        table,
        fd.arg(),
        sources.start,
        sources.end,
    ];
    code.extend(words.map(u64::to_le_bytes).concat());
    debug_assert!(code.len() <= len());
    (code, called)
}
