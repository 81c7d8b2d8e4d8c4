//! The memory of a process at its last recovery point. Pages are read as they are needed, so home
//! need not have room for them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;

use crate::image::Area;
use crate::image::format::ranges::{Range, common, holds, minus, sorted, union};
use crate::image::store::home_copy::HomeCopy;
use crate::image::store::journal::{Point, Reader};
use crate::image::transfer::copier::changes::SavedPages;
use crate::image::transfer::copier::is_anonymous;
use crate::sys::abi::{PAGE, PROT_READ, PROT_WRITE};
use crate::sys::mem::ProcMem;
use crate::syscall::{Fault, GuestMemory};

type Page = [u8; PAGE as usize];

pub(super) struct SavedMemory {
    deputy: ProcMem,
    journal: Reader,
    vmas: Vec<Area>,
    unchanged: Vec<Range>,
    saved: Vec<Range>,
    /// Pages with the output of saved replies.
    written: RefCell<BTreeMap<u64, Box<Page>>>,
    /// A failure that must not pass for a bad address.
    error: RefCell<Option<io::Error>>,
}

/// Takes the pages that the deputy may have discarded since `point` from the journal.
pub(super) fn use_home_copy(copy: &HomeCopy, point: &mut Point, journal: &mut Reader) {
    for (range, offset) in copy.extents() {
        for (start, end) in common(&[range], &point.unchanged) {
            journal.add_extent(start, end - start, offset + (start - range.0));
        }
    }
    point.saved = union(&point.saved, &common(&copy.ranges, &point.unchanged));
    point.unchanged = minus(&point.unchanged, &copy.ranges);
}

impl SavedMemory {
    pub fn new(pid: i32, journal: Reader, point: &Point) -> io::Result<SavedMemory> {
        Ok(SavedMemory {
            deputy: ProcMem::open(pid)?,
            journal,
            vmas: point.image.program.areas.clone(),
            unchanged: point.unchanged.clone(),
            saved: point.saved.clone(),
            written: RefCell::default(),
            error: RefCell::default(),
        })
    }

    /// The pages that the deputy lacks.
    pub fn changed(&self) -> Vec<Range> {
        let written = self
            .written
            .borrow()
            .keys()
            .map(|at| (*at, at + PAGE))
            .collect();
        union(&self.saved, &sorted(written))
    }

    pub fn unchanged(&self) -> Vec<Range> {
        minus(&self.unchanged, &self.changed())
    }

    /// The pages whose contents in the deputy do not matter.
    pub fn in_journal(&self) -> &[Range] {
        &self.saved
    }

    /// Fails if an access through [`GuestMemory`] has met an I/O error.
    pub fn check(&self) -> io::Result<()> {
        self.error.take().map_or(Ok(()), Err)
    }

    pub fn page(&self, address: u64) -> io::Result<Page> {
        let (mut page, end) = ([0; PAGE as usize], address + PAGE);
        if let Some(written) = self.written.borrow().get(&address) {
            page = **written;
        } else if holds(&self.saved, address, end) {
            page = self.journal.page(address)?;
        } else if holds(&self.unchanged, address, end)
            || !self.vma(address).is_some_and(is_anonymous)
        {
            self.deputy.read_exact(address, &mut page)?;
        }
        Ok(page)
    }

    fn vma(&self, address: u64) -> Option<&Area> {
        let next = self
            .vmas
            .get(self.vmas.partition_point(|it| it.end <= address));
        next.filter(|it| it.start <= address)
    }

    /// The page of `address` and the offset in it, if the program may access it so.
    fn access(&self, address: u64, prot: u64) -> Result<(Page, usize), Fault> {
        self.vma(address)
            .filter(|it| u64::from(it.prot) & prot != 0)
            .ok_or(Fault)?;
        match self.page(address / PAGE * PAGE) {
            Ok(page) => Ok((page, (address % PAGE) as usize)),
            Err(error) => {
                self.error.replace(Some(error));
                Err(Fault)
            }
        }
    }
}

impl GuestMemory for SavedMemory {
    fn read(&self, mut address: u64, mut buffer: &mut [u8]) -> Result<(), Fault> {
        while !buffer.is_empty() {
            let (page, offset) = self.access(address, PROT_READ | PROT_WRITE)?;
            let len = buffer.len().min(page.len() - offset);
            buffer[..len].copy_from_slice(&page[offset..][..len]);
            (address, buffer) = (address + len as u64, &mut buffer[len..]);
        }
        Ok(())
    }

    /// A logged syscall has no output in shared memory.
    fn write(&self, mut address: u64, mut data: &[u8]) -> Result<(), Fault> {
        while !data.is_empty() {
            let (mut page, offset) = self.access(address, PROT_WRITE)?;
            let len = data.len().min(page.len() - offset);
            page[offset..][..len].copy_from_slice(&data[..len]);
            self.written
                .borrow_mut()
                .insert(address - offset as u64, Box::new(page));
            (address, data) = (address + len as u64, &data[len..]);
        }
        Ok(())
    }
}

impl SavedPages for SavedMemory {
    fn ranges(&self) -> Vec<Range> {
        union(&self.unchanged, &self.changed())
    }

    fn read(&self, start: u64, buffer: &mut [u8]) -> io::Result<()> {
        for (address, page) in (start..)
            .step_by(PAGE as usize)
            .zip(buffer.as_chunks_mut().0)
        {
            *page = self.page(address)?;
        }
        Ok(())
    }
}
