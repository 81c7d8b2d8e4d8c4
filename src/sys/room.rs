//! How much memory a process can still allocate, given the machine and its cgroups.
//!
//! The functions fail if `/proc/meminfo` cannot be read.

use std::io;

use super::cgroup::Cgroups;
use super::load::{self, available_memory, free_swap};
use super::procfs;

/// Bytes that `pid` can allocate, including swap space.
pub fn left(pid: i32) -> io::Result<u64> {
    left_with(&Cgroups::of(pid), free_swap()?)
}

/// Bytes that the caller can allocate without swapping.
pub fn available() -> io::Result<u64> {
    left_with(&Cgroups::own(), 0)
}

/// Bytes that `pid` can allocate without swapping.
pub(crate) fn without_swap(pid: i32) -> io::Result<u64> {
    left_with(&Cgroups::of(pid), 0)
}

/// Whether `pid` should release `bytes` that it can do without: less than that is available to it,
/// or less than a quarter of the machine's memory.
pub fn is_short(pid: i32, bytes: u64) -> io::Result<bool> {
    let node = load::memory()?;
    Ok(node.available < node.total / 4 || without_swap(pid)? < bytes)
}

/// What must stay free when a process gets `bytes` at once, for the kernel, its mover and others.
pub(crate) fn reserve_for(bytes: u64) -> u64 {
    (bytes / 4).min(64 << 20)
}

/// How many bytes a process is below its peak size.
pub(crate) fn below_peak(pid: i32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let [peak, present] = ["VmHWM:", "VmRSS:"].map(|key| {
        let value = status
            .lines()
            .find_map(|it| it.strip_prefix(key)?.strip_suffix("kB"));
        value
            .and_then(|it| it.trim().parse::<u64>().ok())
            .unwrap_or(0)
    });
    peak.saturating_sub(present) << 10
}

/// The most anonymous memory that a process has had on this machine, in bytes.
pub(crate) fn peak(pid: i32) -> u64 {
    // It may allocate or free between two reads, but rarely does so twice.
    let read = || procfs::own_bytes(pid).unwrap_or(0) + below_peak(procfs::living(pid));
    let mut values = [read(), read(), read()];
    values.sort_unstable();
    values[1]
}

fn left_with(cgroups: &Cgroups, swap: u64) -> io::Result<u64> {
    let machine = available_memory()?.saturating_add(swap);
    Ok(machine.min(cgroups.unthrottled_memory().with_swap(swap)))
}
