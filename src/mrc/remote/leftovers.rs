//! The processes that remain when a job has ended. The caller is their subreaper.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use crate::mrc::protocol::WRITER_GRACE;
use crate::sys::{process, procfs, timeout, unix};

/// How long they may keep running if none has an exported file open for writing.
const GRACE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Gives them time to exit, and names those that do not. Returns whether one of those is writing to
/// the exports, which have these device numbers.
pub fn wait(devices: &[u64]) -> bool {
    let start = Instant::now();
    let mut last_write = start;
    let mut announced = false;
    loop {
        while let Ok(Some(_)) = unix::reap(-1, false) {}
        let remaining = descendants();
        if remaining.is_empty() {
            return false;
        }
        let is_writing = remaining.iter().any(|pid| writes_to(*pid, devices));
        if is_writing {
            last_write = Instant::now();
        }
        if last_write.elapsed() > GRACE || start.elapsed() > timeout::scaled(WRITER_GRACE) {
            report(
                "warning: killing the job's background processes",
                &remaining,
            );
            return is_writing;
        }
        if start.elapsed() > GRACE && is_writing && !announced {
            report("waiting for the job's background processes", &remaining);
            announced = true;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Kills and reaps them. Without the mounts they would only fail.
pub fn kill() {
    loop {
        let mut children = procfs::children(process::pid()).unwrap_or_default();
        children.retain(|child| unix::kill(*child, unix::SIGKILL).is_ok());
        if children.is_empty() || unix::reap(-1, true).is_err() {
            return;
        }
        while let Ok(Some(_)) = unix::reap(-1, false) {}
    }
}

fn descendants() -> Vec<i32> {
    let (mut found, mut parents) = (Vec::new(), vec![process::pid()]);
    while let Some(parent) = parents.pop() {
        let children = procfs::children(parent).unwrap_or_default();
        found.extend(&children);
        parents.extend(children);
    }
    found
}

fn writes_to(pid: i32, devices: &[u64]) -> bool {
    let fds = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten();
    // The permissions of each link show the access mode of its fd.
    fds.flatten()
        .filter(|fd| fd.metadata().is_ok_and(|it| it.mode() & libc::S_IWUSR != 0))
        .any(|fd| {
            fs::metadata(fd.path()).is_ok_and(|it| it.is_file() && devices.contains(&it.dev()))
        })
}

fn report(what: &str, pids: &[i32]) {
    let mut names: Vec<String> = pids.iter().flat_map(|pid| procfs::comm(*pid)).collect();
    names.sort();
    names.dedup();
    let _ = io::stderr().write_all(format!("mrc: {what}: {}\n", names.join(", ")).as_bytes());
}
