//! Names the files that processes were writing when they were lost or killed.

use std::collections::BTreeSet;

use crate::home::warden::tree::Tree;
use crate::image::format::areas::{DELETED, is_for_monitors};
use crate::sys::ids::Pid;
use crate::sys::procfs;

/// A clause for a message, or nothing if there are no such files.
pub(crate) fn incomplete_files(tree: &Tree, pids: &[Pid]) -> String {
    let paths = BTreeSet::from_iter(pids.iter().flat_map(|it| outputs(tree, *it)));
    match paths.is_empty() {
        true => String::new(),
        false => format!("; {} may be incomplete", Vec::from_iter(paths).join(", ")),
    }
}

fn outputs(tree: &Tree, pid: Pid) -> impl Iterator<Item = String> {
    const NO_DATA: [&str; 3] = ["/proc/", "/sys/", "/dev/shm/sem."];
    let mut fds = procfs::fds(pid.0).unwrap_or_default();
    fds.retain(|&(fd, _)| {
        let link = format!("/proc/{}/fd/{fd}", procfs::living(pid.0));
        procfs::writes(pid.0, fd).unwrap_or(false)
            && !tree.stderr().is_behind(pid, fd)
            && std::fs::metadata(link).is_ok_and(|it| it.is_file())
    });
    let maps = procfs::maps(pid.0).into_iter().flatten();
    let mapped = maps.filter(|it| it.shared && it.write).map(|it| it.name);
    fds.into_iter().map(|it| it.1).chain(mapped).filter(|path| {
        path.starts_with('/')
            && !path.ends_with(DELETED)
            && !is_for_monitors(path)
            && !NO_DATA.iter().any(|it| path.starts_with(it))
    })
}
