//! Pages that wait in the mover until their VMAs exist.
//!
//! They are not on the heap, because they must be freed as they are written. Otherwise a process
//! would need twice its size to return.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;

use crate::image::format::ranges::Range;
use crate::sys::mem::Arena;
use crate::sys::pagemap::PAGE;

/// The size of an arena, which is freed as a whole.
const CHUNK: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct StagedPages {
    /// The position of each page in the sequence of all arenas, by address.
    positions: BTreeMap<u64, u64>,
    /// Each arena, and the number of pages that it still holds.
    arenas: BTreeMap<u64, (Arena, u64)>,
    end: u64,
}

impl StagedPages {
    pub fn insert(&mut self, address: u64, page: &[u8]) -> io::Result<()> {
        let position = self.positions.get(&address).copied().unwrap_or(self.end);
        let (arena, count) = match self.arenas.entry(position / CHUNK) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert((Arena::new(0, CHUNK)?, 0)),
        };
        if self.positions.insert(address, position).is_none() {
            *count += 1;
            self.end += PAGE;
        }
        arena.write(arena.range().0 + position % CHUNK, page)
    }

    pub fn count(&self, (start, end): Range) -> u64 {
        self.positions.range(start..end).count() as u64
    }

    pub fn discard(&mut self, (start, end): Range) {
        while let Some((&address, _)) = self.positions.range(start..end).next() {
            self.remove(address);
        }
    }

    /// Removes each page in the range for which `write` returns true.
    pub fn drain(
        &mut self,
        (start, end): Range,
        mut write: impl FnMut(u64, &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        let mut order = Vec::from_iter(self.positions.range(start..end).map(|it| (*it.1, *it.0)));
        order.sort_unstable();
        let mut page = [0; PAGE as usize];
        for (position, address) in order {
            let (arena, _) = &self.arenas[&(position / CHUNK)];
            arena.read(arena.range().0 + position % CHUNK, &mut page)?;
            if write(address, &page)? {
                self.remove(address);
            }
        }
        Ok(())
    }

    fn remove(&mut self, address: u64) {
        if let Some(position) = self.positions.remove(&address)
            && let Entry::Occupied(mut entry) = self.arenas.entry(position / CHUNK)
        {
            entry.get_mut().1 -= 1;
            if entry.get().1 == 0 {
                entry.remove();
            }
        }
    }
}
