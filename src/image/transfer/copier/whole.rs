//! All memory of a process on its way to one who has nothing of it, neither its files nor its vDSO, and makes of all areas memory of its own.

use std::io::{self, Write};
use std::sync::Arc;

use super::Stamp;
use super::files::{mapped_files, open};
use super::{Copier, Files, PROT_READ, Survey};
use crate::image::format::ranges::{minus, union};
use crate::image::format::vma_flags::Mark;
use crate::image::transfer::send::Sender;
use crate::image::{Area, FileArea, Program};
use crate::sys::pagemap::{Pagemap, Want};
use crate::sys::writes::WriteWatch;

/// That, in several rounds if there is a watch.
pub struct Whole {
    copier: Copier,
    /// Areas that have been sent as their files have them, and what these were like.
    files: Vec<(Area, Stamp)>,
}

impl Whole {
    pub fn new(pid: i32, watch: Option<Arc<WriteWatch>>) -> Whole {
        Whole {
            copier: Copier::new(pid, Files::There, watch),
            files: Vec::new(),
        }
    }

    pub fn pid(&self) -> i32 {
        self.copier.pid
    }

    /// By which there can be several rounds.
    pub fn watch(&self) -> Option<Arc<WriteWatch>> {
        self.copier.watch()
    }

    /// Bytes that are left for the last round because they are not watched.
    pub fn unwatched(&self, areas: &[Area]) -> io::Result<u64> {
        self.copier.unwatched(areas)
    }

    /// Looks at a process that runs.
    pub fn look(&mut self, areas: &[Area]) -> io::Result<Survey> {
        self.copier.look(areas)
    }

    /// Sends what a look has found while the process runs on; gives how many bytes of contents that were.
    pub fn send_round(
        &mut self,
        areas: &[Area],
        look: &Survey,
        out: &mut impl Write,
    ) -> io::Result<u64> {
        if self.files.is_empty() {
            self.send_files(areas, out)?;
        }
        self.copier.send_round(areas, look, out)
    }

    /// What the process has changed in its copies comes last.
    fn send_files(&mut self, areas: &[Area], out: &mut impl Write) -> io::Result<()> {
        let mut sender = Sender::new(self.copier.pid, out, None);
        for (area, file) in files(areas).filter(|(area, _)| !area.shared) {
            if let (Some(stamp), Some(contents)) = (self.copier.stamp(file), open(file)) {
                sender.contents((area.start, area.end), &contents, file.offset)?;
                self.files.push((area.clone(), stamp));
            }
        }
        sender.flush()
    }

    /// Sends all that is lacking of a stopped process, and says what is there.
    pub fn send_last(&mut self, program: &Program, out: &mut impl Write) -> io::Result<u64> {
        let mut look = self.copier.look_stopped(&program.areas)?;
        look.leave_out(program.marks.at(Mark::Guarded));
        let map = Pagemap::open(self.copier.pid)?;
        let (mut kept, mut send) = (Vec::new(), Vec::new());
        for (area, file) in files(&program.areas) {
            let whole = [(area.start, area.end)];
            let changed = match self.has(area, file) {
                true => map.ranges(area.start, area.end, Want::Own)?,
                false => whole.to_vec(),
            };
            kept.extend(minus(&whole, &changed));
            send.extend(changed);
        }
        look.kept = union(&look.kept, &kept);
        look.send = union(&look.send, &send);
        let areas: Vec<Area> = program.areas.iter().cloned().map(own).collect();
        self.copier.send_last(&areas, &look, out)
    }

    /// Whether what an area's file has there has been sent, and has not changed since.
    fn has(&self, area: &Area, file: &FileArea) -> bool {
        let same = |(known, _): &&(Area, Stamp)| {
            (known.start, known.end, &known.file) == (area.start, area.end, &area.file)
        };
        let index = self
            .files
            .partition_point(|(known, _)| known.start < area.start);
        let stamp = self.files.get(index).filter(same).map(|(_, stamp)| *stamp);
        stamp.is_some() && stamp == self.copier.stamp(file)
    }
}

/// An area without its file.
pub fn own(area: Area) -> Area {
    Area {
        file: None,
        shared: false,
        ..area
    }
}

/// Areas of files that can be read.
fn files(areas: &[Area]) -> impl Iterator<Item = (&Area, &FileArea)> {
    mapped_files(areas).filter(|(area, _)| area.prot & PROT_READ != 0)
}
