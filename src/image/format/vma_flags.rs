//! What Linux keeps of an area of memory, one row each: it goes with the process and holds where that is, or the process stays at home.
//!
//! What an image does not tell by itself (place, protection, what is mapped) is a mark, which travels beside the areas.

use std::io;

use serde::{Deserialize, Serialize};

use crate::image::format::calls::Calls;
use crate::image::format::ranges::{self, Range};
use crate::image::{Area, Kind};
use crate::sys::abi;
use crate::sys::errand::RawCall;
use crate::sys::pagemap::{PAGE, Pagemap};
use crate::sys::smaps::{self, Noted};

/// Protection keys of a processor; 0 is that of all other memory.
const KEYS: u64 = 16;

/// What becomes of it when the process moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It holds where the process is.
    Travels,
    /// The same: it travels as a mark, and is set again by this advice; the second one undoes it.
    Advised(u8, u8),
    /// Each kernel has it for its own use; a program does not notice.
    Kernels,
    /// The process stays at home, and says so in these words.
    Stays(&'static str),
}

/// One thing that the kernel keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// As `VmFlags` in `/proc/PID/smaps` has it; empty: it is not there.
    pub flag: &'static str,
    pub name: &'static str,
    /// Calls, or options of one, that set it.
    pub by: &'static str,
    pub fate: Fate,
    pub notes: &'static str,
}

const fn row(flag: &'static str, name: &'static str, by: &'static str, fate: Fate) -> Row {
    let notes = "";
    Row {
        flag,
        name,
        by,
        fate,
        notes,
    }
}

impl Row {
    const fn note(self, notes: &'static str) -> Row {
        Row { notes, ..self }
    }
}

const DEVICE: Fate = Fate::Stays("it maps a device");
const WATCHED: Fate = Fate::Stays("it uses userfaultfd");

/// Advice that guests are not asked about.
const FORGOTTEN: &str = "if set on a remote node, it applies only there";

#[rustfmt::skip]
pub const ROWS: &[Row] = &[
    row("rd", "readable memory", "mprotect", Fate::Travels),
    row("wr", "writable memory", "mprotect", Fate::Travels),
    row("ex", "executable memory", "mprotect", Fate::Travels),
    row("sh", "shared memory", "mmap", Fate::Travels).note("if no other process shares it"),
    row("mr", "may become readable", "", Fate::Kernels),
    row("mw", "may become writable", "", Fate::Kernels),
    row("me", "may become executable", "", Fate::Kernels),
    row("ms", "may become shared", "", Fate::Kernels),
    row("gd", "memory that grows down", "MAP_GROWSDOWN", Fate::Travels).note("except for the stack, it grows only at home"),
    row("lo", "locked memory", "mlock", Fate::Travels).note("up to 8 MiB; with more, the process stays at home"),
    row("lf", "locked on fault", "mlock2", Fate::Travels),
    row("hg", "huge pages requested", "MADV_HUGEPAGE", Fate::Travels).note("in live migration only"),
    row("nh", "huge pages disabled", "MADV_NOHUGEPAGE", Fate::Advised(15, 15)).note(FORGOTTEN),
    row("gu", "guard pages", "MADV_GUARD_INSTALL", Fate::Travels),
    row("sl", "sealed memory", "mseal", Fate::Travels).note("not to kernels before 6.10"),
    row("", "protection keys", "pkey_alloc, pkey_mprotect", Fate::Travels).note("not to CPUs without them"),
    row("", "memory policy", "mbind, set_mempolicy", Fate::Kernels).note("set separately on each node"),
    row("dp", "droppable memory", "MAP_DROPPABLE", Fate::Travels),
    row("dc", "memory not inherited on fork", "MADV_DONTFORK", Fate::Advised(10, 11)),
    row("wf", "memory wiped on fork", "MADV_WIPEONFORK", Fate::Advised(18, 19)),
    row("dd", "memory not in core dumps", "MADV_DONTDUMP", Fate::Advised(16, 17)),
    row("mg", "mergeable pages (KSM)", "MADV_MERGEABLE", Fate::Advised(12, 13)),
    row("rr", "random access hint", "MADV_RANDOM", Fate::Advised(1, 0)).note(FORGOTTEN),
    row("sr", "sequential access hint", "MADV_SEQUENTIAL", Fate::Advised(2, 0)).note(FORGOTTEN),
    row("ac", "counts toward the commit limit", "", Fate::Kernels),
    row("nr", "no swap space reserved", "MAP_NORESERVE", Fate::Kernels),
    row("de", "cannot grow", "", Fate::Kernels),
    row("sd", "soft-dirty", "", Fate::Kernels),
    row("ar", "architecture-specific", "", Fate::Kernels),
    row("pf", "device memory", "mmap", DEVICE),
    row("mm", "mixed device memory", "mmap", DEVICE),
    row("io", "memory-mapped I/O", "mmap", DEVICE),
    row("ht", "hugetlb pages", "MAP_HUGETLB", Fate::Stays("it uses huge pages")),
    row("sf", "synchronous page faults", "MAP_SYNC", Fate::Stays("it shares memory")),
    row("um", "missing-page tracking", "userfaultfd", WATCHED),
    row("uw", "write-protect tracking", "userfaultfd", WATCHED),
    row("ui", "minor-fault tracking", "userfaultfd", WATCHED),
    row("ss", "shadow stack", "map_shadow_stack", Fate::Stays("it has a shadow stack")),
];

/// One mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Mark {
    /// Set by `madvise` with this advice.
    Advised(u8),
    /// Who touches it gets a fault, whatever its protection.
    Guarded,
    /// Guarded by a protection key of this number.
    Key(u8),
    /// The kernel may drop it, and a child does not have it.
    Droppable,
    /// Nobody can unmap or protect it anew.
    Sealed,
}

/// All marks of a process's memory, each with where it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks(Vec<(Mark, Vec<Range>)>);

/// An area's place and its protection.
pub type Protection = (Range, u32);

impl Marks {
    /// Those of a process that has stopped, with these areas, of which those that may be dropped are named. `noted` is what the kernel
    /// keeps of its areas; `keys` has a bit for each protection key that the process has.
    pub fn of(pid: i32, areas: &mut [Area], noted: &[Noted], keys: u16) -> io::Result<Marks> {
        let mut marks = Marks::default();
        for area in areas.iter_mut().filter(|area| area.is_program()) {
            let first = noted.partition_point(|noted| noted.end <= area.start);
            let (inside, end) = (noted[first..].iter(), area.end);
            for noted in inside.take_while(|noted| noted.start < end) {
                let range = (noted.start.max(area.start), noted.end.min(area.end));
                marks.add_noted(noted, range, area, keys);
            }
        }
        let map = Pagemap::open(pid)?;
        let own = areas.iter().filter(|it| it.is_program());
        for (start, end) in ranges::sorted(own.map(|it| (it.start, it.end)).collect()) {
            let guarded = map.guards(start, end)?.into_iter();
            guarded.for_each(|range| marks.add(Mark::Guarded, range));
        }
        Ok(marks)
    }

    /// The same, with a look at what the kernel keeps.
    pub fn look(pid: i32, areas: &mut [Area], keys: u16) -> io::Result<Marks> {
        Marks::of(pid, areas, &smaps::noted(pid)?, keys)
    }

    fn add_noted(&mut self, noted: &Noted, range: Range, area: &mut Area, keys: u16) {
        let is_usual = |flag| matches!(flag, "rd" | "wr" | "ex" | "mr" | "mw" | "me" | "ac" | "uw");
        if noted.key == 0 && noted.flags().all(is_usual) {
            return;
        }
        let droppable = noted.has("dp");
        if droppable {
            area.kind = Kind::Droppable;
            self.add(Mark::Droppable, range);
        }
        for row in ROWS {
            match row.fate {
                // These are a part of being droppable.
                Fate::Advised(..) if droppable && ["dd", "wf"].contains(&row.flag) => {}
                Fate::Advised(set, _) if noted.has(row.flag) => self.add(Mark::Advised(set), range),
                _ => {}
            }
        }
        // What may only be executed has a key of the kernel's own.
        if keys & 1 << noted.key != 0 && noted.key != 0 {
            self.add(Mark::Key(noted.key), range);
        }
        if noted.has("sl") {
            self.add(Mark::Sealed, range);
        }
    }

    /// On a kernel without guards there is memory in their place that nobody may touch. Gives the areas of a guest that has come with `came` the
    /// protection that home knows, and adds the guards.
    pub fn uncover(&mut self, areas: &mut Vec<Area>, came: &[Area], guards: &[Range]) {
        let protection = |at: u64| {
            let known = came.iter().find(|area| at < area.end && area.start <= at);
            known.map_or(0, |area| area.prot)
        };
        for area in std::mem::take(areas) {
            if area.prot != 0 || !area.is_program() {
                areas.push(area);
                continue;
            }
            let mut at = area.start;
            for (from, to) in ranges::within(guards, area.start, area.end) {
                areas.extend(part(&area, at, from));
                let guarded = part(&area, from, to).map(|area| Area {
                    prot: protection(from),
                    ..area
                });
                areas.extend(guarded);
                self.add(Mark::Guarded, (from, to));
                at = to;
            }
            areas.extend(part(&area, at, area.end));
        }
    }

    fn add(&mut self, mark: Mark, range: Range) {
        match self.0.iter_mut().find(|(known, _)| *known == mark) {
            Some((_, list)) => ranges::push(list, range),
            None => self.0.push((mark, vec![range])),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all are advice that affects only speed, and that a guest changes without its host.
    pub(crate) fn are_hints(&self) -> bool {
        let is_hint = |mark| {
            let mut hints = ROWS.iter().filter(|row| row.notes == FORGOTTEN);
            hints.any(|row| matches!(row.fate, Fate::Advised(set, _) if Mark::Advised(set) == mark))
        };
        self.0.iter().all(|(mark, _)| is_hint(*mark))
    }

    /// These, for the VMAs that have them throughout. Setting one for a part would split the VMA.
    pub(crate) fn inside(&self, vmas: &[Area]) -> Marks {
        let mut marks = Marks::default();
        for (mark, list) in &self.0 {
            let has_it = |it: &&Area| it.is_program() && ranges::holds(list, it.start, it.end);
            (vmas.iter().filter(has_it)).for_each(|it| marks.add(*mark, (it.start, it.end)));
        }
        marks
    }

    /// Where a mark is, ascending.
    pub fn at(&self, mark: Mark) -> &[Range] {
        let found = self.0.iter().find(|(known, _)| *known == mark);
        found.map_or(&[], |(_, list)| list)
    }

    /// Names areas that may be dropped, of which `/proc/PID/maps` does not tell.
    pub fn name(&self, areas: &mut [Area]) {
        for area in areas.iter_mut().filter(|area| area.kind == Kind::Normal) {
            if ranges::holds(self.at(Mark::Droppable), area.start, area.end) {
                area.kind = Kind::Droppable;
            }
        }
    }

    /// Whether they can be those of a process whose image came from elsewhere.
    pub fn can_be(&self) -> bool {
        let known = |mark: &Mark| match mark {
            Mark::Advised(advice) => undone(*advice).is_some(),
            Mark::Key(key) => (1..16).contains(key),
            Mark::Guarded | Mark::Droppable | Mark::Sealed => true,
        };
        self.0
            .iter()
            .all(|(mark, list)| known(mark) && ranges::ascend(list))
    }

    /// What makes the marks of memory that has those of `before` these, but for seals, which must come behind all else. Keys are given together
    /// with the protection, which is as in `areas`.
    pub fn set(&self, before: &Marks, areas: &[Protection]) -> Vec<RawCall> {
        let mut calls = Vec::new();
        for (mark, list) in &self.0 {
            for (start, end) in ranges::minus(list, before.at(*mark)) {
                match mark {
                    Mark::Advised(advice) => calls.push(advise((start, end), u64::from(*advice))),
                    Mark::Guarded => calls.push(advise((start, end), abi::MADV_GUARD_INSTALL)),
                    Mark::Key(key) => calls.extend(keyed((start, end), *key, areas)),
                    Mark::Droppable | Mark::Sealed => {}
                }
            }
        }
        calls
    }

    /// What undoes the marks of memory that are not among `after`.
    pub fn undo(&self, after: &Marks, areas: &[Protection]) -> Vec<RawCall> {
        let mut calls = Vec::new();
        for (mark, list) in &self.0 {
            for range in ranges::minus(list, after.at(*mark)) {
                match mark {
                    Mark::Advised(advice) => {
                        calls.extend(undone(*advice).map(|advice| advise(range, advice)));
                    }
                    Mark::Guarded => calls.push(advise(range, abi::MADV_GUARD_REMOVE)),
                    Mark::Key(_) => calls.extend(keyed(range, 0, areas)),
                    Mark::Droppable | Mark::Sealed => {}
                }
            }
        }
        calls
    }

    /// The last calls of all.
    pub fn seal(&self, before: &Marks) -> Vec<RawCall> {
        let seal = |(start, end): Range| (abi::SYS_MSEAL, [start, end - start, 0, 0, 0, 0]);
        let fresh = ranges::minus(self.at(Mark::Sealed), before.at(Mark::Sealed));
        fresh.into_iter().map(seal).collect()
    }

    /// These, as far as they lie outside of some ranges.
    pub fn outside(&self, gone: &[Range]) -> Marks {
        let rest = self
            .0
            .iter()
            .map(|(mark, list)| (*mark, ranges::minus(list, gone)));
        Marks(rest.filter(|(_, list)| !list.is_empty()).collect())
    }
}

/// The part of an area between two addresses, if there is one.
fn part(area: &Area, start: u64, end: u64) -> Option<Area> {
    let mut part = Area {
        start,
        end,
        ..area.clone()
    };
    if let Some(file) = &mut part.file {
        file.offset += start - area.start;
    }
    (start < end).then_some(part)
}

fn advise((start, end): Range, advice: u64) -> RawCall {
    (abi::SYS_MADVISE, [start, end - start, advice, 0, 0, 0])
}

fn keyed((start, end): Range, key: u8, areas: &[Protection]) -> impl Iterator<Item = RawCall> {
    let first = areas.partition_point(|((_, last), _)| *last <= start);
    let inside = areas[first..].iter();
    let inside = inside.take_while(move |((from, _), _)| *from < end);
    inside.map(move |((from, to), prot)| {
        let (from, to) = (start.max(*from), end.min(*to));
        let args = [from, to - from, u64::from(*prot), key.into(), 0, 0];
        (abi::SYS_PKEY_MPROTECT, args)
    })
}

/// The advice that undoes another one, if that leaves a mark.
fn undone(advice: u8) -> Option<u64> {
    ROWS.iter().find_map(|row| match row.fate {
        Fate::Advised(set, undone) if set == advice => Some(undone.into()),
        _ => None,
    })
}

/// Whether advice sets a mark or undoes one.
pub fn concerns(advice: u64) -> bool {
    let guards = [abi::MADV_GUARD_INSTALL, abi::MADV_GUARD_REMOVE].contains(&advice);
    let advised = |row: &Row| match row.fate {
        Fate::Advised(set, undone) => [u64::from(set), u64::from(undone)].contains(&advice),
        _ => false,
    };
    guards || ROWS.iter().any(advised)
}

/// The protection keys that a process has, a bit each, asked by itself; `free` is a page where it has nothing. `likely`: it has used one. Keys
/// are given out from the first one on, so that without a sign of any, to ask for that is enough.
pub fn keys(calls: &mut impl Calls, free: u64, likely: bool) -> io::Result<u16> {
    let mut has = |key: u64| {
        let args = [free, PAGE, 0, key, 0, 0];
        // The kernel looks at the key first.
        Ok::<bool, io::Error>(
            calls.raw_call(abi::SYS_PKEY_MPROTECT, args)? == -i64::from(abi::ENOMEM),
        )
    };
    let first = has(1)?;
    let mut keys = u16::from(first) << 1;
    if first || likely {
        for key in 2..KEYS {
            keys |= u16::from(has(key)?) << key;
        }
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::format::areas;
    use crate::sys::{advice, trial};

    const READ_WRITE: u64 = 3;

    fn noted_at(at: u64) -> Noted {
        let all = smaps::noted(std::process::id() as i32).unwrap();
        let here = |area: &Noted| area.start <= at && at < area.end;
        all.into_iter().find(here).unwrap()
    }

    #[test]
    fn all_that_this_kernel_keeps_has_a_row() {
        for area in smaps::noted(std::process::id() as i32).unwrap() {
            for flag in area.flags() {
                let rows = ROWS.iter().filter(|row| row.flag == flag);
                assert_eq!(rows.count(), 1, "{flag}");
            }
        }
    }

    #[test]
    fn what_is_advised_is_found_and_undone() {
        let at = trial::map(4 * PAGE, READ_WRITE) + PAGE;
        for row in ROWS {
            let Fate::Advised(set, undone) = row.fate else {
                continue;
            };
            let advise = |advice: u8| {
                let args = [at, PAGE, advice.into(), 0, 0, 0];
                trial::call(abi::SYS_MADVISE, args)
            };
            if advise(set) != 0 {
                // Not all kernels merge pages.
                assert_eq!(row.flag, "mg");
                continue;
            }
            let noted = noted_at(at);
            assert!(noted.has(row.flag), "{}", row.name);
            assert_eq!((noted.start, noted.end), (at, at + PAGE));
            assert_eq!(advise(undone), 0);
            assert!(noted_at(at).has(row.flag) == (set == undone));
        }
    }

    /// Makes the calls in this process.
    fn make(calls: Vec<RawCall>) {
        for (nr, args) in calls {
            assert_eq!(trial::call(nr, args), 0, "{nr} {args:x?}");
        }
    }

    #[test]
    fn marks_are_set_where_they_were_and_undone() {
        let pid = std::process::id() as i32;
        let len = 8 * PAGE;
        let (from, to) = (trial::map(len, READ_WRITE), trial::map(len, READ_WRITE));
        let of = |start: u64| {
            let mut areas = areas::areas(pid).unwrap();
            areas.retain(|area| start < area.end && area.start < start + len);
            let marks = Marks::look(pid, &mut areas, 0).unwrap();
            let everything = [(0, start), (start + len, u64::MAX)];
            marks.outside(&everything)
        };
        let protections = |start: u64| [((start, start + len), READ_WRITE as u32)];
        let mut wanted = Marks::default();
        wanted.add(Mark::Advised(10), (from + PAGE, from + 3 * PAGE));
        wanted.add(Mark::Advised(18), (from + 2 * PAGE, from + 4 * PAGE));
        if advice::is_known(abi::MADV_GUARD_INSTALL) {
            wanted.add(Mark::Guarded, (from + 5 * PAGE, from + 6 * PAGE));
        }
        make(wanted.set(&Marks::default(), &protections(from)));
        assert_eq!(of(from), wanted);
        let shifted = wanted.0.iter().map(|(mark, list)| {
            let shift = |(start, end): &Range| (start - from + to, end - from + to);
            (*mark, list.iter().map(shift).collect())
        });
        let shifted = Marks(shifted.collect());
        make(shifted.set(&of(to), &protections(to)));
        assert_eq!(of(to), shifted);
        assert_eq!(shifted.set(&of(to), &protections(to)), []);
        make(of(to).undo(&Marks::default(), &protections(to)));
        assert!(of(to).is_empty());
        assert!(wanted.can_be());
        let unknown = Marks(vec![(Mark::Advised(9), vec![(0, 1)])]);
        assert!(!unknown.can_be());
    }

    #[test]
    fn a_hint_stays_only_with_the_vmas_that_it_covers() {
        let vmas = [(10, 20), (20, 50)].map(|(start, end)| Area {
            start,
            end,
            ..Area::default()
        });
        let hint = |ranges| Marks(vec![(Mark::Advised(15), ranges)]);
        assert_eq!(
            hint(vec![(0, 30), (60, 70)]).inside(&vmas),
            hint(vec![(10, 20)])
        );
        assert!(hint(vec![(0, 1)]).are_hints());
        assert!(!Marks(vec![(Mark::Advised(10), vec![(0, 1)])]).are_hints());
    }

    #[test]
    fn guards_are_seen_where_the_kernel_has_none() {
        let area = |start: u64, end: u64, prot: u32| Area {
            start,
            end,
            prot,
            ..Area::default()
        };
        let came = [area(0, 90, 3)];
        let mut now = vec![area(0, 10, 3), area(10, 50, 0), area(50, 90, 3)];
        let mut marks = Marks::default();
        marks.uncover(&mut now, &came, &[(20, 30), (60, 70)]);
        let wanted = [
            area(0, 10, 3),
            area(10, 20, 0),
            area(20, 30, 3),
            area(30, 50, 0),
            area(50, 90, 3),
        ];
        assert_eq!(now, wanted);
        assert_eq!(marks.at(Mark::Guarded), [(20, 30)]);
    }
}
