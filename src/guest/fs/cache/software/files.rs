//! The backing of a file that was opened from the manifest. The deputy opens one only if it is still open
//! at the next request, or has been mapped.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::manifest::Node;
use crate::cache::software::{EntryKind, ServiceFd};
use crate::guest::fs::file::{Context, FileOp, Read, Source, State, Validity};
use crate::sys::file_status::dirents;
use crate::syscall::GuestMemory;

const PAST_ALL_ENTRIES: u64 = i32::MAX as u64;

pub(crate) struct ManifestFile {
    node: Arc<Node>,
    /// The bytes of a directory's listing that the program has read.
    listed: usize,
}

impl ManifestFile {
    pub(super) fn new(node: Arc<Node>) -> ManifestFile {
        ManifestFile { node, listed: 0 }
    }

    fn bytes(&self, start: u64, len: u64) -> Option<Vec<u8>> {
        let EntryKind::File(Some(head)) = self.node.entry.kind else {
            return None;
        };
        if len == 0 {
            return Some(Vec::new());
        }
        // The deputy could open a newer file for the rest.
        if head.fd == ServiceFd::NONE && len < head.len || start + len > head.len {
            return None;
        }
        let (mut data, offset) = (vec![0; len as usize], head.offset.checked_add(start)?);
        let contents = self.node.contents.as_ref()?;
        contents.read_exact_at(&mut data, offset).ok()?;
        Some(data)
    }

    /// The next entries that fit in `room`, and the file offset after them.
    fn entries(&self, room: usize, now: u64) -> Option<(&[u8], u64)> {
        let EntryKind::Listing(_, bytes) = &self.node.entry.kind else {
            return None;
        };
        let (rest, mut len, mut offset) = (&bytes[self.listed..], 0, now);
        if rest.is_empty() {
            return Some((rest, now));
        }
        for entry in dirents(&rest[..rest.len().min(room)]) {
            (len, offset) = (len + entry.len, entry.next_offset);
        }
        // Offsets that count entries, as on overlayfs, shift when the directory changes.
        if dirents(bytes).zip(1..).all(|(it, n)| it.next_offset == n) {
            offset = (len == bytes.len()).then_some(PAST_ALL_ENTRIES)?;
        }
        (len > 0).then_some((&rest[..len], offset))
    }
}

impl Source for ManifestFile {
    fn prepare(&mut self, state: &mut State, cx: &mut Context, op: &FileOp) -> io::Result<()> {
        if *op != FileOp::Close
            && state.is_valid(cx)
            && !cx.cache.software.confirm(cx.current, &self.node)?
        {
            state.validity = Validity::Never;
        }
        Ok(())
    }

    fn read(
        &mut self,
        state: &mut State,
        cx: &mut Context,
        read: &Read,
    ) -> io::Result<Option<i64>> {
        let Some(start) = read.offset.or(state.offset).filter(|_| state.is_valid(cx)) else {
            return Ok(None);
        };
        let len = read.len.min(state.size.saturating_sub(start));
        let is_stored = |data: Vec<u8>| read.store(&cx.current.memory(), 0, &data) == data.len();
        if !self.bytes(start, len).is_some_and(is_stored) {
            return Ok(None);
        }
        if read.offset.is_none() {
            state.set_offset(cx, start + len)?;
        }
        Ok(Some(len as i64))
    }

    fn list(
        &mut self,
        state: &mut State,
        cx: &mut Context,
        (buffer, room): (u64, u32),
    ) -> io::Result<Option<i64>> {
        let offset = state.offset.filter(|_| state.is_valid(cx));
        let Some((entries, offset)) = offset.and_then(|now| self.entries(room as usize, now))
        else {
            return Ok(None);
        };
        let len = entries.len();
        if len > 0 && cx.current.memory().write(buffer, entries).is_err() {
            return Ok(None);
        }
        self.listed += len;
        state.set_offset(cx, offset).map(|()| Some(len as i64))
    }
}
