//! Finds the jobs that are stages of one pipeline.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;

use crate::sys::procfs;
use crate::wire::queue::{Job, Ticket};

/// The pipes that are a process's standard input and output.
type Ends = [Option<PathBuf>; 2];

fn ends(pid: i32) -> Ends {
    [0, 1].map(|fd| {
        let target = std::fs::read_link(format!("/proc/{pid}/fd/{fd}")).ok();
        target.filter(|it| it.to_string_lossy().starts_with("pipe:"))
    })
}

/// For each waiting job, the running jobs of its user that are upstream or downstream of it. Jobs
/// that only write to the same pipe are not connected.
pub fn connected<'a>(
    running: impl Iterator<Item = &'a Job>,
    waiting: Vec<&Job>,
) -> HashMap<Ticket, Vec<Ticket>> {
    let mut found = HashMap::<_, Vec<_>>::new();
    let running: Vec<&Job> = running
        .filter(|job| !waiting.is_empty() && ends(job.pid) != [None, None])
        .collect();
    if running.is_empty() {
        return found;
    }
    let waiting: HashMap<i32, &Job> = waiting.into_iter().map(|job| (job.pid, job)).collect();
    let all: HashMap<i32, Ends> = procfs::processes()
        .into_iter()
        .flatten()
        .map(|pid| (pid, ends(pid)))
        .collect();
    for (near, far) in [(0, 1), (1, 0)] {
        let mut holders = HashMap::<_, Vec<i32>>::new();
        for (pid, ends) in all.iter().filter(|it| it.1[far].is_some()) {
            holders.entry(&ends[far]).or_default().push(*pid);
        }
        for job in &running {
            let (mut pids, mut seen) = (vec![job.pid], HashSet::new());
            while let Some(pid) = pids.pop() {
                if let Some(other) = waiting.get(&pid).filter(|it| it.uid == job.uid) {
                    found.entry(other.ticket).or_default().push(job.ticket);
                }
                if let Some(ends) = all.get(&pid)
                    && seen.insert(&ends[near])
                {
                    pids.extend(holders.get(&ends[near]).into_iter().flatten());
                }
            }
        }
    }
    found.values_mut().for_each(|tickets| tickets.sort());
    found
}
