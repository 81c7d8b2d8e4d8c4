//! The table of forwarded mappings, and memory access that reaches them.

use std::cell::RefCell;
use std::collections::HashSet;
use std::io;
use std::ops::Range;

use crate::guest::task::{Current, Task};
use crate::image::Area;
use crate::image::capture::forwarded;
use crate::image::format::{areas, ranges};
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::access::MAX_ACCESS;
use crate::sys::abi::{PROT_READ, PROT_WRITE};
use crate::sys::ids::Pid;
use crate::syscall::{Fault, GuestMemory, MappedMemory};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapping {
    pub range: Range<u64>,
    pub prot: u64,
}

#[derive(Clone, Debug, Default)]
pub struct ForwardedMaps {
    /// Ascending and disjoint. The deputy has the same ranges with the same protection.
    mappings: Vec<Mapping>,
    /// The placeholder offsets of all files that have been forwarded.
    files: HashSet<u64>,
}

impl ForwardedMaps {
    pub(super) fn new(areas: &[Area]) -> ForwardedMaps {
        let mut maps = ForwardedMaps::default();
        for area in areas {
            if let Some(file) = area.file.as_ref().filter(|file| file.is_placeholder()) {
                maps.add(area.start..area.end, area.prot.into(), file.offset);
            }
        }
        maps
    }

    /// Records a new mapping of the placeholder at this file offset.
    pub fn add(&mut self, range: Range<u64>, prot: u64, offset: u64) {
        self.files.insert(offset - offset % forwarded::FILE_SPAN);
        self.set(range, Some(prot));
    }

    /// Whether a copy of the file with this inode number might miss writes to a forwarded mapping.
    pub fn may_have_file(&self, inode: u64) -> bool {
        !self.is_empty() && self.files.contains(&forwarded::offset_of(inode))
    }

    /// A child lacks the mappings with `MADV_DONTFORK`.
    pub(super) fn on_fork(&self, child: Pid) -> ForwardedMaps {
        let mut maps = self.clone();
        if !maps.is_empty()
            && let Ok(vmas) = areas::areas(child.0)
        {
            let mapped = ranges::sorted(vmas.iter().map(|vma| (vma.start, vma.end)).collect());
            maps.mappings
                .retain(|it| ranges::holds(&mapped, it.range.start, it.range.end));
        }
        maps
    }

    pub fn is_empty(&self) -> bool {
        self.mappings.is_empty()
    }

    pub fn at(&self, address: u64) -> Option<&Mapping> {
        self.mappings[self.indices(address, 1)].first()
    }

    pub fn contains(&self, address: u64) -> bool {
        self.overlaps(address, 1)
    }

    /// The addresses between the mappings on either side of `address`.
    pub(crate) fn gap_around(&self, address: u64) -> Range<u64> {
        let next = self
            .mappings
            .partition_point(|it| it.range.start <= address);
        let start = self.mappings[..next].last().map_or(0, |it| it.range.end);
        start
            ..self
                .mappings
                .get(next)
                .map_or(u64::MAX, |it| it.range.start)
    }

    pub fn overlaps(&self, start: u64, len: u64) -> bool {
        !self.indices(start, len).is_empty()
    }

    pub fn covers(&self, start: u64, len: u64) -> bool {
        let parts = self.within(start, len).into_iter();
        parts.map(|it| it.range.end - it.range.start).sum::<u64>() == len
    }

    /// The parts of mappings that lie in a range.
    pub fn within(&self, start: u64, len: u64) -> Vec<Mapping> {
        let end = start.saturating_add(len);
        Vec::from_iter(
            self.mappings[self.indices(start, len)]
                .iter()
                .map(|it| Mapping {
                    range: it.range.start.max(start)..it.range.end.min(end),
                    prot: it.prot,
                }),
        )
    }

    fn indices(&self, start: u64, len: u64) -> Range<usize> {
        let first = self.mappings.partition_point(|it| it.range.end <= start);
        let is_inside = |it: &Mapping| len > 0 && it.range.start < start.saturating_add(len);
        first..first + self.mappings[first..].partition_point(is_inside)
    }

    /// Replaces a range with a mapping of this protection, or with nothing.
    pub fn set(&mut self, range: Range<u64>, prot: Option<u64>) {
        let indices = self.indices(range.start, range.end - range.start);
        let old = &self.mappings[indices.clone()];
        let parts = [
            old.first().map(|it| (it.range.start..range.start, it.prot)),
            prot.map(|prot| (range.clone(), prot)),
            old.last().map(|it| (range.end..it.range.end, it.prot)),
        ];
        let parts = parts.into_iter().flatten().filter(|it| !it.0.is_empty());
        self.mappings
            .splice(indices, parts.map(|(range, prot)| Mapping { range, prot }));
    }

    /// The length of the first piece of an access, and its protection if it is forwarded.
    fn piece(&self, address: u64, len: usize) -> (usize, Option<u64>) {
        match self.mappings[self.indices(address, len as u64)].first() {
            None => (len, None),
            Some(next) if address < next.range.start => {
                ((next.range.start - address) as usize, None)
            }
            Some(it) => {
                let most = MAX_ACCESS.min(it.range.end - address);
                (len.min(most as usize), Some(it.prot))
            }
        }
    }
}

/// A guest's memory including its forwarded mappings. A closed channel appears as a fault; the
/// event loop detects it on its next pass.
pub struct FullMemory<'a> {
    local: MappedMemory,
    maps: &'a ForwardedMaps,
    deputy: RefCell<&'a mut Deputy>,
}

fn flatten<T>(result: io::Result<Result<T, Fault>>) -> Result<T, Fault> {
    result.unwrap_or(Err(Fault))
}

impl GuestMemory for FullMemory<'_> {
    fn read(&self, mut address: u64, mut buffer: &mut [u8]) -> Result<(), Fault> {
        while !buffer.is_empty() {
            let (len, prot) = self.maps.piece(address, buffer.len());
            let (piece, rest) = buffer.split_at_mut(len);
            match prot {
                None => self.local.read(address, piece)?,
                Some(prot) if prot & (PROT_READ | PROT_WRITE) == 0 => return Err(Fault),
                Some(_) => {
                    let data = self.deputy.borrow_mut().load(address, len as u64);
                    piece.copy_from_slice(&flatten(data)?);
                }
            }
            (address, buffer) = (address + len as u64, rest);
        }
        Ok(())
    }

    fn read_vec(&self, address: u64, len: usize) -> Result<Vec<u8>, Fault> {
        if !self.maps.overlaps(address, len as u64) {
            return self.local.read_vec(address, len);
        }
        let mut bytes = vec![0; len];
        self.read(address, &mut bytes).map(|()| bytes)
    }

    fn write(&self, mut address: u64, mut data: &[u8]) -> Result<(), Fault> {
        while !data.is_empty() {
            let (len, prot) = self.maps.piece(address, data.len());
            match prot {
                None => self.local.write(address, &data[..len])?,
                Some(prot) if prot & PROT_WRITE == 0 => return Err(Fault),
                Some(_) => flatten(self.deputy.borrow_mut().store(address, &data[..len]))?,
            }
            (address, data) = (address + len as u64, &data[len..]);
        }
        Ok(())
    }

    fn writable(&self, address: u64) -> Option<Range<u64>> {
        self.local.writable(address)
    }
}

impl Task {
    pub fn forwarded_maps(&self) -> &ForwardedMaps {
        &self.forwarded_maps
    }

    pub fn forwarded_maps_mut(&mut self) -> &mut ForwardedMaps {
        &mut self.forwarded_maps
    }
}

impl Current<'_> {
    /// The thread's deputy must be idle.
    pub fn full_memory(&mut self) -> FullMemory<'_> {
        FullMemory {
            local: self.memory(),
            maps: &self.task.forwarded_maps,
            deputy: RefCell::new(self.task.threads[self.index.0].deputy_mut()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_agrees_with_an_array() {
        let (mut maps, mut model) = (ForwardedMaps::default(), [None; 32]);
        for step in 0..500u64 {
            let (start, len) = (step * step % 23, 1 + step % 9);
            let range = start as usize..(start + len) as usize;
            let mapped = model[range.clone()].iter().flatten().count() as u64;
            assert_eq!(maps.overlaps(start, len), mapped > 0);
            assert_eq!(maps.covers(start, len), mapped == len);
            let prot = (step % 5 < 3).then_some(step);
            maps.set(start..start + len, prot);
            model[range].fill(prot);
            let found = std::array::from_fn(|at| maps.at(at as u64).map(|it| it.prot));
            assert_eq!(model, found);
        }
    }
}
