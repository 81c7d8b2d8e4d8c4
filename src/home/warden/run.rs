//! One run of a program, or of a child that it has forked: what it has used so far, and what it may still use.

use std::time::{Duration, Instant};

use crate::home::habits::{A_CALL, Habits, Used, WHOLE, WORTHWHILE, name_of_children};
use crate::home::warden::commands::Commands;
use crate::sys::{procfs, tracked};
use crate::wire::control::{Begins, Forecast};

/// One that has used more is left to the balancer.
const YOUNG: f64 = 1.0;
/// How soon a new program is looked at, and how often later: after this part of its age.
const FIRST_LOOK: Duration = Duration::from_millis(10);
const PART: u32 = 8;
const LAST_LOOK: Duration = Duration::from_secs(2);
/// The same for what takes longer to find out than its clock.
const CLOSE_PART: u32 = 2;

pub struct Run {
    pub program: Vec<u8>,
    pub begins: Begins,
    /// Who has forked it, if it has executed nothing.
    pub parent: Option<i32>,
    /// When a child of it last turned out to be worth a move.
    pub forked: Option<Instant>,
    /// When it is looked at next.
    pub next: Instant,
    /// CPU time of its process away from home, in nanoseconds.
    pub away: u64,
    pub commands: Commands,
    since: Instant,
    seen: Instant,
    /// From when on the next look is a close one.
    close_at: Instant,
    is_counted: bool,
    /// Its process at home when it began, and when it was looked at.
    before: Used,
    now: Used,
    /// When it has used so many seconds, it is offered to other nodes.
    offer_at: f64,
}

impl Run {
    /// A program that a process is about to execute. `former`: what that process was before.
    pub fn executed(program: Vec<u8>, former: Option<&Run>, expected: Option<Used>) -> Run {
        let (now, before) = (
            Instant::now(),
            former.map(|run| run.now).unwrap_or_default(),
        );
        // It has been placed for what was expected of it.
        let outgrown = expected.map_or(0.0, |used| 2.0 * used.seconds);
        Run {
            program,
            begins: Begins::Unasked,
            parent: None,
            forked: None,
            next: now + FIRST_LOOK,
            away: 0,
            commands: Commands::default(),
            since: now,
            seen: now,
            close_at: now,
            is_counted: false,
            before,
            now: before,
            offer_at: outgrown.max(WORTHWHILE),
        }
    }

    /// A child of this one, which is process `pid`.
    pub fn child(&self, pid: i32) -> Run {
        Run {
            parent: Some(pid),
            ..Run::executed(name_of_children(&self.program), None, None)
        }
    }

    pub fn was_seen(&self) -> bool {
        self.seen > self.since
    }

    /// Whether it is time for a close look, which also counts its calls.
    pub fn needs_close_look(&self, now: Instant) -> bool {
        now >= self.close_at
    }

    /// Measures it; false: it has ended.
    pub fn look(&mut self, pid: i32, now: Instant, closely: bool) -> bool {
        let clock = tracked::clock_ns(tracked::process_clock(pid));
        match clock.map(|ns| ns as f64 / 1e9) {
            Ok(seconds) if seconds >= self.now.seconds => self.now.seconds = seconds,
            _ => return false,
        }
        let counts = self.used().seconds >= WORTHWHILE || self.begins == Begins::There;
        if counts && (closely || !self.is_counted || self.is_outgrown()) {
            self.count_calls(pid);
        }
        let age = now - self.since;
        let after = |part| now + (age / part).clamp(FIRST_LOOK, LAST_LOOK);
        (self.seen, self.next) = (now, after(PART));
        if closely {
            self.close_at = after(CLOSE_PART);
        }
        // A subshell has no start at which it could be placed.
        if closely && self.parent.is_none() {
            self.commands.count(pid, &self.program, age);
        }
        true
    }

    /// The kernel counts reads and writes. Who spends most of his time there makes other calls.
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

    /// It has ended since it was looked at: it is taken to have gone on as before for half of that time.
    pub fn used_in_all(&self, now: Instant) -> Used {
        let mut used = self.used();
        if self.was_seen() && self.away == 0 {
            let share = used.seconds / (self.seen - self.since).as_secs_f64();
            // A look that came late says nothing.
            used.seconds += share.min(1.0) * (now.min(self.next) - self.seen).as_secs_f64() / 2.0;
        }
        used
    }

    /// Whether it is a script that was not known, and has run for long enough to go as a whole.
    pub fn is_new_script(&self, habits: &Habits) -> bool {
        let is_long = self
            .commands
            .used()
            .is_some_and(|used| used.seconds >= WHOLE);
        is_long && habits.expected(&self.program).is_none()
    }

    /// It has used so much.
    pub fn teach(&self, habits: &mut Habits, used: Used) {
        habits.learn(&self.program, used);
        match self.commands.used() {
            Some(_) if self.commands.spread() => habits.forget_commands(&self.program),
            // Of those that ran elsewhere, the kernel here has counted the deputies.
            Some(used) if self.begins != Begins::There => {
                habits.learn_commands(&self.program, used)
            }
            _ => {}
        }
    }

    /// Whether it computes, and has used more than anybody expected: each time that has doubled.
    pub fn has_outgrown(&mut self) -> bool {
        let due = self.is_outgrown();
        if due {
            self.is_placed_for(self.used().seconds);
        }
        due
    }

    fn is_outgrown(&self) -> bool {
        self.begins != Begins::There
            && (self.offer_at..YOUNG).contains(&self.used().seconds)
            && self.since.elapsed() < LAST_LOOK
    }

    pub fn is_placed_for(&mut self, seconds: f64) {
        self.offer_at = 2.0 * seconds;
    }

    /// What is left of it: what its habit says, and at least as much as it has used.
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
        let mut run = Run::executed(b"/bin/a".to_vec(), None, expected);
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
