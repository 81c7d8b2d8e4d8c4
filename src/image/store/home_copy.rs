//! The deputy's pages that the last recovery point needs, in a part of the journal of their own.
//!
//! A host moves them there if home is to discard them before another point fits the budget. The pages
//! follow each other from [`PAGES`] on, and the [`HomeCopy`] is written last.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

use crate::image::format::ranges::Range;
use crate::sys::stub::stage::journal::{FIRST_RECORD, MAX_REPLY};
use crate::wire::codec;

/// The file offsets of the [`HomeCopy`], of its pages, and of the end of the space for them.
pub(crate) const START: u64 = FIRST_RECORD / 2;
pub(crate) const PAGES: u64 = START + MAX_REPLY;
pub(crate) const END: u64 = START + FIRST_RECORD / 4;

#[derive(Serialize, Deserialize)]
pub(crate) struct HomeCopy {
    /// The stub's count of points. A later point does not need the copy.
    pub points: u64,
    /// The addresses of the pages, in order.
    pub ranges: Vec<Range>,
}

impl HomeCopy {
    pub fn encode(&self) -> Vec<u8> {
        let bytes = codec::encode(self);
        [&bytes.len().to_le_bytes()[..], &bytes].concat()
    }

    /// Returns `None` unless the journal has a copy for the point with this count.
    pub fn read(journal: &File, points: u64) -> io::Result<Option<HomeCopy>> {
        let mut len = [0; 8];
        journal.read_exact_at(&mut len, START)?;
        let mut bytes = vec![0; u64::from_le_bytes(len).min(MAX_REPLY) as usize];
        journal.read_exact_at(&mut bytes, START + 8)?;
        // The deputy discards nothing before the whole record is stored.
        let copy = codec::decode::<HomeCopy>(&bytes).ok();
        Ok(copy.filter(|it| it.points == points))
    }

    /// Each range, with the file offset of its pages.
    pub fn extents(&self) -> impl Iterator<Item = (Range, u64)> {
        self.ranges.iter().scan(PAGES, |offset, &(start, end)| {
            *offset += end - start;
            Some(((start, end), *offset - (end - start)))
        })
    }
}
