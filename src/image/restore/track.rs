//! A guest's kernel notes what the guest writes, from before it runs: only that need travel when it goes home.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use crate::image::format::error::ImageError;
use crate::image::format::error::InvalidImage;
use crate::image::format::gadget::Chore;
use crate::image::format::ranges::{self, Range};
use crate::image::restore::GuestBuilder;
use crate::image::transfer::demand_paging::{Missing, Part};
use crate::image::transfer::layout::{self, Backed, Plot};
use crate::image::transfer::pull::Puller;
use crate::sys::abi;
use crate::sys::missing::Device;
use crate::sys::pagemap::{Pagemap, Want};
use crate::sys::room;
use crate::sys::tracked;
use crate::sys::writes::{OPEN, WriteWatch};

const SYS_CLOSE: u64 = 3;
const LARGE_PAGE: u64 = 2 << 20;

/// Ranges widened to whole large pages, as the kernel may have filled them by such, and would divide one to look at a part of it.
fn in_large_pages(ranges: Vec<Range>) -> Vec<Range> {
    let widen = |(start, end): Range| {
        let end = end.checked_next_multiple_of(LARGE_PAGE).unwrap_or(end);
        (start / LARGE_PAGE * LARGE_PAGE, end)
    };
    ranges::sorted(ranges.into_iter().map(widen).collect())
}

impl GuestBuilder {
    /// The descriptors can only be made by the guest itself. It does not keep them; and where the kernel has no such thing, the guest
    /// does without. With the `device`, contents can come late: another watch is for the areas of those, as a process waits with each
    /// change of such areas until that is known.
    pub(super) fn open_watch(&mut self, device: Option<&Device>) -> io::Result<()> {
        if let Some(device) = device {
            // The sender has been told that contents may come late.
            let (nr, args) = device.call();
            let mut take = || {
                self.take_from(nr, args)?
                    .ok_or_else(|| io::Error::from(InvalidImage::NoUserfaultfd))
            };
            let (late, missing) = (take()?, take()?);
            self.late_watch = Some(Arc::new(WriteWatch::with_events(late)?));
            self.missing = Some(Missing::new(WriteWatch::with_events(missing)?, device)?);
        }
        let (nr, flags) = OPEN;
        if let Some(fd) = self.take_from(nr, [flags, 0, 0, 0, 0, 0])? {
            self.watch = WriteWatch::new(fd).ok().map(Arc::new);
        }
        Ok(())
    }

    /// Takes the descriptor that a call gives.
    fn take_from(&mut self, nr: u64, args: [u64; 6]) -> io::Result<Option<OwnedFd>> {
        let pid = self.pid();
        let injector = self.injector()?;
        let Ok(fd) = injector.call(nr, args) else {
            return Ok(None);
        };
        let ours = tracked::copy_of_descriptor(pid, fd as i32);
        injector.call(SYS_CLOSE, [fd, 0, 0, 0, 0, 0])?;
        Ok(ours.ok())
    }

    /// What is to come when the process runs is held back from now on. What is there already, as somebody has looked, is dropped: of
    /// pages that are not there, that leaves zeros.
    pub(super) fn hold_back(&mut self) -> io::Result<()> {
        let needed = self.threads.iter().map(|thread| thread.rseq);
        let needed = needed.filter(|rseq| rseq.0 != 0);
        for (address, size, _) in needed {
            let end = address.saturating_add(u64::from(size));
            if ranges::within(&self.late, address, end).next().is_some() {
                return Err(InvalidImage::EssentialPagesDeferred.into());
            }
        }
        let Some(late_watch) = self.late_watch.take().filter(|_| !self.late.is_empty()) else {
            return Ok(());
        };
        // As long as the source has the process, it can stay there.
        if room::left(self.pid()).is_ok_and(|room| room < ranges::total(&self.late)) {
            return Err(ImageError::OutOfMemory.into());
        }
        let watch = Arc::clone(&late_watch);
        self.puller = Some(Puller::start(watch, self.pid(), &self.late)?);
        let map = Pagemap::open(self.pid())?;
        let mut touched = Vec::new();
        let waits = |place: &&Plot| {
            let mut inside = ranges::within(&self.late, place.start, place.end);
            place.is_anonymous() && inside.next().is_some()
        };
        for place in self.places.iter().filter(waits) {
            if let Some(watch) = &self.watch {
                watch.remove(place.start, place.end)?;
            }
            late_watch.add_missing(place.start, place.end)?;
            map.take_written(place.start, place.end)?;
            let there = map.ranges(place.start, place.end, Want::Any)?;
            touched.extend(ranges::common(&there, &self.late));
        }
        self.make_zero(&touched)
    }

    /// The files of which contents may come when they are needed, and what maps them.
    pub(super) fn fetched(&self) -> Vec<(Backed, Range)> {
        let mut parts = match self.missing {
            Some(_) => layout::fetched_places(&self.places),
            None => Vec::new(),
        };
        parts.retain(|(backed, _)| !self.files.is_ready(backed));
        parts
    }

    /// Holes of these files are missing contents from now on.
    pub(super) fn watch_files(&mut self) -> io::Result<()> {
        let parts = self.fetched();
        let Some(missing) = &self.missing else {
            return Ok(());
        };
        for (backed, (start, end)) in parts {
            missing.add(Part {
                start,
                end,
                offset: backed.offset,
                file: Arc::new(self.files.at(&backed).file()?),
            })?;
        }
        Ok(())
    }

    /// Whether a place is to have huge pages: all of it, else the kernel would divide it.
    fn is_huge(&self, place: &Plot) -> bool {
        place.is_anonymous() && ranges::holds(&self.huge, place.start, place.end)
    }

    /// Asks for huge pages, before there are contents.
    pub(super) fn advice(&self) -> Vec<Chore> {
        let huge = self.places.iter().filter(|place| self.is_huge(place));
        let advise = |place: &Plot| {
            let args = [
                place.start,
                place.end - place.start,
                abi::MADV_HUGEPAGE,
                0,
                0,
                0,
            ];
            Chore::may(abi::SYS_MADVISE, args)
        };
        huge.map(advise).collect()
    }

    /// Whether a place is watched from now on. What is not counts as written for ever. So do huge pages: the kernel would divide each that is written.
    /// It divides inherited ones in any case.
    pub(super) fn watch_place(&self, place: &Plot) -> bool {
        let add = |watch: &WriteWatch| watch.add(place.start, place.end).is_ok();
        let stays_huge = self.is_huge(place) && !self.has_inherited(place);
        place.is_anonymous() && !stays_huge && self.watch.as_deref().is_some_and(add)
    }

    /// What it has now counts as not written. Only where contents have come need the kernel look: it is stopped.
    pub(super) fn note_writes(&mut self) -> io::Result<()> {
        let came = in_large_pages(std::mem::take(&mut self.came));
        if self.watch.is_none() {
            return Ok(());
        }
        let map = Pagemap::open(self.pid())?;
        for place in self.places.iter().filter(|place| self.watch_place(place)) {
            for (start, end) in ranges::within(&came, place.start, place.end) {
                map.take_written(start, end)?;
            }
        }
        Ok(())
    }
}
