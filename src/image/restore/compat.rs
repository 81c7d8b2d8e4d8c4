//! Library items of earlier releases that mos no longer uses: a process image with a digest in place
//! of each page. Forked workers now use [`inherited`](crate::image::transfer::inherited).

use std::io;

use serde::{Deserialize, Serialize};

use crate::image::capture::copies;
use crate::image::format::areas;
use crate::image::format::digest::{Digest, Key};
use crate::image::format::gadget::{Chore, run_list};
use crate::image::format::ranges::{self, Range};
use crate::image::format::vma_flags::Mark;
use crate::image::restore::finish::leave_as;
use crate::image::restore::kernel_state::{self, Data};
use crate::image::restore::successor;
use crate::image::restore::{gadget, mapping};
use crate::image::transfer::cached_files;
use crate::image::transfer::deputy_pages::{self, Origin};
use crate::image::transfer::layout::{self, Plot};
use crate::image::{FileArea, Kind, Meta, Program};
use crate::sys::abi::{self, PAGE};
use crate::sys::inject::Injector;
use crate::sys::mem::{self, ProcMem};
use crate::sys::ptrace::Stopped;
use crate::wire::control::HomeFile;

pub mod template {
    pub use super::Shape;
}

pub mod young {
    pub use super::{Page, Young};
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Young {
    pub meta: Meta,
    /// The files that it maps, in the order of [`areas::files`].
    pub files: Vec<HomeFile>,
    pub key: Key,
    /// Its private pages, and the digest of each.
    pub own: Vec<Range>,
    #[serde(with = "crate::wire::bytes")]
    pub digests: Vec<u8>,
}

/// A page's address and digest.
pub type Page = (u64, Digest);

impl Young {
    /// Describes stopped process `pid`. `None` if a [`Shape`] could not restore it.
    pub fn of(pid: i32, meta: Meta, key: Key) -> io::Result<Option<Young>> {
        let (areas, home) = (&meta.program.areas, meta.seat.home.node);
        let files = areas::files(areas);
        if !is_plain(&meta) || successor::locks_any(pid, &files)? {
            return Ok(None);
        }
        let cache_key = |area: &FileArea| {
            cached_files::home_file(area, home).filter(|file| {
                file.size <= successor::LONGEST
                    && cached_files::is_past(file, cached_files::now())
                    && (copies::is_runtime_data(&area.path)
                        || cached_files::maps_built(pid, area, areas))
            })
        };
        let files = files.iter().map(cache_key).collect();
        let (Some(files), Some(own)) = (files, deputy_pages::find(pid, areas.iter())?) else {
            return Ok(None);
        };
        let own = ranges::minus(&own, meta.program.marks.at(Mark::Guarded));
        let (memory, mut page, mut digests) = (ProcMem::open(pid)?, [0; PAGE as usize], Vec::new());
        for address in own.iter().copied().flat_map(deputy_pages::addresses) {
            memory.read_exact(address, &mut page)?;
            digests.extend(key.digests(&page).flat_map(Digest::to_le_bytes));
        }
        Ok(Some(Young {
            meta,
            files,
            key,
            own,
            digests,
        }))
    }

    /// Its pages in ascending order, or `InvalidData` if they do not fit `places`.
    pub fn pages(&self, places: &[Plot]) -> io::Result<Vec<Page>> {
        let digests = self.digests.as_chunks().0;
        let can_be = is_plain(&self.meta)
            && self.key.can_be()
            && self.files.len() == areas::files(&self.meta.program.areas).len()
            && deputy_pages::can_be(&self.own, places)
            && ranges::total(&self.own) / PAGE == digests.len() as u64;
        if !can_be {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let addresses = self.own.iter().copied().flat_map(deputy_pages::addresses);
        let digests = digests.iter().map(|bytes| Digest::from_le_bytes(*bytes));
        Ok(addresses.zip(digests).collect())
    }
}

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

/// The memory of a process.
#[derive(Clone, Debug)]
pub struct Shape {
    files: Vec<(FileArea, HomeFile)>,
    places: Vec<Plot>,
    key: Key,
    /// Its private pages, in ascending order.
    pages: Vec<Page>,
}

impl Shape {
    /// Fails with `InvalidData` for an inconsistent image.
    pub fn of(young: &Young) -> io::Result<Shape> {
        young.meta.check()?;
        let places = layout::places(&young.meta.program)?;
        let files = areas::files(&young.meta.program.areas).into_iter();
        Ok(Shape {
            pages: young.pages(&places)?,
            files: files.zip(young.files.iter().cloned()).collect(),
            key: young.key.clone(),
            places,
        })
    }

    /// The same VMAs without private pages.
    pub fn blank(&self) -> Shape {
        Shape {
            pages: Vec::new(),
            ..self.clone()
        }
    }

    pub fn places(&self) -> &[Plot] {
        &self.places
    }

    /// Whether the two differ only in anonymous VMAs and private pages.
    pub fn leads_to(&self, other: &Shape) -> bool {
        self.key == other.key && self.files == other.files && self.fixed().eq(other.fixed())
    }

    fn fixed(&self) -> impl Iterator<Item = &Plot> {
        self.places.iter().filter(|place| !place.is_anonymous())
    }

    fn anonymous(&self) -> impl Iterator<Item = &Plot> {
        self.places.iter().filter(|place| place.is_anonymous())
    }

    fn ranges(&self) -> Vec<Range> {
        ranges::sorted(self.pages.iter().map(|(at, _)| (*at, at + PAGE)).collect())
    }

    /// Replaces the memory of a stopped process whose shape [leads to](Shape::leads_to) this one.
    /// Returns whether more than an eighth of the pages differed.
    pub fn give(
        &mut self,
        (task, stub): (Stopped, u64),
        has: &Shape,
        origin: &mut impl Origin,
    ) -> io::Result<bool> {
        let clear = |nr, (start, end): Range, advice| {
            Chore::must("clear memory", nr, [start, end - start, advice, 0, 0, 0])
        };
        let discard = |range| clear(abi::SYS_MADVISE, range, abi::MADV_DONTNEED);
        let unmap = |it: &Plot| clear(abi::SYS_MUNMAP, (it.start, it.end), 0);
        let mut calls: Vec<Chore> = has.ranges().into_iter().map(discard).collect();
        calls.extend(has.anonymous().map(unmap));
        calls.extend(self.anonymous().map(|it| mapping(it, it.prot, |_| -1)));
        let (pid, mut injector) = (task.pid(), Injector::new(task, gadget(stub))?);
        run_list(&mut injector, stub, &calls)?;
        deputy_pages::fill(pid, &self.ranges(), origin)?;
        injector.finish()?;
        let differs = |page: &&Page| has.pages.binary_search(page).is_err();
        Ok(self.pages.iter().filter(differs).count() > self.pages.len() / 8)
    }

    /// Restores the remaining state of a stopped process that has this shape.
    pub fn wake(&self, task: Stopped, program: &Program) -> io::Result<()> {
        let (pid, stub, thread) = (task.pid(), program.stub, &program.threads[0]);
        let mut data = Data::new(stub, &program.actions);
        let mut calls = kernel_state::marks(&program.marks, &self.places);
        calls.extend([data.layout(&program.mm), data.name(&program.comm)]);
        calls.extend(data.actions().chain([data.altstack(thread)]));
        calls.extend(kernel_state::addresses(thread));
        calls.extend(kernel_state::seals(&program.marks));
        data.write(pid)?;
        if thread.rseq.0 != 0 {
            mem::write_all(pid, thread.rseq.0, &kernel_state::UNREGISTERED)?;
        }
        let mut injector = Injector::new(task, gadget(stub))?;
        run_list(&mut injector, stub, &calls)?;
        kernel_state::mend_trap(&mut injector, stub)?;
        leave_as(injector, thread)
    }
}
