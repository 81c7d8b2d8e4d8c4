//! The log of changes to pages.
//!
//! ```text
//! page     address:u64       lines:u64    64 bytes for each bit set in `lines`
//! block    2:u64             len:u64      `len` bytes: page records, compressed
//! extent   address + 4:u64   len:u64      `len` bytes: whole pages
//! ```
//!
//! If bit 0 of a page's address is set, the record applies to a page of zeros, and otherwise to the
//! page's previous contents. The [`Point`] itself is stored as pages at an impossible address, so that
//! only its changes are sent too. Movers up to f1c443a3 know only page records.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;

use super::{Point, damaged, with_length};
use crate::image::Area;
use crate::image::format::digest::{Digest, Key};
use crate::image::format::ranges::Range;
use crate::sys::mem::word64;
use crate::wire::codec;
use crate::wire::compression::{Compressor, decompress};

const PAGE: usize = 4096;
const LINE: usize = PAGE / 64;
const HEADER: usize = 16;
const FROM_ZEROS: u64 = 1;
const BLOCK: u64 = 2;
const EXTENT: u64 = 4;
const POINT_ADDRESS: u64 = 1 << 62;
/// How many pages a writer keeps in order to find their changed lines.
const MAX_COPIES: usize = 8192;
/// A block ends with the record that reaches this size. A reader inflates all of it for one page.
const BLOCK_LEN: usize = 96 << 10;
const MIN_BLOCK_LEN: usize = 4 << 10;
/// After a block that does not shrink, this many are stored as they are.
const SKIPPED_BLOCKS: u32 = 7;
const CACHED_BLOCKS: usize = 64;

type Page = [u8; PAGE];

enum Known {
    Digest(Digest),
    Copy(Box<[u8]>),
}

pub(crate) struct Writer {
    key: Key,
    pages: HashMap<u64, Known>,
    copies: usize,
    /// Those of the last point, and their encoding.
    vmas: Option<(Vec<Area>, Vec<u8>)>,
    /// The page records that are not yet in `output`.
    block: Vec<u8>,
    blocks_to_skip: u32,
    pub compresses: bool,
    pub compressor: Compressor,
    /// The records that have yet to be appended.
    pub output: Vec<u8>,
}

impl Writer {
    pub fn new() -> io::Result<Writer> {
        Ok(Writer {
            key: Key::new()?,
            pages: HashMap::new(),
            copies: 0,
            vmas: None,
            block: Vec::new(),
            blocks_to_skip: 0,
            compresses: false,
            compressor: Compressor::default(),
            output: Vec::new(),
        })
    }

    /// Records whole pages, as far as they have changed. Only those that come twice are copied.
    pub fn add_pages(&mut self, start: u64, contents: &[u8]) {
        for (address, page) in (start..).step_by(PAGE).zip(contents.chunks(PAGE)) {
            self.add_page(address, page);
            if self.block.len() >= BLOCK_LEN {
                self.end_block();
            }
        }
    }

    fn add_page(&mut self, address: u64, page: &[u8]) {
        let previous = match self.pages.get_mut(&address) {
            Some(Known::Copy(copy)) => {
                if **copy != *page {
                    encode(address, copy, page, &mut self.block);
                    copy.copy_from_slice(page);
                }
                return;
            }
            Some(Known::Digest(digest)) => Some(*digest),
            None => None,
        };
        let digest = self.key.digests(page).next().expect("a whole page");
        if previous != Some(digest) {
            encode(address | FROM_ZEROS, &[0; PAGE], page, &mut self.block);
        }
        let known = if previous.is_some() && self.copies < MAX_COPIES {
            self.copies += 1;
            Known::Copy(page.into())
        } else {
            Known::Digest(digest)
        };
        self.pages.insert(address, known);
    }

    /// Begins a record whose contents the caller appends after `output`.
    pub fn add_extent(&mut self, (start, end): Range) {
        self.end_block();
        for address in (start..end).step_by(PAGE) {
            self.pages.remove(&address);
        }
        self.output.extend(header(start | EXTENT, end - start));
    }

    pub fn add_point(&mut self, mut point: Point) {
        // The VMAs are the largest part and rarely change, so nothing of variable size precedes them.
        let vmas = std::mem::take(&mut point.image.program.areas);
        if self.vmas.as_ref().is_none_or(|it| it.0 != vmas) {
            let encoded = codec::encode(&vmas);
            self.vmas = Some((vmas, encoded));
        }
        let vmas = self.vmas.as_ref().map_or(&[][..], |it| &it.1);
        let mut bytes = with_length(&[vmas, &codec::encode(&point)].concat());
        bytes.resize(bytes.len().next_multiple_of(PAGE), 0);
        self.add_pages(POINT_ADDRESS, &bytes);
        self.end_block();
    }

    fn end_block(&mut self) {
        if self.compresses && self.block.len() >= MIN_BLOCK_LEN {
            if self.blocks_to_skip > 0 {
                self.blocks_to_skip -= 1;
            } else {
                let compressed = self.compressor.compress(&self.block);
                if compressed.len() < self.block.len() / 8 * 7 {
                    self.output.extend(header(BLOCK, compressed.len() as u64));
                    self.block = compressed;
                } else {
                    self.blocks_to_skip = SKIPPED_BLOCKS;
                }
            }
        }
        self.output.append(&mut self.block);
    }
}

fn header(first: u64, second: u64) -> [u8; HEADER] {
    (u128::from(second) << 64 | u128::from(first)).to_le_bytes()
}

fn encode(address: u64, old: &[u8], new: &[u8], output: &mut Vec<u8>) {
    let (start, mut lines) = (output.len(), 0u64);
    output.extend_from_slice(&[0; HEADER]);
    for (index, (old, new)) in old.chunks(LINE).zip(new.chunks(LINE)).enumerate() {
        if old != new {
            lines |= 1 << index;
            output.extend_from_slice(new);
        }
    }
    output[start..start + HEADER].copy_from_slice(&header(address, lines));
}

/// The file offset and length of compressed data.
type Block = (u64, usize);

/// Where the lines of a record are: at an offset in the file, or in an inflated block.
#[derive(Clone, Copy)]
struct Lines {
    block: Option<Block>,
    offset: u64,
    mask: u64,
}

impl Lines {
    fn len(self) -> usize {
        self.mask.count_ones() as usize * LINE
    }
}

enum Source {
    Record(Lines),
    /// A page with several records. A writer has at most [`MAX_COPIES`] of those.
    Contents(Box<Page>),
}

pub(crate) struct Reader {
    file: File,
    index: HashMap<u64, Source>,
    /// The most recently used is last.
    inflated: RefCell<Vec<(Block, Vec<u8>)>>,
}

impl Reader {
    pub fn new(file: File, (mut offset, end): Range) -> io::Result<Reader> {
        let mut input = BufReader::new(file.try_clone()?);
        let mut reader = Reader {
            file,
            index: HashMap::new(),
            inflated: RefCell::default(),
        };
        input.seek(SeekFrom::Start(offset))?;
        while offset < end {
            let mut header = [0; HEADER];
            input.read_exact(&mut header)?;
            offset += HEADER as u64;
            let len = reader.add_record((word64(&header, 0), word64(&header, 8)), (offset, end))?;
            input.seek_relative(len as i64)?;
            offset += len;
        }
        Ok(reader)
    }

    /// Returns the length of the data, which starts at `offset`.
    fn add_record(&mut self, header: (u64, u64), (offset, end): Range) -> io::Result<u64> {
        let lines = |offset, mask| Lines {
            block: None,
            offset,
            mask,
        };
        match header {
            (address, mask) if address & (BLOCK | EXTENT) == 0 => {
                self.add_page(address, lines(offset, mask))?;
                return Ok(lines(offset, mask).len() as u64);
            }
            (_, len) if len > end.saturating_sub(offset) => return Err(damaged()),
            (BLOCK, len) => self.add_block((offset, len as usize))?,
            (address, len) => {
                for at in (0..len).step_by(PAGE) {
                    let page = (address & !EXTENT).wrapping_add(at);
                    self.add_page(page | FROM_ZEROS, lines(offset + at, !0))?;
                }
            }
        }
        Ok(header.1)
    }

    fn add_block(&mut self, block: Block) -> io::Result<()> {
        let (records, mut offset) = (self.with_block(block, <[u8]>::to_vec)?, 0);
        while offset < records.len() {
            let header = records.get(offset..offset + HEADER).ok_or_else(damaged)?;
            let lines = Lines {
                block: Some(block),
                offset: (offset + HEADER) as u64,
                mask: word64(header, 8),
            };
            self.add_page(word64(header, 0), lines)?;
            offset += HEADER + lines.len();
        }
        Ok(())
    }

    fn add_page(&mut self, address: u64, lines: Lines) -> io::Result<()> {
        let source = match address & FROM_ZEROS {
            FROM_ZEROS => Source::Record(lines),
            _ => Source::Contents(Box::new(self.apply(self.page(address)?, lines)?)),
        };
        self.index.insert(address & !FROM_ZEROS, source);
        Ok(())
    }

    fn with_block<T>(&self, block: Block, read: impl FnOnce(&[u8]) -> T) -> io::Result<T> {
        let mut cache = self.inflated.borrow_mut();
        let entry = match cache.iter().rposition(|it| it.0 == block) {
            Some(index) => cache.remove(index),
            None if block.1 > 2 * BLOCK_LEN => return Err(damaged()),
            None => {
                let mut compressed = vec![0; block.1];
                self.file.read_exact_at(&mut compressed, block.0)?;
                let records = decompress(&compressed, 2 * BLOCK_LEN);
                (block, records.ok_or_else(damaged)?)
            }
        };
        let result = read(&entry.1);
        if cache.len() == CACHED_BLOCKS {
            cache.remove(0);
        }
        cache.push(entry);
        Ok(result)
    }

    fn apply(&self, mut page: Page, lines: Lines) -> io::Result<Page> {
        let data = &mut [0; PAGE][..lines.len()];
        match lines.block {
            None => self.file.read_exact_at(data, lines.offset)?,
            Some(block) => self.with_block(block, |records| {
                let mut rest = records.get(lines.offset as usize..).unwrap_or_default();
                rest.read_exact(data)
            })??,
        }
        let mut mask = lines.mask;
        for line in data.chunks(LINE) {
            page[mask.trailing_zeros() as usize * LINE..][..LINE].copy_from_slice(line);
            mask &= mask - 1;
        }
        Ok(page)
    }

    pub fn page(&self, address: u64) -> io::Result<Page> {
        match self.index.get(&address).ok_or_else(damaged)? {
            Source::Record(lines) => self.apply([0; PAGE], *lines),
            Source::Contents(page) => Ok(**page),
        }
    }

    /// The last point.
    pub fn point(&self) -> io::Result<Point> {
        let mut bytes = self.page(POINT_ADDRESS)?.to_vec();
        let len = word64(&bytes, 0) as usize;
        while bytes.len() - 8 < len {
            bytes.extend(self.page(POINT_ADDRESS + bytes.len() as u64)?);
        }
        let (vmas, mut point): (_, Point) =
            codec::decode(&bytes[8..][..len]).map_err(|_| damaged())?;
        point.image.program.areas = vmas;
        point.image.check()?;
        let is_whole = point.threads.len() == point.image.program.threads.len();
        is_whole.then_some(point).ok_or_else(damaged)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::sys::nameless;

    const START: u64 = 1 << 20;

    fn read(records: &[u8]) -> io::Result<Reader> {
        let mut file = nameless::create(&std::env::temp_dir()).unwrap();
        file.write_all(records).unwrap();
        Reader::new(file, (0, records.len() as u64))
    }

    fn text(pages: usize) -> Vec<u8> {
        let words = (0..).flat_map(|n: u32| format!("word {n:x} ").into_bytes());
        words.take(pages * PAGE).collect()
    }

    fn assert_pages(records: &[u8], memory: &[u8]) {
        let reader = read(records).unwrap();
        for (address, page) in (START..).step_by(PAGE).zip(memory.chunks(PAGE)) {
            assert!(reader.page(address).unwrap() == page, "{address:#x}");
        }
    }

    #[test]
    fn every_version_of_a_page_is_read_back_from_a_mix_of_records() {
        let (mut writer, mut memory) = (Writer::new().unwrap(), text(60));
        writer.add_extent((START, START + memory.len() as u64));
        writer.output.extend(&memory);
        for round in 0..6 {
            assert_pages(&writer.output, &memory);
            for byte in memory[round * PAGE..].iter_mut().step_by(700 + round) {
                *byte ^= 0x20;
            }
            writer.compresses = round % 3 != 1;
            writer.compressor = [Compressor::Deflate, Compressor::Zstd][round % 2];
            writer.add_pages(START + (round * PAGE) as u64, &memory[round * PAGE..]);
            writer.end_block();
        }
        assert_pages(&writer.output, &memory);
    }

    #[test]
    fn compression_shrinks_text_and_damage_is_reported() {
        let (mut writer, memory) = (Writer::new().unwrap(), text(48));
        writer.compresses = true;
        writer.add_pages(START, &memory);
        writer.end_block();
        assert!(writer.output.len() < memory.len() / 2);
        assert_pages(&writer.output, &memory);
        assert!(read(&writer.output[..writer.output.len() - 1]).is_err());
        writer.output[HEADER..][..64].fill(0xff);
        assert!(read(&writer.output).is_err());
    }
}
