//! What files of `/proc` tell a process of itself that has its memory here and all else at home: texts of both, made one.

use std::io;
use std::ops::Range;

use super::cpu_time::CpuTime;
use super::maps::{Mapping, parse_mapping};
use super::pagemap::PAGE;
use super::procfs;

/// Nanoseconds of a tick, the unit of CPU time in `stat`.
const TICK: u64 = 10_000_000;
const KB: u64 = 1024;
/// Where names begin in `maps`.
const NAMES: usize = 72;

/// The memory of a process, in bytes: `hidden` is ours, and is taken from what the kernel here tells of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Address space.
    pub size: u64,
    /// Private memory that can be written, without the stack.
    pub data: u64,
    pub stack: u64,
    /// Shared memory that is no file's, as far as it has contents.
    pub shared: u64,
    /// What of `hidden` has contents, and what is code.
    pub hidden: u64,
    pub hidden_code: u64,
}

/// Sets of signals: bit `n` is signal `n + 1`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Signals {
    pub pending: u64,
    pub blocked: u64,
    pub ignored: u64,
    pub caught: u64,
}

/// A file of process `pid` at this node, as [`letters`].
///
/// # Errors
///
/// Where the process is gone.
pub fn here(pid: i32, name: &str) -> io::Result<String> {
    procfs::bytes(pid, name).map(|bytes| letters(&bytes))
}

/// A text with a letter for each byte: names in it are in any code.
pub fn letters(text: &[u8]) -> String {
    text.iter().map(|byte| char::from(*byte)).collect()
}

/// The bytes of such a text.
pub fn bytes(letters: &str) -> Vec<u8> {
    letters.chars().map(|letter| letter as u8).collect()
}

/// Whether the process that `stat` is about has waited for any child.
pub fn had_children(stat: &str) -> bool {
    // Their page faults.
    let after = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
    after.split(' ').nth(8).is_some_and(|faults| faults != "0")
}

/// `statm`, from that of here.
pub fn statm(here: &str, memory: &Footprint) -> String {
    let word = |at: usize| -> u64 {
        let word = here.split_ascii_whitespace().nth(at);
        word.and_then(|word| word.parse().ok()).unwrap_or(0)
    };
    let resident = word(1).saturating_sub(memory.hidden / PAGE);
    let (size, data) = (memory.size / PAGE, (memory.data + memory.stack) / PAGE);
    format!("{size} {resident} {} {} 0 {data} 0\n", word(2), word(3))
}

/// `stat`, from home's and the `statm` that goes with it. `away`: CPU time used elsewhere, by itself and by its children.
pub fn stat(
    home: &str,
    statm: &str,
    signals: &Signals,
    away: [impl Into<CpuTime>; 2],
) -> io::Result<String> {
    changed(home, statm, signals, away.map(Into::into)).ok_or_else(|| procfs::bad("stat"))
}

fn changed(home: &str, statm: &str, signals: &Signals, away: [CpuTime; 2]) -> Option<String> {
    let (head, tail) = home.split_at(home.rfind(')')? + 2);
    let mut fields: Vec<String> = tail.split_ascii_whitespace().map(str::to_owned).collect();
    let pages: Vec<u64> = statm
        .split_ascii_whitespace()
        .map_while(|word| word.parse().ok())
        .collect();
    let [size, resident, ..] = pages[..] else {
        return None;
    };
    // Numbered as proc(5) does; the state is field 3. Of signals, the lower half is told.
    let mut change = |field: usize, by: &dyn Fn(u64) -> u64| {
        let text = fields.get_mut(field - 3)?;
        *text = by(text.parse().ok()?).to_string();
        Some(())
    };
    for (field, away) in [14, 16].into_iter().zip(away) {
        change(field, &|time| time + away.user / TICK)?;
        change(field + 1, &|time| time + away.system / TICK)?;
    }
    change(23, &|_| size * PAGE)?;
    change(24, &|_| resident)?;
    let lower = 0x7fff_ffff;
    change(31, &|pending| (pending | signals.pending) & lower)?;
    change(32, &|_| signals.blocked & lower)?;
    change(33, &|_| signals.ignored & lower)?;
    change(34, &|_| signals.caught & lower)?;
    Some(format!("{head}{}\n", fields.join(" ")))
}

/// `status`, from home's and that of here. One filter of system calls is ours.
pub fn status(home: &str, here: &str, memory: &Footprint, signals: &Signals) -> String {
    let count = |line: &str| line.strip_prefix("Seccomp_filters:\t")?.parse::<u64>().ok();
    let filters = home
        .lines()
        .find_map(count)
        .map(|all| all.saturating_sub(1));
    let line = |line: &str| match line.split_once(":\t") {
        Some((key, old)) if key.starts_with("Vm") || key.starts_with("Rss") => {
            let bytes = of_memory(key, (kilobytes(old), here), memory);
            format!("{key}:\t{:8} kB\n", bytes / KB)
        }
        Some(("Seccomp", _)) if filters == Some(0) => "Seccomp:\t0\n".to_owned(),
        Some(("Seccomp_filters", _)) => format!("Seccomp_filters:\t{}\n", filters.unwrap_or(0)),
        Some((key, old)) => match other(key, old, signals) {
            Some(new) => format!("{key}:\t{new}\n"),
            None => format!("{line}\n"),
        },
        None => format!("{line}\n"),
    };
    home.lines().map(line).collect()
}

/// A line about memory, in bytes, from home's and all lines of here.
fn of_memory(key: &str, (home, here): (u64, &str), memory: &Footprint) -> u64 {
    let of = |key: &str| -> u64 {
        let value = |line: &str| Some(kilobytes(line.strip_prefix(key)?.strip_prefix(':')?));
        here.lines().find_map(value).unwrap_or(0)
    };
    match key {
        // The process may have had more at home.
        "VmPeak" => home.max(memory.size + of(key).saturating_sub(of("VmSize"))),
        "VmHWM" => home.max(of(key).saturating_sub(memory.hidden)),
        "VmSize" => memory.size,
        "VmRSS" | "RssAnon" => of(key).saturating_sub(memory.hidden),
        // Its files are in memory here.
        "RssFile" => (of(key) + of("RssShmem")).saturating_sub(memory.shared),
        "RssShmem" => memory.shared,
        "VmData" => memory.data,
        "VmStk" => memory.stack,
        "VmLib" => of(key).saturating_sub(memory.hidden_code),
        _ => of(key),
    }
}

/// Any other line that is not as home has it.
fn other(key: &str, old: &str, signals: &Signals) -> Option<String> {
    let set = |set: u64| Some(format!("{set:016x}"));
    match key {
        "SigPnd" => set(signals.pending | u64::from_str_radix(old, 16).ok()?),
        "SigBlk" => set(signals.blocked),
        "SigIgn" => set(signals.ignored),
        "SigCgt" => set(signals.caught),
        _ => None,
    }
}

fn kilobytes(text: &str) -> u64 {
    let number = text.split_ascii_whitespace().next();
    number.and_then(|word| word.parse().ok()).unwrap_or(0) * KB
}

/// Behind the end of a text of this length, also if it grows until somebody reads on there.
pub fn behind(length: u64) -> u64 {
    length + 4096
}

/// Where in `other` the place is that comes at byte `at` of `text`, both being the same file at different times: by areas, by lines, or by
/// words if there is one line only.
pub fn same_place(text: &[u8], at: u64, other: &[u8]) -> u64 {
    let (length, others) = (text.len() as u64, other.len() as u64);
    if at >= length && at >= others {
        // It is at the end of both.
        return at;
    }
    if at >= length {
        return behind(at.max(others));
    }
    let (text, other) = (letters(text), letters(other));
    let before: Vec<char> = text.chars().take(at as usize).collect();
    let ends = |end: char| before.iter().filter(|letter| **letter == end).count();
    let since = |end: char| {
        before
            .iter()
            .rev()
            .take_while(|letter| **letter != end)
            .count()
    };
    let parts = |end: char| other.split_inclusive(end).map(|part| part.chars().count());
    let line = text.lines().nth(ends('\n')).unwrap_or_default();
    let start = |line: &str| parse_mapping(line).map(|map| map.start);
    let (end, count) = match start(line) {
        Some(from) => {
            let earlier = |line: &&str| start(line).is_none_or(|start| start < from);
            ('\n', other.lines().take_while(earlier).count())
        }
        None if text.lines().count() > 1 => ('\n', ends('\n')),
        None => (' ', ends(' ')),
    };
    let whole: usize = parts(end).take(count).sum();
    let next = parts(end).nth(count).map_or(0, |length| length - 1);
    (whole + since(end).min(next)) as u64
}

/// `schedstat`, from home's. `away`: as for [`stat`].
pub fn schedstat(home: &str, away: u64) -> String {
    let (ran, rest) = home.split_once(' ').unwrap_or((home, ""));
    let ran: u64 = ran.parse().unwrap_or(0);
    format!("{} {rest}", ran + away)
}

/// `maps` or `smaps`, from home's `maps` and the same file of here, without the areas in `hidden`. The stack begins at `stack`.
pub fn maps(here: &str, home: &str, hidden: &Range<u64>, stack: u64) -> String {
    let at_home: Vec<Mapping> = home.lines().filter_map(parse_mapping).collect();
    let mut text = String::with_capacity(here.len());
    let mut area = Mapping::default();
    for line in here.lines() {
        if let Some(found) = parse_mapping(line) {
            area = found;
            if area.name == "[stack]" {
                area.start = stack;
            }
            if !hidden.contains(&area.start) {
                text.push_str(&as_at_home(area.clone(), &at_home));
            }
            continue;
        }
        if hidden.contains(&area.start) {
            continue;
        }
        if line.starts_with("Size:") {
            let size = (area.end - area.start) / KB;
            text.push_str(&format!("Size:           {size:8} kB\n"));
        } else {
            text.push_str(line);
            text.push('\n');
        }
    }
    text
}

/// A line about an area. What is a file here is one at home, mapped there at the same place; and a copy of the vDSO is one.
fn as_at_home(area: Mapping, at_home: &[Mapping]) -> String {
    let after = at_home.partition_point(|map| map.end <= area.start);
    let there = at_home.get(after).filter(|map| map.start <= area.start);
    match there {
        Some(map) if area.inode != 0 => line(&Mapping {
            offset: map.offset + (area.start - map.start),
            dev: map.dev,
            inode: map.inode,
            name: map.name.clone(),
            ..area
        }),
        Some(map) if map.name.starts_with("[v") => line(&Mapping {
            name: map.name.clone(),
            ..area
        }),
        _ => line(&area),
    }
}

/// As the kernel writes it.
fn line(map: &Mapping) -> String {
    let right = |has: bool, letter: char| if has { letter } else { '-' };
    let rights: String = [
        right(map.read, 'r'),
        right(map.write, 'w'),
        right(map.exec, 'x'),
        if map.shared { 's' } else { 'p' },
    ]
    .iter()
    .collect();
    let (major, minor) = map.device();
    let head = format!(
        "{:08x}-{:08x} {rights} {:08x} {major:02x}:{minor:02x} {} ",
        map.start, map.end, map.offset, map.inode
    );
    match map.name.as_str() {
        "" => head + "\n",
        name => format!("{head:NAMES$} {name}\n"),
    }
}

/// `smaps_rollup`, from that of here, of a process whose areas reach from `start` to `end`.
pub fn rollup(here: &str, (start, end): (u64, u64)) -> String {
    let all = Mapping {
        start,
        end,
        name: "[rollup]".to_owned(),
        ..Mapping::default()
    };
    let sums = here.split_once('\n').map_or("", |(_, sums)| sums);
    let head = line(&all);
    head + sums
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: Footprint = Footprint {
        size: 0x8000,
        data: 0x2000,
        stack: 0x1000,
        shared: 0,
        hidden: 0x2000,
        hidden_code: 0x1000,
    };

    #[test]
    fn lines_of_maps_are_as_the_kernel_writes_them() {
        let text = here(std::process::id() as i32, "maps").unwrap();
        for given in text.lines() {
            assert_eq!(line(&parse_mapping(given).unwrap()), format!("{given}\n"));
        }
    }

    #[test]
    fn files_have_their_names_at_home() {
        let home = "1000-5000 r--p 00002000 08:01 77                                         /lib/x\n\
                    8000-9000 r-xp 00000000 00:00 0                                          [vdso]\n";
        let here = "2000-3000 rw-p 00009000 00:01 5                                          /memfd:f (deleted)\n\
                    Size:                  4 kB\nRss:                   4 kB\n\
                    6000-7000 rw-p 00000000 00:00 0 \nSize:                  4 kB\n\
                    8000-9000 r-xp 00000000 00:00 0 \n\
                    a000-f000 rw-p 00000000 00:00 0                                          [stack]\nSize:                 20 kB\n";
        let text = maps(here, home, &(0x6000..0x7000), 0xd000);
        let lines: Vec<String> = text
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        assert_eq!(
            lines,
            [
                "00002000-00003000 rw-p 00003000 08:01 77 /lib/x",
                "Size: 4 kB",
                "Rss: 4 kB",
                "00008000-00009000 r-xp 00000000 00:00 0 [vdso]",
                "0000d000-0000f000 rw-p 00000000 00:00 0 [stack]",
                "Size: 8 kB",
            ]
        );
    }

    #[test]
    fn numbers_come_from_where_they_are_true() {
        let pages = statm("900 12 5 1 0 800 0\n", &MEMORY);
        assert_eq!(pages, "8 10 5 1 0 3 0\n");
        let fields: Vec<String> = (4..=52).map(|n| n.to_string()).collect();
        let home = format!("7 (a) b) R {}\n", fields.join(" "));
        let signals = Signals {
            pending: 1,
            blocked: 1 << 40 | 2,
            ..Signals::default()
        };
        let away = [TICK, 3 * TICK].map(|ns| CpuTime::new(ns, 0));
        let text = stat(&home, &pages, &signals, away).unwrap();
        let words: Vec<&str> = text.split_once("b) ").unwrap().1.split(' ').collect();
        let field = |number: usize| words[number - 3];
        assert_eq!([field(14), field(15), field(16)], ["15", "15", "19"]);
        assert_eq!([field(23), field(24), field(25)], ["32768", "10", "25"]);
        assert_eq!([field(31), field(32), field(33)], ["31", "2", "0"]);
        assert!(text.ends_with(" 52\n"));
    }

    #[test]
    fn the_same_place_is_found_in_another_text() {
        let place = |text: &str, at, other: &str| same_place(text.as_bytes(), at, other.as_bytes());
        let (line, later) = ("7 (x) R 100 5\n", "7 (x) R 9 66\n");
        assert_eq!(
            [8, 9, 11, 12, 13].map(|at| place(line, at, later)),
            [8, 9, 9, 10, 11]
        );
        assert_eq!(place("a: 1\nb: 2\n", 8, "a: 100\nb: 2\n"), 10);
        let area = |start: &&str| format!("{start}000-f000 r--p 00000000 00:00 0 \n");
        let areas = |all: &[&str]| all.iter().map(area).collect::<String>();
        let length = area(&"1").len() as u64;
        let (here, home) = (areas(&["1", "3", "4"]), areas(&["2", "3", "5"]));
        let places = [length, 2 * length + 3];
        assert_eq!(places.map(|at| place(&here, at, &home)), places);
        assert_eq!(place(&here, 3 * length, &home), 3 * length);
        assert!(place(&here, 3 * length, &home.repeat(2)) > 6 * length);
        // Behind the end it stays where it is, as long as that is there.
        let end = place("a b", 3, "a b c");
        assert_eq!(place("a b", end, "a b c d"), end);
        assert_eq!(place("a b", 4, "a b c d"), behind(7));
    }

    #[test]
    fn a_status_tells_of_memory_here_and_of_all_else_at_home() {
        let home = "Name:\tx\nVmPeak:\t     400 kB\nVmSize:\t     300 kB\nVmRSS:\t       9 kB\nSigBlk:\t00ff\nSeccomp:\t2\nSeccomp_filters:\t1\n";
        let here = "VmPeak:\t     700 kB\nVmSize:\t     600 kB\nVmRSS:\t      20 kB\n";
        let signals = Signals {
            blocked: 4,
            ..Signals::default()
        };
        assert_eq!(
            status(home, here, &MEMORY, &signals),
            "Name:\tx\nVmPeak:\t     400 kB\nVmSize:\t      32 kB\nVmRSS:\t      12 kB\nSigBlk:\t0000000000000004\nSeccomp:\t0\nSeccomp_filters:\t0\n"
        );
    }
}
