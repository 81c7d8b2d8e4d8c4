//! Which mappings of a process tree are saved as shared memory, rather than with each process.

use std::collections::BTreeSet;

use crate::image::capture::copies;
use crate::image::{Area, FileArea, Kind};

const PROT_WRITE: u32 = 2;

/// The device and inode of each file that has a writable shared mapping.
pub(super) fn written_files<'a>(areas: impl Iterator<Item = &'a Area>) -> BTreeSet<(u64, u64)> {
    areas
        .filter(|area| area.shared && area.prot & PROT_WRITE != 0)
        .filter_map(|area| area.file.as_ref())
        .map(|file| (file.dev, file.inode))
        .collect()
}

/// Whether others may see what is written there.
pub(super) fn may_share(area: &Area) -> bool {
    area.kind == Kind::Common || area.shared
}

/// Whether an area is to be of the same memory as others again, or as its file. Of runtime data each has a copy, unless one of them writes there.
pub(super) fn is_shared(area: &Area, written: &BTreeSet<(u64, u64)>) -> bool {
    let may_change = |file: &FileArea| {
        written.contains(&(file.dev, file.inode)) || !copies::is_runtime_data(&file.path)
    };
    area.kind == Kind::Common || area.shared && area.file.as_ref().is_some_and(may_change)
}
