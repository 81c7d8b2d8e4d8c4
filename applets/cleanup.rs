//! Ending everything that was started below this process.

use std::collections::HashSet;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::sys::unix::{self, SIGKILL, SIGSTOP};
use crate::sys::{ancestry, procfs};

/// How long processes may take to die.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long the wardens of killed trees may put away what these had outside, such as private files.
const TIDYING: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(2);

/// Kills all processes below this one. This process must adopt orphans, or some would be out of sight.
pub fn kill_descendants() {
    let warden = |pid: &i32| procfs::comm(*pid).is_ok_and(|comm| comm == "mos-warden");
    kill_all(|pid| !warden(pid));
    let until = Instant::now() + TIDYING;
    while !descendants().is_empty() && Instant::now() < until {
        std::thread::sleep(PAUSE);
        reap_all();
    }
    kill_all(|_| true);
}

/// Kills a process below this one, and its descendants. Returns false if there is no such process.
pub fn kill_subtree(root: i32) -> bool {
    let is_found = is_below(root, std::process::id() as i32) && unix::kill(root, SIGSTOP).is_ok();
    if is_found {
        for pid in scan_below(root).into_iter().chain([root]) {
            let _ = unix::kill(pid, SIGKILL);
        }
    }
    is_found
}

/// They are stopped first, so that none sees another go and complains on the terminal.
fn kill_all(concerned: impl Fn(&i32) -> bool) {
    let until = Instant::now() + PATIENCE;
    let mut stopped = HashSet::new();
    loop {
        reap_all();
        let found: Vec<i32> = descendants().into_iter().filter(&concerned).collect();
        if found.is_empty() || Instant::now() > until {
            return;
        }
        let fresh: Vec<i32> = found
            .iter()
            .copied()
            .filter(|pid| stopped.insert(*pid))
            .collect();
        for pid in &fresh {
            let _ = unix::kill(*pid, SIGSTOP);
        }
        if fresh.is_empty() {
            for pid in found {
                let _ = unix::kill(pid, SIGKILL);
            }
            std::thread::sleep(PAUSE);
        }
    }
}

/// Takes the end of all children that have ended.
pub fn reap_all() {
    while matches!(unix::reap(-1, false), Ok(Some(_))) {}
}

/// All processes below this one.
fn descendants() -> Vec<i32> {
    descendants_of(std::process::id() as i32)
}

/// It can miss a process whose sibling is reaped meanwhile, but is empty only if there is none.
fn descendants_of(root: i32) -> Vec<i32> {
    // The kernel lists children only with `CONFIG_PROC_CHILDREN`.
    if !Path::new("/proc/thread-self/children").exists() {
        return scan_below(root);
    }
    // `hidepid` hides those of other users, which cannot be killed.
    let is_visible = |pid: &i32| procfs::stat(*pid).is_ok();
    ancestry::subtrees(vec![root], is_visible).skip(1).collect()
}

/// Like [`descendants_of`], but reads all processes, and so misses none that exists throughout.
fn scan_below(root: i32) -> Vec<i32> {
    let all = procfs::processes().into_iter().flatten();
    all.filter(|pid| is_below(*pid, root)).collect()
}

fn is_below(pid: i32, root: i32) -> bool {
    ancestry::lineage(pid).skip(1).any(|it| it == root)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::trial::{Crowd, count_reads};

    #[test]
    fn only_descendants_are_read() {
        let crowd = Crowd::start();
        assert_eq!(descendants_of(crowd.parent().0).len(), Crowd::SIZE);
        assert_eq!(scan_below(crowd.parent().0).len(), Crowd::SIZE);
        let member = crowd.member().0;
        assert!(count_reads(|| assert!(descendants_of(member).is_empty())) < Crowd::SIZE);
    }
}
