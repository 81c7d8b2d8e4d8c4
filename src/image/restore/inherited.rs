//! Builds a guest that starts with the pages of a store.

use std::io;
use std::os::fd::BorrowedFd;

use crate::image::Meta;
use crate::image::format::error::InvalidImage;
use crate::image::format::gadget::{Chore, run_list};
use crate::image::format::ranges::{self, Range};
use crate::image::restore::GuestBuilder;
use crate::image::restore::backing::AtHand;
use crate::image::transfer::deputy_pages;
use crate::image::transfer::inherited::{Store, can_share};
use crate::image::transfer::layout::{self, Plot};
use crate::sys::abi::{self, PAGE};
use crate::sys::mem::Advice;
use crate::sys::missing::Device;

/// The space from the stub's address on that building a guest may use.
const STUB_SPACE: u64 = 1 << 30;
/// Bytes that are copied into a guest at once.
const COPY_BYTES: u64 = 256 << 10;

/// The store of a guest under construction.
pub(in crate::image) struct Inheritance {
    store: Store,
    /// The pages that the guest has shared with it from the start.
    mapped: Vec<Range>,
    /// Later rounds compare only pages of files with the store.
    pub(in crate::image) is_first_round: bool,
}

impl GuestBuilder {
    /// Like [`GuestBuilder::create`] if `is_last`, and otherwise like [`GuestBuilder::sketch`].
    pub(super) fn from_store(
        store: Store,
        (meta, is_last): (&Meta, bool),
        ahead: (i64, i64),
        conn: BorrowedFd<'_>,
        device: Option<&Device>,
        files: &AtHand,
    ) -> io::Result<GuestBuilder> {
        let (arena, stub) = (store.arena.range(), meta.program.stub);
        let places = layout::places(&meta.program)?;
        let mut needed = places
            .iter()
            .map(|it| (it.start, it.end))
            .chain([(stub, stub + STUB_SPACE)]);
        let mut builder;
        let mapped = if needed.any(|(start, end)| start < arena.1 && arena.0 < end) {
            store.arena.advise(arena, Advice::DontFork)?;
            builder = GuestBuilder::start(meta, ahead, Some(conn), device, files, None)?;
            Vec::new()
        } else {
            builder =
                GuestBuilder::start(meta, ahead, Some(conn), device, files, Some(&store.arena))?;
            builder.move_from_arena(&store)?
        };
        // They count as received in an earlier round.
        builder.has_contents = true;
        for list in [&mut builder.kept, &mut builder.mentioned, &mut builder.came] {
            list.clone_from(&mapped);
        }
        builder.inheritance = Some(Inheritance {
            store,
            mapped,
            is_first_round: true,
        });
        builder.note_writes()?;
        if is_last {
            builder.set_state(&meta.program)?;
        }
        Ok(builder)
    }

    /// Replaces whole VMAs, because the program's own `mremap` would fail on one made of pieces.
    /// Returns the pages in them.
    fn move_from_arena(&mut self, store: &Store) -> io::Result<Vec<Range>> {
        let (mut calls, mut mapped) = (Vec::new(), Vec::new());
        let is_eligible = |it: &&Plot| it.is_anonymous() && can_share(it.kind, it.prot);
        for place in self.places.iter().filter(is_eligible) {
            let Some(region) = store.region_at(place.start) else {
                continue;
            };
            let part = (place.start, place.end.min(region.end));
            let mut pages = ranges::within(&store.held, part.0, part.1).peekable();
            if pages.peek().is_some() {
                pages.for_each(|range| ranges::push(&mut mapped, range));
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
        Ok(mapped)
    }

    /// Copies pages that the source has found in the store, but that the guest could not map.
    pub(in crate::image) fn copy_from_store(
        &mut self,
        (start, end): Range,
        is_anonymous: bool,
    ) -> io::Result<()> {
        for first in (start..end).step_by(COPY_BYTES as usize) {
            let inheritance = self.inheritance.as_ref();
            let Inheritance { store, .. } = inheritance
                .filter(|it| it.is_first_round || !is_anonymous)
                .ok_or(InvalidImage::MissingPages)?;
            let mut data = vec![0; COPY_BYTES.min(end - first) as usize];
            for (address, page) in
                deputy_pages::addresses((first, end)).zip(data.chunks_mut(PAGE as usize))
            {
                store.read(address, page)?;
            }
            self.write(first, &data)?;
        }
        Ok(())
    }

    pub(in crate::image) fn has_inherited(&self, place: &Plot) -> bool {
        let mapped = self.inheritance.as_ref().map_or(&[][..], |it| &it.mapped);
        ranges::within(mapped, place.start, place.end)
            .next()
            .is_some()
    }
}
