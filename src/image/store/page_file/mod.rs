//! Memory in a file: each page is there once, at an offset of its own, whenever and however often it came.
//!
//! It goes in and comes out as a migration sends it ([`pages`](crate::image::format::pages)). A table tells where each page is, and its checksum:
//!
//! ```text
//! runs: addr:u64 offset:u64 pages:u32 file:u32 (0: this one, 1: an earlier one), pages × crc32:u32   … 24 bytes of zeros: the end
//! ```

pub mod growing;
pub mod put;
pub mod take;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;

use crate::image::Area;
use crate::image::format::error::InvalidImage;
use crate::image::format::pages::BATCH_BYTES;
use crate::image::format::ranges::Range;
use crate::sys::pagemap::PAGE;

/// Pages of the longest run: what is changed in it costs as much as its table.
const LONGEST: u64 = BATCH_BYTES as u64 / PAGE;
const HEAD: usize = 24;
const EARLIER: u32 = 1;

/// Pages one behind the other, in memory and in a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    pub addr: u64,
    pub offset: u64,
    /// It is another file that has them.
    pub earlier: bool,
    /// Of each page.
    sums: Vec<u32>,
}

impl Extent {
    pub fn bytes(&self) -> u64 {
        self.sums.len() as u64 * PAGE
    }

    fn end(&self) -> u64 {
        self.addr + self.bytes()
    }

    /// What of it lies between two addresses.
    fn part(&self, start: u64, end: u64) -> Extent {
        let (start, end) = (start.max(self.addr), end.min(self.end()));
        let page = |at: u64| ((at - self.addr) / PAGE) as usize;
        Extent {
            addr: start,
            offset: self.offset + (start - self.addr),
            earlier: self.earlier,
            sums: self.sums[page(start)..page(end)].to_vec(),
        }
    }

    /// Reads its pages from the file that has them.
    pub fn read(&self, file: &File, bytes: &mut [u8]) -> io::Result<()> {
        file.read_exact_at(bytes, self.offset)?;
        match sums(bytes) == self.sums {
            true => Ok(()),
            false => Err(bad()),
        }
    }
}

fn sums(pages: &[u8]) -> Vec<u32> {
    let pages = pages.as_chunks::<{ PAGE as usize }>().0.iter();
    pages.map(|page| crc32fast::hash(page)).collect()
}

/// Where each page is, by the address at which its run begins.
#[derive(Clone, Debug, Default)]
pub struct Table(BTreeMap<u64, Extent>);

impl Table {
    pub fn runs(&self) -> impl Iterator<Item = &Extent> {
        self.0.values()
    }

    /// Whether it needs an earlier file.
    pub fn needs_earlier(&self) -> bool {
        self.runs().any(|run| run.earlier)
    }

    /// Pages of the earlier file become this one's, which has them at the offsets that `place` gives.
    pub fn replace(&mut self, mut place: impl FnMut(&Extent) -> io::Result<u64>) -> io::Result<()> {
        for run in self.0.values_mut().filter(|run| run.earlier) {
            run.offset = place(run)?;
            run.earlier = false;
        }
        Ok(())
    }

    /// The first of these pages come again to where this file has them: their offset there, and how many they are.
    fn renew(&mut self, addr: u64, sums: &[u32]) -> Option<(u64, usize)> {
        let (_, run) = self.0.range_mut(..=addr).next_back()?;
        let from = ((addr - run.addr) / PAGE) as usize;
        let known = run.sums.get_mut(from..).filter(|_| !run.earlier)?;
        let count = known.len().min(sums.len());
        known[..count].copy_from_slice(&sums[..count]);
        (count > 0).then_some((run.offset + (addr - run.addr), count))
    }

    /// Where this file has the first of so many pages at an address, if it does, and for how many of them that is so.
    fn own_at(&self, addr: u64, pages: usize) -> (Option<Extent>, usize) {
        let end = addr + pages as u64 * PAGE;
        match self.between(addr, end).find(|run| !run.earlier) {
            Some(run) if run.addr <= addr => {
                let run = run.part(addr, end);
                let count = run.sums.len();
                (Some(run), count)
            }
            Some(run) => (None, ((run.addr - addr) / PAGE) as usize),
            None => (None, pages),
        }
    }

    /// The runs that have pages between two addresses.
    fn between(&self, start: u64, end: u64) -> impl Iterator<Item = &Extent> {
        let before = self.0.range(..start).next_back();
        let before = before.filter(|(_, run)| run.end() > start);
        before
            .into_iter()
            .chain(self.0.range(start..end))
            .map(|(_, run)| run)
    }

    fn put(&mut self, run: Extent) {
        self.clear(run.addr, run.end());
        self.0.insert(run.addr, run);
    }

    /// Nothing is between two addresses any more.
    fn clear(&mut self, start: u64, end: u64) {
        let there: Vec<u64> = self.between(start, end).map(|run| run.addr).collect();
        for addr in there {
            let Some(run) = self.0.remove(&addr) else {
                continue;
            };
            if run.addr < start {
                self.0.insert(run.addr, run.part(run.addr, start));
            }
            if run.end() > end {
                self.0.insert(end, run.part(end, run.end()));
            }
        }
    }

    /// Nothing is outside of these ranges any more, which ascend.
    fn limit(&mut self, to: &[Range]) {
        let mut from = 0;
        for (start, end) in to.iter().copied().chain([(u64::MAX, u64::MAX)]) {
            self.clear(from, start);
            from = end;
        }
    }

    /// No run lies in two areas any more. An area may have been divided after its pages were written.
    pub fn divided(mut self, areas: &[Area]) -> Table {
        for border in areas.iter().flat_map(|area| [area.start, area.end]) {
            self.clear(border, border);
        }
        self
    }

    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        for run in self.runs() {
            out.write_all(&run.addr.to_le_bytes())?;
            out.write_all(&run.offset.to_le_bytes())?;
            let words = [run.sums.len() as u32, u32::from(run.earlier) * EARLIER];
            let sums = words.iter().chain(&run.sums);
            out.write_all(
                &sums
                    .flat_map(|word| word.to_le_bytes())
                    .collect::<Vec<u8>>(),
            )?;
        }
        out.write_all(&[0; HEAD])
    }

    /// # Errors
    ///
    /// `InvalidData` when it cannot be.
    pub fn read(from: &mut impl Read) -> io::Result<Table> {
        let mut table = Table::default();
        let mut end = 0;
        loop {
            let mut head = [0; HEAD];
            from.read_exact(&mut head)?;
            let long = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("eight"));
            let word = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four"));
            let (addr, offset, pages, file) = (long(0), long(8), word(16), word(20));
            if pages == 0 {
                return Ok(table);
            }
            let next = addr.checked_add(u64::from(pages) * PAGE);
            let next = next.filter(|_| addr >= end && addr % PAGE == 0 && file <= EARLIER);
            end = next
                .filter(|_| u64::from(pages) <= LONGEST)
                .ok_or_else(bad)?;
            let mut sums = vec![0; pages as usize * 4];
            from.read_exact(&mut sums)?;
            let (sums, _) = sums.as_chunks::<4>();
            table.0.insert(
                addr,
                Extent {
                    addr,
                    offset,
                    earlier: file == EARLIER,
                    sums: sums.iter().copied().map(u32::from_le_bytes).collect(),
                },
            );
        }
    }
}

fn bad() -> io::Error {
    InvalidImage::InvalidPages.into()
}

#[cfg(test)]
mod tests;
