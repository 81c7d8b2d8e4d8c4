//! The file of a process that was frozen as it left a server. Its pages can be read in any order, so
//! they can go to another server without being loaded at home.
//!
//! ```text
//! offset of the index:u64   the contents of the extents   the index, as a `store` image
//! ```

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

use crate::home::mover::restore::arrival::Arrival;
use crate::image::format::error::InvalidImage;
use crate::image::format::pages::{self, Got};
use crate::image::format::ranges::{Range, overlaps, push, sorted, union};
use crate::image::store::{self, Aim};
use crate::image::transfer::copier::changes::SavedPages;
use crate::image::{Kind, Meta};
use crate::sys::abi::PAGE;
use crate::sys::mem::ProcMem;
use crate::wire::frame::{read_frame, write_frame};

const MAGIC: &[u8; 8] = b"MOSFRZG1";
const HEADER_LEN: u64 = 8;
const MAX_INDEX_LEN: usize = 1 << 30;
/// Dirty pages count as home's memory, and the host would time out during one long sync at the end.
const SYNC_INTERVAL: u64 = 32 << 20;

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Extent {
    address: u64,
    len: u64,
    offset: u64,
    checksum: u32,
}

/// Where the pages are. All others are zeros, or those of a mapped file.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Index {
    /// Sorted by address.
    extents: Vec<Extent>,
    /// The pages that the deputy still has. A forked worker shares most of them with its parent.
    pub at_home: Vec<Range>,
}

impl Index {
    pub fn all_pages(&self) -> Vec<Range> {
        let in_file = self.extents.iter();
        let in_file = in_file.map(|it| (it.address, it.address + it.len));
        union(&sorted(in_file.collect()), &self.at_home)
    }
}

/// Copies the only round of a return to `file`, and waits until the filesystem has accepted it.
pub(crate) fn write(mut file: &File, image: &Meta, source: &mut impl Read) -> io::Result<Index> {
    // The guest's was patched for its node.
    let vdso = (image.program.areas.iter()).filter(|it| it.kind == Kind::Vdso);
    let vdso = Vec::from_iter(vdso.map(|it| (it.start, it.end)));
    let (mut index, mut offset) = (Index::default(), file.seek(SeekFrom::Start(HEADER_LEN))?);
    pages::receive(source, &mut |address, got| {
        match got {
            Got::Kept(len) => push(&mut index.at_home, (address, address + len)),
            Got::Contents(_) if overlaps(&vdso, (address, address + 1)) => {}
            Got::Contents(data) => {
                let (len, checksum) = (data.len() as u64, crc32fast::hash(data));
                if !(address | len).is_multiple_of(PAGE) {
                    return Err(InvalidImage::InvalidBatch.into());
                }
                file.write_all(data)?;
                index.extents.push(Extent {
                    address,
                    len,
                    offset,
                    checksum,
                });
                offset += len;
                if offset % SYNC_INTERVAL < len {
                    file.sync_data()?;
                }
            }
        }
        Ok(())
    })?;
    index.extents.sort_unstable_by_key(|it| it.address);
    let mut writer = store::Writer::new(file, MAGIC, Aim::Haste)?;
    write_frame(&mut writer, &(image, &index))?;
    writer.finish()?;
    file.write_all_at(&offset.to_le_bytes(), 0)?;
    file.sync_data().map(|()| index)
}

/// The memory of a frozen process. Reads fail with `InvalidData` if the file is damaged.
pub(crate) struct Memory<'a> {
    pub index: Index,
    file: &'a File,
    deputy: ProcMem,
    /// The offset and contents of the extent that was read last.
    cached: RefCell<(Option<u64>, Vec<u8>)>,
}

impl Memory<'_> {
    pub fn open(pid: i32, mut file: &File) -> io::Result<(Meta, Memory<'_>)> {
        let mut offset = [0; HEADER_LEN as usize];
        file.read_exact_at(&mut offset, 0)?;
        file.seek(SeekFrom::Start(u64::from_le_bytes(offset)))?;
        let (image, index) = read_frame(&mut store::Reader::new(file, MAGIC)?, MAX_INDEX_LEN)?;
        let (deputy, cached) = (ProcMem::open(pid)?, RefCell::default());
        Ok((
            image,
            Memory {
                index,
                file,
                deputy,
                cached,
            },
        ))
    }

    pub fn load_into(&self, arrival: &mut Arrival) -> io::Result<()> {
        arrival.keep(&self.index.at_home)?;
        let mut extents = self.index.extents.iter();
        extents.try_for_each(|it| self.with_contents(it, |data| arrival.page(it.address, data))?)
    }

    fn with_contents<T>(&self, extent: &Extent, visit: impl FnOnce(&[u8]) -> T) -> io::Result<T> {
        let (offset, data) = &mut *self.cached.borrow_mut();
        if offset.take() != Some(extent.offset) {
            data.resize(extent.len as usize, 0);
            self.file.read_exact_at(data, extent.offset)?;
            if crc32fast::hash(data) != extent.checksum {
                return Err(InvalidImage::NotAnImage.into());
            }
        }
        *offset = Some(extent.offset);
        Ok(visit(data))
    }
}

impl SavedPages for Memory<'_> {
    fn ranges(&self) -> Vec<Range> {
        self.index.all_pages()
    }

    fn read(&self, mut address: u64, mut buffer: &mut [u8]) -> io::Result<()> {
        let extents = &self.index.extents;
        while !buffer.is_empty() {
            let next = extents.get(extents.partition_point(|it| it.address + it.len <= address));
            let len = match next {
                Some(it) if it.address <= address => self.with_contents(it, |data| {
                    (&data[(address - it.address) as usize..]).read(buffer)
                })??,
                _ => {
                    let gap = next.map_or(u64::MAX, |it| it.address - address);
                    let len = buffer.len().min(gap as usize);
                    self.deputy.read_exact(address, &mut buffer[..len])?;
                    len
                }
            };
            (address, buffer) = (address + len as u64, &mut buffer[len..]);
        }
        Ok(())
    }
}
