//! What the cache stores: the first bytes of a file, named by their digest.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

use crate::image::format::pages::ZEROS;
use crate::sys::backing::Backing;
use crate::sys::mem::{word32, word64};
use crate::sys::pagemap::PAGE;
use crate::wire::control::HomeFile;

/// The unit of reading and sending.
pub(crate) const CHUNK: usize = 256 << 10;
/// A smaller data file is not worth a round trip for its digest.
pub(crate) const MIN_DATA: u64 = 1 << 20;

/// BLAKE3.
pub(crate) type Digest = [u8; 32];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// A program, a library or runtime data. Its change time identifies its contents.
    Program,
    /// A leased file. It can change without a new change time, so only its digest identifies it.
    Data,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Content {
    pub file: HomeFile,
    pub kind: Kind,
    pub len: u64,
    pub digest: Digest,
}

/// The offset and length of each chunk of `len` bytes.
pub(crate) fn chunks(len: u64) -> impl Iterator<Item = (u64, usize)> {
    let offsets = (0..len).step_by(CHUNK);
    offsets.map(move |offset| (offset, (len - offset).min(CHUNK as u64) as usize))
}

pub(super) fn is_zero(chunk: &[u8]) -> bool {
    *chunk == ZEROS[..chunk.len()]
}

/// Passes the first `len` bytes of `file` to `consume`. Fails if it is shorter.
pub(crate) fn read_chunks(
    file: &File,
    len: u64,
    mut consume: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut buffer = vec![0; len.min(CHUNK as u64) as usize];
    chunks(len).try_for_each(|(offset, len)| {
        file.read_exact_at(&mut buffer[..len], offset)?;
        consume(&buffer[..len])
    })
}

/// How much of an executable or shared library a loader can map; `None` for any other file. This
/// leaves out debugging sections, but includes the bss, which is mapped from the file at first.
pub(crate) fn loadable_len(file: &File) -> Option<u64> {
    const PHDR_LEN: usize = 56;
    let mut page = [0; PAGE as usize];
    file.read_at(&mut page, 0).ok()?;
    let (e_type, e_phoff, e_phnum) = (word32(&page, 16) as u16, word64(&page, 32), page[56]);
    if !page.starts_with(b"\x7fELF\x02") || ![libc::ET_EXEC, libc::ET_DYN].contains(&e_type) {
        return None;
    }
    let (mut base, mut len) = (None, 0);
    let headers = page
        .get(e_phoff as usize..)?
        .as_chunks::<PHDR_LEN>()
        .0
        .iter();
    for header in headers.take(e_phnum.into()) {
        if word32(header, 0) == libc::PT_LOAD {
            let [offset, vaddr, memsz] = [8, 16, 40].map(|at| word64(header, at));
            let start = offset.max(vaddr.checked_sub(*base.get_or_insert(vaddr))?);
            len = start.checked_add(memsz)?.max(len);
        }
    }
    len.checked_next_multiple_of(PAGE)
}

/// A copy that is being written and has not been verified.
pub(super) struct PartialCopy {
    backing: Backing,
    hasher: blake3::Hasher,
}

impl PartialCopy {
    /// Discards what `backing` holds.
    pub(super) fn new(mut backing: Backing) -> io::Result<PartialCopy> {
        backing.cut(0)?;
        let hasher = blake3::Hasher::new();
        Ok(PartialCopy { backing, hasher })
    }

    pub(super) fn append(&mut self, chunk: &[u8]) -> io::Result<()> {
        let offset = self.hasher.count();
        self.hasher.update(chunk);
        match is_zero(chunk) {
            true => self.backing.extend(self.hasher.count()),
            false => self.backing.write(offset, chunk),
        }
    }

    /// Seals the copy if it is `content`.
    pub(super) fn verify(self, content: &Content) -> Option<Backing> {
        let is_equal = self.hasher.finalize() == content.digest;
        (is_equal && self.backing.close().is_ok()).then_some(self.backing)
    }
}
