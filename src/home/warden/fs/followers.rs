//! Finds out whether the job reads a file that a recovery may have to truncate.
//!
//! inotify(7) reports each read, but not the reader. A read is attributed to the job unless all
//! its other processes can be inspected, and none has read anything since the watch began.
//!
//! A read through a mapping causes no event. A mapping that still exists is found in `/proc`. One
//! that is gone has left an open or a close, and a page fault in the reader.
//!
//! A [large](is_large) job is inspected only at a recovery. Every read, open or close is attributed to it.

use std::collections::HashMap;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use crate::home::warden::tree::{Tree, children_of, lineage};
use crate::image::format::areas;
use crate::image::store::journal::Append;
use crate::sys::ids::{Fd, Pid};
use crate::sys::{procfs, tracked};

/// A file counts as followed for this long after a read.
const MEMORY: Duration = Duration::from_secs(60);
/// For each process. This is more than it can extend between two points.
const MAX_FILES: usize = 256;
/// The most processes that are inspected for one write.
const MAX_INSPECTED: usize = 32;

/// Device and inode number.
type FileId = (u64, u64);

#[derive(Default)]
pub(crate) struct Followers {
    /// Closed while unused, because a user may have only a few instances.
    inotify: Option<OwnedFd>,
    /// By writer, with the most recently used last.
    watches: HashMap<Pid, Vec<Watch>>,
}

struct Watch {
    id: i32,
    file: FileId,
    /// The result of [`bytes_read`] when the watch began.
    baseline: Option<(usize, u64)>,
    is_read_by_job: bool,
    read_at: Option<Instant>,
    /// The result of [`page_faults`] when the watch began.
    faults: Option<u64>,
    /// Since the file last had no data that a recovery would undo.
    opens: Opens,
    phase: Phase,
}

#[derive(Default)]
struct Opens {
    /// The file was opened, or closed by a reader.
    has_any: bool,
    /// One of them may be the writer's own.
    writable_closes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Writing,
    Recovering,
    /// Later reads see only data that stays.
    Truncated,
}

impl Watch {
    fn on_event(&mut self, event: ReadFlags) {
        match (event, self.phase) {
            (ReadFlags::MODIFY, Phase::Recovering) => self.phase = Phase::Truncated,
            (ReadFlags::OPEN, Phase::Writing) => self.opens.has_any = true,
            (ReadFlags::CLOSE_WRITE, Phase::Writing) => self.opens.writable_closes += 1,
            // A recovery opens the file itself.
            (ReadFlags::MODIFY | ReadFlags::OPEN | ReadFlags::CLOSE_WRITE, _)
            | (_, Phase::Truncated) => {}
            _ => {
                self.opens.has_any |= event != ReadFlags::ACCESS;
                self.read_at = Some(Instant::now());
            }
        }
    }

    fn is_read(&mut self, tree: &Tree, writer: Pid) -> bool {
        if std::mem::take(&mut self.opens.has_any)
            && (self.faults.is_none() || self.faults != page_faults(tree, writer))
        {
            (self.is_read_by_job, self.read_at) = (true, Some(Instant::now()));
        }
        if self.read_at.is_some() && !self.is_read_by_job {
            let is_hidden = |Pid(pid)| tracked::carried(pid).is_err() && !tracked::ends(pid);
            self.is_read_by_job = self.baseline.is_none()
                || self.baseline != bytes_read(tree, writer)
                || others(tree, writer).any(is_hidden);
        }
        self.is_read_by_job
    }
}

impl Followers {
    /// Whether writes to `fd` need points, as they do if the file cannot be watched. `is_clean` means
    /// that it has no data that a recovery would undo.
    pub(crate) fn is_followed(
        &mut self,
        tree: &Tree,
        (pid, fd): (Pid, Fd),
        is_clean: bool,
        is_exclusive: bool,
    ) -> bool {
        self.read_events();
        let file = tracked::file_of(pid.0, fd.0);
        let events = WatchFlags::ACCESS
            | WatchFlags::OPEN
            | WatchFlags::CLOSE_NOWRITE
            | WatchFlags::CLOSE_WRITE;
        let (Ok(file), Ok(id)) = (file, self.add(&procfs::fd_path(pid.0, fd.0), events)) else {
            return true;
        };
        let watches = self.watches.entry(pid).or_default();
        let is_outdated =
            |it: &Watch| is_clean && it.read_at.is_some_and(|at| at.elapsed() > MEMORY);
        let known = watches.extract_if(.., |it| it.file == file).next();
        let known = known.filter(|it| it.id == id && !is_outdated(it));
        let mut watch = known.unwrap_or_else(|| {
            // Mappings take long to read, and those of an empty file can be left to a recovery.
            let has_data =
                std::fs::metadata(procfs::fd_path(pid.0, fd.0)).is_ok_and(|it| it.len() > 0);
            let is_reader = |it| is_open_for_reading(it, file) || has_data && is_mapped(it, file);
            let is_open = needs_search(tree, is_exclusive) && others(tree, pid).any(is_reader);
            Watch {
                id,
                file,
                baseline: bytes_read(tree, pid),
                is_read_by_job: is_open,
                read_at: is_open.then(Instant::now),
                faults: page_faults(tree, pid),
                opens: Opens::default(),
                phase: Phase::Writing,
            }
        });
        if is_clean {
            watch.opens = Opens::default();
        }
        let is_read = watch.is_read(tree, pid);
        watches.push(watch);
        let oldest = Vec::from_iter(watches.drain(..watches.len().saturating_sub(MAX_FILES)));
        self.remove(&oldest);
        is_read
    }

    /// Whether the writer may close `fd` without a point. inotify can merge the events of two closes, so
    /// that might hide a reader for which the job was not searched.
    pub(crate) fn may_close(&self, pid: Pid, fd: Fd) -> bool {
        let file = tracked::file_of(pid.0, fd.0).ok();
        let mut watches = self.watches.get(&pid).into_iter().flatten();
        !watches.any(|it| Some(it.file) == file && it.faults.is_none())
    }

    /// Call before a recovery truncates `file`. Returns false if the job may have read its new data.
    pub(crate) fn may_truncate(&mut self, tree: &Tree, pid: Pid, file: &Append) -> bool {
        self.read_events();
        // A host of an earlier release asks for no watch.
        if others(tree, pid).any(|it| is_open_for_reading(it, file.id) || is_mapped(it, file.id)) {
            return false;
        }
        let mut watches = self.watches.get_mut(&pid).into_iter().flatten();
        let Some(watch) = watches.find(|it| it.file == file.id) else {
            return true;
        };
        let is_open = tracked::file_of(pid.0, file.fd).is_ok_and(|it| it == file.id);
        watch.opens.has_any |= watch.opens.writable_closes > usize::from(!is_open);
        let is_read = watch.is_read(tree, pid);
        if !is_read && watch.phase == Phase::Writing {
            (watch.phase, watch.read_at) = (Phase::Recovering, None);
            let path = if is_open {
                &procfs::fd_path(pid.0, file.fd)
            } else {
                &file.path
            };
            // Without this event, later reads count too.
            let _ = self.add(path, WatchFlags::MODIFY);
        }
        !is_read
    }

    /// Call after a recovery. Returns false if the job has read a file just before its truncation.
    pub(crate) fn on_recovered(&mut self, tree: &Tree, pid: Pid) -> bool {
        self.read_events();
        let mut is_intact = true;
        for watch in self.watches.get_mut(&pid).into_iter().flatten() {
            if std::mem::replace(&mut watch.phase, Phase::Writing) != Phase::Writing {
                is_intact &= !watch.is_read(tree, pid);
            }
        }
        is_intact
    }

    pub(crate) fn forget(&mut self, pid: Pid) {
        if let Some(watches) = self.watches.remove(&pid) {
            self.remove(&watches);
            self.inotify.take_if(|_| self.watches.is_empty());
        }
    }

    fn add(&mut self, path: &str, events: WatchFlags) -> io::Result<i32> {
        let fd = match &mut self.inotify {
            Some(fd) => fd,
            none => none.insert(inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?),
        };
        Ok(inotify::add_watch(fd, path, events | WatchFlags::MASK_ADD)?)
    }

    fn remove(&self, watches: &[Watch]) {
        let Some(fd) = &self.inotify else { return };
        for watch in watches {
            if !self.watches.values().flatten().any(|it| it.id == watch.id) {
                // The file may have been deleted.
                let _ = inotify::remove_watch(fd, watch.id);
            }
        }
    }

    fn read_events(&mut self) {
        let Some(fd) = &self.inotify else { return };
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(fd, &mut buffer);
        while let Ok(event) = reader.next() {
            let is_overflow = event.events().contains(ReadFlags::QUEUE_OVERFLOW);
            let watches = self.watches.values_mut().flatten();
            for watch in watches.filter(|it| it.id == event.wd() || is_overflow) {
                watch.on_event(event.events());
            }
        }
    }
}

fn others(tree: &Tree, writer: Pid) -> impl Iterator<Item = Pid> {
    tree.iter()
        .map(|it| it.pid())
        .filter(move |it| *it != writer)
}

/// Whether the job has too many processes to inspect them for a write.
fn is_large(tree: &Tree) -> bool {
    tree.iter().nth(MAX_INSPECTED).is_some()
}

/// A reader that shares the writer's open file description could leave no event.
pub(crate) fn needs_search(tree: &Tree, is_exclusive: bool) -> bool {
    !is_exclusive || !is_large(tree)
}

/// The number of other processes, and what they and their reaped children have read.
fn bytes_read(tree: &Tree, writer: Pid) -> Option<(usize, u64)> {
    let counts = others(tree, writer).flat_map(|pid| tracked::carried(pid.0));
    (!is_large(tree))
        .then(|| counts.fold((0, 0), |(count, sum), (read, _)| (count + 1, sum + read)))
}

/// Whether another process is likely to write to the file too. Most that have inherited it never do, so
/// only another instance of the same command counts, as under `xargs -P`. A wrong answer can cost the
/// protection, but changes no result.
pub(crate) fn has_other_writers(writer: Pid, fd: Fd) -> bool {
    let command_line = |pid: Pid| procfs::command_line(pid.0);
    let (Ok(file), Some(parent)) = (tracked::file_of(writer.0, fd.0), lineage(writer).nth(1))
    else {
        return false;
    };
    let own = command_line(writer);
    let is_instance = |pid: &Pid| {
        // The second word is the script of an interpreter.
        let start = |line: &[u8]| Vec::from_iter(line.split(|it| *it == 0).take(2).map(Vec::from));
        *pid != writer && start(&command_line(*pid)) == start(&own)
    };
    let is_forked = command_line(parent) == own;
    let mut instances = children_of(parent).take(MAX_INSPECTED).filter(is_instance);
    !is_forked && instances.any(|it| has_open_with_other_mode(it, file, libc::O_RDONLY))
}

fn is_open_for_reading(pid: Pid, file: FileId) -> bool {
    has_open_with_other_mode(pid, file, libc::O_WRONLY)
}

/// Whether a process has the file open with any other access mode than this one.
fn has_open_with_other_mode(Pid(pid): Pid, file: FileId, access_mode: i32) -> bool {
    let has_other_mode = |(flags, _)| flags as i32 & libc::O_ACCMODE != access_mode;
    procfs::descriptors(pid).into_iter().flatten().any(|fd| {
        tracked::file_of(pid, fd).is_ok_and(|it| it == file)
            && procfs::open_file(pid, fd).is_ok_and(has_other_mode)
    })
}

/// Those of the other processes and their reaped children.
fn page_faults(tree: &Tree, writer: Pid) -> Option<u64> {
    let count = |pid: Pid| {
        let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // From minflt to cmajflt in proc_pid_stat(5).
        let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(7).take(4);
        Some(fields.flat_map(str::parse::<u64>).sum::<u64>())
    };
    (!is_large(tree)).then(|| others(tree, writer).filter_map(count).sum())
}

fn is_mapped(pid: Pid, file: FileId) -> bool {
    // On overlayfs and Btrfs, stat(2) gives another device, and other high bits of the inode number.
    let is_file = |map: &procfs::Mapping| {
        let is_other = |it: std::fs::Metadata| (it.dev(), it.ino()) != file;
        (map.dev, map.inode) == file
            || map.inode as u32 == file.1 as u32
                && !areas::is_common(&map.name)
                && !std::fs::metadata(&map.name).is_ok_and(is_other)
    };
    procfs::maps(pid.0).is_ok_and(|it| it.iter().any(is_file))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::sys::process;

    #[test]
    fn a_large_job_is_not_inspected_and_counts_as_every_reader() {
        let cat = || Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let mut idle = Vec::from_iter((0..2 * MAX_INSPECTED).map(|_| cat()));
        let (writer, thread) = (Pid(process::pid()), process::gettid());
        let pids = idle.iter().map(|it| Pid(it.id() as i32));
        let tree = Tree::with_processes(writer, pids);
        let path = std::env::temp_dir().join(format!("mos-followers-{writer}"));
        let file = std::fs::File::create(&path).unwrap();
        let (mut followers, fd) = (Followers::default(), Fd(file.as_raw_fd()));
        let mut is_followed = || followers.is_followed(&tree, (writer, fd), true, true);
        let reads = || {
            let io = std::fs::read_to_string(format!("/proc/self/task/{thread}/io")).unwrap();
            let line = io.lines().find_map(|it| it.strip_prefix("syscr: "));
            line.unwrap().parse::<usize>().unwrap()
        };
        let (before, is_followed_at_first) = (reads(), is_followed());
        let cost = reads() - before;
        std::fs::write(&path, "data").unwrap();
        std::fs::read(&path).unwrap();
        let results = [
            is_followed_at_first,
            is_followed(),
            followers.may_close(writer, fd),
        ];
        std::fs::remove_file(&path).unwrap();
        for child in &mut idle {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert_eq!(results, [false, true, false]);
        assert!(cost < MAX_INSPECTED, "{cost} reads");
    }
}
