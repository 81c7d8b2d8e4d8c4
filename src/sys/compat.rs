//! Functions that earlier releases published, and that mos no longer uses.

use std::io;
use std::os::fd::AsRawFd;
use std::time::Duration;

use super::errno::check;

const MEMORY_FILES: &str = "auxv clear_refs cmdline environ maps mem numa_maps pagemap smaps \
                            smaps_rollup stat statm status syscall";

/// Whether the absolute `path` is a file in `/proc` that describes the memory of `pid`.
pub fn tells_of_memory(path: &str, pid: i32) -> bool {
    let is_own = |dir: &str| matches!(dir, "self" | "thread-self") || dir.parse() == Ok(pid);
    path.strip_prefix("/proc/")
        .and_then(|rest| rest.split_once('/'))
        .is_some_and(|(dir, rest)| is_own(dir) && names_memory(rest))
}

/// Like [`tells_of_memory`], for a path relative to `/proc/PID`.
pub fn names_memory(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    MEMORY_FILES.split(' ').any(|file| file == name) || path.starts_with("map_files")
}

/// Sets `SO_RCVTIMEO`.
pub fn limit_receive(socket: &impl AsRawFd, limit: Duration) -> io::Result<()> {
    let time = libc::timeval {
        tv_sec: limit.as_secs() as _,
        tv_usec: limit.subsec_micros().into(),
    };
    // SAFETY: the pointer and the length are those of a live `timeval`.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_RCVTIMEO,
            (&raw const time).cast(),
            size_of_val(&time) as libc::socklen_t,
        )
    };
    check(result.into()).map(drop)
}

/// Restores the default action of `SIGPIPE`.
pub fn end_by_closed_pipes() {
    // SAFETY: installs no handler.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
}
