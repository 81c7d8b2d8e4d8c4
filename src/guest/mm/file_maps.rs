//! Which file at home each local copy stands for.

use std::collections::HashMap;
use std::io;

use crate::guest::mm::program_vmas;
use crate::guest::task::Task;
use crate::image::format::areas;
use crate::image::{Area, FileArea, Kind};
use crate::migrate::libraries::MappedFiles;

#[derive(Clone, Debug, Default)]
pub struct FileMaps {
    pub(super) files: HashMap<u64, FileArea>,
    /// It has a copy of JVM performance counters, which a child cannot inherit.
    pub(super) has_exclusive: bool,
    /// The copies that were mapped when the last onward migration began.
    offered: Vec<(FileArea, u64)>,
}

impl FileMaps {
    pub fn new(files: Vec<(u64, FileArea)>, areas: &[Area]) -> FileMaps {
        let exclusive = |vma: &Area| {
            let file = vma.file.as_ref().filter(|_| vma.is_program());
            file.is_some_and(|file| areas::is_for_monitors(&file.path))
        };
        FileMaps {
            files: files.into_iter().collect(),
            has_exclusive: areas.iter().any(exclusive),
            offered: Vec::new(),
        }
    }

    pub fn has_shared_memory(&self, areas: &[Area]) -> bool {
        let maps_file = |vma: &Area| {
            let file = vma.file.as_ref();
            file.and_then(|local| self.files.get(&local.inode))
                .is_some_and(|file| !areas::is_common(&file.path))
        };
        let shared = |vma: &Area| (vma.shared || vma.kind == Kind::Common) && !maps_file(vma);
        areas.iter().any(shared)
    }

    /// The copies that the cache of the guest's next node can hold.
    pub(crate) fn cacheable(&mut self, task: &Task) -> io::Result<MappedFiles> {
        let mut vmas = program_vmas(task.live_tid(), task.program())?;
        let local = areas::files(vmas.iter().filter(|vma| vma.is_program()));
        let copies = local
            .iter()
            .filter_map(|it| Some((self.files.get(&it.inode)?.clone(), it.inode)));
        self.offered = copies.collect();
        self.label_known(&mut vmas);
        Ok(MappedFiles::of_guest(&vmas, self.offered.clone()))
    }

    /// Whether one of those files has been copied again since. Data can change while it is unmapped,
    /// without a new change time.
    pub(crate) fn has_newer_copy(&self, task: &Task) -> io::Result<bool> {
        let is_newer = |local: &FileArea| {
            self.offered.iter().all(|it| it.1 != local.inode)
                && self
                    .offered
                    .iter()
                    .any(|it| self.files.get(&local.inode) == Some(&it.0))
        };
        let vmas = program_vmas(task.live_tid(), task.program())?;
        Ok(areas::files(vmas.iter().filter(|vma| vma.is_program()))
            .iter()
            .any(is_newer))
    }

    /// Like [`FileMaps::label`] for a running guest: drops VMAs that were mapped just now.
    pub fn label_known(&self, areas: &mut Vec<Area>) {
        areas.retain(|vma| match &vma.file {
            Some(local) => !vma.is_program() || self.files.contains_key(&local.inode),
            None => true,
        });
        for vma in areas.iter_mut().filter(|vma| vma.is_program()) {
            let known = |local: &FileArea| self.files.get(&local.inode);
            if let Some(file) = vma.file.as_ref().and_then(known) {
                set_home_file(vma, file);
            }
        }
    }

    /// Replaces the local copies with the files at home.
    pub fn label(&self, areas: &mut [Area]) -> io::Result<()> {
        for vma in areas.iter_mut().filter(|vma| vma.is_program()) {
            let Some(local) = &vma.file else { continue };
            let known = self.files.get(&local.inode);
            let file = known
                .ok_or_else(|| io::Error::other(format!("unknown mapped file {}", local.path)))?;
            set_home_file(vma, file);
        }
        Ok(())
    }
}

/// Local copies are all in memory, so the file at home determines the kind of a VMA.
fn set_home_file(vma: &mut Area, file: &FileArea) {
    let offset = vma.file.as_ref().map_or(0, |local| local.offset);
    if vma.kind == Kind::Common && !areas::is_common(&file.path) {
        (vma.kind, vma.shared) = (Kind::Normal, true);
    }
    vma.file = Some(FileArea {
        offset,
        ..file.clone()
    });
}
