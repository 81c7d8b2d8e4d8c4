//! How a copy of a *template*, a process with the memory that an earlier guest came with, becomes a [`Young`] one: what differs is mapped anew, and
//! fetched. All else it has in common with the template, as it has with its parent at home.

use std::io;

use crate::image::digest::Key;
use crate::image::finish::leave_as;
use crate::image::gadget::{Chore, run_list};
use crate::image::kept::{self, Data};
use crate::image::layout::{self, Plot};
use crate::image::own::Origin;
use crate::image::ranges::{self, Range};
use crate::image::restore::{gadget, mapping};
use crate::image::young::{Page, Young};
use crate::image::{FileArea, Kind, Program, areas, own};
use crate::sys::abi::{self, PAGE};
use crate::sys::inject::Injector;
use crate::sys::mem;
use crate::sys::ptrace::Stopped;
use crate::wire::control::HomeFile;

/// A template that lacks more than this part of a process had better be replaced by that.
const STALE: usize = 8;

/// The memory of a process.
#[derive(Clone, Debug)]
pub struct Shape {
    files: Vec<(FileArea, HomeFile)>,
    places: Vec<Plot>,
    key: Key,
    /// Its own, in ascending order.
    pages: Vec<Page>,
}

impl Shape {
    /// # Errors
    ///
    /// `InvalidData` when that cannot be the image of such a process.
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

    /// The same areas, in which nothing has been written yet.
    pub fn blank(&self) -> Shape {
        Shape {
            files: self.files.clone(),
            places: self.places.clone(),
            key: self.key.clone(),
            pages: Vec::new(),
        }
    }

    pub fn places(&self) -> &[Plot] {
        &self.places
    }

    /// Whether a process of this shape can be given another one: that differs in anonymous memory only.
    pub fn leads_to(&self, other: &Shape) -> bool {
        self.key == other.key && self.files == other.files && self.fixed().eq(other.fixed())
    }

    fn fixed(&self) -> impl Iterator<Item = &Plot> {
        self.places.iter().filter(|place| !place.is_anonymous())
    }

    fn anonymous(&self) -> impl Iterator<Item = &Plot> {
        self.places.iter().filter(|place| place.is_anonymous())
    }

    /// Which anonymous memory stays mapped for another shape. Only the heap gets more: what is added to an area is another one in a child, and `mremap` fails
    /// across two.
    fn stays(&self, other: &Shape) -> Vec<Range> {
        let mut stays = Vec::new();
        for wanted in other.anonymous() {
            let first = self.places.partition_point(|is| is.end <= wanted.start);
            let there = self.places[first..].iter();
            for is in there.take_while(|is| is.start < wanted.end) {
                let holds = is.start <= wanted.start && wanted.end <= is.end;
                let like = is.is_anonymous() && (is.kind, is.prot) == (wanted.kind, wanted.prot);
                // A child has nothing of what may be dropped.
                if like && is.kind != Kind::Droppable && (holds || is.kind == Kind::Heap) {
                    let both = (is.start.max(wanted.start), is.end.min(wanted.end));
                    ranges::push(&mut stays, both);
                }
            }
        }
        stays
    }

    /// What gives a process of this shape the areas of another, without the pages that are not its own there; and which pages it lacks then.
    fn way_to(&self, other: &Shape) -> (Vec<Chore>, Vec<Range>) {
        let stays = self.stays(other);
        let all = self.anonymous().map(|place| (place.start, place.end));
        let gone = ranges::minus(&ranges::sorted(all.collect()), &stays);
        let call = |what, nr, (start, end): Range, how| {
            Chore::must(what, nr, [start, end - start, how, 0, 0, 0])
        };
        let unmap = |range: &Range| call("clear memory", abi::SYS_MUNMAP, *range, 0);
        let mut calls: Vec<Chore> = gone.iter().map(unmap).collect();
        for place in other.anonymous() {
            let whole = [(place.start, place.end)];
            let there: Vec<Range> = ranges::within(&stays, place.start, place.end).collect();
            let new = ranges::minus(&whole, &there).into_iter();
            calls.extend(
                new.map(|(start, end)| mapping(&place.part(start, end), place.prot, |_| -1)),
            );
        }
        let is_left = |page: &&Page| !ranges::holds(&gone, page.0, page.0 + PAGE);
        let left: Vec<Page> = self.pages.iter().filter(is_left).copied().collect();
        let (mut void, mut lacking) = (Vec::new(), Vec::new());
        for (at, _) in &left {
            if other.pages.binary_search_by_key(at, |page| page.0).is_err() {
                ranges::push(&mut void, (*at, at + PAGE));
            }
        }
        for page in &other.pages {
            if left.binary_search(page).is_err() {
                ranges::push(&mut lacking, (page.0, page.0 + PAGE));
            }
        }
        let drop = |range| call("discard pages", abi::SYS_MADVISE, range, abi::MADV_DONTNEED);
        calls.extend(void.into_iter().map(drop));
        (calls, lacking)
    }

    /// Gives this shape to a stopped process that has one that [leads to](Shape::leads_to) it.
    /// Whether so much was fetched that this process would be the better template.
    ///
    /// # Errors
    ///
    /// Those of its origin, and what could not be done.
    pub fn give(
        &mut self,
        (task, stub): (Stopped, u64),
        has: &Shape,
        origin: &mut impl Origin,
    ) -> io::Result<bool> {
        let pid = task.pid();
        let (calls, lacking) = has.way_to(self);
        let mut injector = Injector::new(task, gadget(stub))?;
        run_list(&mut injector, stub, &calls)?;
        own::fill(pid, &lacking, origin, |range, part| {
            self.has_come(range, part)
        })?;
        injector.finish()?;
        let (lacks, all) = ((ranges::total(&lacking) / PAGE) as usize, self.pages.len());
        log::debug!("the template of {pid} lacks {lacks} of its {all} pages");
        Ok(lacks > all / STALE)
    }

    /// Home's kernel may have written there since the digests were made.
    fn has_come(&mut self, range: Range, contents: &[u8]) {
        let first = self.pages.partition_point(|page| page.0 < range.0);
        let came = own::addresses(range).zip(self.key.digests(contents));
        for (page, came) in self.pages[first..].iter_mut().zip(came) {
            *page = came;
        }
    }

    /// A stopped process that has this shape gets all else of the program, and can run.
    ///
    /// # Errors
    ///
    /// What could not be done.
    pub fn wake(&self, task: Stopped, program: &Program) -> io::Result<()> {
        let (pid, stub, thread) = (task.pid(), program.stub, &program.threads[0]);
        let mut data = Data::new(stub, &program.actions);
        let mut calls = kept::marks(&program.marks, &self.places);
        calls.extend([data.layout(&program.mm), data.name(&program.comm)]);
        calls.extend(data.actions().chain([data.altstack(thread)]));
        calls.extend(kept::addresses(thread));
        calls.extend(kept::seals(&program.marks));
        data.write(pid)?;
        if thread.rseq.0 != 0 {
            mem::write_all(pid, thread.rseq.0, &kept::UNREGISTERED)?;
        }
        let mut injector = Injector::new(task, gadget(stub))?;
        run_list(&mut injector, stub, &calls)?;
        kept::mend_trap(&mut injector, stub)?;
        leave_as(injector, thread)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::layout::Backed;

    /// Areas and pages by the numbers of pages.
    fn shape(key: &Key, places: &[(u64, u64, Kind)], pages: &[Page]) -> Shape {
        let place = |(start, end, kind): &(u64, u64, Kind)| Plot {
            start: start * PAGE,
            end: end * PAGE,
            prot: 3,
            kind: *kind,
            file: None,
            shared: false,
        };
        Shape {
            files: Vec::new(),
            places: places.iter().map(place).collect(),
            key: key.clone(),
            pages: pages.iter().map(|(at, is)| (at * PAGE, *is)).collect(),
        }
    }

    #[test]
    fn only_what_differs_is_mapped_and_fetched() {
        let key = Key::new().unwrap();
        let (heap, plain) = (Kind::Heap, Kind::Normal);
        let places = [(1, 5, heap), (10, 12, plain), (20, 24, plain)];
        let pages = [(1, 7), (2, 7), (3, 7), (10, 7), (20, 7), (23, 7)];
        let before = shape(&key, &places, &pages);
        let (calls, lacking) = before.way_to(&before);
        assert!(calls.is_empty() && lacking.is_empty());
        // The heap has grown, so has the next area, and the last one has shrunk.
        let places = [(1, 7, heap), (10, 13, plain), (20, 22, plain)];
        let mut after = shape(&key, &places, &[(1, 7), (2, 8), (6, 7), (10, 7), (20, 7)]);
        assert!(before.leads_to(&after));
        let (calls, lacking) = before.way_to(&after);
        let told = |call: &Chore| (call.nr, call.args[0] / PAGE, call.args[1] / PAGE);
        let (unmap, map, drop) = (abi::SYS_MUNMAP, abi::SYS_MMAP, abi::SYS_MADVISE);
        let wanted = [
            (unmap, 10, 2),
            (unmap, 22, 2),
            (map, 5, 2),
            (map, 10, 3),
            (drop, 3, 1),
        ];
        assert_eq!(calls.iter().map(told).collect::<Vec<_>>(), wanted);
        assert_eq!(lacking, [2, 6, 10].map(|at| (at * PAGE, (at + 1) * PAGE)));
        assert!(!before.leads_to(&shape(&Key::new().unwrap(), &places, &[])));
        after.places[1].file = Some(Backed { file: 0, offset: 0 });
        assert!(!before.leads_to(&after));
    }
}
