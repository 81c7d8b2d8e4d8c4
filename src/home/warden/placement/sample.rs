//! The measured and predicted usage of one running program or forked child.

use std::time::{Duration, Instant};

use crate::home::habits::{A_CALL, Habits, Used, WHOLE, WORTHWHILE, name_of_children};
use crate::home::warden::placement::scripts::Commands;
use crate::home::warden::tree::children_of;
use crate::sys::ids::Pid;
use crate::sys::{procfs, tracked};
use crate::wire::control::{Begins, Forecast};

/// A process that has used more CPU time is left to the balancer.
const MAX_SECONDS: f64 = 1.0;
/// The CPU time that Python may need before it can announce itself.
const INTERPRETER_START_SECONDS: f64 = 0.5;
/// A program is sampled at a fraction of its age, within these bounds.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
const AGE_DIVISOR: u32 = 8;
const MAX_INTERVAL: Duration = Duration::from_secs(2);
/// The interval for a remote process whose deputy does not run.
const IDLE_INTERVAL: Duration = Duration::from_secs(20);
/// The same for detailed samples, which also count syscalls.
const DETAIL_DIVISOR: u32 = 2;
/// A program's first reads at home are assumed to be of installed software, which needs no requests.
/// A remote run shows the true number.
const SOFTWARE_READS: u64 = 400;

pub struct Sample {
    pub program: Vec<u8>,
    pub begins: Begins,
    /// Set for a forked child that has not executed a program.
    pub parent: Option<Pid>,
    /// When it last had a child worth migrating.
    pub forked_at: Option<Instant>,
    /// The time of the next sample.
    pub next_at: Instant,
    /// Remote CPU time in nanoseconds.
    pub remote_ns: u64,
    pub commands: Commands,
    pub has_children: bool,
    /// Its workers announce themselves.
    pub has_pool: bool,
    /// Its parent has such a pool, or it is its parent's resource tracker, so no prediction applies to it.
    pub is_in_pool: bool,
    pub is_helper: bool,
    /// It was restarted from a checkpoint, so its usage is only a part of its program's.
    pub(crate) is_restored: bool,
    /// It is placed as a worker whatever its history, because home is short of memory.
    pub is_assumed_worker: bool,
    /// The CPU seconds that it had used when it last started a child.
    pub seconds_at_fork: f64,
    started_at: Instant,
    sampled_at: Instant,
    detail_at: Instant,
    has_syscall_count: bool,
    /// The process's usage at home at the exec, and at the last sample.
    at_exec: Used,
    latest: Used,
    /// The CPU seconds at which it becomes a candidate for placement.
    threshold: f64,
    /// Its children when they were last read, and its CPU seconds at home before that.
    children: Option<(Vec<Pid>, f64)>,
}

impl Sample {
    /// `previous` is the previous program of the same process.
    pub fn on_exec(program: Vec<u8>, previous: Option<&Sample>, expected: Option<Used>) -> Sample {
        let (now, at_exec) = (
            Instant::now(),
            previous.map(|sample| sample.latest).unwrap_or_default(),
        );
        // Its placement has already accounted for the predicted usage.
        let threshold = expected.map_or(0.0, |used| 2.0 * used.seconds);
        Sample {
            program,
            begins: Begins::Unasked,
            parent: None,
            forked_at: None,
            next_at: now + MIN_INTERVAL,
            remote_ns: 0,
            commands: Commands::default(),
            has_children: false,
            has_pool: false,
            is_in_pool: false,
            is_helper: false,
            is_restored: false,
            is_assumed_worker: false,
            seconds_at_fork: 0.0,
            started_at: now,
            sampled_at: now,
            detail_at: now,
            has_syscall_count: false,
            at_exec,
            latest: at_exec,
            threshold: threshold.max(WORTHWHILE),
            children: None,
        }
    }

    /// A child of this program, whose own pid is `pid`.
    pub fn on_fork(&self, pid: Pid) -> Sample {
        Sample {
            parent: Some(pid),
            is_in_pool: self.has_pool,
            ..Sample::on_exec(name_of_children(&self.program), None, None)
        }
    }

    /// Whether it belongs to a pool whose workers may still be announcing themselves.
    pub fn is_starting_in_pool(&self) -> bool {
        const MAX_AGE: Duration = Duration::from_secs(20);
        self.is_in_pool
            && self.used().seconds < INTERPRETER_START_SECONDS
            && self.started_at.elapsed() < MAX_AGE
    }

    pub fn was_sampled(&self) -> bool {
        self.sampled_at > self.started_at
    }

    pub fn needs_detail(&self, now: Instant) -> bool {
        now >= self.detail_at
    }

    /// Skips the sample of an older, childless process that has not run since the last one. The
    /// next is due at a multiple of the interval after `epoch`, so that all share a wake-up.
    pub fn skip_if_idle(&mut self, pid: Pid, epoch: Instant, now: Instant) -> bool {
        let age = now - self.started_at;
        let interval = match self.remote_ns {
            1.. if age > IDLE_INTERVAL / 2 => IDLE_INTERVAL.as_secs(),
            _ if age > AGE_DIVISOR * MAX_INTERVAL => MAX_INTERVAL.as_secs(),
            _ => return false,
        };
        let is_idle = !self.has_children
            && tracked::cpu_ns(pid).is_some_and(|ns| ns as f64 / 1e9 == self.latest.seconds);
        if is_idle {
            let next = ((now - epoch).as_secs() + 1).next_multiple_of(interval);
            (self.sampled_at, self.next_at) = (now, epoch + Duration::from_secs(next));
        }
        is_idle
    }

    /// Returns false if the process has exited.
    pub fn measure(&mut self, pid: Pid, now: Instant, detailed: bool) -> bool {
        let clock = tracked::clock_ns(tracked::process_clock(pid.0));
        match clock.map(|ns| ns as f64 / 1e9) {
            Ok(seconds) if seconds >= self.latest.seconds => self.latest.seconds = seconds,
            _ => return false,
        }
        let counts = self.used().seconds >= WORTHWHILE || self.begins == Begins::There;
        if counts && (detailed || !self.has_syscall_count || self.has_overrun()) {
            self.count_syscalls(pid);
        }
        let age = now - self.started_at;
        let after = |part| now + (age / part).clamp(MIN_INTERVAL, MAX_INTERVAL);
        (self.sampled_at, self.next_at) = (now, after(AGE_DIVISOR));
        if detailed {
            self.detail_at = after(DETAIL_DIVISOR);
        }
        // A subshell has no exec at which it could be placed.
        if detailed && self.parent.is_none() {
            self.commands.count(pid, &self.program, age);
        }
        true
    }

    /// Call after [`Sample::measure`]. A process that has not run has not forked, so its children are
    /// read again only if one fails `is_running`.
    pub(super) fn children(&mut self, pid: Pid, is_running: impl Fn(&Pid) -> bool) -> Vec<Pid> {
        let seconds = self.latest.seconds;
        self.children
            .take_if(|(all, at)| *at != seconds || !all.iter().all(is_running));
        let read = || (children_of(pid).collect(), seconds);
        self.children.get_or_insert_with(read).0.clone()
    }

    /// The kernel counts only reads and writes. Other syscalls are estimated from system time.
    fn count_syscalls(&mut self, pid: Pid) {
        let (Ok([[reads, writes], bytes]), Ok(stat)) =
            (procfs::io_counts(pid.0), procfs::stat(pid.0))
        else {
            return;
        };
        let calls = match self.begins {
            Begins::There => reads + writes,
            _ => reads.saturating_sub(SOFTWARE_READS) + writes,
        };
        self.has_syscall_count = true;
        let mostly_system =
            self.begins != Begins::There && stat.stime_ns > stat.utime_ns + self.remote_ns;
        let others = if mostly_system {
            stat.stime_ns as f64 / 1e9 / A_CALL
        } else {
            0.0
        };
        let bytes = bytes.iter().sum::<u64>() as f64;
        (self.latest.calls, self.latest.bytes) = (others.max(calls as f64), bytes);
    }

    pub fn used(&self) -> Used {
        let mut used = self
            .latest
            .with(self.at_exec, |latest, at_exec| (latest - at_exec).max(0.0));
        used.seconds += self.remote_ns as f64 / 1e9;
        used
    }

    /// The total after its exit, assuming that it ran for half of the last interval.
    pub fn final_usage(&self, now: Instant) -> Used {
        let mut used = self.used();
        if self.was_sampled() && self.remote_ns == 0 {
            let share = used.seconds / (self.sampled_at - self.started_at).as_secs_f64();
            // The delay of a late sample does not count.
            used.seconds +=
                share.min(1.0) * (now.min(self.next_at) - self.sampled_at).as_secs_f64() / 2.0;
        }
        used
    }

    /// Whether it is an unknown script that is long enough to be placed as a whole.
    pub fn is_new_script(&self, history: &Habits) -> bool {
        let is_long = self
            .commands
            .used()
            .is_some_and(|used| used.seconds >= WHOLE);
        is_long && history.expected(&self.program).is_none()
    }

    /// Adds its usage to the history.
    pub fn record(&self, history: &mut Habits, used: Used) {
        if self.is_restored {
            return;
        }
        history.learn(&self.program, used);
        match self.commands.used() {
            Some(_) if self.commands.prefer_separate() => history.forget_commands(&self.program),
            // For remote commands, the home kernel has measured only the deputies.
            Some(used) if self.begins != Begins::There => {
                history.learn_commands(&self.program, used)
            }
            _ => {}
        }
    }

    /// True each time that its CPU time has doubled beyond the prediction.
    pub fn take_overrun(&mut self) -> bool {
        let due = self.has_overrun();
        if due {
            self.set_placed_for(self.used().seconds);
        }
        due
    }

    fn has_overrun(&self) -> bool {
        self.begins != Begins::There
            && (self.threshold..MAX_SECONDS).contains(&self.used().seconds)
            && self.started_at.elapsed() < MAX_INTERVAL
    }

    /// Keeps it from being placed by its usage while it may still announce itself.
    pub fn await_announcement(&mut self) {
        self.threshold = INTERPRETER_START_SECONDS;
    }

    pub fn set_placed_for(&mut self, seconds: f64) {
        self.threshold = 2.0 * seconds;
    }

    /// Its remaining usage: as predicted, and at least as much as it has used.
    pub fn forecast(&self, expected: Option<Used>) -> Forecast {
        let remaining = self.used().with(expected.unwrap_or_default(), |used, all| {
            used.max(all - used)
        });
        Forecast {
            milliseconds: (remaining.seconds * 1000.0) as u32,
            calls: remaining.calls as u32,
            kilobytes: (remaining.bytes / 1000.0) as u32,
            runs_with: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threshold_doubles_after_each_overrun() {
        let expected = Some(Used {
            seconds: 0.1,
            ..Used::default()
        });
        let mut sample = Sample::on_exec(b"/bin/a".to_vec(), None, expected);
        sample.started_at += Duration::from_secs(3600);
        assert_eq!(sample.forecast(expected).milliseconds, 100);
        let offered = [0.125, 0.25, 0.375, 0.5, 2.0].map(|seconds| {
            sample.latest.seconds = seconds;
            sample
                .take_overrun()
                .then(|| sample.forecast(expected).milliseconds)
        });
        assert_eq!(offered, [None, Some(250), None, Some(500), None]);
        assert_eq!(
            sample.on_fork(Pid(7)).on_fork(Pid(8)).program,
            b"/bin/a (forked)"
        );
    }
}
