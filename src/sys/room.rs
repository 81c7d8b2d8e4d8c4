//! How much memory a process can still allocate, given the machine and its cgroups.
//!
//! The functions fail if `/proc/meminfo` cannot be read.

use std::io;

use super::cgroup::Cgroups;
use super::load::{self, available_memory, free_swap};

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

fn left_with(cgroups: &Cgroups, swap: u64) -> io::Result<u64> {
    let machine = available_memory()?.saturating_add(swap);
    Ok(machine.min(cgroups.memory().with_swap(swap)))
}
