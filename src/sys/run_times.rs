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
/// A thread that runs for less between two sleeps may be contending for a lock. Python's
/// interpreter passes its lock on every 5 ms.
const MIN_BURST_NS: u64 = 10_000_000;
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
    /// For a CPU: the sum over the threads that rarely sleep, and the longest wait of the others.
    /// Threads that take a lock in turn wait together for much more than they could use.
    pub waited: Duration,
    /// That of any thread.
    pub longest_wait: Duration,
}

impl Activity {
    /// Takes the wait of each thread, and whether it rarely sleeps.
    fn new(ran: Duration, waits: &[(Duration, bool)]) -> Activity {
        let of = |is_steady| {
            waits
                .iter()
                .filter(move |it| it.1 == is_steady)
                .map(|it| it.0)
        };
        Activity {
            ran,
            waited: of(true).sum::<Duration>() + of(false).max().unwrap_or_default(),
            longest_wait: waits.iter().map(|it| it.0).max().unwrap_or_default(),
        }
    }
}

/// The counters of one thread.
#[derive(Clone, Copy, Default)]
struct Thread {
    wait_ns: u64,
    /// These two are as of the last interval in which it waited.
    cpu_ns: u64,
    sleeps: u64,
}

impl Thread {
    /// Takes newer counters, and returns whether it has rarely slept since the last ones.
    fn rarely_sleeps(&mut self, cpu_ns: u64, sleeps: u64) -> bool {
        let ran_ns = cpu_ns.saturating_sub(std::mem::replace(&mut self.cpu_ns, cpu_ns));
        let slept = sleeps.saturating_sub(std::mem::replace(&mut self.sleeps, sleeps));
        ran_ns / MIN_BURST_NS >= slept
    }
}

/// How often a thread has given up its CPU in order to sleep.
fn count_sleeps(tid: i32) -> Option<u64> {
    let status = std::fs::read(format!("/proc/{tid}/status")).ok()?;
    let mut lines = status.split(|it| *it == b'\n');
    let value = lines.find_map(|it| it.strip_prefix(b"voluntary_ctxt_switches:"))?;
    str::from_utf8(value).ok()?.trim().parse().ok()
}

/// Follows the threads of a process other than the first, which `/proc/PID/schedstat` omits.
#[derive(Default)]
pub(crate) struct OtherThreads {
    /// Their CPU time at the last measurement, and when they were last read.
    ran_ns: Option<u64>,
    read_at_ns: u64,
    threads: HashMap<i32, Thread>,
}

impl OtherThreads {
    /// `ran_ns` is the CPU time of the process, less that of its first thread. The first call
    /// measures nothing. Threads that sleep cost no syscall.
    pub(crate) fn measure(&mut self, pid: i32, ran_ns: u64, interval: Duration) -> Activity {
        let before = self.ran_ns.replace(ran_ns);
        let ran = Duration::from_nanos(ran_ns.saturating_sub(before.unwrap_or(ran_ns)));
        if ran_ns < self.read_at_ns + MIN_PROGRESS_NS {
            return Activity::new(ran, &[]);
        }
        self.read_at_ns = ran_ns;
        let (known, mut waits) = (std::mem::take(&mut self.threads), Vec::new());
        let threads = procfs::threads(pid).unwrap_or_default().into_iter();
        for tid in threads.filter(|it| *it != pid).take(MAX_WAITING_THREADS) {
            let times = RunTimes::of_thread(tid);
            let mut thread = known.get(&tid).copied().unwrap_or_default();
            let earlier = std::mem::replace(&mut thread.wait_ns, times.wait_ns);
            if times.wait_ns > earlier {
                let is_steady =
                    count_sleeps(tid).is_some_and(|it| thread.rarely_sleeps(times.cpu_ns, it));
                let waited = Duration::from_nanos(times.wait_ns - earlier).min(interval);
                waits.extend(before.map(|_| (waited, is_steady)));
            }
            self.threads.insert(tid, thread);
        }
        Activity::new(ran, &waits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_waits_of_threads_that_rarely_sleep_add_up() {
        // Each has run for 60 ms, and waited for 500 ms.
        let waited_ms = |sleeps: &[u64]| {
            let wait = |it: &u64| {
                let is_steady = Thread::default().rarely_sleeps(60_000_000, *it);
                (Duration::from_millis(500), is_steady)
            };
            let waits = Vec::from_iter(sleeps.iter().map(wait));
            Activity::new(Duration::ZERO, &waits).waited.as_millis()
        };
        assert_eq!(waited_ms(&[80; 16]), 500);
        assert_eq!(waited_ms(&[0, 0, 1, 2]), 2000);
        assert_eq!(waited_ms(&[0, 0, 80, 80]), 1500);
    }

    #[test]
    fn a_thread_is_judged_by_its_latest_sleeps() {
        let mut thread = Thread::default();
        assert!(!thread.rarely_sleeps(100_000_000, 1000));
        assert!(thread.rarely_sleeps(200_000_000, 1001));
        assert!(count_sleeps(crate::sys::process::pid()).is_some());
    }
}
