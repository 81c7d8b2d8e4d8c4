//! Keeps the next build from using the files that recipes were writing when make or ninja itself was lost.
//!
//! Nothing else knows which of them are targets, so none is deleted. They are renamed, because every rule
//! builds a missing target. The exception is a file that is older than its recipe, and was being updated in place.
//! It may be a database, which a rename would corrupt for its other users, so it is only made older than any
//! prerequisite.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use super::RECENT;
use super::command::Command;
use crate::sys::ids::Pid;
use crate::sys::{process, procfs};

/// Some programs take a time of 0 to mean that the file is missing.
const OLD_TIME: Duration = Duration::from_secs(1);
/// The unit of a process's start time, and the most by which the times of files lag behind the clock.
const TICK: Duration = Duration::from_millis(10);
/// The bytes of a name that are kept. The rest of `NAME_MAX` is for the suffixes.
const MAX_STEM: usize = 200;

#[derive(Clone, Copy, PartialEq)]
enum Access {
    WriteOnly,
    /// The file offset is at the end, as in a stream that `fopen` has opened with "w+".
    ReadWriteAtEnd,
    InPlace,
}

/// When the build has started, and the command of a recipe in it.
#[derive(Clone, Copy)]
struct Starts {
    build: SystemTime,
    recipe: SystemTime,
}

struct Output {
    /// The device and the inode.
    identity: (u64, u64),
    access: Access,
    starts: Starts,
    seen_at: Instant,
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

fn outputs(Pid(pid): Pid, starts: Starts) -> impl Iterator<Item = (PathBuf, Output)> {
    let output = move |fd| {
        procfs::writes(pid, fd).ok().filter(|it| *it)?;
        let link = procfs::fd_path(pid, fd);
        // The size is read before the offset, because the recipe may still be writing.
        let file = fs::metadata(&link).ok().filter(Metadata::is_file)?;
        let (flags, offset) = procfs::open_file(pid, fd).ok()?;
        let access = if flags as i32 & libc::O_ACCMODE == libc::O_WRONLY {
            Access::WriteOnly
        } else if offset >= file.len() {
            Access::ReadWriteAtEnd
        } else {
            Access::InPlace
        };
        let output = Output {
            identity: identity(&file),
            access,
            starts,
            seen_at: Instant::now(),
        };
        Some((fs::read_link(link).ok()?, output))
    };
    let fds = procfs::descriptors(pid).into_iter().flatten();
    fds.filter_map(output)
}

/// The first process of the recipe to which `pid` belongs.
fn oldest_ancestor(mut pid: Pid, members: &[Pid], tool: Pid) -> Pid {
    while let Ok(parent) = procfs::stat(pid.0).map(|it| Pid(it.ppid))
        && parent != tool
        && members.contains(&parent)
    {
        pid = parent;
    }
    pid
}

pub(super) struct Unfinished {
    /// The files that were open for writing in recipes, by their build tool and their path.
    outputs: BTreeMap<(Pid, PathBuf), Output>,
    warden_start: SystemTime,
}

impl Unfinished {
    pub(super) fn new() -> Unfinished {
        Unfinished {
            outputs: BTreeMap::new(),
            warden_start: SystemTime::now(),
        }
    }

    /// The kernel gives only the tick. A file that was created in it, but before the job, is not the build's.
    fn start_of(&self, pid: Pid) -> SystemTime {
        let Ok(stat) = procfs::stat(pid.0) else {
            return self.warden_start;
        };
        let boot = SystemTime::now() - Duration::from_nanos(process::boottime_ns() as u64);
        let start = boot + TICK.mul_f64(stat.start_time as f64);
        self.warden_start.clamp(start - TICK, start + TICK)
    }

    /// Call before a process of `recipes` dies: their `tool` may be the next to be found lost.
    pub(super) fn note(&mut self, tool: Pid, recipes: &Command) {
        self.outputs.retain(|_, it| it.seen_at.elapsed() < RECENT);
        let (build, members) = (self.start_of(tool), recipes.members());
        let outputs_of = |pid| {
            let recipe = self.start_of(oldest_ancestor(pid, &members, tool));
            outputs(pid, Starts { build, recipe })
        };
        let own = Vec::from_iter(outputs_of(tool).map(|(_, it)| it.identity));
        let all = Vec::from_iter(members.iter().copied().flat_map(outputs_of)).into_iter();
        let all = all.filter(|(_, it)| !own.contains(&it.identity));
        self.outputs
            .extend(all.map(|(path, it)| ((tool, path), it)));
    }

    /// Call when the recipes of a lost `tool` have ended. Returns a sentence about each file.
    pub(super) fn invalidate(&mut self, tool: Pid) -> Vec<String> {
        let mut files = BTreeMap::new();
        for ((owner, path), output) in std::mem::take(&mut self.outputs) {
            if owner == tool {
                files.insert(path, output);
            } else {
                self.outputs.insert((owner, path), output);
            }
        }
        // In a recursive build, other tools have them too, and may be found lost much later.
        self.outputs
            .retain(|(_, path), _| !files.contains_key(path));
        let files = files.into_iter().filter_map(Leftover::find);
        let groups = group(files).into_iter();
        groups.flat_map(|it| invalidate(&it, tool)).collect()
    }
}

/// An output after the end of its recipe.
struct Leftover {
    path: PathBuf,
    access: Access,
    /// It has existed before its recipe, or the filesystem keeps no time of creation.
    may_be_older: bool,
    change: Change,
}

/// Whether the build has changed a file.
#[derive(Clone, Copy, PartialEq)]
enum Change {
    No,
    /// Only the time of its last change says that it has not, and a server's clock may be behind.
    Unlikely,
    Yes,
}

impl Leftover {
    fn find((path, output): (PathBuf, Output)) -> Option<Leftover> {
        let file = fs::symlink_metadata(&path).ok()?;
        let changed = Duration::new(file.ctime().try_into().ok()?, file.ctime_nsec() as u32);
        let Starts { build, recipe } = output.starts;
        let change = match file.created() {
            _ if SystemTime::UNIX_EPOCH + changed >= build => Change::Yes,
            Ok(_) => Change::No,
            Err(_) if output.access == Access::WriteOnly => Change::Yes,
            Err(_) => Change::Unlikely,
        };
        (identity(&file) == output.identity).then(|| Leftover {
            path,
            access: output.access,
            may_be_older: !file.created().is_ok_and(|it| it >= recipe),
            change,
        })
    }

    fn name(&self) -> &[u8] {
        self.path.file_name().unwrap_or_default().as_bytes()
    }

    /// A database finds its journal by extending its own name, and is corrupt without it.
    fn may_be_journal_of(&self, database: &Leftover) -> bool {
        database.access != Access::WriteOnly
            && self.access != Access::WriteOnly
            && self.path.parent() == database.path.parent()
            && self.name().starts_with(database.name())
    }
}

/// Each group is a file, followed by its journals. `files` are sorted by their paths.
fn group(files: impl Iterator<Item = Leftover>) -> Vec<Vec<Leftover>> {
    let mut groups: Vec<Vec<Leftover>> = Vec::new();
    for file in files {
        match groups.iter_mut().find(|it| file.may_be_journal_of(&it[0])) {
            Some(group) => group.push(file),
            None => groups.push(vec![file]),
        }
    }
    groups
}

fn invalidate(group: &[Leftover], tool: Pid) -> Vec<String> {
    let keeps_name =
        |it: &Leftover| it.change != Change::Yes || it.may_be_older && it.access == Access::InPlace;
    let keeps_names = group.iter().any(keeps_name);
    let describe = |(file, new_path): (&Leftover, PathBuf)| {
        let result = if keeps_names {
            backdate(&file.path, "may belong to an older database")
        } else if let Err(error) = fs::rename(&file.path, &new_path) {
            backdate(&file.path, &format!("cannot be renamed ({error})"))
        } else {
            let advice = match file.may_be_older {
                true => "; rename it back unless it is a target",
                false => "",
            };
            format!("has been renamed to {}{advice}", new_path.display())
        };
        format!("{} may be incomplete, and {result}", file.path.display())
    };
    let files = group.iter().zip(new_paths(group, tool));
    let files = files.filter(|(it, _)| it.change != Change::No);
    files.map(describe).collect()
}

/// Unused paths, in which the names of the journals still extend the name of the first file.
fn new_paths(group: &[Leftover], tool: Pid) -> Vec<PathBuf> {
    let first = group[0].name();
    let is_continuation = |index: &usize| first.get(*index).is_some_and(|it| it >> 6 == 0b10);
    // Some filesystems refuse a name with a cut UTF-8 sequence.
    let end = (0..=MAX_STEM.min(first.len())).rfind(|it| !is_continuation(it));
    let stem = &first[..end.unwrap_or(0)];
    let (mut mark, mut attempt) = (format!(".incomplete-{tool}"), 1);
    loop {
        let new_path = |file: &Leftover| {
            let name = [stem, mark.as_bytes(), &file.name()[first.len()..]].concat();
            file.path.with_file_name(OsStr::from_bytes(&name))
        };
        let paths = Vec::from_iter(group.iter().map(new_path));
        if paths.iter().all(|it| it.symlink_metadata().is_err()) {
            return paths;
        }
        attempt += 1;
        mark = format!(".incomplete-{tool}-{attempt}");
    }
}

/// For a file that keeps its name. Returns the end of the sentence about it, which starts with `reason`.
fn backdate(path: &Path, reason: &str) -> String {
    let set_time = |file: File| file.set_modified(SystemTime::UNIX_EPOCH + OLD_TIME);
    let result = match File::open(path).and_then(set_time) {
        Ok(()) => "it has only been dated 1970".to_owned(),
        Err(error) => format!("its time cannot be changed ({error})"),
    };
    format!("{reason}; {result}, so delete it if it is a target")
}
