//! State that is looked up through the ancestors of a process.

use std::collections::HashMap;

use crate::home::warden::proc::Proc;
use crate::sys::procfs;

/// A process, followed by its ancestors.
fn lineage(pid: i32) -> impl Iterator<Item = i32> {
    std::iter::successors(Some(pid), |pid| {
        procfs::stat(*pid).ok().map(|stat| stat.ppid)
    })
}

/// Whether a program that `pid` executes starts on the node where `pid` runs. Does not register the process.
pub fn keeps_node(procs: &HashMap<i32, Proc>, pid: i32) -> bool {
    let known = lineage(pid).find_map(|pid| procs.get(&pid));
    known.is_some_and(|proc| proc.settings.keeps_node && !proc.native)
}

/// Processes terminated by `chkexit`. Their exit status does not tell a queue that they are unfinished.
#[derive(Default)]
pub struct CheckpointExits {
    lineages: HashMap<i32, Vec<i32>>,
}

impl CheckpointExits {
    /// Called before the checkpoint is taken, because the process exits before the mover reports.
    pub fn record(&mut self, pid: i32) {
        self.lineages.insert(pid, lineage(pid).collect());
    }

    /// The checkpoint failed, and the process keeps running.
    pub fn cancel(&mut self, pid: i32) {
        self.lineages.remove(&pid);
    }

    /// Whether this child of `parent`, or one of its descendants, was terminated. Clears the record.
    pub fn take(&mut self, parent: i32, child: i32) -> bool {
        let before = self.lineages.len();
        self.lineages
            .retain(|_, pids| !pids.windows(2).any(|pair| pair == [child, parent]));
        self.lineages.len() < before
    }
}
