//! Which programs of one checkpoint are likely to have the same in memory.

use std::collections::BTreeMap;

use crate::image::store::page_file::put::{Intake, Kin};
use crate::image::{Area, Program};

/// Where which of the programs maps files.
#[derive(Default)]
pub struct Common(BTreeMap<(u64, u64), Vec<(Area, usize)>>);

impl Common {
    /// All is known of the memory of this program, which has these areas.
    pub fn add(&mut self, areas: &[Area], program: usize) {
        for (file, area) in areas
            .iter()
            .filter_map(|area| Some((area.file.as_ref()?, area)))
        {
            let all = self.0.entry((file.dev, file.inode)).or_default();
            if find(all, area).is_none() {
                all.push((area.clone(), program));
            }
        }
    }

    /// Where these areas are likely to have the same as others: parts of files as whoever maps them, too, and all else as the parent.
    pub fn kin<'k>(
        &self,
        areas: &[Area],
        parent: i32,
        programs: &'k [(Program, Intake)],
    ) -> Vec<Kin<'k>> {
        let parent = programs
            .iter()
            .position(|(program, _)| program.threads[0].tid == parent);
        let kin = areas.iter().filter_map(|area| {
            let file = area.file.as_ref().map(|file| (file.dev, file.inode));
            let other = file.and_then(|file| find(self.0.get(&file)?, area));
            let (at, nth) = other.or_else(|| Some((area.start, parent?)))?;
            let (program, intake) = &programs[nth];
            Some(Kin {
                start: area.start,
                end: area.end,
                pid: program.threads[0].tid,
                at,
                table: &intake.table,
            })
        });
        kin.collect()
    }
}

/// Where one of these maps all of the same part of its file.
fn find(all: &[(Area, usize)], area: &Area) -> Option<(u64, usize)> {
    let offset = |area: &Area| area.file.as_ref().map_or(0, |file| file.offset);
    let (start, end) = (offset(area), offset(area) + area.len());
    let holds =
        |(other, _): &&(Area, usize)| offset(other) <= start && end <= offset(other) + other.len();
    let (other, program) = all.iter().find(holds)?;
    Some((other.start + (start - offset(other)), *program))
}
