//! The log of changes to pages.
//!
//! ```text
//! page     address:u64       lines:u64    64 bytes for each bit set in `lines`
//! block    2:u64             len:u64      `len` bytes: page records, compressed
//! extent   address + 4:u64   len:u64      `len` bytes: whole pages
//! skip     2^61 + 4:u64      len:u64      `len` bytes that mean nothing, for `compaction`
//! ```
//!
//! If bit 0 of a page's address is set, the record applies to a page of zeros, and otherwise to the
//! page's previous contents. If bit 3 is set, its lines are the exclusive OR of the old and the new
//! ones, which compresses far better if few words have changed. The [`Point`] itself is stored as pages
//! at an impossible address, so that only its changes are sent too. Movers up to f1c443a3 know only
//! page records. Those up to 38ef7f4f take a skip record for an extent that no point needs.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use super::{Point, damaged, with_length};
use crate::image::Area;
use crate::image::format::digest::{Digest, Key};
use crate::image::format::ranges::{Range, holds};
use crate::sys::mem::word64;
use crate::wire::codec;
use crate::wire::compression::{Compressor, decompress};

pub(super) const PAGE: usize = 4096;
const LINE: usize = PAGE / 64;
pub(super) const HEADER: usize = 16;
const FROM_ZEROS: u64 = 1;
const BLOCK: u64 = 2;
const EXTENT: u64 = 4;
const DIFFERENCE: u64 = 8;
const SKIP: u64 = 1 << 61 | EXTENT;
const POINT_ADDRESS: u64 = 1 << 62;
/// How many pages a writer keeps in order to find their changed lines.
const MAX_COPIES: usize = 8192;
/// While it has fewer pages than this, it copies each at once, and otherwise only those that come twice.
const FEW_PAGES: usize = 512;
/// A block ends with the record that reaches this size. A reader inflates all of it for one page.
const BLOCK_LEN: usize = 96 << 10;
const MIN_BLOCK_LEN: usize = 4 << 10;
/// After a block that does not shrink, this many are stored as they are.
const SKIPPED_BLOCKS: u32 = 7;
const CACHED_BLOCKS: usize = 64;
const WINDOW_LEN: u64 = 64 << 10;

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
    /// The reader knows records with [`DIFFERENCE`].
    pub writes_differences: bool,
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
            writes_differences: false,
            output: Vec::new(),
        })
    }

    /// Records whole pages, as far as they have changed.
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
                    let is_difference =
                        self.compresses && self.writes_differences && is_similar(copy, page);
                    let flag = if is_difference { DIFFERENCE } else { 0 };
                    encode(address | flag, copy, page, &mut self.block);
                    copy.copy_from_slice(page);
                }
                return;
            }
            Some(Known::Digest(digest)) => Some(*digest),
            None => None,
        };
        let digest = self.key.digests(page).next().expect("a whole page");
        if previous != Some(digest) {
            encode_whole(address, page, &mut self.block);
        }
        let is_worth_copy = previous.is_some() || self.pages.len() < FEW_PAGES;
        let known = if is_worth_copy && self.copies < MAX_COPIES {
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

    /// Forgets the pages that a compaction after the next point omits.
    pub fn retain(&mut self, saved: &[Range]) {
        let is_kept = |address| address >= POINT_ADDRESS || holds(saved, address, address + 1);
        self.pages.retain(|address, _| is_kept(*address));
        let is_copy = |known: &&Known| matches!(known, Known::Copy(_));
        self.copies = self.pages.values().filter(is_copy).count();
    }

    /// The most that a compaction writes if the last point has `saved` bytes of memory.
    pub fn compacted_len(&self, saved: u64) -> u64 {
        let addresses = (POINT_ADDRESS..).step_by(PAGE);
        let point_pages = addresses.take_while(|it| self.pages.contains_key(it));
        let pages = saved / PAGE as u64 + point_pages.count() as u64;
        (pages * (HEADER + PAGE) as u64 + HEADER as u64).next_multiple_of(PAGE as u64)
    }

    /// Adds a skip record. The caller leaves `len` bytes unwritten after `output`, and then adds an
    /// empty one, which can be committed.
    pub fn reserve(&mut self, len: u64) {
        self.end_block();
        self.output.extend(skip_header(len));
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

pub(super) fn skip_header(len: u64) -> [u8; HEADER] {
    header(SKIP, len)
}

pub(super) fn encode_whole(address: u64, page: &[u8], output: &mut Vec<u8>) {
    encode(address | FROM_ZEROS, &[0; PAGE], page, output);
}

/// Whether at most half of the words in the changed lines have changed. The difference of unrelated
/// contents would compress worse than the new ones.
fn is_similar(old: &[u8], new: &[u8]) -> bool {
    const WORD: usize = 8;
    let (mut words, mut changed) = (0, 0);
    for (old, new) in old.chunks(LINE).zip(new.chunks(LINE)) {
        if old != new {
            let pairs = old
                .as_chunks::<WORD>()
                .0
                .iter()
                .zip(new.as_chunks::<WORD>().0);
            changed += pairs.filter(|(old, new)| old != new).count();
            words += LINE / WORD;
        }
    }
    2 * changed <= words
}

fn encode(address: u64, old: &[u8], new: &[u8], output: &mut Vec<u8>) {
    let (start, mut lines) = (output.len(), 0u64);
    output.extend_from_slice(&[0; HEADER]);
    for (index, (old, new)) in old.chunks(LINE).zip(new.chunks(LINE)).enumerate() {
        if old != new {
            lines |= 1 << index;
            match address & DIFFERENCE {
                0 => output.extend_from_slice(new),
                _ => output.extend(old.iter().zip(new).map(|(old, new)| old ^ new)),
            }
        }
    }
    output[start..start + HEADER].copy_from_slice(&header(address, lines));
}

/// `flags` are the low bits of a record's address.
fn apply(page: &mut Page, flags: u64, mut mask: u64, lines: &[u8]) {
    for line in lines.chunks(LINE) {
        let old = &mut page[mask.trailing_zeros() as usize * LINE..][..LINE];
        match flags & DIFFERENCE {
            0 => old.copy_from_slice(line),
            _ => old
                .iter_mut()
                .zip(line)
                .for_each(|(old, bits)| *old ^= bits),
        }
        mask &= mask - 1;
    }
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

/// Reads ahead, without the file offset that all copies of the journal's fd share.
#[derive(Default)]
struct Window {
    start: u64,
    bytes: Vec<u8>,
}

impl Window {
    /// `len` is at most that of a page, and the records stop at `end`.
    fn read(&mut self, file: &File, (offset, end): Range, len: usize) -> io::Result<&[u8]> {
        if offset + len as u64 > self.start + self.bytes.len() as u64 {
            self.start = offset;
            let size = end.saturating_sub(offset).min(WINDOW_LEN);
            self.bytes.resize(size as usize, 0);
            file.read_exact_at(&mut self.bytes, offset)?;
        }
        let rest = &self.bytes[(offset - self.start) as usize..];
        rest.get(..len).ok_or_else(damaged)
    }
}

/// It closes no copy of the file before it is dropped, since that would release a lock on it.
pub(crate) struct Reader {
    file: File,
    index: HashMap<u64, Source>,
    /// The most recently used is last.
    inflated: RefCell<Vec<(Block, Vec<u8>)>>,
}

impl Reader {
    pub fn new(file: File, (mut offset, end): Range) -> io::Result<Reader> {
        let mut reader = Reader {
            file,
            index: HashMap::new(),
            inflated: RefCell::default(),
        };
        let mut window = Window::default();
        while offset < end {
            offset += reader.add_record(&mut window, (offset, end))?;
        }
        Ok(reader)
    }

    /// Returns the length of the record at `start`.
    fn add_record(&mut self, window: &mut Window, (start, end): Range) -> io::Result<u64> {
        let header = window.read(&self.file, (start, end), HEADER)?;
        let (header, offset) = (
            (word64(header, 0), word64(header, 8)),
            start + HEADER as u64,
        );
        let lines = |offset, mask| Lines {
            block: None,
            offset,
            mask,
        };
        match header {
            (address, mask) if address & (BLOCK | EXTENT) == 0 => {
                let lines = lines(offset, mask);
                let data = window.read(&self.file, (offset, end), lines.len())?;
                self.add_page(address, lines, data)?;
                return Ok((HEADER + lines.len()) as u64);
            }
            (_, len) if len > end - offset => return Err(damaged()),
            (SKIP, _) => {}
            (BLOCK, len) => self.add_block((offset, len as usize))?,
            (address, len) => self.add_extent(address & !(EXTENT | FROM_ZEROS), len, offset),
        }
        Ok(HEADER as u64 + header.1)
    }

    /// The file has `len` bytes of whole pages at `offset`.
    pub fn add_extent(&mut self, address: u64, len: u64, offset: u64) {
        for at in (0..len).step_by(PAGE) {
            let lines = Lines {
                block: None,
                offset: offset + at,
                mask: !0,
            };
            self.index
                .insert(address.wrapping_add(at), Source::Record(lines));
        }
    }

    fn add_block(&mut self, block: Block) -> io::Result<()> {
        let (records, mut offset) = (self.with_block(block, <[u8]>::to_vec)?, 0);
        while offset < records.len() {
            let header = records.get(offset..offset + HEADER).ok_or_else(damaged)?;
            offset += HEADER;
            let lines = Lines {
                block: Some(block),
                offset: offset as u64,
                mask: word64(header, 8),
            };
            let data = records.get(offset..offset + lines.len());
            self.add_page(word64(header, 0), lines, data.ok_or_else(damaged)?)?;
            offset += lines.len();
        }
        Ok(())
    }

    /// `data` has the contents of `lines`.
    fn add_page(&mut self, address: u64, lines: Lines, data: &[u8]) -> io::Result<()> {
        let flags = address & (FROM_ZEROS | DIFFERENCE);
        let address = address & !flags;
        if flags & FROM_ZEROS != 0 {
            self.index.insert(address, Source::Record(lines));
        } else if let Some(Source::Contents(page)) = self.index.get_mut(&address) {
            apply(page, flags, lines.mask, data);
        } else {
            let mut page = Box::new(self.page(address)?);
            apply(&mut page, flags, lines.mask, data);
            self.index.insert(address, Source::Contents(page));
        }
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

    fn read_whole(&self, lines: Lines) -> io::Result<Page> {
        let data = &mut [0; PAGE][..lines.len()];
        match lines.block {
            None => self.file.read_exact_at(data, lines.offset)?,
            Some(block) => self.with_block(block, |records| {
                let mut rest = records.get(lines.offset as usize..).unwrap_or_default();
                rest.read_exact(data)
            })??,
        }
        let mut page = [0; PAGE];
        apply(&mut page, FROM_ZEROS, lines.mask, data);
        Ok(page)
    }

    pub fn page(&self, address: u64) -> io::Result<Page> {
        match self.index.get(&address).ok_or_else(damaged)? {
            Source::Record(lines) => self.read_whole(*lines),
            Source::Contents(page) => Ok(**page),
        }
    }

    /// The addresses of the pages that hold the last point, or the end of a longer one before it.
    pub(super) fn point_pages(&self) -> impl Iterator<Item = u64> {
        let addresses = (POINT_ADDRESS..).step_by(PAGE);
        addresses.take_while(|it| self.index.contains_key(it))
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
            writer.writes_differences = round != 3;
            writer.compressor = [Compressor::Deflate, Compressor::Zstd][round % 2];
            writer.add_pages(START + (round * PAGE) as u64, &memory[round * PAGE..]);
            writer.end_block();
        }
        assert_pages(&writer.output, &memory);
    }

    #[test]
    fn a_changed_byte_in_each_line_takes_little_space_from_the_second_version_on() {
        let (mut writer, mut memory) = (Writer::new().unwrap(), vec![0; 20 * PAGE]);
        crate::sys::process::random(&mut memory[..256]).unwrap();
        for at in 256..memory.len() {
            memory[at] = crc32fast::hash(&memory[at - 256..at]) as u8;
        }
        writer.writes_differences = true;
        writer.add_pages(START, &memory);
        writer.end_block();
        let first = writer.output.len();
        memory.iter_mut().step_by(LINE).for_each(|it| *it ^= 1);
        writer.compresses = true;
        writer.add_pages(START, &memory);
        writer.end_block();
        assert!(writer.output.len() - first < memory.len() / 20);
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
