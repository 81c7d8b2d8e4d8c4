//! Recovery points: what a stopped guest has changed since the last one, and sending one to a node.

use std::io::{self, Write};
use std::sync::Arc;

use super::{Copier, Survey, is_anonymous, watched};
use crate::image::format::ranges::{Range, common, minus, overlaps, push, sorted, union};
use crate::image::format::shared_anonymous::Present;
use crate::image::format::vma_flags::Mark;
use crate::image::{Area, Kind, Program};
use crate::sys::pagemap::{Pagemap, Want};
use crate::sys::writes::WriteWatch;

pub(crate) struct Changes {
    /// Pages that are as they were at the departure from home.
    pub at_home: Vec<Range>,
    /// The other pages that the process owns.
    pub not_at_home: Vec<Range>,
    /// Memory that has been written since the last call, or is not tracked.
    pub dirty: Vec<Range>,
}

/// The private memory of a process whose deputy has only its mapped files.
pub(crate) trait SavedPages {
    /// The pages that are neither zeros nor those of a file.
    fn ranges(&self) -> Vec<Range>;
    fn read(&self, address: u64, buffer: &mut [u8]) -> io::Result<()>;
}

impl Copier {
    /// Like [`Copier::send_last`].
    pub(crate) fn send_saved(
        &mut self,
        areas: &[Area],
        saved: &dyn SavedPages,
        out: &mut impl Write,
    ) -> io::Result<u64> {
        let shared = areas.iter().filter(|it| it.kind == Kind::Common);
        let shared = sorted(shared.map(|it| (it.start, it.end)).collect());
        let pages = Survey {
            send: saved.ranges(),
            common: Present {
                contents: common(&shared, &saved.ranges()),
                inside: shared,
            },
            ..Survey::default()
        };
        self.send_rest(areas, &pages, Some(saved), out)
    }

    /// Which of these private pages of adjacent file mappings may have changed since the last call.
    fn take_changed_own(
        &self,
        map: &Pagemap,
        vmas: &[Area],
        own: &[Range],
    ) -> io::Result<Vec<Range>> {
        let (Some(watch), Some(first), Some(last)) = (&self.watch, own.first(), own.last()) else {
            return Ok(own.to_vec());
        };
        let changed = minus(own, &map.unchanged_own(first.0, last.1)?);
        let vmas = vmas[vmas.partition_point(|it| it.end <= first.0)..].iter();
        for vma in vmas.take_while(|it| it.start < last.1) {
            // A mapping whose pages come on demand cannot be watched too.
            if overlaps(&changed, (vma.start, vma.end))
                && (map.is_watched(vma.start)? || watch.add(vma.start, vma.end).is_ok())
            {
                map.protect_own(vma.start, vma.end)?;
            }
        }
        Ok(changed)
    }

    /// For a process whose home has none of its pages.
    pub(crate) fn set_watch(&mut self, watch: Arc<WriteWatch>) {
        self.watch = Some(watch);
    }

    /// Home is about to lose its copy of the `replaced` range.
    pub(crate) fn take_changes(
        &mut self,
        pid: i32,
        program: &Program,
        replaced: Range,
    ) -> io::Result<Changes> {
        if let Some(watch) = &self.watch {
            watched::widen(watch, pid, &program.areas)?;
        }
        self.take_added();
        let (map, mut dirty, mut present) = (Pagemap::open(pid)?, self.marked.clone(), Vec::new());
        let mut files = Vec::new();
        for vma in program
            .areas
            .iter()
            .filter(|it| it.is_program() && !it.is_shared())
        {
            if is_anonymous(vma) {
                dirty.extend(
                    self.written(vma, &map)?
                        .unwrap_or_else(|| vec![(vma.start, vma.end)]),
                );
                present.extend(map.ranges(vma.start, vma.end, Want::Contents)?);
            } else {
                push(&mut files, (vma.start, vma.end));
            }
        }
        // Most VMAs are segments of adjacent libraries, which one scan covers.
        for (start, end) in files {
            let own = map.ranges(start, end, Want::Own)?;
            dirty.extend(self.take_changed_own(&map, &program.areas, &own)?);
            present.extend(own);
        }
        let present = minus(&sorted(present), program.marks.at(Mark::Guarded));
        let dirty = union(&sorted(dirty), &[replaced]);
        self.home = common(&minus(&self.home, &dirty), &present);
        Ok(Changes {
            at_home: self.home.clone(),
            not_at_home: minus(&present, &self.home),
            dirty: if std::mem::take(&mut self.has_begun) {
                present
            } else {
                dirty
            },
        })
    }
}
