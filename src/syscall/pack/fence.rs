//! Memory that a call is to fill or to read, and the guest cannot, or not to its end. Garbage collectors protect theirs, have a call fail,
//! and make it again: so it must fail before it takes anything from a pipe or a socket, as the kernel has it. What becomes of a call whose memory ends in its
//! middle is for the home kernel to say as well (a pipe keeps what it had, a file gives the part that fits): there that memory
//! ends at the same byte, in front of a page that nobody can use.

use std::ops::Range;

use super::{Id, Kind, Link, PAGE, Pack, PendingCopy};
use crate::syscall::nr;

impl Pack<'_> {
    /// Has the stream end where the guest's memory does. `known`: what was found to be writable last.
    pub(super) fn fence_stream(&mut self, known: &mut Range<u64>) {
        let is_stream = |piece: &super::Piece| piece.kind == Kind::Stream;
        // A message follows its type, and is lost natively, too.
        let stream = match self.pieces.iter().position(is_stream) {
            Some(stream) if self.nr != nr::MSGRCV => stream,
            _ => return,
        };
        let goes = |wanted: &&PendingCopy| wanted.from == Id(stream) && !wanted.copy.lenient;
        let mut end = None;
        for PendingCopy { copy, .. } in self.wanted.iter().filter(goes) {
            let room = self.room(copy.to, copy.max, known);
            if room < copy.max {
                end = (room > 0).then_some(copy.from as u64 + room);
                break;
            }
        }
        let Some(end) = end else {
            return;
        };
        self.pieces[stream].len = end;
        self.fenced = Some(Id(stream));
        for wanted in self.wanted.iter_mut().filter(|wanted| goes(&&**wanted)) {
            let copy = &mut wanted.copy;
            copy.max = copy.max.min(end.saturating_sub(copy.from as u64));
        }
    }

    /// How many of `len` bytes from `addr` on the guest can write before the first that it cannot.
    fn room(&self, addr: u64, len: u64, known: &mut Range<u64>) -> u64 {
        let end = addr.saturating_add(len);
        let mut at = addr;
        while at < end {
            if !known.contains(&at) {
                *known = self.mem.writable(at).unwrap_or_default();
            }
            if !known.contains(&at) {
                break;
            }
            at = known.end;
        }
        at.min(end) - addr
    }

    /// Whether a pointer stands for memory that the guest cannot write, or for what lies behind the fence.
    pub(super) fn is_unwritable(&self, link: &Link, known: &mut Range<u64>) -> bool {
        let piece = &self.pieces[link.to.0];
        let fills = |wanted: &&PendingCopy| {
            (wanted.from, wanted.copy.from as u64) == (link.to, link.offset)
                && wanted.copy.max > 0
                && !wanted.copy.lenient
        };
        if piece.kind < Kind::Out {
            return false;
        }
        if self.fenced == Some(link.to) && link.offset >= piece.len {
            return true;
        }
        let wanted = self.wanted.iter().find(fills);
        wanted.is_some_and(|wanted| self.room(wanted.copy.to, 1, known) == 0)
    }

    /// Gives the piece that ends at the fence its place behind `end`, so that it ends with its page.
    pub(super) fn put_at_fence(&mut self, id: Id, end: u64) -> u64 {
        let piece = &mut self.pieces[id.0];
        piece.at = (end + piece.len).next_multiple_of(PAGE) - piece.len;
        piece.at
    }
}
