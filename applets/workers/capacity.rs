//! Makes room at home for the workers of a pool, and warns if they will not fit.

use std::io::{self, Write};

use crate::applets::cluster;
use crate::config::Paths;
use crate::sys::limits::{self, RLIMIT_NOFILE};
use crate::sys::process_limit::ProcessLimit;
use crate::sys::room;
use crate::wire::client::Client;
use crate::wire::units::bytes;

/// A Python parent keeps two pipes for each worker, and the hook adds a socket.
const PARENT_FDS_PER_WORKER: u64 = 3;
/// A pool that needs at most this fraction of the soft limit leaves that limit unchanged.
const NEGLIGIBLE_FD_DIVISOR: u64 = 16;
/// The warden allows fewer workers than the parent, mosd or mos-link (`lifecycle/checks.rs`).
const WORKERS_PER_1000_FDS: u64 = 300;
const RESERVED_FDS: u64 = 64;
/// A deputy, and the thread of mos-software that serves a spawned worker.
const PROCESSES_PER_WORKER: u64 = 2;
/// For the user's shell, the processes and threads of mos, and movers.
const RESERVED_PROCESSES: u64 = 64;
/// Of those, the ones that a job adds: its warden and other helpers, and the threads of a pool's parent.
const JOB_PROCESSES: u64 = 16;
/// The deputy of a minimal Python worker, its page tables, and its connections.
const BYTES_PER_WORKER: u64 = 3 << 20;
/// A pool of this size needs no more than any other job.
const SMALL_POOL: u64 = 8;

/// What home allows a job. `u64::MAX` stands for no limit, or an unknown one.
struct Capacity {
    hard_fd_limit: u64,
    process_limit: Option<ProcessLimit>,
    free_bytes: u64,
}

/// The most workers that one resource allows.
struct Bound {
    workers: u64,
    resource: String,
    remedy: &'static str,
}

impl Capacity {
    fn tightest_bound(&self) -> Bound {
        let fds = self.hard_fd_limit;
        let of_fds = Bound {
            workers: (fds.saturating_sub(RESERVED_FDS)).saturating_mul(WORKERS_PER_1000_FDS) / 1000,
            resource: format!("the hard limit of {fds} open files (ulimit -Hn)"),
            remedy: "raise that limit",
        };
        let of_processes = self.process_limit.map(|limit| Bound {
            workers: limit.max.saturating_sub(RESERVED_PROCESSES) / PROCESSES_PER_WORKER,
            resource: limit.to_string(),
            remedy: "raise that limit",
        });
        let of_memory = Bound {
            workers: self.free_bytes / BYTES_PER_WORKER,
            resource: format!(
                "this node's free memory of {}",
                bytes(self.free_bytes as f64)
            ),
            remedy: "give it more memory",
        };
        let tighter = |a, b| std::cmp::min_by_key(a, b, |it: &Bound| it.workers);
        tighter(of_processes.into_iter().fold(of_fds, tighter), of_memory)
    }

    fn warning(&self, workers: u64) -> Option<String> {
        let bound = self.tightest_bound();
        let fitting = bound.workers.max(SMALL_POOL);
        (workers > fitting).then(|| {
            format!(
                "{} is too low for {workers} workers; use --workers={fitting}, or {}",
                bound.resource, bound.remedy
            )
        })
    }
}

/// Raises the soft fd limit of this process by what a pool needs, so that its program keeps as many fds
/// as it has without one.
pub(super) fn raise_fd_limit(workers: u32) {
    let needed = PARENT_FDS_PER_WORKER * u64::from(workers);
    if let Ok((soft, hard)) = limits::own(RLIMIT_NOFILE)
        && needed > soft / NEGLIGIBLE_FD_DIVISOR
        && let Err(error) = limits::set_own(RLIMIT_NOFILE, (hard.min(soft + needed), hard))
    {
        log::debug!("cannot raise the limit on open files: {error}");
    }
}

/// The job starts in any case, because its program may never have that many processes.
pub(super) fn warn_unless_fitting(workers: u32) {
    let workers = u64::from(workers);
    if let Some(warning) = width_warning(workers).or_else(|| process_warning(workers)) {
        let _ = writeln!(io::stderr(), "mosrun: warning: {warning}");
    }
}

/// The user's other processes count too. The program would report only `EAGAIN`.
fn process_warning(workers: u64) -> Option<String> {
    let needed = JOB_PROCESSES + workers * PROCESSES_PER_WORKER;
    let shortage = ProcessLimit::below(needed)?.shortage();
    Some(format!(
        "{shortage}, but {workers} workers may need {needed}"
    ))
}

fn width_warning(workers: u64) -> Option<String> {
    if workers <= SMALL_POOL {
        return None;
    }
    let capacity = Capacity {
        hard_fd_limit: limits::own(RLIMIT_NOFILE).map_or(u64::MAX, |(_, hard)| hard),
        process_limit: ProcessLimit::lowest(),
        free_bytes: room::available().unwrap_or(u64::MAX).min(unused_share()),
    };
    capacity.warning(workers)
}

/// The free bytes of this node according to mosd, which knows a Slurm allocation that no cgroup enforces.
fn unused_share() -> u64 {
    let status = Client::connect(&Paths::from_env()).and_then(|mut it| cluster::status(&mut it));
    let load = status.ok().and_then(|it| it.me.load);
    load.map_or(u64::MAX, |(load, _)| u64::from(load.mem_free) << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_the_tightest_limit_and_a_count_that_fits() {
        let login_node = || Capacity {
            hard_fd_limit: 4096,
            process_limit: Some(ProcessLimit::example(4096)),
            free_bytes: 16 << 30,
        };
        assert_eq!(login_node().warning(1024), None);
        let check = |change: fn(&mut Capacity), resource, fitting| {
            let mut capacity = login_node();
            change(&mut capacity);
            let warning = capacity.warning(1024).unwrap();
            let advice = format!("--workers={fitting},");
            assert!(
                warning.contains(resource) && warning.contains(&advice),
                "{warning}"
            );
            assert_eq!(capacity.warning(fitting), None);
        };
        check(|it| it.hard_fd_limit = 1024, "ulimit -Hn", 288);
        check(
            |it| it.process_limit = Some(ProcessLimit::example(512)),
            "ulimit -u",
            224,
        );
        check(|it| it.free_bytes = 1500 << 20, "memory", 500);
    }
}
