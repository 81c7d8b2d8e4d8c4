//! The measured and predicted usage of one running program or forked child.

use std::time::{Duration, Instant};

use crate::home::habits::{A_CALL, Habits, Used, WHOLE, WORTHWHILE, name_of_children};
use crate::home::warden::placement::scripts::Commands;
use crate::sys::{procfs, tracked};
use crate::wire::control::{Begins, Forecast};

/// A process that has used more CPU time is left to the balancer.
const MAX_SECONDS: f64 = 1.0;
/// A program is sampled at a fraction of its age, within these bounds.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
const AGE_DIVISOR: u32 = 8;
const MAX_INTERVAL: Duration = Duration::from_secs(2);
/// The same for detailed samples, which also count syscalls.
const DETAIL_DIVISOR: u32 = 2;

pub struct Sample {
    pub program: Vec<u8>,
    pub begins: Begins,
    /// Set for a forked child that has not executed a program.
    pub parent: Option<i32>,
    /// When it last had a child worth migrating.
    pub forked: Option<Instant>,
    /// The time of the next sample.
    pub next: Instant,
    /// Remote CPU time in nanoseconds.
    pub away: u64,
    pub commands: Commands,
    since: Instant,
    seen: Instant,
    detail_at: Instant,
    is_counted: bool,
    /// The process's usage at home at the exec, and at the last sample.
    before: Used,
    now: Used,
    /// The CPU seconds at which it becomes a candidate for placement.
    offer_at: f64,
}

impl Sample {
    /// `former` is the previous program of the same process.
    pub fn executed(program: Vec<u8>, former: Option<&Sample>, expected: Option<Used>) -> Sample {
        let (now, before) = (
            Instant::now(),
            former.map(|run| run.now).unwrap_or_default(),
        );
        // Its placement has already accounted for the predicted usage.
        let outgrown = expected.map_or(0.0, |used| 2.0 * used.seconds);
        Sample {
            program,
            begins: Begins::Unasked,
            parent: None,
            forked: None,
            next: now + MIN_INTERVAL,
            away: 0,
            commands: Commands::default(),
            since: now,
            seen: now,
            detail_at: now,
            is_counted: false,
            before,
            now: before,
            offer_at: outgrown.max(WORTHWHILE),
        }
    }

    /// A child of this program, whose own pid is `pid`.
    pub fn child(&self, pid: i32) -> Sample {
        Sample {
            parent: Some(pid),
            ..Sample::executed(name_of_children(&self.program), None, None)
        }
    }

    pub fn was_seen(&self) -> bool {
        self.seen > self.since
    }

    pub fn needs_detail(&self, now: Instant) -> bool {
        now >= self.detail_at
    }

    /// Returns false if the process has exited.
    pub fn measure(&mut self, pid: i32, now: Instant, detailed: bool) -> bool {
        let clock = tracked::clock_ns(tracked::process_clock(pid));
        match clock.map(|ns| ns as f64 / 1e9) {
            Ok(seconds) if seconds >= self.now.seconds => self.now.seconds = seconds,
            _ => return false,
        }
        let counts = self.used().seconds >= WORTHWHILE || self.begins == Begins::There;
        if counts && (detailed || !self.is_counted || self.is_outgrown()) {
            self.count_calls(pid);
        }
        let age = now - self.since;
        let after = |part| now + (age / part).clamp(MIN_INTERVAL, MAX_INTERVAL);
        (self.seen, self.next) = (now, after(AGE_DIVISOR));
        if detailed {
            self.detail_at = after(DETAIL_DIVISOR);
        }
        // A subshell has no exec at which it could be placed.
        if detailed && self.parent.is_none() {
            self.commands.count(pid, &self.program, age);
        }
        true
    }

    /// The kernel counts only reads and writes. Other syscalls are estimated from system time.
    fn count_calls(&mut self, pid: i32) {
        let (Ok((calls, bytes)), Ok(stat)) = (procfs::transfers(pid), procfs::stat(pid)) else {
            return;
        };
        self.is_counted = true;
        let mostly = self.begins != Begins::There && stat.stime_ns > stat.utime_ns + self.away;
        let others = if mostly {
            stat.stime_ns as f64 / 1e9 / A_CALL
        } else {
            0.0
        };
        (self.now.calls, self.now.bytes) = (others.max(calls as f64), bytes as f64);
    }

    pub fn used(&self) -> Used {
        let mut used = self
            .now
            .with(self.before, |now, before| (now - before).max(0.0));
        used.seconds += self.away as f64 / 1e9;
        used
    }

    /// The total after its exit, assuming that it ran for half of the last interval.
    pub fn used_in_all(&self, now: Instant) -> Used {
        let mut used = self.used();
        if self.was_seen() && self.away == 0 {
            let share = used.seconds / (self.seen - self.since).as_secs_f64();
            // The delay of a late sample does not count.
            used.seconds += share.min(1.0) * (now.min(self.next) - self.seen).as_secs_f64() / 2.0;
        }
        used
    }

    /// Whether it is an unknown script that is long enough to be placed as a whole.
    pub fn is_new_script(&self, habits: &Habits) -> bool {
        let is_long = self
            .commands
            .used()
            .is_some_and(|used| used.seconds >= WHOLE);
        is_long && habits.expected(&self.program).is_none()
    }

    /// Adds its usage to the history.
    pub fn record(&self, habits: &mut Habits, used: Used) {
        habits.learn(&self.program, used);
        match self.commands.used() {
            Some(_) if self.commands.spread() => habits.forget_commands(&self.program),
            // For remote commands, the home kernel has measured only the deputies.
            Some(used) if self.begins != Begins::There => {
                habits.learn_commands(&self.program, used)
            }
            _ => {}
        }
    }

    /// True each time that its CPU time has doubled beyond the prediction.
    pub fn has_outgrown(&mut self) -> bool {
        let due = self.is_outgrown();
        if due {
            self.is_placed_for(self.used().seconds);
        }
        due
    }

    fn is_outgrown(&self) -> bool {
        self.begins != Begins::There
            && (self.offer_at..MAX_SECONDS).contains(&self.used().seconds)
            && self.since.elapsed() < MAX_INTERVAL
    }

    pub fn is_placed_for(&mut self, seconds: f64) {
        self.offer_at = 2.0 * seconds;
    }

    /// Its remaining usage: as predicted, and at least as much as it has used.
    pub fn forecast(&self, expected: Option<Used>) -> Forecast {
        let left = self.used().with(expected.unwrap_or_default(), |used, all| {
            used.max(all - used)
        });
        Forecast {
            milliseconds: (left.seconds * 1000.0) as u32,
            calls: left.calls as u32,
            kilobytes: (left.bytes / 1000.0) as u32,
            runs_with: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_that_uses_more_than_expected_is_offered_ever_more_rarely() {
        let expected = Some(Used {
            seconds: 0.1,
            ..Used::default()
        });
        let mut run = Sample::executed(b"/bin/a".to_vec(), None, expected);
        run.since += Duration::from_secs(3600);
        assert_eq!(run.forecast(expected).milliseconds, 100);
        let offered = [0.125, 0.25, 0.375, 0.5, 2.0].map(|seconds| {
            run.now.seconds = seconds;
            run.has_outgrown()
                .then(|| run.forecast(expected).milliseconds)
        });
        assert_eq!(offered, [None, Some(250), None, Some(500), None]);
        assert_eq!(run.child(7).child(8).program, b"/bin/a (forked)");
    }
}
