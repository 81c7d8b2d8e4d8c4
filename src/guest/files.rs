//! Which files of home a guest maps: they are anonymous memory here, or files of its own node.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;

use crate::image::ranges::Range;
use crate::image::{Area, FileArea, Kind, areas};
use crate::sys::mem::{word32, word64};
use crate::sys::openers;
use crate::wire::control::HomeFile;

/// What `fstat` says of a mapped file.
#[derive(Clone, Copy, Debug)]
pub struct FileFacts {
    pub dev: u64,
    pub inode: u64,
    pub regular: bool,
    pub directory: bool,
    pub pipe: bool,
    pub size: u64,
    pub blocks: u64,
    /// Its kind, whose program it is, and who may do what.
    pub mode: u32,
    /// When it was last changed, in seconds and nanoseconds.
    pub changed: [u64; 2],
}

impl FileFacts {
    /// Bytes of a `struct stat`.
    pub const STAT: usize = 144;

    /// Of such a structure.
    pub fn of(stat: &[u8]) -> FileFacts {
        const KIND: u32 = 0o170_000;
        const REGULAR: u32 = 0o100_000;
        const DIRECTORY: u32 = 0o040_000;
        const PIPE: u32 = 0o010_000;
        let mode = word32(stat, 24);
        FileFacts {
            dev: word64(stat, 0),
            inode: word64(stat, 8),
            regular: mode & KIND == REGULAR,
            directory: mode & KIND == DIRECTORY,
            pipe: mode & KIND == PIPE,
            size: word64(stat, 48),
            blocks: word64(stat, 64),
            mode,
            changed: [word64(stat, 104), word64(stat, 112)],
        }
    }

    /// A file or a directory: whoever opens it to read does nothing else by that.
    pub fn is_plain(&self) -> bool {
        self.regular || self.directory
    }

    /// Which file it is, for all who have it from that home.
    pub fn at(&self, home: Ipv4Addr) -> HomeFile {
        HomeFile {
            home,
            name: (self.dev, self.inode),
            size: self.size,
            changed: self.changed,
        }
    }

    /// What part of it an `mmap` with these arguments maps.
    pub fn mapped(&self, args: &[u64; 6]) -> Range {
        let (len, offset) = (args[1], args[5]);
        (offset, offset + len.min(self.size.saturating_sub(offset)))
    }
}

/// Which file of home each file is that the guest maps: by its inode here.
#[derive(Clone, Debug, Default)]
pub struct FileMaps {
    pub(super) files: HashMap<u64, FileArea>,
    /// It has a view of one that a child elsewhere could not have: home lends it, or it is a copy of counters.
    pub(super) has_tied: bool,
    /// The descriptor that was mapped last, how many requests home had had then, and what was behind it.
    pub(super) last: Option<(u64, u64, FileFacts)>,
    pub(super) given: Option<Given>,
    /// Where home had nothing when the process left, and has mapped files since: the way back unmaps them.
    pub(super) fresh: Vec<Range>,
}

/// The file that the guest was last given, to map one part after the other: by which number, and how much of it.
#[derive(Clone, Debug)]
pub struct Given {
    pub fd: u64,
    pub file: HomeFile,
    pub len: u64,
}

impl FileMaps {
    /// Of a guest that has come with these areas.
    pub fn new(files: Vec<(u64, FileArea)>, areas: &[Area]) -> FileMaps {
        let tied = |area: &Area| {
            let file = area.file.as_ref().filter(|_| area.is_program());
            file.is_some_and(|file| is_tied(&file.path, area.shared))
        };
        FileMaps {
            files: files.into_iter().collect(),
            has_tied: areas.iter().any(tied),
            last: None,
            given: None,
            fresh: Vec::new(),
        }
    }

    /// Whether a child of the guest would have to share memory with it.
    pub fn are_shared(&self, areas: &[Area]) -> bool {
        let view = |area: &Area| {
            let file = area.file.as_ref();
            file.and_then(|here| self.files.get(&here.inode))
                .is_some_and(|file| !areas::is_common(&file.path))
        };
        let shared = |area: &Area| (area.shared || area.kind == Kind::Common) && !view(area);
        areas.iter().any(shared)
    }

    /// The same while the guest runs on: what it has mapped just now is left out.
    pub fn label_known(&self, areas: &mut Vec<Area>) {
        areas.retain(|area| match &area.file {
            Some(here) => !area.is_program() || self.files.contains_key(&here.inode),
            None => true,
        });
        for area in areas.iter_mut().filter(|area| area.is_program()) {
            let known = |here: &FileArea| self.files.get(&here.inode);
            if let Some(file) = area.file.as_ref().and_then(known) {
                name(area, file);
            }
        }
    }

    /// Gives areas their files' names at home.
    pub fn label(&self, areas: &mut [Area]) -> io::Result<()> {
        for area in areas.iter_mut().filter(|area| area.is_program()) {
            let Some(here) = &area.file else { continue };
            let known = self.files.get(&here.inode);
            let file = known
                .ok_or_else(|| io::Error::other(format!("unknown mapped file {}", here.path)))?;
            name(area, file);
        }
        Ok(())
    }
}

/// Whether a view of a file is for one process alone: nobody writes those of the system.
pub fn is_tied(path: &str, shared: bool) -> bool {
    areas::is_for_monitors(path)
        || shared && !areas::is_common(path) && !openers::is_of_system(Path::new(path))
}

/// The C library maps it shared wherever there is a locale, and `iconvconfig` replaces it whole. To have it lent would take longer than a short program lives.
pub fn is_list_of_charsets(path: &str) -> bool {
    path.ends_with("/gconv-modules.cache") && openers::is_of_system(Path::new(path))
}

/// All files of a guest are in memory: what an area is depends on the one at home.
fn name(area: &mut Area, file: &FileArea) {
    let offset = area.file.as_ref().map_or(0, |here| here.offset);
    if area.kind == Kind::Common && !areas::is_common(&file.path) {
        (area.kind, area.shared) = (Kind::Normal, true);
    }
    area.file = Some(FileArea {
        offset,
        ..file.clone()
    });
}
