//! Contents that have come, put where they belong.

use std::collections::BTreeSet;
use std::io;

use crate::image::transfer::missing_pages::Late;
use crate::sys::missing::Filled;
use crate::sys::pagemap::PAGE;
use crate::sys::writes::WriteWatch;

pub(super) enum Contents {
    Bytes(Vec<u8>),
    Zeros(usize),
}

/// False: not all of it now.
pub(super) fn fill_one(
    (watch, late): (&WriteWatch, &mut Late),
    waiting: &mut BTreeSet<u64>,
    start: u64,
    contents: &Contents,
) -> io::Result<bool> {
    let len = match contents {
        Contents::Bytes(bytes) => bytes.len(),
        Contents::Zeros(len) => *len,
    };
    let offset = |addr: u64| (addr - start) as usize;
    for (mut addr, end) in late.within(start, start + len as u64) {
        let mut single = false;
        while addr < end {
            let to = if single { addr + PAGE } else { end };
            let filled = match contents {
                Contents::Bytes(bytes) => watch.fill(addr, &bytes[offset(addr)..offset(to)])?,
                Contents::Zeros(_) => watch.fill_zero(addr, to - addr)?,
            };
            let over = match filled {
                Filled::Bytes(bytes) => bytes,
                Filled::Changing => return Ok(false),
                // The areas were divided since.
                Filled::Nowhere if to - addr > PAGE => {
                    single = true;
                    continue;
                }
                // Nobody runs there any more.
                Filled::Dead => PAGE,
                Filled::There | Filled::Nowhere => {
                    let why =
                        format!("no mapping for the post-copy page at {addr:#x} ({filled:?})");
                    return Err(io::Error::other(why));
                }
            };
            late.remove(addr, addr + over);
            forget(waiting, addr, over);
            addr += over;
        }
    }
    Ok(true)
}

/// Nobody waits for these pages any more.
pub(super) fn forget(waiting: &mut BTreeSet<u64>, start: u64, len: u64) {
    let gone: Vec<u64> = waiting.range(start..start + len).copied().collect();
    for page in gone {
        waiting.remove(&page);
    }
}
