//! Predicts the queries of a program that goes through directories in the order of their entries.

use std::collections::{BTreeMap, VecDeque};

use super::query::{Query, path_key};

const MAX_LISTINGS: usize = 16;
const MAX_LISTING_LEN: usize = 1 << 20;
/// The entries that one search examines.
const MAX_SEARCH: usize = 512;
const MAX_PATTERN: usize = 4;
const MIN_STREAK: usize = 3;

struct Listing {
    /// The directory's [`path_key`].
    directory: u64,
    /// The output of `getdents64`.
    bytes: Vec<u8>,
    /// The offset of the entry that the program has used last, and its queries about it.
    cursor: usize,
    queries: Vec<Query>,
}

#[derive(Clone, Copy)]
struct Entry<'a> {
    offset: usize,
    file_type: u8,
    name: &'a [u8],
}

#[derive(Default)]
pub struct Scan {
    /// The most recently used comes first.
    listings: VecDeque<Listing>,
    /// By file type, the queries about the last such entry.
    patterns: BTreeMap<u8, Vec<Query>>,
    /// How many entries were used without skipping one of the same type.
    streak: usize,
}

impl Listing {
    /// The entries from the cursor on.
    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        /// Offsets in `struct linux_dirent64`.
        const D_RECLEN: usize = 16;
        const D_TYPE: usize = 18;
        let mut next = self.cursor;
        let entries = std::iter::from_fn(move || {
            let offset = next;
            let len = self.bytes.get(offset + D_RECLEN..)?.first_chunk()?;
            next += usize::from(u16::from_le_bytes(*len));
            let (file_type, name) = self.bytes.get(offset + D_TYPE..next)?.split_first()?;
            Some(Entry {
                offset,
                file_type: *file_type,
                name: name.split(|byte| *byte == 0).next()?,
            })
        });
        entries
            .filter(|entry| !matches!(entry.name, b"." | b".."))
            .take(MAX_SEARCH)
    }
}

impl Scan {
    pub fn on_directory_open(&mut self, directory: u64) {
        self.listings.retain(|it| it.directory != directory);
    }

    pub fn on_listing(&mut self, directory: u64, bytes: Vec<u8>) {
        if let Some(listing) = self
            .listings
            .iter_mut()
            .find(|it| it.directory == directory)
        {
            listing.bytes.drain(..std::mem::take(&mut listing.cursor));
            if listing.bytes.len() < MAX_LISTING_LEN {
                listing.bytes.extend(bytes);
            }
            return;
        }
        self.listings.truncate(MAX_LISTINGS - 1);
        self.listings.push_front(Listing {
            directory,
            bytes,
            cursor: 0,
            queries: Vec::new(),
        });
    }

    /// Records a query. Returns whether it continues a scan.
    pub fn on_query(&mut self, query: &Query) -> bool {
        let (directory, name) = query.split();
        let directory = path_key(query.base, directory);
        let index = self
            .listings
            .iter()
            .position(|it| it.directory == directory);
        let Some(mut listing) = index.and_then(|index| self.listings.remove(index)) else {
            return false;
        };
        let is_listed = self.advance(&mut listing, name).is_some();
        if is_listed && listing.queries.len() < MAX_PATTERN && !listing.queries.contains(query) {
            listing.queries.push(query.clone());
        }
        self.listings.push_front(listing);
        is_listed && self.streak >= MIN_STREAK
    }

    fn advance(&mut self, listing: &mut Listing, name: &[u8]) -> Option<()> {
        let entry = listing.entries().find(|it| it.name == name)?;
        let mut passed = listing.entries().take_while(|it| it.offset < entry.offset);
        if !listing.queries.is_empty() {
            let Some(previous) = passed.next() else {
                return Some(());
            };
            self.patterns
                .insert(previous.file_type, listing.queries.clone());
        }
        self.streak += 1;
        for skipped in passed {
            self.patterns.remove(&skipped.file_type);
            if skipped.file_type == entry.file_type {
                self.streak = 0;
            }
        }
        listing.cursor = entry.offset;
        listing.queries.clear();
        Some(())
    }

    /// At most `limit` successors of the query that has just continued a scan.
    pub fn predict(&self, query: &Query, limit: usize) -> Vec<Query> {
        let (listing, directory) = (&self.listings[0], query.split().0);
        let queries = listing.entries().flat_map(|entry| {
            let pattern = self.patterns.get(&entry.file_type).into_iter().flatten();
            pattern.map(move |earlier| Query {
                path: [directory, entry.name].concat(),
                fd: query.fd,
                base: query.base,
                ..*earlier
            })
        });
        let new = queries.filter(|query| !listing.queries.contains(query));
        new.take(limit.min(4 * self.streak)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guest::fs::cache::query::{CWD, Kind};

    /// Each letter is an entry, and its case the file type.
    fn list(scan: &mut Scan, directory: &str, names: &str) {
        let entry = |name: u8| [&[0; 16][..], &[21, 0, name & 32, name, 0]].concat();
        let bytes = names.bytes().flat_map(entry).collect();
        scan.on_listing(path_key(0, directory.as_bytes()), bytes);
    }

    /// The prediction after the last path.
    fn visit(scan: &mut Scan, paths: &str) -> String {
        let mut predicted = Vec::new();
        for path in paths.split(' ') {
            let query = Query::new(Kind::Stat, CWD, path.into());
            predicted.clear();
            if scan.on_query(&query) {
                predicted.extend(scan.predict(&query, 9).into_iter().map(|it| it.path));
            }
        }
        String::from_utf8(predicted.join(&b' ')).unwrap()
    }

    #[test]
    fn a_scan_continues_in_a_subdirectory_and_after_it() {
        let scan = &mut Scan::default();
        list(scan, ".", ".AxBCyDE");
        assert_eq!(visit(scan, "A B"), "");
        assert_eq!(visit(scan, "C"), "D E");
        list(scan, "./C/", "zFG");
        assert_eq!(visit(scan, "C/F"), "C/G");
        assert_eq!(visit(scan, "C/G D"), "E");
    }

    #[test]
    fn a_skipped_entry_ends_the_prediction() {
        let scan = &mut Scan::default();
        list(scan, ".", "abcdefg");
        assert_eq!(visit(scan, "a b c"), "d e f g");
        assert_eq!(visit(scan, "e"), "");
    }
}
