//! Estimates the memory that large processes share since a `fork`, and tracks where it was sent.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::balance::{Group, Process, Sharing};
use crate::sys::ids::Pid;
use crate::sys::pagemap::{self, MIN_INHERITED};
use crate::sys::{process, procfs};

const MEGABYTE: f64 = 1_048_576.0;
const REFRESH: Duration = Duration::from_secs(10);
/// Bounds the time that estimates take from the event loop.
const ESTIMATES_PER_ROUND: usize = 16;
/// A process that is still movable after this time has stayed or returned.
const DEPARTURE_TIME: Duration = Duration::from_secs(2);

struct Worker {
    estimated: Instant,
    /// Its group and shared megabytes.
    shared: Option<(Group, f64)>,
    sent: Option<(Ipv4Addr, Instant)>,
}

#[derive(Default)]
pub struct Workers(HashMap<Pid, Worker>);

impl Workers {
    /// Takes the processes that run on this node. Those that have left are kept while their
    /// deputies exist.
    pub fn update<'a>(&mut self, local: impl Iterator<Item = &'a Process>, now: Instant) {
        self.0.retain(|pid, _| process::exists(pid.0));
        let mut due = Vec::new();
        for process in local {
            let pid = Pid::from_arg(process.id);
            if !is_large(process) {
                self.0.remove(&pid);
            } else if let Some(worker) = self.0.get_mut(&pid) {
                worker
                    .sent
                    .take_if(|(_, at)| process.movable && now > *at + DEPARTURE_TIME);
                due.extend(
                    (now > worker.estimated + REFRESH).then_some((Some(worker.estimated), pid)),
                );
            } else {
                due.push((None, pid));
            }
        }
        due.sort_by_key(|(estimated, _)| *estimated);
        for (_, pid) in due.into_iter().take(ESTIMATES_PER_ROUND) {
            self.estimate(pid, now);
        }
    }

    /// Takes a process that is about to be placed. Returns whether it is a new, large one.
    pub fn add(&mut self, process: &Process, now: Instant) -> bool {
        let pid = Pid::from_arg(process.id);
        let is_new = is_large(process) && !self.0.contains_key(&pid);
        if is_new {
            self.estimate(pid, now);
        }
        is_new
    }

    fn estimate(&mut self, pid: Pid, estimated: Instant) {
        let (shared, sent) = (shared_memory(pid), self.0.get(&pid).and_then(|it| it.sent));
        self.0.insert(
            pid,
            Worker {
                estimated,
                shared,
                sent,
            },
        );
    }

    /// Records that a process leaves for `node`, here and in `sharing`.
    pub fn on_departure(&mut self, pid: Pid, node: Ipv4Addr, sharing: &mut Sharing) {
        if let Some(worker) = self.0.get_mut(&pid)
            && let Some(shared) = worker.shared
        {
            worker.sent = Some((node, Instant::now()));
            sharing.add(pid.arg(), shared, Some(node));
        }
    }

    pub fn sharing(&self) -> Sharing {
        let mut sharing = Sharing::default();
        for (pid, worker) in &self.0 {
            if let Some(shared) = worker.shared {
                sharing.add(pid.arg(), shared, worker.sent.map(|(node, _)| node));
            }
        }
        sharing
    }
}

fn is_large(process: &Process) -> bool {
    process.memory * MEGABYTE >= MIN_INHERITED as f64
}

/// The randomized stack address identifies the forks of a program.
fn shared_memory(pid: Pid) -> Option<(Group, f64)> {
    // Reading the mappings of a process in state D could block.
    let stat = procfs::stat(pid.0).ok().filter(|it| it.state != b'D')?;
    let bytes = pagemap::estimate_inherited(pid.0).ok()?;
    (bytes >= MIN_INHERITED).then_some((stat.start_stack, bytes as f64 / MEGABYTE))
}
