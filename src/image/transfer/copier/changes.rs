//! What a stopped guest has changed since its last recovery point.

use std::io;

use super::{Copier, is_anonymous, watched};
use crate::image::Program;
use crate::image::format::ranges::{Range, common, minus, sorted, union};
use crate::image::format::vma_flags::Mark;
use crate::sys::pagemap::{Pagemap, Want};

pub(crate) struct Changes {
    /// Pages that are as they were at the departure from home.
    pub at_home: Vec<Range>,
    /// The other pages that the process owns.
    pub not_at_home: Vec<Range>,
    /// Memory that has been written since the last call, or is not tracked.
    pub dirty: Vec<Range>,
}

impl Copier {
    /// Home is about to lose its copy of the `replaced` range. No pre-copy may come between two calls.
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
        for vma in program
            .areas
            .iter()
            .filter(|it| it.is_program() && !it.shared)
        {
            let (written, want) = match is_anonymous(vma) {
                true => (self.written(vma, &map)?, Want::Contents),
                false => (None, Want::Own),
            };
            dirty.extend(written.unwrap_or_else(|| vec![(vma.start, vma.end)]));
            present.extend(map.ranges(vma.start, vma.end, want)?);
        }
        let present = minus(&sorted(present), program.marks.at(Mark::Guarded));
        let dirty = union(&sorted(dirty), &[replaced]);
        self.home = common(&minus(&self.home, &dirty), &present);
        Ok(Changes {
            at_home: self.home.clone(),
            not_at_home: minus(&present, &self.home),
            dirty,
        })
    }
}
