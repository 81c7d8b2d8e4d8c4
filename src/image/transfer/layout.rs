//! Where everything of a guest goes, decided before anything is done.

use std::collections::BTreeMap;
use std::io;

use crate::image::format::error::InvalidImage;
use crate::image::format::ranges;
use crate::image::{Area, FileArea, Kind, Meta, Program};
use crate::sys::pagemap::PAGE;
use crate::wire::channel::STUB_SIZE;

/// Most areas that the kernel allows by default, roughly.
const MAX_AREAS: usize = 65_000;
/// From the stub's base on this much is ours.
const STUB_ROOM: u64 = 1 << 30;
/// Distance below the stack that stays free, as the kernel keeps it.
const STACK_GUARD: u64 = 1 << 20;
/// Files are not longer.
const MAX_OFFSET: u64 = 1 << 62;
/// More stack than this is not reserved.
const MAX_STACK: u64 = 128 << 20;

const PROT_WRITE: u32 = 2;
const PROT_READ: u32 = 1;

/// Files are sent whole to a process that maps less of them than this, and a file of which less is mapped than that: to ask for parts
/// would take longer.
const LARGE: u64 = 16 << 20;
const SMALL: u64 = 1 << 20;

/// Whether contents of a file of which `len` bytes are mapped may come when they are needed ([`fetch`](crate::image::transfer::demand_paging)); of other files, it
/// is so many bytes.
pub fn may_be_fetched(len: u64, others: u64) -> bool {
    len >= SMALL && len + others >= LARGE
}

/// The files of which an image has only what the process has used. It does not depend on how protection divides their areas.
pub fn fetched_files(areas: &[Area]) -> Vec<FileArea> {
    let areas = areas.iter().filter(|area| mapped(area));
    let files = files(areas.clone());
    let number = |area: &Area| {
        let file = area.file.as_ref()?;
        files.iter().position(|known| known.is_of(file))
    };
    let maps: Vec<Mapped> = areas
        .filter_map(|area| Some((number(area)?, area.kind, area.shared, area.len())))
        .collect();
    let fetched = fetched(&maps);
    let all = files.into_iter().enumerate();
    all.filter_map(|(at, file)| fetched.contains(&at).then_some(file))
        .collect()
}

/// The same in a guest: what maps these files, and which part of them.
pub fn fetched_places(places: &[Plot]) -> Vec<(Backed, ranges::Range)> {
    let backed = || places.iter().filter_map(|place| Some((place, place.file?)));
    let maps: Vec<Mapped> = backed()
        .map(|(place, of)| (of.file, place.kind, place.shared, place.end - place.start))
        .collect();
    let fetched = fetched(&maps);
    backed()
        .filter(|(place, of)| place.kind == Kind::Normal && fetched.contains(&of.file))
        .map(|(place, of)| (of, (place.start, place.end)))
        .collect()
}

/// A mapping of a file: of which one, of what kind, whether it is a view, and its length.
type Mapped = (usize, Kind, bool, u64);

/// Views of a file are complete, and so are its copies beside them; the same is true of common memory.
fn fetched(maps: &[Mapped]) -> Vec<usize> {
    let mut sizes = BTreeMap::new();
    for (file, _, _, len) in maps.iter().filter(|map| map.1 == Kind::Normal) {
        *sizes.entry(*file).or_insert(0) += len;
    }
    let whole = |map: &&Mapped| map.2 || map.1 == Kind::Common;
    for (file, ..) in maps.iter().filter(whole) {
        sizes.remove(file);
    }
    let total: u64 = sizes.values().sum();
    sizes.retain(|_, size| may_be_fetched(*size, total - *size));
    sizes.into_keys().collect()
}

/// One area to be mapped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plot {
    pub start: u64,
    pub end: u64,
    pub prot: u32,
    pub kind: Kind,
    /// What it maps.
    pub file: Option<Backed>,
    /// It is a view of its file, not a copy.
    pub shared: bool,
}

/// A part of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backed {
    /// Which of [`files`].
    pub file: usize,
    pub offset: u64,
}

impl Plot {
    /// Protection while contents arrive. What is not accessible at all is often huge, and is never made accessible here; but common
    /// memory cannot be written by force.
    pub fn first_prot(&self) -> u32 {
        if self.prot == 0 && self.kind != Kind::Common {
            0
        } else {
            PROT_READ | PROT_WRITE
        }
    }

    /// The part of it between two addresses.
    pub(crate) fn part(&self, start: u64, end: u64) -> Plot {
        let skipped = start - self.start;
        let file = self.file.map(|backed| Backed {
            offset: backed.offset + skipped,
            ..backed
        });
        Plot {
            start,
            end,
            file,
            ..self.clone()
        }
    }

    /// Whether it is memory of the process's own only.
    pub fn is_anonymous(&self) -> bool {
        let own = matches!(
            self.kind,
            Kind::Normal | Kind::Heap | Kind::Stack | Kind::Droppable
        );
        own && !self.shared && self.file.is_none()
    }

    fn maps_the_same(&self, other: &Plot) -> bool {
        let is = |kind: Kind| (self.kind == kind) == (other.kind == kind);
        let same = is(Kind::Stack) && is(Kind::Common) && is(Kind::Droppable);
        self.file == other.file && same
    }
}

/// Whether a guest that is being built from one image can be made that of another of the same process, later: not if another program
/// was started meanwhile, or mos got another place in it.
pub fn continues(before: &Meta, after: &Meta) -> bool {
    let same_home = before.seat.home == after.seat.home;
    let (before, after) = (&before.program, &after.program);
    let kernels = |program: &Program| -> Vec<Area> {
        let mut areas = program.areas.clone();
        areas.retain(|area| matches!(area.kind, Kind::Vdso | Kind::Vvar));
        areas
    };
    let fixed = |program: &Program| (program.stub, program.stack_limit, program.vdso_hash.clone());
    same_home
        && (&before.comm, fixed(before)) == (&after.comm, fixed(after))
        && kernels(before) == kernels(after)
}

/// The program's areas of a guest, ascending; checked, so that nothing from the wire can touch anything but them.
pub fn places(program: &Program) -> io::Result<Vec<Plot>> {
    if program.areas.len() > MAX_AREAS {
        return Err(InvalidImage::TooManyVmas.into());
    }
    if !program.stub.is_multiple_of(PAGE)
        || program.stub == 0
        || program.stub >= TASK_END - STUB_ROOM
    {
        return Err(InvalidImage::InvalidStubAddress.into());
    }
    let (files, mut last) = (files(&program.areas), 0);
    let mut places: Vec<Plot> = Vec::with_capacity(program.areas.len());
    for area in program.areas.iter().filter(|area| mapped(area)) {
        let after = places.last().map_or(PAGE, |last| last.end);
        let aligned = area.start.is_multiple_of(PAGE) && area.end.is_multiple_of(PAGE);
        if !aligned || area.start >= area.end || area.start < after || area.end > TASK_END {
            return Err(InvalidImage::OverlappingVmas.into());
        }
        if area.start < program.stub + STUB_SIZE && program.stub < area.end {
            return Err(InvalidImage::VmaOverlapsStub.into());
        }
        let first_offset = if area.is_forwarded() {
            crate::image::capture::forwarded::OFFSET
        } else {
            0
        };
        let file = match &area.file {
            Some(file)
                if !file.offset.is_multiple_of(PAGE)
                    || file.offset.wrapping_sub(first_offset) > MAX_OFFSET =>
            {
                return Err(InvalidImage::InvalidFileOffset.into());
            }
            Some(file) => {
                // It is mostly the same one as before, or the next.
                let mut numbers = (last..files.len()).chain(0..last);
                last = numbers.find(|at| files[*at].is_of(file)).unwrap_or(last);
                Some(Backed {
                    file: last,
                    offset: file.offset,
                })
            }
            None if area.kind == Kind::Common => {
                return Err(InvalidImage::SharedWithoutFile.into());
            }
            None => None,
        };
        if area.shared && !area.is_forwarded() && (file.is_none() || area.prot & PROT_WRITE != 0) {
            return Err(InvalidImage::UnsupportedSharedVma.into());
        }
        let start = match area.kind {
            Kind::Stack => stack_start(area, after, program),
            _ => area.start,
        };
        places.push(Plot {
            start,
            end: area.end,
            prot: area.prot & 7,
            kind: area.kind,
            file,
            shared: area.shared,
        });
    }
    Ok(places)
}

fn mapped(area: &Area) -> bool {
    area.is_program() || matches!(area.kind, Kind::Vdso | Kind::Vvar)
}

/// What a guest's stack lacks of all that it may grow to. `areas`: those that it has.
pub fn more_stack(areas: &[Area], program: &Program) -> Option<(u64, u64)> {
    let stack = areas.iter().find(|area| area.kind == Kind::Stack)?;
    let below = areas.iter().filter(|area| area.end <= stack.start);
    let after = below.map(|area| area.end).max().unwrap_or_default();
    let start = stack_start(stack, after, program);
    (start < stack.start).then_some((start, stack.start))
}

/// The stack gets all that it may grow to at once: unlike at home, the kernel would place new mappings there.
fn stack_start(area: &Area, after: u64, program: &Program) -> u64 {
    let may = program
        .stack_limit
        .0
        .clamp(area.len(), MAX_STACK.max(area.len()))
        / PAGE
        * PAGE;
    let stub_end = program.stub + STUB_SIZE;
    let floor = if stub_end <= area.start {
        after.max(stub_end)
    } else {
        after
    };
    area.end
        .saturating_sub(may)
        .max(floor + STACK_GUARD)
        .min(area.start)
}

/// Up to which offset each of so many files is mapped.
pub fn mapped_to(places: &[Plot], files: usize) -> Vec<u64> {
    let mut ends = vec![0; files];
    for place in places {
        if let Some(Backed { file, offset }) = place.file {
            ends[file] = (offset + (place.end - place.start)).max(ends[file]);
        }
    }
    ends
}

/// The place that holds a whole range.
pub fn holding(places: &[Plot], start: u64, len: u64) -> Option<&Plot> {
    let at = places.partition_point(|place| place.end <= start);
    let end = start.checked_add(len)?;
    places
        .get(at)
        .filter(|place| place.start <= start && end <= place.end)
}

/// What makes one layout of a guest that is being built another. Ranges ascend.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub unmap: Vec<(u64, u64)>,
    pub map: Vec<Plot>,
    /// To be accessible while contents arrive, or no longer.
    pub protect: Vec<Plot>,
    /// What stays, and may keep what it has.
    pub kept: Vec<(u64, u64)>,
}

/// Compares two layouts. Views of files are mapped last of all, and the kernel's areas never change: neither is considered.
pub fn changes(now: &[Plot], wanted: &[Plot]) -> Changes {
    let here = |place: &&Plot| !place.shared && !matches!(place.kind, Kind::Vdso | Kind::Vvar);
    let now: Vec<&Plot> = now.iter().filter(here).collect();
    let wanted: Vec<&Plot> = wanted.iter().filter(here).collect();
    let mut points: Vec<u64> = now
        .iter()
        .chain(&wanted)
        .flat_map(|place| [place.start, place.end])
        .collect();
    points.sort_unstable();
    points.dedup();
    let mut changes = Changes::default();
    for pair in points.windows(2) {
        let at = |places: &[&Plot]| {
            let next = places.partition_point(|place| place.end <= pair[0]);
            let place = places.get(next).filter(|place| place.start <= pair[0]);
            place.map(|place| place.part(pair[0], pair[1]))
        };
        match (at(&now), at(&wanted)) {
            (None, None) => {}
            (Some(_), None) => ranges::push(&mut changes.unmap, (pair[0], pair[1])),
            (None, Some(place)) => changes.map.push(place),
            (Some(is), Some(place)) if is.maps_the_same(&place) => {
                ranges::push(&mut changes.kept, (pair[0], pair[1]));
                if is.first_prot() != place.first_prot() {
                    changes.protect.push(place);
                }
            }
            (Some(_), Some(place)) => {
                ranges::push(&mut changes.unmap, (pair[0], pair[1]));
                changes.map.push(place);
            }
        }
    }
    changes
}

/// Ranges of the address space outside of some others (ascending, disjoint).
pub fn outside(kept: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let mut at = 0;
    let mut rest = Vec::new();
    for (start, end) in kept {
        if at < *start {
            rest.push((at, *start));
        }
        at = *end;
    }
    if at < TASK_END {
        rest.push((at, TASK_END));
    }
    rest
}

// Paths of earlier releases.
#[doc(hidden)]
pub use self::Plot as Place;
#[doc(hidden)]
pub use crate::image::format::areas::{TASK_END, files};

#[cfg(test)]
mod tests {
    use super::*;

    fn program(areas: &[(u64, u64, Kind)]) -> Program {
        let areas = areas.iter().map(|(start, end, kind)| Area {
            start: *start,
            end: *end,
            prot: 3,
            kind: *kind,
            ..Area::default()
        });
        Program {
            stub: 0x2f00_0000_0000,
            areas: areas.collect(),
            stack_limit: (8 << 20, u64::MAX),
            ..Program::default()
        }
    }

    #[test]
    fn areas_from_the_wire_are_checked() {
        let normal = Kind::Normal;
        assert!(
            places(&program(&[
                (0x1000, 0x2000, normal),
                (0x2000, 0x3000, normal)
            ]))
            .is_ok()
        );
        assert!(
            places(&program(&[
                (0x1000, 0x3000, normal),
                (0x2000, 0x4000, normal)
            ]))
            .is_err()
        );
        assert!(places(&program(&[(0, 0x1000, normal)])).is_err());
        assert!(places(&program(&[(0x1000, 0x1800, normal)])).is_err());
        assert!(places(&program(&[(0x1000, u64::MAX - 0xfff, normal)])).is_err());
        assert!(places(&program(&[(0x2f00_0000_0000, 0x2f00_0000_1000, normal)])).is_err());
        assert!(
            places(&Program {
                stub: 0,
                ..Program::default()
            })
            .is_err()
        );
    }

    #[test]
    fn sets_of_large_files_come_when_they_are_needed() {
        let normal = |file: usize, len: u64| (file, Kind::Normal, false, len);
        let (half, view) = (LARGE / 2, (1, Kind::Normal, true, SMALL));
        assert_eq!(
            fetched(&[normal(0, half), normal(1, half - SMALL)]),
            [0usize; 0]
        );
        let mut set = vec![normal(0, half), normal(1, half), normal(2, SMALL - 1)];
        assert_eq!(fetched(&set), [0, 1]);
        set.push(view);
        assert_eq!(fetched(&set), [0usize; 0]);
        set.push(normal(2, half));
        assert_eq!(fetched(&set), [0, 2]);
    }

    #[test]
    fn the_stack_gets_its_room() {
        let end = 0x7ffc_0000_0000;
        let alone = places(&program(&[(end - 0x21000, end, Kind::Stack)])).unwrap();
        assert_eq!(alone[0].start, end - (8 << 20));
        let below = end - (2 << 20);
        let near = places(&program(&[
            (below - 0x1000, below, Kind::Normal),
            (end - 0x21000, end, Kind::Stack),
        ]))
        .unwrap();
        assert_eq!(near[1].start, below + STACK_GUARD);
    }

    #[test]
    fn ranges_lie_in_one_place() {
        let places = places(&program(&[
            (0x1000, 0x2000, Kind::Normal),
            (0x2000, 0x3000, Kind::Heap),
        ]))
        .unwrap();
        assert_eq!(holding(&places, 0x2000, 0x1000).unwrap().kind, Kind::Heap);
        assert!(holding(&places, 0x1800, 0x1000).is_none());
        assert!(holding(&places, 0x3000, 1).is_none());
        assert!(holding(&places, 0x1000, u64::MAX).is_none());
        assert_eq!(outside(&[(5, 9), (9, 12)]), [(0, 5), (12, TASK_END)]);
    }

    #[test]
    fn a_layout_becomes_another() {
        let of = |areas: &[(u64, u64, Kind)]| places(&program(areas)).unwrap();
        let (a, b, c) = (0x10_0000, 0x20_0000, 0x30_0000);
        let before = of(&[(a, b, Kind::Normal)]);
        let mut after = of(&[(a, a + 0x1000, Kind::Normal), (b - 0x1000, c, Kind::Heap)]);
        assert_eq!(
            changes(&before, &before).kept,
            [(a, b)],
            "what is the same stays"
        );
        let plan = changes(&before, &after);
        assert_eq!(plan.kept, [(a, a + 0x1000), (b - 0x1000, b)]);
        assert_eq!(plan.unmap, [(a + 0x1000, b - 0x1000)]);
        let mapped: Vec<_> = plan
            .map
            .iter()
            .map(|place| (place.start, place.end))
            .collect();
        assert_eq!(mapped, [(b, c)]);
        assert!(plan.protect.is_empty());
        after[0].prot = 0;
        let file = Backed {
            file: 0,
            offset: 0x7000,
        };
        after[1].file = Some(file);
        let plan = changes(&before, &after);
        assert_eq!(plan.protect.len(), 1);
        assert_eq!(plan.unmap, [(a + 0x1000, b)]);
        assert_eq!(plan.map[1].file.unwrap().offset, 0x8000);
    }
}
