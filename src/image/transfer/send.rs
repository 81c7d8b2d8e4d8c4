//! Contents of memory, read from a process and sent in batches as `pages` describes them.

use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use crate::image::format::pages::{BATCH_BYTES, BATCH_PIECES, HEADER, PACKED, PIECE, Piece};
use crate::image::format::ranges::Range;
use crate::image::transfer::compression::Squeeze;
use crate::image::transfer::copier::changes::SavedPages;
use crate::image::transfer::inherited::Digests;
use crate::sys::errno::EFAULT;
use crate::sys::mem::{self, Buffer, ProcMem};
use crate::sys::pagemap::{PAGE, Pagemap};
use crate::wire::compression::Compressor;

/// Contents of files go in smaller batches, as the receiver has to copy them: so both work at the same time, and in few pages of their own.
const SMALL_BATCH: usize = 256 << 10;
/// So do the first so many batches of any kind: a small process is gone before a larger buffer has paid for its pages.
const FIRST_BATCHES: u64 = 64;
/// Less is sent as it is.
const LEAST_PACKED: usize = 16 << 10;
/// The buffers of sockets and relays accept about this much at once, however slow the link is.
const BUFFERED: u64 = 1 << 20;

/// Whose the bytes of a range are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Provenance {
    Anonymous,
    /// The process's, over a file: zeros count.
    Own,
    File,
    /// The process's, but it is told here only that the file has something there.
    Covered,
    /// The file has nothing there any more.
    Ended,
    /// The receiver has it.
    Kept,
    /// It comes when the process runs there.
    Late,
}

impl Provenance {
    fn is_read(self) -> bool {
        matches!(
            self,
            Provenance::Anonymous | Provenance::Own | Provenance::File
        )
    }
}

/// Part of a batch under way.
#[derive(Clone, Copy)]
struct Part {
    addr: u64,
    len: usize,
    /// Offset in the buffer.
    at: usize,
    source: Provenance,
}

/// Contents on their way out, in batches.
pub(crate) struct Sender<'a, W> {
    pid: i32,
    out: &'a mut W,
    /// Of a link that is worth to spare.
    squeeze: Option<&'a mut Squeeze>,
    buffer: Buffer,
    parts: Vec<Part>,
    fill: usize,
    forced: Option<ProcMem>,
    map: Option<Pagemap>,
    /// The last batch had pages in common with another process.
    inherits: bool,
    /// What could not be read.
    pub unread: Vec<Range>,
    /// Bytes of contents so far, as they were sent.
    pub bytes: u64,
    /// Private pages that the receiver has from another process. Equal ones are not sent.
    pub inherited: Option<&'a Digests>,
    /// Replaces the memory of the process.
    pub saved: Option<&'a dyn SavedPages>,
    /// Batches so far.
    pub batches: u64,
}

impl<'a, W: Write> Sender<'a, W> {
    pub(crate) fn new(pid: i32, out: &'a mut W, squeeze: Option<&'a mut Squeeze>) -> Self {
        let buffer = Buffer::new(BATCH_BYTES);
        Sender {
            pid,
            out,
            squeeze,
            buffer,
            parts: Vec::new(),
            fill: 0,
            forced: None,
            map: None,
            inherits: false,
            unread: Vec::new(),
            bytes: 0,
            inherited: None,
            saved: None,
            batches: 0,
        }
    }

    pub(crate) fn range(&mut self, start: u64, end: u64, source: Provenance) -> io::Result<()> {
        let mut addr = start;
        while addr < end {
            // What a distant link carries is learnt from large ones. Most forked workers are too small for that.
            let is_worker = self.inherited.is_some() && self.bytes < BUFFERED;
            let first = self.batches < FIRST_BATCHES && (self.squeeze.is_none() || is_worker);
            let most = match source == Provenance::File || first {
                true => SMALL_BATCH,
                false => BATCH_BYTES,
            };
            if self.fill >= most || self.parts.len() == BATCH_PIECES {
                self.flush()?;
            }
            let len = (end - addr).min((most - self.fill) as u64) as usize;
            self.add(addr, len, source);
            self.fill += len;
            addr += len as u64;
        }
        Ok(())
    }

    fn add(&mut self, addr: u64, len: usize, source: Provenance) {
        let at = self.fill;
        self.parts.push(Part {
            addr,
            len,
            at,
            source,
        });
    }

    /// Mentions a range without its contents.
    pub(crate) fn mention(&mut self, start: u64, end: u64, source: Provenance) -> io::Result<()> {
        const MOST: usize = 1 << 30;
        for addr in (start..end).step_by(MOST) {
            if self.parts.len() == BATCH_PIECES {
                self.flush()?;
            }
            let len = (end - addr).min(MOST as u64) as usize;
            self.add(addr, len, source);
        }
        Ok(())
    }

    /// Sends what a file has from `offset` on as the contents of a range, up to its end. All of them are multiples of pages.
    pub(crate) fn contents(&mut self, range: Range, file: &File, offset: u64) -> io::Result<()> {
        self.flush()?;
        let mut addr = range.0;
        while addr < range.1 {
            let most = (range.1 - addr).min(SMALL_BATCH as u64) as usize;
            let got = file.read_at(&mut self.buffer[..most], offset + (addr - range.0))?;
            let len = got.next_multiple_of(PAGE as usize);
            self.buffer[got..len].fill(0);
            let (at, source) = (0, Provenance::File);
            self.send(&[Part {
                addr,
                len,
                at,
                source,
            }])?;
            if got < most {
                break;
            }
            addr += len as u64;
        }
        Ok(())
    }

    /// Reads and sends what has been collected.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let parts = std::mem::take(&mut self.parts);
        let wanted = std::mem::take(&mut self.fill);
        let read = parts.iter().filter(|part| part.source.is_read());
        if let Some(saved) = self.saved {
            for part in read {
                saved.read(part.addr, &mut self.buffer[part.at..][..part.len])?;
            }
            return self.send(&parts);
        }
        if wanted == 0 || self.read_inherited(read.clone()).unwrap_or(false) {
            return self.send(&parts);
        }
        let ranges: Vec<(u64, usize)> = read.map(|part| (part.addr, part.len)).collect();
        let got = match mem::read_many(self.pid, &ranges, &mut self.buffer[..wanted]) {
            Ok(got) => got,
            Err(error) if error.raw_os_error() == Some(EFAULT) => 0,
            Err(error) => return Err(error),
        };
        let parts = if got == wanted {
            parts
        } else {
            self.force(parts, got)?
        };
        self.send(&parts)
    }

    /// Reads parts by `/proc` if the longest has pages in common with a parent or a child. That is slower, but the usual call has the kernel copy each such
    /// page for the process: a pool of workers would take its memory as many times over as it has workers. False: they are not read.
    fn read_inherited<'p>(
        &mut self,
        parts: impl Iterator<Item = &'p Part> + Clone,
    ) -> io::Result<bool> {
        let own = parts.clone().filter(|part| part.source != Provenance::File);
        let Some(longest) = own.max_by_key(|part| part.len) else {
            return Ok(false);
        };
        // Of a small batch it takes about as long to find that out as the other way would save.
        if !self.inherits || longest.len > SMALL_BATCH {
            let map = self
                .map
                .take()
                .map_or_else(|| Pagemap::open(self.pid), Ok)?;
            let end = longest.addr + longest.len as u64;
            self.inherits = self.map.insert(map).has_inherited(longest.addr, end)?;
        }
        if !self.inherits {
            return Ok(false);
        }
        let memory = self
            .forced
            .take()
            .map_or_else(|| ProcMem::open(self.pid), Ok)?;
        let memory = self.forced.insert(memory);
        for part in parts {
            memory.read_exact(part.addr, &mut self.buffer[part.at..][..part.len])?;
        }
        Ok(true)
    }

    /// Reads page by page what could not be read at once: areas that the program itself may not read, and pages behind the
    /// end of a file: it may have been longer when the receiver got some of it.
    fn force(&mut self, parts: Vec<Part>, got: usize) -> io::Result<Vec<Part>> {
        let forced = match self.forced.take() {
            Some(forced) => forced,
            None => ProcMem::open(self.pid)?,
        };
        let mut readable = Vec::with_capacity(parts.len());
        for part in parts {
            if !part.source.is_read() || part.at + part.len <= got {
                readable.push(part);
                continue;
            }
            for offset in (0..part.len).step_by(PAGE as usize) {
                let len = (part.len - offset).min(PAGE as usize);
                let (addr, at) = (part.addr + offset as u64, part.at + offset);
                let page = &mut self.buffer[at..at + len];
                if forced.read_exact(addr, page).is_ok() {
                    readable.push(Part {
                        addr,
                        len,
                        at,
                        ..part
                    });
                } else if part.source == Provenance::File {
                    readable.push(Part {
                        addr,
                        len: part.len - offset,
                        at,
                        source: Provenance::Ended,
                    });
                    break;
                } else {
                    self.unread.push((addr, addr + len as u64));
                }
            }
        }
        self.forced = Some(forced);
        Ok(readable)
    }

    fn send(&mut self, parts: &[Part]) -> io::Result<()> {
        let mut pieces = Vec::with_capacity(parts.len());
        for part in parts {
            divide(part, &self.buffer, self.inherited, &mut pieces);
        }
        for chunk in pieces.chunks(BATCH_PIECES) {
            let contents = chunk.iter().filter(|(piece, _)| piece.follows());
            let bytes: usize = contents.clone().map(|(piece, _)| piece.len as usize).sum();
            let (packed, packing) = match self.compressor_for(bytes) {
                Some(compressor) => pack(compressor, contents.clone(), &self.buffer),
                None => (None, Duration::ZERO),
            };
            let mark = packed.as_ref().map_or(0, |_| PACKED);
            let mut head = Vec::with_capacity(HEADER + chunk.len() * PIECE + 4);
            head.extend_from_slice(&(chunk.len() as u32 | mark).to_le_bytes());
            head.extend_from_slice(&(bytes as u32).to_le_bytes());
            for (piece, _) in chunk {
                head.extend_from_slice(&piece.encode());
            }
            if let Some(packed) = &packed {
                head.extend_from_slice(&(packed.len() as u32).to_le_bytes());
            }
            let mut slices = vec![IoSlice::new(&head)];
            match &packed {
                Some(packed) => slices.push(IoSlice::new(packed)),
                None => as_they_are(contents, &self.buffer, &mut slices),
            }
            let begin = Instant::now();
            write_all(self.out, &mut slices)?;
            let sent = packed.map_or(bytes, |packed| packed.len());
            self.note(bytes, sent, packing, begin.elapsed());
            self.bytes += sent as u64;
            self.batches += 1;
        }
        Ok(())
    }

    fn compressor_for(&mut self, bytes: usize) -> Option<Compressor> {
        let squeeze = self.squeeze.as_deref_mut()?;
        (bytes >= LEAST_PACKED && squeeze.packs()).then_some(squeeze.compressor)
    }

    fn note(&mut self, bytes: usize, sent: usize, packing: Duration, sending: Duration) {
        match self.squeeze.as_deref_mut() {
            // So little says nothing of the link.
            _ if bytes < LEAST_PACKED => {}
            Some(squeeze) if packing.is_zero() => squeeze.sent(bytes, sending),
            Some(_) if self.bytes < BUFFERED => {}
            Some(squeeze) => squeeze.sent_packed(bytes, sent, packing, sending),
            None => {}
        }
    }

    /// Sends what is left, and the mark of the end.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        self.flush()?;
        self.out.write_all(&[0; HEADER])?;
        self.out.flush()
    }
}

/// The contents packed, if that makes them smaller; and how long that took.
fn pack<'a>(
    compressor: Compressor,
    contents: impl Iterator<Item = &'a (Piece, usize)>,
    buffer: &[u8],
) -> (Option<Vec<u8>>, Duration) {
    let begin = Instant::now();
    let parts = contents.map(|(piece, at)| &buffer[*at..at + piece.len as usize]);
    let all = parts.collect::<Vec<&[u8]>>().concat();
    let packed = compressor.compress(&all);
    let smaller = Some(packed).filter(|packed| packed.len() < all.len());
    (smaller, begin.elapsed())
}

/// The contents where they are; neighbours in the buffer go out as one slice.
fn as_they_are<'a>(
    contents: impl Iterator<Item = &'a (Piece, usize)>,
    buffer: &'a [u8],
    slices: &mut Vec<IoSlice<'a>>,
) {
    let mut last = None;
    for (piece, at) in contents {
        let (from, to) = match last {
            Some((from, to)) if to == *at => {
                slices.pop();
                (from, at + piece.len as usize)
            }
            _ => (*at, at + piece.len as usize),
        };
        last = Some((from, to));
        slices.push(IoSlice::new(&buffer[from..to]));
    }
}

/// Divides a part where pages of zeros, or pages that the receiver has, begin and end.
fn divide(
    part: &Part,
    buffer: &[u8],
    inherited: Option<&Digests>,
    pieces: &mut Vec<(Piece, usize)>,
) {
    let file = matches!(
        part.source,
        Provenance::File | Provenance::Covered | Provenance::Ended
    );
    if !part.source.is_read() {
        let piece = Piece {
            addr: part.addr,
            len: part.len as u32,
            file,
            kept: matches!(part.source, Provenance::Kept | Provenance::Covered),
            late: matches!(part.source, Provenance::Late | Provenance::Ended),
            ..Piece::default()
        };
        return pieces.push((piece, part.at));
    }
    let first = pieces.len();
    for offset in (0..part.len).step_by(PAGE as usize) {
        let len = (part.len - offset).min(PAGE as usize);
        let at = part.at + offset;
        let zero = is_zero(&buffer[at..at + len]);
        let addr = part.addr + offset as u64;
        let matches = inherited.and_then(|it| it.matches(addr, &buffer[at..at + len]));
        if zero && part.source == Provenance::Anonymous && matches.is_none() {
            continue;
        }
        let kept = !zero && matches == Some(true);
        let at_work = pieces[first..].last().copied();
        match at_work {
            Some((last, _))
                if (last.zero, last.kept) == (zero, kept)
                    && last.addr + u64::from(last.len) == addr =>
            {
                pieces.last_mut().expect("just seen").0.len += len as u32;
            }
            _ => {
                let piece = Piece {
                    addr,
                    len: len as u32,
                    zero,
                    kept,
                    file,
                    ..Piece::default()
                };
                pieces.push((piece, at));
            }
        }
    }
}

fn is_zero(page: &[u8]) -> bool {
    let (words, rest) = page.as_chunks::<512>();
    words.iter().all(|word| *word == [0; 512]) && rest.iter().all(|byte| *byte == 0)
}

fn write_all(out: &mut impl Write, mut slices: &mut [IoSlice<'_>]) -> io::Result<()> {
    while !slices.is_empty() {
        match out.write_vectored(slices) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => IoSlice::advance_slices(&mut slices, n),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
