//! The ancestors of a process.

use super::procfs;

/// Ends the walk if pids that are reused during it form a cycle.
const MAX_DEPTH: usize = 1024;

/// `pid`, its parent, and so on up to the first process of the pid namespace.
pub fn lineage(pid: i32) -> impl Iterator<Item = i32> {
    let parent = |pid: &i32| Some(procfs::stat(*pid).ok()?.ppid).filter(|ppid| *ppid > 0);
    std::iter::successors(Some(pid), parent).take(MAX_DEPTH)
}
