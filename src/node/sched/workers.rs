//! Estimates what a migration of a large process would send: less for the memory that it shares
//! since a `fork`, and more for mapped files that no other node has yet.

use std::collections::{HashMap, HashSet};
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

/// The size of compressed libraries, less the part that is resident and so counts already.
const FILE_SHARE: f64 = 0.25;
const MAX_SENT_FILES: usize = 1 << 16;

/// A device and an inode.
type FileId = (u64, u64);

struct Worker {
    /// The mapped bytes of each file.
    files: HashMap<FileId, u64>,
    estimated: Instant,
    /// Its group and shared megabytes.
    shared: Option<(Group, f64)>,
    sent: Option<(Ipv4Addr, Instant)>,
}

#[derive(Default)]
pub struct Workers {
    known: HashMap<Pid, Worker>,
    /// Servers pass these on to each other.
    sent_files: HashSet<FileId>,
}

impl Workers {
    /// Takes the processes that run on this node. Those that have left are kept while their
    /// deputies exist.
    pub fn update<'a>(&mut self, local: impl Iterator<Item = &'a Process>, now: Instant) {
        self.known.retain(|pid, _| process::exists(pid.0));
        let mut due = Vec::new();
        for process in local {
            let pid = Pid::from_arg(process.id);
            if !is_large(process) {
                self.known.remove(&pid);
            } else if let Some(worker) = self.known.get_mut(&pid) {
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
        let is_new = is_large(process) && !self.known.contains_key(&pid);
        if is_new {
            self.estimate(pid, now);
        }
        is_new
    }

    fn estimate(&mut self, pid: Pid, estimated: Instant) {
        // Reading the mappings of a process in state D could block.
        let stat = procfs::stat(pid.0).ok().filter(|it| it.state != b'D');
        let worker = Worker {
            files: stat.as_ref().map(|_| mapped_files(pid)).unwrap_or_default(),
            estimated,
            // The randomized stack address identifies the forks of a program.
            shared: stat.and_then(|it| Some((it.start_stack, inherited_mb(pid)?))),
            sent: self.known.get(&pid).and_then(|it| it.sent),
        };
        self.known.insert(pid, worker);
    }

    /// Records that a process leaves for `node`, here and in `sharing`.
    pub fn on_departure(&mut self, pid: Pid, node: Ipv4Addr, sharing: &mut Sharing) {
        if let Some(worker) = self.known.get_mut(&pid) {
            if self.sent_files.len() > MAX_SENT_FILES {
                self.sent_files.clear();
            }
            let files = std::mem::take(&mut worker.files).into_keys();
            let new_files = files.filter(|id| self.sent_files.insert(*id)).count();
            worker.sent = Some((node, Instant::now()));
            if new_files > 0 {
                *sharing = self.sharing();
            } else if let Some(shared) = worker.shared {
                sharing.add(pid.arg(), shared, Some(node));
            }
        }
    }

    pub fn sharing(&self) -> Sharing {
        let mut sharing = Sharing::default();
        for (pid, worker) in &self.known {
            let unsent = worker
                .files
                .iter()
                .filter(|it| !self.sent_files.contains(it.0));
            let bytes: u64 = unsent.map(|it| it.1).sum();
            sharing.add_unsent_files(pid.arg(), bytes as f64 / MEGABYTE * FILE_SHARE);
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

fn inherited_mb(pid: Pid) -> Option<f64> {
    let bytes = pagemap::estimate_inherited(pid.0).ok()?;
    (bytes >= MIN_INHERITED).then_some(bytes as f64 / MEGABYTE)
}

/// Writable shared mappings stay at home.
fn mapped_files(pid: Pid) -> HashMap<FileId, u64> {
    let mut files = HashMap::new();
    for vma in procfs::maps(pid.0).unwrap_or_default() {
        if vma.inode != 0 && vma.read && !(vma.shared && vma.write) {
            *files.entry((vma.dev, vma.inode)).or_default() += vma.end - vma.start;
        }
    }
    files
}
