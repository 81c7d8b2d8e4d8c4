//! Lets a script pin a process to each CPU that it has counted.

use std::env;
use std::ffi::OsString;

use super::HOME_CPUS;
use crate::sys::affinity;

/// Returns taskset's arguments with CPUs of the home node, if the kernel would reject those that they
/// name. The Python hook chooses the same ones.
pub fn with_real_cpus(arguments: &[OsString], count: usize) -> Option<Vec<OsString>> {
    let words = Vec::from_iter(arguments.iter().map(|it| it.to_string_lossy()));
    let at = words.iter().position(|it| !it.starts_with('-'))?;
    // Without another operand, it only prints the mask of a pid.
    words.get(at + 1)?;
    let wanted = match words[..at].iter().any(|it| it.contains('c')) {
        true => parse_list(&words[at], count)?,
        false => parse_mask(&words[at]).filter(|it| it.iter().all(|cpu| *cpu < count))?,
    };
    let own = affinity::allowed().ok()?;
    if wanted.is_empty() || affinity::pin(0, &wanted).is_ok() {
        let _ = affinity::pin(0, &own);
        return None;
    }
    let home = parse_list(&env::var(HOME_CPUS).ok()?, libc::CPU_SETSIZE as usize)?;
    let real = Vec::from_iter(wanted.iter().map(|it| home[it % home.len()].to_string()));
    let mut changed = arguments.to_vec();
    changed[at] = real.join(",").into();
    changed.insert(0, "-c".into());
    Some(changed)
}

/// Parses a list such as `0,4-10:2` of CPUs below `end`.
fn parse_list(text: &str, end: usize) -> Option<Vec<usize>> {
    let mut cpus = Vec::new();
    for part in text.split(',') {
        let (range, step) = part.split_once(':').unwrap_or((part, "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let last: usize = last.parse().ok().filter(|it| *it < end)?;
        let first = first.parse().ok().filter(|it| *it <= last)?;
        cpus.extend((first..=last).step_by(step.parse().ok().filter(|it| *it > 0)?));
    }
    Some(cpus)
}

fn parse_mask(text: &str) -> Option<Vec<usize>> {
    let digits = text
        .trim_start_matches("0x")
        .chars()
        .filter(|it| *it != ',');
    let digits: Vec<u32> = digits
        .rev()
        .map(|it| it.to_digit(16))
        .collect::<Option<_>>()?;
    let is_set = |cpu: &usize| digits[cpu / 4] >> (cpu % 4) & 1 == 1;
    Some((0..4 * digits.len()).filter(is_set).collect())
}
