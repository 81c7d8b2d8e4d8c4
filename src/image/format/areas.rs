//! The areas of a process's memory.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;

use serde::{Deserialize, Serialize};

use crate::sys::advice;
use crate::sys::filesystems;
use crate::sys::pagemap::{self, PAGE};
use crate::sys::procfs::{self, Mapping};

/// Just past the highest address that a program can use.
pub const TASK_END: u64 = 0x7fff_ffff_f000;

const PROT_READ: u32 = 1;
const PROT_WRITE: u32 = 2;
const PROT_EXEC: u32 = 4;

/// Shared memory without a file, and the same with a name from its program.
pub(crate) const ANONYMOUS: &str = "/dev/zero (deleted)";
const NAMED: &str = "[anon_shmem:";
/// A file that `memfd_create` has made.
pub(crate) const MEMORY_FILE: &str = "/memfd:";
/// Where `shm_open` makes files.
pub const MEMORY_DIR: &str = "/dev/shm/";
pub(crate) const DELETED: &str = " (deleted)";

/// One area of memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Area {
    pub start: u64,
    pub end: u64,
    /// PROT_READ | PROT_WRITE | PROT_EXEC.
    pub prot: u32,
    pub kind: Kind,
    pub shared: bool,
    /// Backing file, for areas that map one: path as `/proc/PID/maps` shows it, offset, device and inode.
    pub file: Option<FileArea>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileArea {
    pub path: String,
    pub offset: u64,
    pub dev: u64,
    pub inode: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    #[default]
    Normal,
    Heap,
    Stack,
    Vdso,
    Vvar,
    Vsyscall,
    /// The stub's own range.
    Stub,
    /// Shared memory that nobody could open by a name. It moves with the only process that has it ([`commons`]).
    Common,
    /// Memory that the kernel may drop, and that a child does not have.
    Droppable,
}

/// All areas of a process, ascending. The stub's range is not told from others here.
pub fn areas(pid: i32) -> io::Result<Vec<Area>> {
    Ok(procfs::maps(pid)?.into_iter().map(area).collect())
}

/// Areas of a process among which are those without a file at these addresses: to list all takes long.
pub fn anonymous_at(pid: i32, places: &[u64]) -> io::Result<Vec<Area>> {
    let maps = procfs::Maps::open(pid)?;
    let found = places.iter().map(|place| maps.anonymous(*place));
    match found.collect::<io::Result<Vec<_>>>() {
        Ok(found) => Ok(found.into_iter().flatten().map(area).collect()),
        Err(_) => areas(pid),
    }
}

/// All areas of a guest. Those that the kernel cannot name (a copied vDSO) are named as in the image that it was built from, and
/// the stack, which was given all its room at once, begins where it is used.
pub fn of_guest(pid: i32, built_from: &[Area]) -> io::Result<Vec<Area>> {
    let mut areas = areas(pid)?;
    let is_special = |it: &&Area| matches!(it.kind, Kind::Vdso | Kind::Vvar | Kind::Droppable);
    let special: Vec<&Area> = built_from.iter().filter(is_special).collect();
    for vvar in special.iter().filter(|it| it.kind == Kind::Vvar) {
        name_reserved(&mut areas, vvar);
    }
    for area in &mut areas {
        let named = |known: &&Area| known.start <= area.start && area.end <= known.end;
        match (area.kind, special.iter().copied().find(named)) {
            (Kind::Normal, Some(known)) if known.kind == Kind::Vdso => {
                area.kind = known.kind;
            }
            (Kind::Normal, Some(known)) if known.kind == Kind::Droppable && !advice::drops() => {
                area.kind = known.kind;
            }
            (Kind::Stack, _) => area.start = used_stack(pid, area, built_from)?,
            _ => {}
        }
    }
    Ok(areas)
}

/// Replaces the mapping that reserves the range of `vvar`. It may have merged with its neighbours.
fn name_reserved(areas: &mut Vec<Area>, vvar: &Area) {
    let reserves = |it: &Area| {
        (it.kind, it.prot, &it.file) == (Kind::Normal, 0, &None)
            && it.start <= vvar.start
            && vvar.end <= it.end
    };
    if let Some(at) = areas.iter().position(reserves) {
        let mut parts = [areas[at].clone(), vvar.clone(), areas[at].clone()];
        (parts[0].end, parts[2].start) = (vvar.start, vvar.end);
        areas.splice(at..=at, parts.into_iter().filter(|it| it.start < it.end));
    }
}

/// The files that areas map, each once.
pub fn files<'a>(areas: impl IntoIterator<Item = &'a Area>) -> Vec<FileArea> {
    let mut files: Vec<FileArea> = Vec::new();
    for file in areas.into_iter().filter_map(|area| area.file.as_ref()) {
        // The areas of one file mostly follow each other.
        if !files.iter().rev().any(|known| known.is_of(file)) {
            files.push(FileArea {
                offset: 0,
                ..file.clone()
            });
        }
    }
    files
}

/// While a process runs, areas may change between one and the next that is read: those that seem to overlap are left out.
pub fn ascending(mut areas: Vec<Area>) -> Vec<Area> {
    let mut end = 0;
    areas.retain(|area| {
        let behind = end <= area.start;
        end = end.max(area.end);
        behind
    });
    areas
}

fn used_stack(pid: i32, area: &Area, built_from: &[Area]) -> io::Result<u64> {
    let first = pagemap::present(pid, area.start, area.end)?;
    let lowest = first.first().map_or(area.end - PAGE, |range| range.0);
    let was = built_from.iter().find(|known| known.kind == Kind::Stack);
    Ok(was
        .map_or(lowest, |known| known.start.min(lowest))
        .max(area.start))
}

fn area(map: Mapping) -> Area {
    let bit = |set: bool, value: u32| if set { value } else { 0 };
    let kind = match map.shared && is_common(&map.name) {
        true => Kind::Common,
        false => kind(&map.name),
    };
    let backed = map.inode != 0 || map.name.starts_with('/');
    let path = match map.name.starts_with(NAMED) {
        // A program can give a part of it another name.
        true => ANONYMOUS.to_owned(),
        false => map.name,
    };
    Area {
        start: map.start,
        end: map.end,
        prot: bit(map.read, PROT_READ) | bit(map.write, PROT_WRITE) | bit(map.exec, PROT_EXEC),
        kind,
        shared: map.shared && kind != Kind::Common && !is_for_monitors(&path),
        file: backed.then_some(FileArea {
            path,
            offset: map.offset,
            dev: map.dev,
            inode: map.inode,
        }),
    }
}

/// Whether a file that is mapped shared looks like memory that nobody can open by a name ([`commons`](crate::image::format::shared_anonymous) has a closer look).
pub fn is_common(path: &str) -> bool {
    let places = [MEMORY_FILE, MEMORY_DIR];
    let deleted = path.ends_with(DELETED) && places.iter().any(|place| path.starts_with(place));
    deleted || path == ANONYMOUS || path.starts_with(NAMED)
}

/// Whether others look at a file as a meter only: the counters of a Java machine, which it alone writes, and never reads as
/// another's. A copy of them may travel; the file is true again when the process is at home.
pub fn is_for_monitors(path: &str) -> bool {
    let mut parts = path.rsplit('/');
    let number = parts.next().unwrap_or_default();
    let directory = parts.next().unwrap_or_default();
    !number.is_empty()
        && number.bytes().all(|byte| byte.is_ascii_digit())
        && directory.starts_with("hsperfdata_")
}

/// Whether a copy can replace a read-only shared mapping of this file, whoever writes to it.
///
/// glibc maps these files into most programs. `iconvconfig` replaces its cache as a whole. SSSD
/// writes to its cache all the time, but entries expire, and clients then ask the daemon.
pub fn needs_no_lease(path: &str) -> bool {
    let path = path.strip_suffix(DELETED).unwrap_or(path);
    path.starts_with("/var/lib/sss/mc/")
        || path.starts_with("/usr/") && path.ends_with("/gconv-modules.cache")
}

fn kind(name: &str) -> Kind {
    match name {
        "[heap]" => Kind::Heap,
        "[stack]" => Kind::Stack,
        "[vdso]" => Kind::Vdso,
        "[vsyscall]" => Kind::Vsyscall,
        _ if name.starts_with("[vvar") => Kind::Vvar,
        _ => Kind::Normal,
    }
}

impl FileArea {
    /// Whether `found` is the mapped file. The path may lead the process, in its own mount
    /// namespace, to another filesystem. Devices are compared unless stat(2) reports its own
    /// numbers, as on overlayfs and on Btrfs, where they are not those of any mount.
    pub fn is_file(&self, found: &Metadata) -> bool {
        let incomparable = || filesystems::type_of(found.dev()).is_none_or(|it| it == "overlay");
        found.ino() == self.inode && (found.dev() == self.dev || incomparable())
    }

    /// Whether both are parts of the same file.
    pub fn is_of(&self, other: &FileArea) -> bool {
        (self.dev, self.inode, &self.path) == (other.dev, other.inode, &other.path)
    }
}

impl Area {
    /// Bytes.
    pub fn len(&self) -> u64 {
        self.end - self.start
    }

    pub fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    /// Whether it is the program's own: neither the kernel's nor ours.
    pub fn is_program(&self) -> bool {
        matches!(
            self.kind,
            Kind::Normal | Kind::Heap | Kind::Stack | Kind::Common | Kind::Droppable
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_for_monitors_are_known_by_their_place() {
        assert!(is_for_monitors("/tmp/hsperfdata_user/4711"));
        for other in [
            "/tmp/hsperfdata_user/",
            "/tmp/user/4711",
            "/tmp/hsperfdata_user/47x",
            "4711",
            "",
        ] {
            assert!(!is_for_monitors(other), "{other}");
        }
    }

    #[test]
    fn own_areas_have_their_kinds() {
        let areas = areas(std::process::id() as i32).unwrap();
        for kind in [Kind::Stack, Kind::Vdso, Kind::Vvar] {
            assert!(areas.iter().any(|area| area.kind == kind), "{kind:?}");
        }
        let local = 0u8;
        let here = &raw const local as u64;
        let mine = areas
            .iter()
            .find(|area| (area.start..area.end).contains(&here))
            .unwrap();
        assert_eq!(mine.prot & 3, 3);
        assert!(areas.iter().any(|area| area.file.is_some()));
    }
}
