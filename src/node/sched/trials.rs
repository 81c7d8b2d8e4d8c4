//! Keeps the workers of a new pool from crossing a slow link, until one at home has shown how much I/O
//! the tasks do. If that one imports modules first, one other crosses at once, to fetch them for the
//! servers. This module does no I/O.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;
use crate::wire::hints::CommandId;

/// How often the workers that wait are reconsidered.
pub(super) const INTERVAL: Duration = Duration::from_millis(50);
/// The CPU seconds of one measurement. Of two, the lower counts, since the first may be that of a start.
const WINDOW_S: f64 = 0.2;
/// A pool that computes for less within this time may need all its workers for its first task.
const MAX_IDLE: Duration = Duration::from_secs(1);
const MIN_PROGRESS_S: f64 = 0.02;
const MAX_LENGTH: Duration = Duration::from_secs(10);
/// What an import may read in one CPU second. Servers get that from the manifest.
const IMPORT_READS: f64 = 3000.0;
const IMPORT_MB: f64 = 40.0;
/// A pool is forgotten once none of its workers has been placed for this long.
const MAX_AGE: Duration = Duration::from_secs(60);
/// For this long after a command has passed, its workers do not wait for imports.
const PASSED_FOR: Duration = Duration::from_secs(900);

/// What a process has used since its start.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    pub cpu_s: f64,
    pub library_kb: u64,
    /// The numbers of reads and writes, and their megabytes.
    pub calls: [f64; 2],
    pub megabytes: [f64; 2],
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Rates {
    /// The CPU seconds that were measured. The other fields are for each of these.
    pub cpu_s: f64,
    pub calls: f64,
    pub megabytes: f64,
}

/// A pool's parent, and its command.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Pool(pub Pid, pub CommandId);

enum Stage {
    /// No worker has needed a slow link.
    Local,
    Measuring(Measurement),
    Over(Rates),
}

/// Whether one worker may cross the link during the measurement.
#[derive(Clone, Copy, PartialEq)]
enum Crossing {
    Forbidden,
    Allowed,
    Done,
}

struct Measurement {
    deadline: Instant,
    has_passed_before: bool,
    crossing: Crossing,
    /// The last time at which the CPU seconds had grown noticeably, and their value.
    progress: (Instant, f64),
    /// The usage at the start of this window, and the rates of the one before.
    start: Option<Usage>,
    previous: Option<Rates>,
}

struct Trial {
    /// The first at home.
    worker: Pid,
    stage: Stage,
    used_at: Instant,
}

#[derive(Default)]
pub(super) struct Trials {
    pools: HashMap<Pool, Trial>,
    passed: HashMap<CommandId, Instant>,
}

impl Measurement {
    fn advance(&mut self, usage: Usage, now: Instant) -> Option<Rates> {
        if usage.cpu_s >= self.progress.1 + MIN_PROGRESS_S {
            self.progress = (now, usage.cpu_s);
        }
        if now >= self.deadline.min(self.progress.0 + MAX_IDLE) {
            return Some(self.previous.unwrap_or_default());
        }
        let is_importing = (self.start).is_some_and(|it| it.library_kb < usage.library_kb);
        if is_importing && self.has_passed_before {
            return Some(Rates::default());
        }
        if is_importing && self.crossing == Crossing::Forbidden {
            self.crossing = Crossing::Allowed;
        }
        let Some(start) = self.start.filter(|_| !is_importing) else {
            // Its tasks begin after its imports.
            (self.start, self.previous) = (Some(usage), None);
            return None;
        };
        let cpu_s = Some(usage.cpu_s - start.cpu_s).filter(|it| *it >= WINDOW_S)?;
        let rate = |now: [f64; 2], then: [f64; 2], import: f64| {
            ((now[0] - then[0]) / cpu_s - import).max(0.0) + (now[1] - then[1]) / cpu_s
        };
        let rates = Rates {
            cpu_s,
            calls: rate(usage.calls, start.calls, IMPORT_READS),
            megabytes: rate(usage.megabytes, start.megabytes, IMPORT_MB),
        };
        self.start = Some(usage);
        self.previous.replace(rates).map(|previous| Rates {
            cpu_s: cpu_s + previous.cpu_s,
            calls: rates.calls.min(previous.calls),
            megabytes: rates.megabytes.min(previous.megabytes),
        })
    }
}

impl Trials {
    /// The I/O to expect of a further worker, or `None` if it must wait. `usage_of` gives `None` for a
    /// process that has exited.
    pub(super) fn rates(
        &mut self,
        pool: Pool,
        usage_of: impl FnOnce(Pid) -> Option<Usage>,
        now: Instant,
    ) -> Option<Rates> {
        let Some(Trial {
            worker,
            stage,
            used_at,
        }) = self.pools.get_mut(&pool)
        else {
            return Some(Rates::default());
        };
        *used_at = now;
        let rates = match stage {
            Stage::Local => return Some(Rates::default()),
            Stage::Over(rates) => return Some(*rates),
            Stage::Measuring(measurement) => match usage_of(*worker) {
                Some(usage) => match measurement.advance(usage, now) {
                    Some(rates) => rates,
                    None => {
                        return (measurement.crossing == Crossing::Allowed).then(Rates::default);
                    }
                },
                None => Rates::default(),
            },
        };
        log::debug!("the workers of process {} have {rates:?}", pool.0);
        *stage = Stage::Over(rates);
        Some(rates)
    }

    pub(super) fn on_home(&mut self, pool: Pool, worker: Pid, now: Instant) {
        self.pools.retain(|_, it| now < it.used_at + MAX_AGE);
        self.pools.entry(pool).or_insert(Trial {
            worker,
            stage: Stage::Local,
            used_at: now,
        });
    }

    /// A worker would be best on a node behind a slow link. Returns false if it must wait for [`Trials::rates`].
    pub(super) fn may_cross(&mut self, pool: Pool, now: Instant) -> bool {
        self.passed.retain(|_, at| now < *at + PASSED_FOR);
        match self.pools.get_mut(&pool).map(|it| &mut it.stage) {
            Some(stage @ Stage::Local) => {
                *stage = Stage::Measuring(Measurement {
                    deadline: now + MAX_LENGTH,
                    has_passed_before: self.passed.contains_key(&pool.1),
                    crossing: Crossing::Forbidden,
                    progress: (now, 0.0),
                    start: None,
                    previous: None,
                });
                return false;
            }
            Some(Stage::Measuring(measurement)) => measurement.crossing = Crossing::Done,
            Some(Stage::Over(_)) => drop(self.passed.insert(pool.1, now)),
            None => {}
        }
        true
    }

    /// The parent's next pool is a new one. A measurement ends when its result is next asked for.
    pub(super) fn on_exit(&mut self, worker: Pid) {
        let is_measuring = |it: &Trial| matches!(it.stage, Stage::Measuring(_));
        self.pools
            .retain(|_, it| it.worker != worker || is_measuring(it));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool() -> Pool {
        Pool(Pid(1), CommandId::of(b"python3"))
    }

    fn begun(now: Instant) -> Trials {
        let mut trials = Trials::default();
        trials.on_home(pool(), Pid(2), now);
        assert_eq!(trials.rates(pool(), |_| None, now), Some(Rates::default()));
        assert!(!trials.may_cross(pool(), now));
        trials
    }

    /// The tenths of a second that the trial takes, and the megabytes that it predicts.
    fn outcome(usage: impl Fn(f64) -> Usage) -> (u32, u32) {
        let start = Instant::now();
        let (mut trials, mut has_crossed) = (begun(start), false);
        let verdict = |tenths: u32| {
            let (now, usage) = (
                start + INTERVAL * 2 * tenths,
                usage(f64::from(tenths) / 8.0),
            );
            let rates = trials.rates(pool(), |_| Some(usage), now)?;
            if matches!(trials.pools[&pool()].stage, Stage::Measuring(_)) {
                assert!(usage.library_kb > 0 && trials.may_cross(pool(), now));
                assert!(
                    !std::mem::replace(&mut has_crossed, true),
                    "a second worker"
                );
                return None;
            }
            Some((tenths, rates.megabytes.round() as u32))
        };
        (0..).find_map(verdict).unwrap()
    }

    fn usage(cpu_s: f64, megabytes: [f64; 2]) -> Usage {
        Usage {
            cpu_s,
            megabytes,
            ..Usage::default()
        }
    }

    #[test]
    fn only_lasting_io_counts() {
        assert_eq!(outcome(|s| usage(s, [0.0, 50.0 * s])), (4, 50));
        assert_eq!(outcome(|s| usage(s, [100.0 * s, 0.0])), (4, 60));
        let loads = |s: f64| usage(s, [(900.0 * s).min(100.0), 0.0]);
        assert_eq!(outcome(loads), (4, 0));
    }

    #[test]
    fn the_measurement_begins_after_the_imports() {
        let imports_for = |seconds: f64| {
            outcome(|s| Usage {
                library_kb: (s.min(seconds) * 100.0) as u64,
                ..usage(s, [30.0 * s, 50.0 * (s - seconds).max(0.0)])
            })
        };
        assert_eq!(imports_for(2.0), (20, 50));
        assert_eq!(imports_for(60.0), (100, 0));
    }

    #[test]
    fn an_idle_pool_waits_for_a_second() {
        assert_eq!(outcome(|_| Usage::default()), (10, 0));
    }

    #[test]
    fn a_replaced_worker_does_not_begin_another_trial() {
        let now = Instant::now();
        let mut trials = begun(now);
        trials.on_exit(Pid(2));
        trials.on_home(pool(), Pid(3), now);
        assert!(trials.rates(pool(), |_| None, now).is_some() && trials.may_cross(pool(), now));
    }

    #[test]
    fn a_command_that_has_passed_does_not_wait_for_imports() {
        for has_passed in [false, true] {
            let now = Instant::now();
            let mut trials = begun(now);
            assert!(trials.rates(pool(), |_| None, now).is_some());
            if has_passed {
                assert!(trials.may_cross(pool(), now));
            }
            trials.on_exit(Pid(2));
            trials.on_home(pool(), Pid(3), now);
            assert!(!trials.may_cross(pool(), now));
            let may_go = [0, 1, 2].map(|library_kb| {
                let usage = Usage {
                    library_kb,
                    ..Usage::default()
                };
                trials.rates(pool(), |_| Some(usage), now).is_some()
                    && trials.may_cross(pool(), now)
            });
            assert_eq!(may_go, [false, true, has_passed]);
        }
    }
}
