//! A young process that moves into the place of a guest that has ended. Its image has a digest of each page in place of the contents: a worker of a pool
//! is mostly what the one before was, and its host fetches the rest.

use std::io;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::image::digest::{Digest, Key};
use crate::image::layout::Plot;
use crate::image::marks::Mark;
use crate::image::ranges::{self, Range};
use crate::image::successor::LONGEST;
use crate::image::{Area, FileArea, Kind, Meta, areas, own, shelved};
use crate::sys::mem::{Buffer, ProcMem};
use crate::sys::pagemap::PAGE;
use crate::wire::control::HomeFile;

/// Bytes that are read at once: they stay in the processor's cache.
const PART: usize = 64 << 10;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Young {
    pub meta: Meta,
    /// The files that it maps, in the order of [`areas::files`].
    pub files: Vec<HomeFile>,
    pub key: Key,
    /// Where it has pages of its own, and the digest of each.
    pub own: Vec<Range>,
    #[serde(with = "crate::wire::bytes")]
    pub digests: Vec<u8>,
}

/// A page's address and digest.
pub type Page = (u64, Digest);

impl Young {
    /// Of process `pid`, which stands still. `None`: it needs a host of its own.
    ///
    /// # Errors
    ///
    /// When it has ended.
    pub fn of(pid: i32, meta: Meta, key: Key) -> io::Result<Option<Young>> {
        let (areas, home) = (&meta.program.areas, meta.seat.home.node);
        let files = areas::files(areas);
        if super::successor::locks_any(pid, &files)? {
            return Ok(None);
        }
        let files = files.iter().map(|file| lasting(pid, file, areas, home));
        let Some(files) = files.collect::<Option<_>>().filter(|_| is_plain(&meta)) else {
            return Ok(None);
        };
        let Some(own) = own::find(pid, areas.iter())? else {
            return Ok(None);
        };
        let own = ranges::minus(&own, meta.program.marks.at(Mark::Guarded));
        Ok(Some(Young {
            digests: digests(pid, &own, &key)?,
            meta,
            files,
            key,
            own,
        }))
    }

    /// Its pages, in ascending order. `places`: those of its image.
    ///
    /// # Errors
    ///
    /// `InvalidData` when it cannot be the image of such a process.
    pub fn pages(&self, places: &[Plot]) -> io::Result<Vec<Page>> {
        let digests = self.digests.as_chunks().0;
        let can_be = is_plain(&self.meta)
            && self.key.can_be()
            && self.files.len() == areas::files(&self.meta.program.areas).len()
            && own::can_be(&self.own, places)
            && ranges::total(&self.own) / PAGE == digests.len() as u64;
        if !can_be {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let addresses = self.own.iter().copied().flat_map(own::addresses);
        let digests = digests.iter().map(|bytes| Digest::from_le_bytes(*bytes));
        Ok(addresses.zip(digests).collect())
    }
}

/// Whether a process has nothing that only a new host could give it.
fn is_plain(meta: &Meta) -> bool {
    let (program, seat) = (&meta.program, &meta.seat);
    program.threads.len() == 1
        && program.locked.is_empty()
        && (program.keys, program.barriers) == (0, 0)
        && !program.code_is_fixed
        && program
            .areas
            .iter()
            .all(|area| area.kind != Kind::Common && !area.is_forwarded())
        && seat.held.is_empty()
        && seat.looks.is_empty()
        && !seat.private
        && meta.journey.way_back.is_none()
}

/// By what a file is known, if that stands for its contents, and these can come at once.
fn lasting(pid: i32, area: &FileArea, areas: &[Area], home: Ipv4Addr) -> Option<HomeFile> {
    let file = shelved::home_file(area, home)?;
    let replaced_whole =
        || super::copies::is_runtime_data(&area.path) || shelved::maps_built(pid, area, areas);
    let is_past = shelved::is_past(&file, shelved::now());
    (file.size <= LONGEST && is_past && replaced_whole()).then_some(file)
}

/// They are read by `/proc`, which leaves them in common with the process's parent.
fn digests(pid: i32, own: &[Range], key: &Key) -> io::Result<Vec<u8>> {
    let (memory, mut buffer) = (ProcMem::open(pid)?, Buffer::new(PART));
    let mut digests = Vec::new();
    for (start, end) in own.iter().copied() {
        for at in (start..end).step_by(PART) {
            let part = &mut buffer[..PART.min((end - at) as usize)];
            memory.read_exact(at, part)?;
            digests.extend(key.digests(part).flat_map(Digest::to_le_bytes));
        }
    }
    Ok(digests)
}
