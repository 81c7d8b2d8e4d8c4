//! The ancestors, descendants and session of a process.

use super::ids::Pid;
use super::procfs;

/// Ends the walk if pids that are reused during it form a cycle.
const MAX_DEPTH: usize = 1024;

/// `pid`, its parent, and so on up to the first process of the pid namespace.
pub fn lineage(pid: i32) -> impl Iterator<Item = i32> {
    let parent = |pid: &i32| Some(procfs::stat(*pid).ok()?.ppid).filter(|ppid| *ppid > 0);
    std::iter::successors(Some(pid), parent).take(MAX_DEPTH)
}

/// `roots` and their descendants, without the subtrees of children that fail `include`. The children
/// of a process are read before it is returned, so the caller may kill it.
pub fn subtrees(mut roots: Vec<i32>, include: impl Fn(&i32) -> bool) -> impl Iterator<Item = i32> {
    std::iter::from_fn(move || {
        let pid = roots.pop()?;
        roots.extend(procfs::children(pid).into_iter().flatten().filter(&include));
        Some(pid)
    })
}

/// The leader of a process's session, or 0 if that is outside the pid namespace.
pub(crate) fn session(Pid(pid): Pid) -> Option<Pid> {
    // SAFETY: no pointers. rustix cannot return the 0.
    let leader = unsafe { libc::getsid(pid) };
    (leader >= 0).then_some(Pid(leader))
}
