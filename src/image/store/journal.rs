//! The format of recovery points: a log of changes to pages.
//!
//! ```text
//! record   address:u64   lines:u64   64 bytes for each bit set in `lines`
//! ```
//!
//! If bit 0 of the address is set, the record applies to a page of zeros, and otherwise to the page's
//! previous contents. The [`Point`] itself is stored as pages at an impossible address, so that only
//! its changes are sent too.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

use crate::image::Meta;
use crate::image::format::digest::{Digest, Key};
use crate::image::format::ranges::{self, Range};
use crate::sys::mem::word64;
use crate::sys::stub::stage::journal::{FIRST_RECORD, MAX_REPLY};
use crate::syscall::saved::SavedRequest;
use crate::wire::codec;

/// Names that a deputy opens to ask the warden for a journal, and for its recovery.
pub(crate) const CREATE: &str = "mosjournal";
pub(crate) const RECOVER: &str = "mosrecover";
/// Names of queries: the [`Mode`], whether the journal with a given fd may grow, whether home has
/// memory for the process, and whether it supports [`Effect::Fork`].
pub(crate) const MODE: &str = "mosprotect";
pub(crate) const SPACE: &str = "mosspace";
pub(crate) const FITS: &str = "mosfits";
pub(crate) const FORKS: &str = "mosforks";
/// Whether the job reads the file behind an fd. Mode 1 says that a recovery would not truncate it yet.
pub(crate) const FOLLOWED: &str = "mosfollowed";
/// The file offset of the table of [`Append`]s.
pub(crate) const APPENDS: u64 = FIRST_RECORD - MAX_REPLY;

const PAGE: usize = 4096;
const LINE: usize = PAGE / 64;
const HEADER: usize = 16;
const FROM_ZEROS: u64 = 1;
const POINT_ADDRESS: u64 = 1 << 62;
/// How many pages a writer keeps in order to find their changed lines.
const MAX_COPIES: usize = 8192;

/// Why a process is protected.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mode {
    /// By `--survive`. Protection comes before speed.
    Requested = 1,
    /// By `--workers`, as far as that is cheap.
    Implied = 2,
}

impl Mode {
    pub fn of(value: i64) -> Option<Mode> {
        [Mode::Requested, Mode::Implied]
            .into_iter()
            .find(|it| *it as i64 == value)
    }
}

/// A file that the process has extended since the last point.
#[derive(Serialize, Deserialize)]
pub(crate) struct Append {
    pub fd: i32,
    /// In case that fd has been closed.
    pub path: String,
    /// The device and inode number.
    pub id: (u64, u64),
    /// Its size before.
    pub size: u64,
}

impl Append {
    pub fn encode(table: &[Append]) -> Vec<u8> {
        with_length(&codec::encode(&table))
    }

    pub fn read(journal: &File) -> io::Result<Vec<Append>> {
        let mut len = [0; 8];
        journal.read_exact_at(&mut len, APPENDS)?;
        let mut bytes = vec![0; u64::from_le_bytes(len).min(MAX_REPLY) as usize];
        journal.read_exact_at(&mut bytes, APPENDS + 8)?;
        codec::decode(&bytes).map_err(|_| damaged())
    }
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&bytes.len().to_le_bytes()[..], bytes].concat()
}

/// A request with an effect, which a thread has sent or is about to send.
#[derive(Serialize, Deserialize)]
pub(crate) enum Effect {
    Syscall(SavedRequest),
    /// A write to shared memory. Its reply has the registers that follow it.
    Store,
    /// Its reply is the child's pid.
    Fork,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Point {
    /// A thread that is in a syscall is shown before it.
    pub image: Meta,
    /// For each thread: the count of signals that its deputy had sent, and its request.
    pub threads: Vec<(u16, Option<Effect>)>,
    /// What a thread is about to unmap or to map over.
    pub replaced: Range,
    /// Pages that the deputy still has from the departure.
    pub unchanged: Vec<Range>,
    /// Pages in the journal. All others are zeros, or those of their file.
    pub saved: Vec<Range>,
}

impl Point {
    /// The deputy's pages and file mappings that a recovery uses.
    pub fn needed_at_home(&self) -> Vec<Range> {
        let files = self
            .image
            .program
            .areas
            .iter()
            .filter(|it| it.file.is_some());
        ranges::union(
            &ranges::sorted(files.map(|it| (it.start, it.end)).collect()),
            &self.unchanged,
        )
    }
}

enum Known {
    Digest(Digest),
    Copy(Box<[u8]>),
}

pub(crate) struct Writer {
    key: Key,
    pages: HashMap<u64, Known>,
    copies: usize,
    /// The records that have yet to be appended.
    pub output: Vec<u8>,
}

impl Writer {
    pub fn new() -> io::Result<Writer> {
        Ok(Writer {
            key: Key::new()?,
            pages: HashMap::new(),
            copies: 0,
            output: Vec::new(),
        })
    }

    /// Records whole pages, as far as they have changed. Only those that come twice are copied.
    pub fn add_pages(&mut self, start: u64, contents: &[u8]) {
        for (address, page) in (start..).step_by(PAGE).zip(contents.chunks(PAGE)) {
            let previous = match self.pages.get_mut(&address) {
                Some(Known::Copy(copy)) => {
                    if **copy != *page {
                        encode(address, copy, page, &mut self.output);
                        copy.copy_from_slice(page);
                    }
                    continue;
                }
                Some(Known::Digest(digest)) => Some(*digest),
                None => None,
            };
            let digest = self.key.digests(page).next().expect("a whole page");
            if previous != Some(digest) {
                encode(address | FROM_ZEROS, &[0; PAGE], page, &mut self.output);
            }
            let known = if previous.is_some() && self.copies < MAX_COPIES {
                self.copies += 1;
                Known::Copy(page.into())
            } else {
                Known::Digest(digest)
            };
            self.pages.insert(address, known);
        }
    }

    pub fn add_point(&mut self, mut point: Point) {
        // The VMAs are the largest part and rarely change, so nothing of variable size precedes them.
        let vmas = std::mem::take(&mut point.image.program.areas);
        let mut bytes = with_length(&codec::encode(&(vmas, point)));
        bytes.resize(bytes.len().next_multiple_of(PAGE), 0);
        self.add_pages(POINT_ADDRESS, &bytes);
    }
}

fn encode(address: u64, old: &[u8], new: &[u8], output: &mut Vec<u8>) {
    let (start, mut lines) = (output.len(), 0u64);
    output.extend_from_slice(&u128::from(address).to_le_bytes());
    for (index, (old, new)) in old.chunks(LINE).zip(new.chunks(LINE)).enumerate() {
        if old != new {
            lines |= 1 << index;
            output.extend_from_slice(new);
        }
    }
    output[start + 8..start + HEADER].copy_from_slice(&lines.to_le_bytes());
}

pub(crate) struct Reader {
    file: File,
    /// The file offsets and lines of the records that make up each page.
    index: HashMap<u64, Vec<(u64, u64)>>,
}

impl Reader {
    pub fn new(file: File, (mut offset, end): Range) -> io::Result<Reader> {
        let (mut input, mut index) = (BufReader::new(&file), HashMap::new());
        input.seek(SeekFrom::Start(offset))?;
        while offset < end {
            let mut header = [0; HEADER];
            input.read_exact(&mut header)?;
            let (address, lines) = (word64(&header, 0), word64(&header, 8));
            let record = (offset + HEADER as u64, lines);
            match address & FROM_ZEROS {
                FROM_ZEROS => drop(index.insert(address - FROM_ZEROS, vec![record])),
                _ => index.get_mut(&address).ok_or_else(damaged)?.push(record),
            }
            let len = lines.count_ones() as usize * LINE;
            input.seek_relative(len as i64)?;
            offset += (HEADER + len) as u64;
        }
        Ok(Reader { file, index })
    }

    pub fn page(&self, address: u64) -> io::Result<[u8; PAGE]> {
        let (mut page, mut buffer) = ([0; PAGE], [0; PAGE]);
        for &(offset, mut lines) in self.index.get(&address).ok_or_else(damaged)? {
            let data = &mut buffer[..lines.count_ones() as usize * LINE];
            self.file.read_exact_at(data, offset)?;
            for line in data.chunks(LINE) {
                page[lines.trailing_zeros() as usize * LINE..][..LINE].copy_from_slice(line);
                lines &= lines - 1;
            }
        }
        Ok(page)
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

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "its journal is damaged")
}
