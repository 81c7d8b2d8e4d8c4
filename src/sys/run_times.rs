//! How the kernel has scheduled the threads of a process.

use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::procfs;

/// Further threads are not read.
const MAX_THREADS: usize = 64;
/// The same for [`OtherThreads`]. The CPU time of further ones still counts.
const MAX_WAITING_THREADS: usize = 256;
/// Threads that have run for less since they were last read are not read again.
const MIN_PROGRESS_NS: u64 = 10_000_000;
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

/// What the threads of a process other than the first have done in an interval.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    pub ran: Duration,
    /// For a CPU: all of them together, and the one that has waited longest.
    pub waited: Duration,
    pub longest_wait: Duration,
}

/// Follows the threads of a process other than the first, which `/proc/PID/schedstat` omits.
#[derive(Default)]
pub(crate) struct OtherThreads {
    /// Their CPU time at the last measurement, and when they were last read.
    ran_ns: Option<u64>,
    read_at_ns: u64,
    waited_ns: HashMap<i32, u64>,
}

impl OtherThreads {
    /// `ran_ns` is the CPU time of the process, less that of its first thread. The first call
    /// measures nothing. Threads that sleep cost no syscall.
    pub(crate) fn measure(&mut self, pid: i32, ran_ns: u64, interval: Duration) -> Activity {
        let before = self.ran_ns.replace(ran_ns);
        let mut activity = Activity {
            ran: Duration::from_nanos(ran_ns.saturating_sub(before.unwrap_or(ran_ns))),
            ..Activity::default()
        };
        if ran_ns < self.read_at_ns + MIN_PROGRESS_NS {
            return activity;
        }
        self.read_at_ns = ran_ns;
        let known = std::mem::take(&mut self.waited_ns);
        let threads = procfs::threads(pid).unwrap_or_default().into_iter();
        for tid in threads.filter(|it| *it != pid).take(MAX_WAITING_THREADS) {
            let total = RunTimes::of_thread(tid).wait_ns;
            self.waited_ns.insert(tid, total);
            let earlier = before.map_or(total, |_| known.get(&tid).copied().unwrap_or(0));
            let waited = Duration::from_nanos(total.saturating_sub(earlier)).min(interval);
            activity.waited += waited;
            activity.longest_wait = activity.longest_wait.max(waited);
        }
        activity
    }
}
