//! Checks the resource limits that a new node inherits.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit};

use crate::sys::process_limit::ProcessLimit;
use crate::wire::units::bytes;

/// The processes and threads that a running agent must be able to add: its daemons, and a job with
/// one migration.
const REQUIRED_PROCESSES: u64 = 16;
/// With less room, `mos up` may fail before an agent can check it, or a small pool may not migrate.
const AMPLE_PROCESSES: u64 = 64;
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Counting the processes of a large login node may take at most this fraction of the time.
const WATCH_COST_DIVISOR: u32 = 2000;
const MAX_WATCH_INTERVAL: Duration = Duration::from_secs(60);
/// A shortage that comes and goes is reported at most this often.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3600);

/// Fails if this machine could not run a node with a job.
pub fn check_processes() -> io::Result<()> {
    ProcessLimit::below(REQUIRED_PROCESSES).map_or(Ok(()), |limit| {
        Err(io::Error::other(format!(
            "{}, but a node needs {REQUIRED_PROCESSES}; raise that limit, or end other processes",
            limit.shortage()
        )))
    })
}

/// `is_login_node`: the job's processes will run in allocations, which have other limits.
pub fn warn(command: &str, is_login_node: bool) {
    if let Some(limit) = ProcessLimit::below(AMPLE_PROCESSES) {
        let shortage = limit.shortage();
        eprintln!("{command}: warning: {shortage}; threads count too, and mos may fail");
    }
    let stays = "also applies to processes on other nodes";
    let inherited = [
        (Resource::As, "virtual memory (ulimit -v)", stays),
        (Resource::Data, "data (ulimit -d)", stays),
        (
            Resource::Fsize,
            "file size (ulimit -f)",
            "also applies on other nodes, and larger processes cannot be frozen",
        ),
    ];
    for (resource, name, effect) in inherited.into_iter().filter(|_| is_login_node) {
        if let Some(limit) = getrlimit(resource).current {
            let limit = bytes(limit as f64);
            eprintln!("{command}: warning: this machine's limit of {limit} on {name} {effect}");
        }
    }
}

/// No warden runs on the login node of `--via`, so nothing watches the CPU time of its link process.
pub fn relay_warning() -> Option<String> {
    getrlimit(Resource::Cpu).current.map(|seconds| {
        format!(
            "the CPU time limit of {seconds} s (ulimit -t) applies to the process that forwards \
             all traffic; the nodes are lost if it reaches that limit"
        )
    })
}

/// Reports when the user's other processes have used up a limit, as they may while a job is pending.
/// Call after signals have been blocked.
pub fn watch_processes() -> io::Result<()> {
    let watch = || loop {
        let begun = Instant::now();
        let mut interval = REPEAT_INTERVAL;
        if let Some(limit) = ProcessLimit::reached() {
            let advice = "mos cannot submit jobs or admit nodes at that limit";
            let _ = writeln!(
                io::stderr(),
                "mos up: warning: {}; {advice}",
                limit.shortage()
            );
        } else {
            interval =
                (begun.elapsed() * WATCH_COST_DIVISOR).clamp(WATCH_INTERVAL, MAX_WATCH_INTERVAL);
        }
        std::thread::sleep(interval);
    };
    match ProcessLimit::lowest() {
        Some(_) => std::thread::Builder::new().spawn::<_, ()>(watch).map(drop),
        None => Ok(()),
    }
}
