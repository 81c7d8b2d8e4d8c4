//! Recovery points: what a stopped guest has changed since the last one, and sending one to a node.

use std::io::{self, Write};
use std::sync::Arc;

use super::{Copier, Survey, is_anonymous, watched};
use crate::image::format::ranges::{Range, common, minus, overlaps, push, sorted, union, within};
use crate::image::format::shared_anonymous::Present;
use crate::image::format::vma_flags::Mark;
use crate::image::{Area, Kind, Program};
use crate::sys::pagemap::{Pagemap, Want};
use crate::sys::writes::WriteWatch;

/// Walking the page tables of this much memory takes about as long as another ioctl.
const CLUSTER_DISTANCE: u64 = 2 << 20;

struct Scan {
    dirty: Vec<Range>,
    present: Vec<Range>,
}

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

    /// Scans adjacent file mappings, most of which are the segments of libraries.
    fn scan_files(&self, map: &Pagemap, vmas: &[Area], (start, end): Range) -> io::Result<Scan> {
        let Some(watch) = &self.watch else {
            let present = map.ranges(start, end, Want::Own)?;
            let dirty = present.clone();
            return Ok(Scan { dirty, present });
        };
        let (present, dirty) = map.own_and_changed(start, end)?;
        let vmas = vmas[vmas.partition_point(|it| it.end <= start)..].iter();
        for vma in vmas.take_while(|it| it.start < end) {
            // A mapping whose pages come on demand cannot be watched too.
            if overlaps(&dirty, (vma.start, vma.end))
                && (map.is_watched(vma.start)? || watch.add(vma.start, vma.end).is_ok())
            {
                map.protect_own(vma.start, vma.end)?;
            }
        }
        Ok(Scan { dirty, present })
    }

    /// Scans an anonymous VMA. The usual one is already tracked and has few dirty pages, so its page
    /// tables are walked only once.
    fn scan_anonymous(&mut self, pid: i32, map: &Pagemap, vma: &Area) -> io::Result<Scan> {
        let whole = (vma.start, vma.end);
        if self.watch.is_some()
            && !overlaps(&self.marked, whole)
            && let Some((written, present)) = map.written_and_present(whole.0, whole.1)?
        {
            let mut dirty = Vec::new();
            for cluster in written.chunk_by(|a, b| b.0 - a.1 < CLUSTER_DISTANCE) {
                let (start, end) = (cluster[0].0, cluster[cluster.len() - 1].1);
                dirty.extend(map.take_written(start, end)?.unwrap_or(vec![(start, end)]));
            }
            return Ok(Scan { dirty, present });
        }
        if let Some(watch) = &self.watch {
            watched::widen(watch, pid, std::slice::from_ref(vma))?;
            self.take_added();
        }
        let mut dirty = Vec::from_iter(within(&self.marked, whole.0, whole.1));
        dirty.extend(self.written(vma, map)?.unwrap_or(vec![whole]));
        let present = map.ranges(whole.0, whole.1, Want::Contents)?;
        Ok(Scan { dirty, present })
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
        self.take_added();
        let (map, mut dirty, mut present) = (Pagemap::open(pid)?, self.marked.clone(), Vec::new());
        let (mut files, mut scans) = (Vec::new(), Vec::new());
        let vmas = program.areas.iter();
        for vma in vmas.filter(|it| it.is_program() && !it.is_shared()) {
            match is_anonymous(vma) {
                true => scans.push(self.scan_anonymous(pid, &map, vma)?),
                false => push(&mut files, (vma.start, vma.end)),
            }
        }
        for range in files {
            scans.push(self.scan_files(&map, &program.areas, range)?);
        }
        for scan in scans {
            dirty.extend(scan.dirty);
            present.extend(scan.present);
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
