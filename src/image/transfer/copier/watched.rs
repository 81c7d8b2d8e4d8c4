//! Which memory of a process is watched. A watch of an area begins only while the process stands still. It goes by addresses, and one that runs may
//! have mapped a larger area there since it was looked at: the kernel would divide that for good, and the program's `mremap` of it would fail.

use std::io;

use super::{Copier, is_anonymous};
use crate::image::Area;
use crate::image::format::ranges::{Range, minus, sorted, total, union, within};
use crate::sys::pagemap::{Pagemap, Want};
use crate::sys::writes::WriteWatch;

/// Watches those of a process's areas that are not watched yet. It must have stood still since they were listed.
pub fn widen(watch: &WriteWatch, pid: i32, areas: &[Area]) -> io::Result<()> {
    let map = Pagemap::open(pid)?;
    for area in areas.iter().filter(|area| is_anonymous(area)) {
        if !map.is_watched(area.start)? {
            // What cannot be watched is sent when the process has stopped.
            let _ = watch.add_anew(area.start, area.end);
        }
    }
    Ok(())
}

impl Copier {
    /// Bytes that a process has in areas that are not watched: they are left for the last round, unless the watch is [`widen`]ed.
    pub fn unwatched(&self, areas: &[Area]) -> io::Result<u64> {
        let (map, mut bytes) = (Pagemap::open(self.pid)?, 0);
        for area in areas.iter().filter(|area| is_anonymous(area)) {
            if !map.is_watched(area.start)? {
                bytes += total(&map.ranges(area.start, area.end, Want::Contents)?);
            }
        }
        Ok(bytes)
    }

    /// Nobody has what is in areas that have been added to the watch: they may have taken the place of others.
    pub(super) fn take_added(&mut self) {
        let added = self.watch.as_deref().map(WriteWatch::take_added);
        let added = sorted(added.unwrap_or_default());
        self.there = minus(&self.there, &added);
        self.home = minus(&self.home, &added);
        self.marked = union(&self.marked, &added);
    }

    /// What a process that runs has changed of an area; `None`: that is not known.
    pub(super) fn written(&mut self, area: &Area, map: &Pagemap) -> io::Result<Option<Vec<Range>>> {
        let Some(watch) = &self.watch else {
            return Ok(None);
        };
        let marked: Vec<Range> = within(&self.marked, area.start, area.end).collect();
        if !marked.is_empty() {
            // It may have been replaced meanwhile, or a part of it.
            let fails = |(start, end): &Range| watch.unmark(*start, *end).is_err();
            if marked.iter().any(fails) {
                return Ok(None);
            }
            self.marked = minus(&self.marked, &marked);
        }
        map.take_written(area.start, area.end)
    }
}
