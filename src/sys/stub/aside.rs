//! Memory of a deputy that is put aside: what is there of it stays in the process, behind its stubs, and its places are empty.

use super::layout::{ASIDE, ASIDE_LIST, LISTED_LEN, ROOM};
use crate::sys::backing::HUGE;
use crate::sys::pagemap::PAGE;

/// Of `mremap`: the memory moves, and its place stays mapped.
const MOVES: u64 = (libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED | libc::MREMAP_DONTUNMAP) as u64;
/// Entries that there is room for, and behind them the end.
const MOST: usize = ASIDE_LIST as usize / LISTED_LEN - 1;

/// The list of calls that put these ranges aside, each of which lies in one area; `base` is that of the process's first stub. `None`: there is not
/// room for all.
pub fn list(base: u64, ranges: &[(u64, u64)]) -> Option<Vec<u8>> {
    let own = base + ASIDE;
    // Areas that do not touch each other do not become one.
    let mut to = own + ASIDE_LIST + PAGE;
    let mut words = Vec::with_capacity((ranges.len() + 1) * LISTED_LEN / 8);
    for (start, end) in ranges {
        let len = end - start;
        if len >= HUGE {
            // Huge pages stay whole.
            to += start.wrapping_sub(to) % HUGE;
        }
        words.extend([libc::SYS_mremap as u64, *start, len, len, MOVES, to, 0]);
        words.resize(words.len().next_multiple_of(LISTED_LEN / 8), 0);
        to = to.checked_add(len + PAGE)?;
    }
    words.extend([u64::MAX, own, ASIDE_LIST]);
    let fits = ranges.len() <= MOST && to <= base + ROOM;
    fits.then(|| words.into_iter().flat_map(u64::to_le_bytes).collect())
}
