//! Finds the anonymous pages that a process shares copy-on-write since a `fork`.

use std::io;
use std::os::unix::fs::FileExt;

use super::{MAP_EXCLUSIVE, MAP_FILE, MAP_PRESENT, PAGE, Pagemap, Ranges, push};
use crate::sys::procfs;

/// A migration preserves the sharing of a process that has at least this many inherited bytes.
pub(crate) const MIN_INHERITED: u64 = 32 << 20;

const STATE: u64 = MAP_PRESENT | MAP_FILE | MAP_EXCLUSIVE;
const INHERITED: u64 = MAP_PRESENT;
const EXCLUSIVE: u64 = MAP_PRESENT | MAP_EXCLUSIVE;
const PAGES_PER_READ: u64 = 4096;
const SAMPLES: u64 = 128;

impl Pagemap {
    /// The resident anonymous pages in `ranges` that another process maps too.
    pub(crate) fn inherited(&self, ranges: &[(u64, u64)]) -> io::Result<Ranges> {
        self.in_state(ranges, INHERITED)
    }

    /// The resident anonymous pages in `ranges` that no other process maps.
    pub(crate) fn exclusive(&self, ranges: &[(u64, u64)]) -> io::Result<Ranges> {
        self.in_state(ranges, EXCLUSIVE)
    }

    fn in_state(&self, ranges: &[(u64, u64)], state: u64) -> io::Result<Ranges> {
        let (mut found, mut words) = (Vec::new(), Vec::new());
        for (start, end) in ranges {
            for first in (start / PAGE..end / PAGE).step_by(PAGES_PER_READ as usize) {
                words.resize(PAGES_PER_READ.min(end / PAGE - first) as usize, [0; 8]);
                self.0.read_exact_at(words.as_flattened_mut(), first * 8)?;
                for (page, word) in (first..).zip(&words) {
                    if u64::from_le_bytes(*word) & STATE == state {
                        push(&mut found, page * PAGE, (page + 1) * PAGE);
                    }
                }
            }
        }
        Ok(found)
    }
}

/// Estimates the inherited bytes of a process from a fixed number of pages.
pub(crate) fn estimate_inherited(pid: i32) -> io::Result<u64> {
    let (map, mut vmas) = (Pagemap::open(pid)?, procfs::maps(pid)?);
    vmas.retain(|vma| vma.inode == 0 && vma.read);
    let pages: u64 = vmas.iter().map(|vma| (vma.end - vma.start) / PAGE).sum();
    let step = (pages / SAMPLES) | 1;
    let (mut inherited, mut exclusive, mut skip, mut word) = (0, 0, step / 2, [0; 8]);
    for vma in vmas {
        let mut page = vma.start / PAGE + skip;
        while page < vma.end / PAGE {
            map.0.read_exact_at(&mut word, page * 8)?;
            let state = u64::from_le_bytes(word) & STATE;
            inherited += u64::from(state == INHERITED);
            exclusive += u64::from(state == EXCLUSIVE);
            page += step;
        }
        skip = page - vma.end / PAGE;
    }
    // The zero page looks inherited, but does not count as resident.
    let rest = procfs::own_bytes(pid)?.saturating_sub(exclusive * step * PAGE);
    Ok(rest.min(inherited * step * PAGE))
}
