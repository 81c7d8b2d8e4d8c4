//! Measures how a process spends its time, from which it earns its budget under `--workers`.

use std::io;
use std::time::{Duration, Instant};

use super::budget::Activity;
use crate::guest::task::{Current, padded};
use crate::image::format::calls::Calls;
use crate::sys::ids::Pid;
use crate::sys::mem::word64;
use crate::sys::run_times::RunTimes;
use crate::sys::{abi, process, tracked};
use crate::wire::warden::{self, Subject};

/// Waits are read from procfs, and the children's time takes two requests. Both are measured only for a
/// process that is short of credit, and at most this often.
const WAIT_INTERVAL: Duration = Duration::from_millis(50);
const CHILDREN_INTERVAL: Duration = Duration::from_secs(1);
/// A longer request to a queue shows that the pool has no task, and not that home is busy.
const MIN_IDLE: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct ActivityMeter {
    /// The CPU time of the process on this node, and of its children, as far as it has been returned.
    cpu: Duration,
    children: Duration,
    /// When the waits were last measured, and for how long its threads or its host had been runnable by then.
    waits_at: Instant,
    runnable: Duration,
    /// The time in short and in long requests to queues since then.
    queued: Duration,
    idle: Duration,
    has_new_children: bool,
    children_due_at: Instant,
}

impl ActivityMeter {
    pub fn new() -> ActivityMeter {
        ActivityMeter {
            cpu: Duration::ZERO,
            children: Duration::ZERO,
            waits_at: Instant::now(),
            runnable: Duration::ZERO,
            queued: Duration::ZERO,
            idle: Duration::ZERO,
            has_new_children: false,
            children_due_at: Instant::now(),
        }
    }

    pub fn on_queue_request(&mut self, duration: Duration) {
        match duration < MIN_IDLE {
            true => self.queued += duration,
            false => self.idle += duration,
        }
    }

    pub fn on_wait_for_child(&mut self) {
        self.has_new_children = true;
    }

    /// What the process has done since the last call. Unless it `is_short` of credit, all but its own CPU
    /// time is left for a later call.
    pub fn take(&mut self, current: &mut Current, is_short: bool) -> io::Result<Activity> {
        let (now, pid) = (Instant::now(), current.pid());
        let cpu_ns = tracked::cpu_ns(pid).unwrap_or(0);
        let mut activity = Activity {
            cpu: advance(&mut self.cpu, Duration::from_nanos(cpu_ns)),
            ..Activity::default()
        };
        if is_short && now >= self.waits_at + WAIT_INTERVAL {
            // The time in which its host works, or waits for a CPU, is no wait of the program.
            let host_ns =
                process::thread_ns() as u64 + RunTimes::of_thread(process::gettid()).wait_ns;
            let runnable = cpu_ns + RunTimes::of_process(pid.0, cpu_ns).wait_ns + host_ns;
            // The waits of a thread are forgotten when it exits.
            let before = std::mem::replace(&mut self.runnable, Duration::from_nanos(runnable));
            let elapsed = now - std::mem::replace(&mut self.waits_at, now);
            let blocked = elapsed.saturating_sub(self.runnable.saturating_sub(before));
            activity.queued = std::mem::take(&mut self.queued).min(blocked);
            activity.idle = std::mem::take(&mut self.idle).min(blocked - activity.queued);
            activity.waited = blocked - activity.queued - activity.idle;
        }
        if is_short && now >= self.children_due_at && std::mem::take(&mut self.has_new_children) {
            self.children_due_at = now + CHILDREN_INTERVAL;
            activity.children = advance(&mut self.children, children_time(current)?);
        }
        Ok(activity)
    }
}

/// Raises `counted` to `total`, and returns the difference.
fn advance(counted: &mut Duration, total: Duration) -> Duration {
    let difference = total.saturating_sub(*counted);
    *counted += difference;
    difference
}

/// The CPU time of the children that the process has waited for, at home and on other nodes.
fn children_time(current: &mut Current) -> io::Result<Duration> {
    const RUSAGE_LEN: u64 = size_of::<libc::rusage>() as u64;
    let (deputy, args) = (current.deputy(), padded([libc::RUSAGE_CHILDREN as u64]));
    let remote_ns = deputy.call_warden(warden::RemoteTime(Subject::Children, Pid(0)))?;
    let (0, usage) = deputy.call_out(abi::SYS_GETRUSAGE, args, 1, RUSAGE_LEN)? else {
        return Ok(Duration::ZERO);
    };
    let time_at = |offset| {
        Duration::from_secs(word64(&usage, offset))
            + Duration::from_micros(word64(&usage, offset + 8))
    };
    let at_home = time_at(std::mem::offset_of!(libc::rusage, ru_utime))
        + time_at(std::mem::offset_of!(libc::rusage, ru_stime));
    Ok(at_home + Duration::from_nanos(remote_ns.unwrap_or(0)))
}
