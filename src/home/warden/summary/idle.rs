//! Finds the times in which a job leaves most CPUs idle, and their obstacles. This module does no I/O.

use super::obstacle::{self, Facts, Kind, Obstacle};
use super::unused::{Period, Unused};

/// In seconds: how long most CPUs must be idle, and the shortest time over which that is judged.
const SPELL: f64 = 20.0;
const MIN_AVERAGE: f64 = 3.0;

/// The job's totals at the start of the present spell.
#[derive(Default)]
struct Start {
    elapsed: f64,
    home_time: f64,
    remote_time: f64,
    round_trips: u64,
    sent: u64,
    received: u64,
}

#[derive(Default)]
pub struct IdleSpells {
    start: Start,
    /// The elapsed time and the CPU time when the job was last judged.
    judged: (f64, f64),
    unused: Unused,
    /// The latest obstacle of each kind, with the seconds of all its spells. The newest is last.
    found: Vec<(Obstacle, f64)>,
}

impl IdleSpells {
    pub fn on_spawned_worker(&mut self) {
        self.unused.on_spawned_worker();
    }

    /// `job` includes `period`. Returns whether a spell has been completed.
    pub fn on_sample(&mut self, job: &Facts, period: &Period) -> bool {
        self.unused.add(job.cpus, period);
        let now = (job.elapsed, job.home_time + job.remote_time);
        let (length, used) = (now.0 - self.judged.0, now.1 - self.judged.1);
        if length < MIN_AVERAGE {
            return false;
        }
        self.judged = now;
        let spell = Facts {
            elapsed: job.elapsed - self.start.elapsed,
            home_time: job.home_time - self.start.home_time,
            remote_time: job.remote_time - self.start.remote_time,
            round_trips: job.round_trips.saturating_sub(self.start.round_trips),
            sent: job.sent.saturating_sub(self.start.sent),
            received: job.received.saturating_sub(self.start.received),
            unused: &self.unused,
            ..*job
        };
        let seconds = spell.elapsed;
        let is_busy = 2.0 * used / length >= f64::from(job.cpus.total());
        if !is_busy && seconds < SPELL {
            return false;
        }
        let found = obstacle::choose(&spell).filter(|it| !is_busy && it.kind != Kind::Unknown);
        self.unused.restart();
        self.start = Start {
            elapsed: job.elapsed,
            home_time: job.home_time,
            remote_time: job.remote_time,
            round_trips: job.round_trips,
            sent: job.sent,
            received: job.received,
        };
        let Some(found) = found else { return false };
        let earlier = self.found.extract_if(.., |it| it.0.kind == found.kind);
        let earlier: f64 = earlier.map(|it| it.1).sum();
        self.found.push((found, earlier + seconds));
        true
    }

    /// The advice for the latest spell. The job may have overcome the obstacles of earlier ones.
    pub fn advice(&self) -> Option<Advice> {
        let (obstacle, seconds) = self.found.last()?;
        Some(Advice::new(obstacle, *seconds))
    }

    /// The advice for a job that has had spells, and has ended with this main obstacle.
    pub fn final_advice(&self, obstacle: Option<&Obstacle>) -> Option<Advice> {
        let seconds = self.found.iter().map(|it| it.1).reduce(|a, b| a + b)?;
        let known = obstacle.filter(|it| it.kind != Kind::Unknown);
        known.map(|it| Advice::new(it, seconds))
    }
}

pub struct Advice {
    pub remedy: &'static str,
    pub text: String,
}

impl Advice {
    fn new(Obstacle { cause, remedy, .. }: &Obstacle, seconds: f64) -> Advice {
        Advice {
            remedy,
            text: format!("most CPUs were idle for {seconds:.0} s: {cause}; {remedy}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::home::summary::Cpus;
    use crate::home::warden::summary::unused::Use;

    fn advice(phases: &[(u32, u32)]) -> String {
        latest_and_final(phases).0
    }

    /// For a job that keeps so many of ten CPUs busy for so many seconds.
    fn latest_and_final(phases: &[(u32, u32)]) -> (String, String) {
        let (mut spells, unused) = (IdleSpells::default(), Unused::default());
        let mut whole = Unused::default();
        let mut job = Facts {
            cpus: Cpus {
                home: 1,
                remote: 9,
                ..Cpus::default()
            },
            has_workers: true,
            elapsed: 0.0,
            home_time: 0.0,
            remote_time: 0.0,
            round_trips: 0,
            sent: 0,
            received: 0,
            recovery: None,
            has_pool: true,
            hook_disabled_by: None,
            shortage: None,
            slurm_cpus: None,
            unused: &unused,
        };
        let using = |cpu| Use { cpu, demand: cpu };
        for &(workers, _) in phases
            .iter()
            .flat_map(|it| std::iter::repeat_n(it, it.1 as usize))
        {
            let busy = f64::from(workers);
            job.elapsed += 1.0;
            job.home_time += 1.0;
            job.remote_time += busy - 1.0;
            let period = Period {
                seconds: 1.0,
                home: using(1.0),
                remote: using(busy - 1.0),
                workers,
                remote_workers: workers - 1,
                worker_demand: busy,
                steady_demand: busy,
                ..Period::default()
            };
            spells.on_sample(&job, &period);
            whole.add(job.cpus, &period);
        }
        job.unused = &whole;
        let last = spells.final_advice(obstacle::choose(&job).as_ref());
        let text = |it: Option<Advice>| it.map(|it| it.text).unwrap_or_default();
        (text(spells.advice()), text(last))
    }

    #[test]
    fn a_spell_is_explained_by_itself() {
        assert_eq!(advice(&[(6, 100)]), "");
        assert_eq!(advice(&[(10, 99), (1, 15), (10, 99)]), "");
        assert!(advice(&[(3, 45)]).starts_with("most CPUs were idle for 42 s: too few workers"));
        assert!(advice(&[(10, 3600), (1, 25)]).contains("only part of the job was parallel"));
    }

    #[test]
    fn later_advice_does_not_deny_what_the_job_has_done_since() {
        let last = |phases| latest_and_final(phases).1;
        assert!(last(&[(1, 30), (10, 8)]).contains("21 s: only part of the job was parallel"));
        assert_eq!(last(&[(1, 30), (10, 3600)]), "");
        assert_eq!(last(&[(1, 15)]), "");
        assert!(advice(&[(1, 99), (10, 9), (1, 25)]).contains("only part of the job"));
    }
}
