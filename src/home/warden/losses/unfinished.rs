//! Keeps the next build from using the files that recipes were writing when make or ninja itself was lost.
//!
//! Nothing else knows which of them are targets, so none is deleted. One that was being overwritten is
//! renamed. Any other could hold earlier data, and is only made older than any prerequisite.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant, SystemTime};

use super::RECENT;
use super::command::Command;
use crate::sys::ids::Pid;
use crate::sys::procfs;

/// Some programs take a time of 0 to mean that the file is missing.
const OLD_TIME: Duration = Duration::from_secs(1);

struct Output {
    /// The device and the inode.
    identity: (u64, u64),
    /// It is neither read nor appended to, as a database or a log would be.
    is_overwritten: bool,
    seen_at: Instant,
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

fn outputs(Pid(pid): Pid) -> impl Iterator<Item = (String, Output)> {
    let output = move |(fd, path)| {
        let flags = procfs::open_file(pid, fd).ok()?.0 as i32;
        let link = procfs::fd_path(pid, fd);
        let file = (flags & libc::O_ACCMODE != libc::O_RDONLY).then(|| std::fs::metadata(link))?;
        let output = Output {
            identity: identity(&file.ok().filter(Metadata::is_file)?),
            is_overwritten: flags & (libc::O_ACCMODE | libc::O_APPEND) == libc::O_WRONLY,
            seen_at: Instant::now(),
        };
        Some((path, output))
    };
    procfs::fds(pid).into_iter().flatten().filter_map(output)
}

/// The files that were open for writing in recipes, by their build tool and their path.
#[derive(Default)]
pub(super) struct Unfinished(BTreeMap<(Pid, String), Output>);

impl Unfinished {
    /// Call before a process of `recipes` dies: their `tool` may be the next to be found lost.
    pub(super) fn note(&mut self, tool: Pid, recipes: &Command) {
        self.0.retain(|_, it| it.seen_at.elapsed() < RECENT);
        let own = Vec::from_iter(outputs(tool).map(|(_, it)| it.identity));
        let all = recipes.members().into_iter().flat_map(outputs);
        let all = all.filter(|(_, it)| !own.contains(&it.identity));
        self.0.extend(all.map(|(path, it)| ((tool, path), it)));
    }

    /// Call when the recipes of a lost `tool` have ended. Returns a sentence about each file.
    pub(super) fn invalidate(&mut self, tool: Pid) -> Vec<String> {
        let describe = |((_, path), output): ((Pid, String), Output)| {
            let now = std::fs::symlink_metadata(&path).ok();
            now.filter(|it| identity(it) == output.identity)?;
            let result = invalidate(&path, &output, tool)
                .unwrap_or_else(|error| format!("cannot be marked as out of date: {error}"));
            Some(format!("{path} may be incomplete, and {result}"))
        };
        let all = std::mem::take(&mut self.0).into_iter();
        let (files, others): (Vec<_>, Vec<_>) = all.partition(|it| it.0.0 == tool);
        self.0.extend(others);
        // In a recursive build, other tools have them too, and may be found lost much later.
        self.0
            .retain(|(_, path), _| !files.iter().any(|it| it.0.1 == *path));
        files.into_iter().filter_map(describe).collect()
    }
}

fn invalidate(path: &str, output: &Output, tool: Pid) -> io::Result<String> {
    let name = format!("{path}.incomplete-{tool}");
    if output.is_overwritten && !std::fs::exists(&name)? && std::fs::rename(path, &name).is_ok() {
        return Ok(format!("has been renamed to {name}"));
    }
    File::open(path)?.set_modified(SystemTime::UNIX_EPOCH + OLD_TIME)?;
    Ok("has been dated 1970 so that it is built again".to_owned())
}
