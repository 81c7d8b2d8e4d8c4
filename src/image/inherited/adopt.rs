//! Builds a guest that starts with the pages of a store.

use std::io;
use std::os::fd::BorrowedFd;

use super::{Digests, Store, can_share};
use crate::image::backing::AtHand;
use crate::image::gadget::{Chore, run_list};
use crate::image::layout::{self, Plot};
use crate::image::restore::GuestBuilder;
use crate::image::{Meta, ranges};
use crate::sys::abi;
use crate::sys::missing::Device;

/// The space from the stub's address on that building a guest may use.
const STUB_SPACE: u64 = 1 << 30;

impl GuestBuilder {
    /// Like [`GuestBuilder::create`] if `is_last`, and otherwise like [`GuestBuilder::sketch`]. The
    /// pages whose digests are returned count as received in an earlier round.
    pub(crate) fn from_store(
        store: Store,
        (meta, is_last): (&Meta, bool),
        conn: BorrowedFd<'_>,
        device: Option<&Device>,
        files: &AtHand,
    ) -> io::Result<(GuestBuilder, Digests)> {
        let (arena, stub) = (store.arena.range(), meta.program.stub);
        let places = layout::places(&meta.program)?;
        let mut needed = places
            .iter()
            .map(|it| (it.start, it.end))
            .chain([(stub, stub + STUB_SPACE)]);
        let (mut builder, digests);
        if needed.any(|(start, end)| start < arena.1 && arena.0 < end) {
            digests = store.into_digests(&[]);
            builder = GuestBuilder::sketch(meta, Some(conn), device, files)?;
        } else {
            builder = GuestBuilder::start(meta, Some(conn), device, files, Some(&store.arena))?;
            builder.move_from_arena(&store)?;
            digests = store.into_digests(&builder.inherited);
        }
        if is_last {
            builder.set_state(&meta.program)?;
        }
        Ok((builder, digests))
    }

    /// Replaces whole VMAs, because the program's own `mremap` would fail on one made of pieces.
    fn move_from_arena(&mut self, store: &Store) -> io::Result<()> {
        let mut calls = Vec::new();
        let is_eligible = |it: &&Plot| it.is_anonymous() && can_share(it.kind, it.prot);
        for place in self.places.iter().filter(is_eligible) {
            let Some(region) = store.region_at(place.start) else {
                continue;
            };
            let part = (place.start, place.end.min(region.end));
            let mut pages = ranges::within(&store.held, part.0, part.1).peekable();
            if pages.peek().is_some() {
                pages.for_each(|range| ranges::push(&mut self.inherited, range));
                let ((start, end), len) = (region.in_arena(part), place.end - place.start);
                let flags = abi::MREMAP_MAYMOVE | abi::MREMAP_FIXED;
                let args = [start, end - start, len, flags, place.start, 0];
                calls.push(Chore::must("map inherited memory", abi::SYS_MREMAP, args));
            }
        }
        let ((start, end), stub) = (store.arena.range(), self.stub);
        let args = [start, end - start, 0, 0, 0, 0];
        calls.push(Chore::must("clear memory", abi::SYS_MUNMAP, args));
        calls.extend(self.advice());
        run_list(self.injector()?, stub, &calls)?;
        self.has_contents = true;
        for list in [&mut self.kept, &mut self.mentioned, &mut self.came] {
            list.clone_from(&self.inherited);
        }
        self.note_writes()
    }

    pub(in crate::image) fn has_inherited(&self, place: &Plot) -> bool {
        ranges::within(&self.inherited, place.start, place.end)
            .next()
            .is_some()
    }
}
