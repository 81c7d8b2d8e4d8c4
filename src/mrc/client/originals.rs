//! The contents that cached pages had before the job could change them through a mapping.
//!
//! The kernel writes back whole pages, which would undo what other machines have written to the
//! rest of a page. Comparing a page with its original shows which bytes to store. FUSE does not
//! report mappings, so this covers every file that is open for both reading and writing.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hasher};

use crate::mrc::protocol::{Handle, Ino};

pub const PAGE: usize = 4096;
/// The number of pages that are kept in full (128 MiB). Older ones are reduced to a digest.
const MAX_COPIES: usize = 32 << 10;
static ZEROS: [u8; PAGE] = [0; PAGE];

enum Original {
    Zeros,
    Copy(Box<[u8; PAGE]>),
    Digest(u64),
    /// Only a digest was left, and the server's page no longer matched it.
    Lost,
}

#[derive(Default)]
struct Tracked {
    /// Those that permit a writable mapping.
    handles: Vec<Handle>,
    /// By file offset.
    pages: HashMap<u64, Original>,
}

#[derive(Default)]
pub struct Originals {
    files: HashMap<Ino, Tracked>,
    /// The oldest comes first.
    copies: VecDeque<(Ino, u64)>,
}

impl Originals {
    pub fn open(&mut self, ino: Ino, handle: Handle) {
        self.files.entry(ino).or_default().handles.push(handle);
    }

    pub fn close(&mut self, ino: Ino, handle: Handle) {
        if let Some(file) = self.files.get_mut(&ino) {
            file.handles.retain(|other| *other != handle);
            if file.handles.is_empty() {
                self.files.remove(&ino);
            }
        }
    }

    /// Records a read of `len` bytes into the page cache. The kernel pads `data` with zeros.
    pub fn fill(&mut self, ino: Ino, offset: u64, len: usize, data: &[u8]) {
        if self.files.contains_key(&ino) {
            let mut pages = data.chunks(PAGE);
            for at in (offset..offset + len as u64).step_by(PAGE) {
                self.set(ino, at, &padded(pages.next().unwrap_or_default()));
            }
        }
    }

    /// Records that the page cache and the server both have this data.
    pub fn update(&mut self, ino: Ino, offset: u64, data: &[u8]) {
        if !self.files.contains_key(&ino) {
            return;
        }
        for (at, start, part) in split(offset, data) {
            let mut page = match self.get(ino, at) {
                _ if part.len() == PAGE => ZEROS,
                Some(Original::Zeros) => ZEROS,
                Some(Original::Copy(page)) => **page,
                // A partial write does not bring a page into the cache.
                _ => continue,
            };
            page[start..start + part.len()].copy_from_slice(part);
            self.set(ino, at, &page);
        }
    }

    /// If the page has to be restored before it is used, a handle through which it can be read.
    pub fn missing(&self, ino: Ino, at: u64) -> Option<Handle> {
        let file = self.files.get(&ino)?;
        matches!(file.pages.get(&at)?, Original::Digest(_)).then(|| file.handles[0])
    }

    /// `current` is the page as the server has it now.
    pub fn restore(&mut self, ino: Ino, at: u64, current: &[u8]) {
        let page = padded(current);
        match self.get(ino, at) {
            Some(Original::Digest(known)) if *known == digest(&page) => self.set(ino, at, &page),
            Some(original @ Original::Digest(_)) => *original = Original::Lost,
            _ => {}
        }
    }

    /// One bit for each byte of `data`, set if it has changed. `None` if that is unknown.
    pub fn changes(&mut self, ino: Ino, offset: u64, data: &[u8]) -> Option<Vec<u8>> {
        let mut mask = vec![0; data.len().div_ceil(8)];
        let mut index = 0;
        for (at, start, part) in split(offset, data) {
            let original = match self.get(ino, at) {
                // Without a request, the kernel can only have filled the page with zeros.
                None | Some(Original::Zeros) => &ZEROS,
                Some(Original::Copy(page)) => &**page,
                Some(Original::Digest(_) | Original::Lost) => return None,
            };
            for (old, new) in original[start..].iter().zip(part) {
                mask[index / 8] |= u8::from(old != new) << (index % 8);
                index += 1;
            }
        }
        Some(mask)
    }

    /// Enforces the limit on copies. It is a separate step so that restored pages can be used first.
    pub fn trim(&mut self) {
        while self.copies.len() > MAX_COPIES
            && let Some((ino, at)) = self.copies.pop_front()
        {
            if let Some(original) = self.get(ino, at)
                && let Original::Copy(page) = original
            {
                *original = Original::Digest(digest(page));
            }
        }
    }

    fn get(&mut self, ino: Ino, at: u64) -> Option<&mut Original> {
        self.files.get_mut(&ino)?.pages.get_mut(&at)
    }

    fn set(&mut self, ino: Ino, at: u64, page: &[u8; PAGE]) {
        let Some(file) = self.files.get_mut(&ino) else {
            return;
        };
        match file.pages.entry(at).or_insert(Original::Zeros) {
            Original::Copy(copy) => **copy = *page,
            original if *page == ZEROS => *original = Original::Zeros,
            original => {
                *original = Original::Copy(Box::new(*page));
                self.copies.push_back((ino, at));
            }
        }
    }
}

/// For each page that `data` touches: its file offset, the position in it, and its part of `data`.
pub fn split(offset: u64, data: &[u8]) -> impl Iterator<Item = (u64, usize, &[u8])> {
    let start = offset as usize % PAGE;
    let at = offset - start as u64;
    let (first, rest) = data.split_at(data.len().min(PAGE - start));
    let rest = (rest.chunks(PAGE).zip(1..)).map(move |(part, n)| (at + n * PAGE as u64, 0, part));
    [(at, start, first)].into_iter().chain(rest)
}

fn padded(data: &[u8]) -> [u8; PAGE] {
    let mut page = ZEROS;
    page[..data.len()].copy_from_slice(data);
    page
}

fn digest(page: &[u8; PAGE]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(page);
    hasher.finish()
}
