//! What `/proc` tells of this machine's load and memory.

use std::fs;
use std::io;
use std::time::Duration;

/// Memory and swap space in megabytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeMemory {
    pub total: u32,
    /// What programs can have without swapping.
    pub available: u32,
    pub swap_total: u32,
    pub swap_free: u32,
}

/// The memory of this machine.
///
/// # Errors
///
/// Where `/proc` is not mounted.
pub fn memory() -> io::Result<NodeMemory> {
    Ok(parse_memory(&fs::read_to_string("/proc/meminfo")?))
}

fn parse_memory(text: &str) -> NodeMemory {
    let mut memory = NodeMemory::default();
    for line in text.lines() {
        let Some((key, value)) = line.split_once(':') else {
            continue;
        };
        let kilobytes = value.split_whitespace().next().unwrap_or("");
        let megabytes =
            (kilobytes.parse::<u64>().unwrap_or(0) / 1024).min(u64::from(u32::MAX)) as u32;
        match key {
            "MemTotal" => memory.total = megabytes,
            "MemAvailable" => memory.available = megabytes,
            "SwapTotal" => memory.swap_total = megabytes,
            "SwapFree" => memory.swap_free = megabytes,
            _ => {}
        }
    }
    memory
}

/// Bytes of memory that can be had on this machine without taking it from anybody.
pub fn available_memory() -> io::Result<u64> {
    of_meminfo("MemAvailable:")
}

/// Bytes of swap space that nobody uses.
pub fn free_swap() -> io::Result<u64> {
    of_meminfo("SwapFree:")
}

fn of_meminfo(name: &str) -> io::Result<u64> {
    let text = fs::read_to_string("/proc/meminfo")?;
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let kibibytes = line.and_then(|line| line.split_ascii_whitespace().next()?.parse::<u64>().ok());
    let silent = || io::Error::other(format!("/proc/meminfo has no {name}"));
    Ok(kibibytes.ok_or_else(silent)? * 1024)
}

/// Threads of this machine that run or want to run at this moment, the caller included.
///
/// # Errors
///
/// Where `/proc` is not mounted.
pub fn running() -> io::Result<u32> {
    parse_running(&fs::read_to_string("/proc/stat")?).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "/proc/stat has no procs_running",
        )
    })
}

/// The number of threads on this machine, modulo 65,536.
pub(crate) fn threads() -> u16 {
    // SAFETY: the structure consists of integers, and outlives the call.
    unsafe {
        let mut info: libc::sysinfo = std::mem::zeroed();
        libc::sysinfo(&raw mut info);
        info.procs
    }
}

/// The number of each online CPU, and how long it has run processes.
pub fn busy_times() -> Vec<(usize, Duration)> {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    text.lines().filter_map(parse_busy).collect()
}

fn parse_busy(line: &str) -> Option<(usize, Duration)> {
    const MS_PER_TICK: u64 = 10;
    let (cpu, times) = line.strip_prefix("cpu")?.split_once(' ')?;
    // User, nice and system time.
    let ticks: u64 = times.split(' ').take(3).flat_map(str::parse::<u64>).sum();
    Some((
        cpu.parse().ok()?,
        Duration::from_millis(ticks * MS_PER_TICK),
    ))
}

/// Whether this machine has a processor for each thread that runs or wants to. Not where the kernel does not tell.
pub fn has_to_spare() -> bool {
    fs::read_to_string("/proc/stat").is_ok_and(|text| is_to_spare(&text))
}

/// Whether more than two threads want each of its processors, besides the caller.
pub fn is_crowded() -> bool {
    fs::read_to_string("/proc/stat").is_ok_and(|text| tells_of_crowd(&text))
}

fn is_to_spare(text: &str) -> bool {
    parse_wanted(text).is_some_and(|(running, processors)| running <= processors)
}

fn tells_of_crowd(text: &str) -> bool {
    parse_wanted(text).is_some_and(|(running, processors)| running > 2 * processors + 1)
}

/// Threads that run or want to, and processors.
fn parse_wanted(text: &str) -> Option<(usize, usize)> {
    // The first such line has the sum of all.
    let processors = text.lines().filter(|line| line.starts_with("cpu")).skip(1);
    Some((parse_running(text)? as usize, processors.count()))
}

fn parse_running(text: &str) -> Option<u32> {
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("procs_running "))?;
    line.trim().parse().ok()
}

// Paths of earlier releases.
#[doc(hidden)]
pub use self::NodeMemory as Memory;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_is_seen() {
        let memory = memory().unwrap();
        assert!(memory.total > 0 && memory.available <= memory.total);
        assert!(memory.swap_free <= memory.swap_total);
        assert!(running().unwrap() >= 1);
    }

    #[test]
    fn files_are_parsed() {
        let text = "MemTotal:       24684084 kB\nMemFree: 1 kB\nMemAvailable:   23440992 kB\nSwapTotal: 2048 kB\nSwapFree: 1024 kB\n";
        let memory = NodeMemory {
            total: 24105,
            available: 22891,
            swap_total: 2,
            swap_free: 1,
        };
        assert_eq!(parse_memory(text), memory);
        assert_eq!(
            parse_running("cpu 1\nprocs_running 9\nprocs_blocked 0\n"),
            Some(9)
        );
        assert_eq!(parse_running("cpu 1\n"), None);
        assert_eq!(parse_busy("cpu  70 20 10 900"), None);
        assert_eq!(
            parse_busy("cpu3 70 20 10 900"),
            Some((3, Duration::from_secs(1)))
        );
        let two = "cpu 1\ncpu0 1\ncpu1 0\nprocs_running ";
        assert_eq!(parse_wanted(&format!("{two}3\n")), Some((3, 2)));
        assert_eq!((parse_wanted(two), parse_wanted("")), (None, None));
        assert!(is_to_spare(&format!("{two}2\n")) && !is_to_spare(&format!("{two}3\n")));
        assert!(!is_to_spare(two) && !is_to_spare(""));
        assert!(tells_of_crowd(&format!("{two}6\n")) && !tells_of_crowd(&format!("{two}5\n")));
    }
}
