//! Finds System V IPC objects by ID, or by the processes that were the last to use them.

use std::fs;
use std::time::UNIX_EPOCH;

use super::{abi, process, procfs};

/// Whether the message queue or semaphore set `id`, as used by syscall `nr`, exists.
pub fn exists(nr: u64, id: i32) -> bool {
    let ids = match nr {
        abi::SYS_MSGSND | abi::SYS_MSGRCV => columns("msg", ["msqid"]),
        _ => columns("sem", ["semid"]),
    };
    ids.contains(&[id.into()])
}

/// The IDs of the message queues whose last sender or receiver is one of `pids`.
pub fn queues(pids: &[i32]) -> Vec<i64> {
    let mut rows = columns("msg", ["msqid", "lspid", "stime", "lrpid", "rtime"]);
    rows.retain(|&[_, sender, sent, receiver, received]| {
        was_among(pids, sender as i32, sent) || was_among(pids, receiver as i32, received)
    });
    rows.into_iter().map(|[id, ..]| id).collect()
}

/// The IDs of the sets with a semaphore that one of `pids` was the last to change.
pub fn semaphores(pids: &[i32]) -> Vec<i64> {
    let mut rows = columns("sem", ["semid", "nsems", "otime", "ctime"]);
    rows.retain(|&[id, count, operated, changed]| {
        (0..count as i32).any(|index| {
            // SAFETY: GETPID takes no pointer.
            let pid = unsafe { libc::semctl(id as i32, index, libc::GETPID) };
            was_among(pids, pid, operated.max(changed))
        })
    });
    rows.into_iter().map(|[id, ..]| id).collect()
}

/// Whether `pid` already meant one of `pids` at `time`, in seconds since the Epoch. PIDs are reused.
fn was_among(pids: &[i32], pid: i32, time: i64) -> bool {
    const TICKS_PER_SECOND: i64 = 100;
    const ROUNDING_SECONDS: i64 = 2;
    pids.contains(&pid)
        && procfs::stat(pid).is_ok_and(|stat| {
            let now = UNIX_EPOCH.elapsed().map_or(0, |it| it.as_secs() as i64);
            let boot = now - process::boottime_ns() / 1_000_000_000;
            boot + stat.start_time as i64 / TICKS_PER_SECOND <= time + ROUNDING_SECONDS
        })
}

fn columns<const N: usize>(table: &str, names: [&str; N]) -> Vec<[i64; N]> {
    let text = fs::read_to_string(format!("/proc/sysvipc/{table}")).unwrap_or_default();
    let mut lines = text.lines();
    let header = lines.next().unwrap_or_default();
    let number = |line: &str, name: &str| {
        let index = header.split_whitespace().position(|it| it == name)?;
        line.split_whitespace().nth(index)?.parse().ok()
    };
    lines
        .map(|line| names.map(|name| number(line, name).unwrap_or(0)))
        .collect()
}
