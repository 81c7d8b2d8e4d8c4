//! A node's copy of inherited memory, in the address space of the calling process.

use std::collections::BTreeMap;
use std::io::{self, Read};

use super::{Digests, Fingerprint, Summary};
use crate::image::format::areas::TASK_END;
use crate::image::format::digest::{Digest, Key};
use crate::image::format::pages::{self, Got};
use crate::image::format::ranges::{self, Range};
use crate::sys::mem::{Advice, Arena};
use crate::sys::pagemap::{PAGE, Pagemap};

/// An address that neither programs nor stubs normally use.
const ARENA_ADDRESS: u64 = 0x3400_0000_0000;
const HUGE_PAGE: u64 = 2 << 20;
/// Unused space below each VMA. A parent's VMA can grow downwards between two forks, and `mremap`
/// extends a VMA only upwards.
const MARGIN: u64 = 256 << 20;
/// The most digests in one message.
const RUN_PAGES: usize = 1 << 16;

/// A violation of the protocol by the source.
#[derive(Debug, thiserror::Error)]
enum StoreError {
    #[error("invalid ranges of inherited memory")]
    InvalidVma,
    #[error("inherited pages are unaligned or out of order")]
    Misplaced,
    #[error("inherited pages outside any mapping")]
    OutsideVmas,
    #[error("inherited pages without contents")]
    NoContents,
}

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// A range of the program's addresses that lies within one VMA of the arena.
#[derive(Clone, Copy)]
pub(crate) struct Region {
    start: u64,
    pub(crate) end: u64,
    /// The address of `start` in the arena.
    stored_at: u64,
}

impl Region {
    pub(crate) fn in_arena(&self, (start, end): Range) -> Range {
        let first = self.stored_at + (start - self.start);
        (first, first + (end - start))
    }

    fn in_program(&self, (start, end): Range) -> Range {
        let first = self.start + (start - self.stored_at);
        (first, first + (end - start))
    }
}

struct Page {
    address: u64,
    crc: u32,
    digest: Digest,
}

pub(crate) struct Store {
    pub(crate) arena: Arena,
    regions: Vec<Region>,
    key: Key,
    /// All pages that were received, in ascending order.
    pages: Vec<Page>,
    /// Those that have not been released. The rest of the arena is zero.
    pub(crate) held: Vec<Range>,
    /// No guest maps the pages in these ranges, so they are never released.
    copied: Vec<Range>,
}

impl Store {
    /// An empty store.
    pub(crate) fn new(summary: &Summary) -> io::Result<Store> {
        let is_valid = |(start, end): &Range| {
            start < end && *end <= TASK_END && (start | end).is_multiple_of(PAGE)
        };
        let vmas = summary.shared.iter().chain(&summary.copied);
        if !vmas.clone().chain(&summary.huge).all(is_valid) {
            return Err(StoreError::InvalidVma.into());
        }
        let widen = |(start, end): &Range| {
            let start = start.saturating_sub(MARGIN) / HUGE_PAGE * HUGE_PAGE;
            (start, end.next_multiple_of(HUGE_PAGE))
        };
        let extents = ranges::sorted(vmas.map(widen).collect());
        let arena = Arena::new(ARENA_ADDRESS, ranges::total(&extents))?;
        let huge = ranges::common(&extents, &ranges::sorted(summary.huge.clone()));
        let mut parts = [ranges::minus(&extents, &huge), huge.clone()].concat();
        parts.sort_unstable();
        let (mut regions, mut stored_at) = (Vec::new(), arena.range().0);
        for (start, end) in parts {
            let region = Region {
                start,
                end,
                stored_at,
            };
            if ranges::holds(&huge, start, end) {
                // The kernel may have no huge pages.
                let _ = arena.advise(region.in_arena((start, end)), Advice::HugePages);
            }
            regions.push(region);
            stored_at += end - start;
        }
        Ok(Store {
            arena,
            regions,
            key: Key::new()?,
            pages: Vec::new(),
            held: Vec::new(),
            copied: ranges::sorted(summary.copied.clone()),
        })
    }

    pub(crate) fn region_at(&self, address: u64) -> Option<Region> {
        let index = self.regions.partition_point(|it| it.end <= address);
        self.regions
            .get(index)
            .copied()
            .filter(|it| it.start <= address)
    }

    pub(crate) fn receive(&mut self, conn: &mut impl Read) -> io::Result<()> {
        pages::receive(conn, &mut |address, got| match got {
            Got::Contents(data) => self.append(address, data),
            Got::Kept(_) => Err(StoreError::NoContents.into()),
        })
    }

    fn append(&mut self, mut start: u64, mut data: &[u8]) -> io::Result<()> {
        let ascends = self.held.last().is_none_or(|last| last.1 <= start);
        if !ascends || !(start | data.len() as u64).is_multiple_of(PAGE) {
            return Err(StoreError::Misplaced.into());
        }
        while !data.is_empty() {
            let region = self.region_at(start).ok_or(StoreError::OutsideVmas)?;
            let end = region.end.min(start + data.len() as u64);
            let (part, rest) = data.split_at((end - start) as usize);
            let stored = region.in_arena((start, end));
            // This only saves page faults.
            let _ = self.arena.advise(stored, Advice::Populate);
            self.arena.write(stored.0, part)?;
            let crcs = part.chunks(PAGE as usize).map(crc32fast::hash);
            let pages = (start..end)
                .step_by(PAGE as usize)
                .zip(crcs)
                .zip(self.key.digests(part));
            self.pages
                .extend(pages.map(|((address, crc), digest)| Page {
                    address,
                    crc,
                    digest,
                }));
            ranges::push(&mut self.held, (start, end));
            (start, data) = (end, rest);
        }
        Ok(())
    }

    /// Reads the held page at `address`.
    pub(crate) fn read(&self, address: u64, page: &mut [u8]) -> io::Result<()> {
        let range = (address, address + PAGE);
        let region = self.region_at(address);
        let region = region.filter(|_| ranges::holds(&self.held, range.0, range.1));
        self.arena.read(
            region.ok_or(StoreError::NoContents)?.in_arena(range).0,
            page,
        )
    }

    /// Whether it has received three quarters of the sampled pages, and is not too large.
    pub(crate) fn suits(&self, Fingerprint { samples, max_pages }: &Fingerprint) -> bool {
        let is_known = |(address, crc): &&(u64, u32)| {
            let found = self.pages.binary_search_by_key(address, |it| it.address);
            found.is_ok_and(|index| self.pages[index].crc == *crc)
        };
        samples.iter().filter(is_known).count() * 4 >= samples.len() * 3
            && ranges::total(&self.held) / PAGE <= *max_pages
    }

    /// Frees the pages that no other process maps. `map` is that of the caller.
    pub(crate) fn release_unused(&mut self, map: &Pagemap) -> io::Result<()> {
        let shared = ranges::minus(&self.held, &self.copied);
        for region in &self.regions {
            let held = ranges::within(&shared, region.start, region.end);
            let held: Vec<Range> = held.map(|range| region.in_arena(range)).collect();
            let mut released = Vec::new();
            for unused in map.exclusive(&held)? {
                self.arena.advise(unused, Advice::Discard)?;
                released.push(region.in_program(unused));
            }
            self.held = ranges::minus(&self.held, &released);
        }
        Ok(())
    }

    /// Whether so little is left that later guests are better served by a new store.
    pub(crate) fn is_depleted(&self) -> bool {
        ranges::total(&self.held) <= self.pages.len() as u64 * PAGE / 4
    }

    pub(crate) fn digests(&self) -> Digests {
        let index = |address| self.pages.partition_point(|it| it.address < address);
        let mut runs = BTreeMap::new();
        for (start, end) in &self.held {
            for run in self.pages[index(*start)..index(*end)].chunks(RUN_PAGES) {
                let digests = run.iter().flat_map(|page| page.digest.to_le_bytes());
                runs.insert(run[0].address, digests.collect());
            }
        }
        Digests {
            key: self.key.clone(),
            runs,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1 << 40;
    const ONES: [u8; PAGE as usize] = [1; PAGE as usize];

    fn store(vma: Range) -> io::Result<Store> {
        Store::new(&Summary {
            shared: vec![vma],
            huge: vec![(START + PAGE, START + HUGE_PAGE)],
            ..Summary::default()
        })
    }

    #[test]
    fn malformed_input_is_rejected() {
        for vma in [(START, START), (START, START + 1), (START, !(PAGE - 1))] {
            assert!(store(vma).is_err(), "{vma:?}");
        }
        let mut store = store((START, START + HUGE_PAGE)).unwrap();
        store.append(START, &ONES).unwrap();
        for address in [START, START + PAGE + 1, START + HUGE_PAGE] {
            assert!(store.append(address, &ONES).is_err(), "{address:x}");
        }
        assert!(store.append(START + PAGE, &ONES[1..]).is_err());
        assert!(store.read(START + PAGE, &mut [0; PAGE as usize]).is_err());
    }

    #[test]
    fn pages_match_by_address_and_contents() {
        let mut store = store((START, START + HUGE_PAGE)).unwrap();
        store.append(START, &ONES.repeat(2)).unwrap();
        let crc = crc32fast::hash(&ONES);
        let suits = |samples, max_pages| store.suits(&Fingerprint { samples, max_pages });
        assert!(suits(vec![(START + PAGE, crc)], 2));
        assert!(!suits(vec![(START + PAGE, crc)], 1));
        assert!(!suits(vec![(START, crc), (START + PAGE, !crc)], 2));
        let digests = store.digests();
        assert_eq!(digests.matches(START + PAGE, &ONES), Some(true));
        assert_eq!(digests.matches(START, &[0; PAGE as usize]), Some(false));
        assert_eq!(digests.matches(START + 2 * PAGE, &ONES), None);
        assert_eq!(digests.matches(START - PAGE, &ONES), None);
    }
}
