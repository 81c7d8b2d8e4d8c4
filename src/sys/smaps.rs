//! What the kernel keeps of the areas of a process's memory, beside what `/proc/PID/maps` shows.

use std::fs::File;
use std::io::{self, BufRead, BufReader};

use super::procfs::{self, text};

/// Bytes that the kernel is asked for at a time, to tell of few areas: each takes some 700.
const LITTLE: usize = 1024;

/// One area.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Noted {
    pub start: u64,
    pub end: u64,
    flags: String,
    /// The protection key that guards it.
    pub key: u8,
}

impl Noted {
    /// Whether it has this flag, of those in `VmFlags`.
    pub fn has(&self, flag: &str) -> bool {
        self.flags().any(|one| one == flag)
    }

    /// All that it has.
    pub fn flags(&self) -> impl Iterator<Item = &str> {
        self.flags.split_ascii_whitespace()
    }
}

/// All areas of a process, ascending. The kernel walks through all of its memory for this: some 40 ms for a GiB in small pages.
///
/// # Errors
///
/// As `procfs::stat`.
pub fn noted(pid: i32) -> io::Result<Vec<Noted>> {
    Ok(parse(&text(procfs::living(pid), "smaps")?))
}

/// The same of areas that end at `end` at most; it does not take the kernel longer than for these.
///
/// # Errors
///
/// As `noted`.
pub fn noted_up_to(pid: i32, end: u64) -> io::Result<Vec<Noted>> {
    let file = File::open(format!("/proc/{}/smaps", procfs::living(pid)))?;
    let mut text = String::new();
    // With little room, the kernel tells of one or few areas at a time.
    for line in BufReader::with_capacity(LITTLE, file).lines() {
        let line = line?;
        if range(&line).is_some_and(|(_, last)| last > end) {
            break;
        }
        text.push_str(&line);
        text.push('\n');
    }
    Ok(parse(&text))
}

fn parse(smaps: &str) -> Vec<Noted> {
    let mut found: Vec<Noted> = Vec::new();
    // Most lines are sizes.
    let is_size = |line: &&str| line.ends_with(" kB") && line.as_bytes()[0].is_ascii_uppercase();
    for line in smaps.lines().filter(|it| !is_size(it)) {
        if let Some((start, end)) = range(line) {
            found.push(Noted {
                start,
                end,
                ..Noted::default()
            });
            continue;
        }
        let (Some(area), Some((name, value))) = (found.last_mut(), line.split_once(':')) else {
            continue;
        };
        match name {
            "VmFlags" => area.flags = value.trim().to_owned(),
            "ProtectionKey" => area.key = value.trim().parse().unwrap_or(0),
            _ => {}
        }
    }
    found
}

/// Of the line that an area begins with.
fn range(line: &str) -> Option<(u64, u64)> {
    let (start, end) = line.split_once(' ')?.0.split_once('-')?;
    let number = |digits| u64::from_str_radix(digits, 16).ok();
    Some((number(start)?, number(end)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn areas_have_flags_and_keys() {
        let smaps = "1000-3000 rw-p 00000000 00:00 0 \nSize: 8 kB\nProtectionKey:         3\n\
                     VmFlags: rd wr mr mw me lo ac sd \n\
                     7f00-8f00 r--p 00000000 fe:00 7 /a-b c\nVmFlags: rd mr mw me sd hg \n";
        let found = parse(smaps);
        let places: Vec<_> = found
            .iter()
            .map(|area| (area.start, area.end, area.key))
            .collect();
        assert_eq!(places, [(0x1000, 0x3000, 3), (0x7f00, 0x8f00, 0)]);
        assert!(found[0].has("lo") && !found[0].has("hg") && found[1].has("hg"));
    }
}
