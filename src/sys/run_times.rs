//! How the kernel has scheduled the threads of a process.

use serde::{Deserialize, Serialize};

use super::procfs;

/// Further threads are not read.
const MAX_THREADS: usize = 64;
/// A process is threaded if no thread has used this percentage of its CPU time.
const MAX_SHARE: u64 = 70;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunTimes {
    pub cpu_ns: u64,
    /// How long its present threads have waited for a CPU. 0 if the kernel does not count that.
    pub wait_ns: u64,
    /// Several threads share the work.
    pub is_threaded: bool,
}

impl RunTimes {
    /// `cpu_ns` is the value of the process's CPU clock.
    pub(crate) fn of_process(pid: i32, cpu_ns: u64) -> RunTimes {
        let threads = procfs::threads(pid).unwrap_or_default();
        let threads = threads.into_iter().take(MAX_THREADS);
        let threads = Vec::from_iter(threads.map(RunTimes::of_thread));
        let times = threads.iter().map(|it| it.cpu_ns);
        RunTimes {
            cpu_ns,
            wait_ns: threads.iter().map(|it| it.wait_ns).sum(),
            is_threaded: times.clone().max().unwrap_or(0) < times.sum::<u64>() / 100 * MAX_SHARE,
        }
    }

    pub(crate) fn of_thread(tid: i32) -> RunTimes {
        let (cpu_ns, wait_ns) = procfs::schedule(tid).unwrap_or_default();
        RunTimes {
            cpu_ns,
            wait_ns,
            is_threaded: false,
        }
    }
}
