//! Detects whether the job waits for input.
//!
//! Terminal input can be neither peeked at nor put back, so the caller reads it only on demand.
//! A pipe does not report blocked readers, but `/proc` shows the syscall of each blocked thread.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};

use crate::sys::mem::word32;
use crate::sys::{process, procfs};

/// How many fds of one `poll` or `select` are examined.
const MAX_FDS: u64 = 1024;
const POLLFD_SIZE: usize = size_of::<libc::pollfd>();

/// Whether a descendant of this process waits for `pipe`. One that may not be inspected counts as
/// waiting, since it would otherwise never get input.
pub fn any_waits_for(pipe: &Metadata) -> bool {
    let mut pids = procfs::children(process::pid()).unwrap_or_default();
    while let Some(pid) = pids.pop() {
        let is_pipe = |fd: &u32| {
            fs::metadata(format!("/proc/{pid}/fd/{fd}"))
                .is_ok_and(|file| (file.dev(), file.ino()) == (pipe.dev(), pipe.ino()))
        };
        let waits = |tid| match awaited_fds(pid, tid) {
            Ok(fds) => fds.iter().any(is_pipe),
            // The files of an exiting process belong to root.
            Err(error) => {
                error.kind() == io::ErrorKind::PermissionDenied
                    && procfs::stat(tid).is_ok_and(|stat| stat.state == b'S' && !stat.exiting)
            }
        };
        if procfs::threads(pid)
            .unwrap_or_default()
            .into_iter()
            .any(waits)
        {
            return true;
        }
        pids.extend(procfs::children(pid).unwrap_or_default());
    }
    false
}

fn awaited_fds(pid: i32, tid: i32) -> io::Result<Vec<u32>> {
    let Some((number, args)) = procfs::waits_in(pid, tid)? else {
        return Ok(Vec::new());
    };
    Ok(match number as i64 {
        libc::SYS_read | libc::SYS_readv | libc::SYS_preadv2 | libc::SYS_splice | libc::SYS_tee => {
            vec![args[0] as u32]
        }
        // A restarted `poll` still has its arguments in the registers.
        libc::SYS_poll | libc::SYS_ppoll | libc::SYS_restart_syscall => {
            let entries = read_memory(pid, args[0], args[1].min(MAX_FDS) as usize * POLLFD_SIZE)?;
            let reads = |entry: &&[u8]| word32(entry, 4) & libc::POLLIN as u32 != 0;
            entries
                .chunks(POLLFD_SIZE)
                .filter(reads)
                .map(|entry| word32(entry, 0))
                .collect()
        }
        libc::SYS_select | libc::SYS_pselect6 => {
            let count = args[0].min(MAX_FDS) as u32;
            let set = read_memory(pid, args[1], count.div_ceil(8) as usize)?;
            (0..count)
                .filter(|fd| set[*fd as usize / 8] & (1 << (fd % 8)) != 0)
                .collect()
        }
        libc::SYS_epoll_wait | libc::SYS_epoll_pwait | libc::SYS_epoll_pwait2 => {
            let info = fs::read_to_string(format!("/proc/{pid}/fdinfo/{}", args[0] as u32))?;
            let target = |line: &str| {
                line.strip_prefix("tfd:")?
                    .split_whitespace()
                    .next()?
                    .parse()
                    .ok()
            };
            info.lines().filter_map(target).collect()
        }
        _ => Vec::new(),
    })
}

fn read_memory(pid: i32, address: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    File::open(format!("/proc/{pid}/mem"))?.read_exact_at(&mut bytes, address)?;
    Ok(bytes)
}
