//! How much each job as a whole computes on node 1 while no node exists. Its commands may each be
//! too short to be noticed. This module does no I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::BUSY;

/// What a process on node 1 has done since the last pass.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub pid: i32,
    pub parent: i32,
    pub is_busy: bool,
    /// Its CPU time, and that of the children that it has reaped.
    pub ran: Duration,
    pub reaped: Duration,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Job {
    /// For how long it has computed in all, and without interruption.
    pub computed: Duration,
    pub busy_for: Option<Duration>,
    pub has_reaped: bool,
}

#[derive(Default)]
pub(super) struct Jobs {
    /// By the pid of the first ancestor that runs on node 1.
    all: BTreeMap<i32, Job>,
    roots: BTreeMap<i32, i32>,
    observed_at: Option<Instant>,
}

impl Jobs {
    /// Forgets the jobs that have no sample.
    pub fn observe(&mut self, samples: &[Sample], now: Instant) {
        let interval = self.observed_at.replace(now).map(|at| now - at);
        let interval = interval.unwrap_or_default();
        let parents = BTreeMap::from_iter(samples.iter().map(|it| (it.pid, it.parent)));
        let parent = |pid: &i32| Some(parents[pid]).filter(|it| parents.contains_key(it));
        // A pid may have been reused between two samples, so there can be a cycle.
        let lineage = |pid| std::iter::successors(Some(pid), parent).take(samples.len());
        let mut members = BTreeMap::<i32, Vec<&Sample>>::new();
        self.roots.clear();
        for sample in samples {
            let root = lineage(sample.pid).last().unwrap_or(sample.pid);
            members.entry(root).or_default().push(sample);
            self.roots.insert(sample.pid, root);
        }
        self.all.retain(|root, _| members.contains_key(root));
        for (root, members) in members {
            let used: Duration = members.iter().map(|it| it.ran + it.reaped).sum();
            let is_busy = used > interval.mul_f64(BUSY) || members.iter().any(|it| it.is_busy);
            let job = self.all.entry(root).or_default();
            let added = job.busy_for.filter(|_| is_busy).map(|_| interval);
            job.computed += added.unwrap_or_default();
            job.busy_for =
                is_busy.then(|| job.busy_for.unwrap_or_default() + added.unwrap_or_default());
            job.has_reaped = members.iter().any(|it| !it.reaped.is_zero());
        }
    }

    pub fn of(&self, pid: i32) -> Job {
        let job = self.roots.get(&pid).and_then(|it| self.all.get(it));
        job.copied().unwrap_or_default()
    }

    /// The job of `pid` has had the right to compute so far.
    pub fn excuse(&mut self, pid: i32) {
        if let Some(job) = self.roots.get(&pid).and_then(|it| self.all.get_mut(it)) {
            job.busy_for = job.busy_for.and(Some(Duration::ZERO));
        }
    }

    /// The first process of each job that keeps running commands.
    pub fn with_commands_for(&self, time: Duration) -> impl Iterator<Item = i32> {
        let jobs = self.all.iter();
        (jobs.filter(move |(_, it)| it.has_reaped && it.busy_for >= Some(time))).map(|it| *it.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn sleeping(pid: i32, parent: i32) -> Sample {
        Sample {
            pid,
            parent,
            is_busy: false,
            ran: Duration::ZERO,
            reaped: Duration::ZERO,
        }
    }

    #[test]
    fn a_series_of_commands_keeps_its_job_busy() {
        let (mut jobs, begin) = (Jobs::default(), Instant::now());
        for second in 0..5 {
            // Every other command is never seen.
            let command = Sample {
                is_busy: second % 2 == 0,
                ..sleeping(100 + second as i32, 11)
            };
            let shell = Sample {
                reaped: SECOND * (second % 2),
                ..sleeping(11, 10)
            };
            let samples = [sleeping(10, 1), shell, command, sleeping(20, 1)];
            jobs.observe(&samples, begin + second * SECOND);
            let reported = Vec::from_iter(jobs.with_commands_for(2 * SECOND));
            assert_eq!(reported == [10], second == 3);
        }
        assert_eq!(jobs.of(104).busy_for, Some(4 * SECOND));
        assert_eq!(jobs.of(20).busy_for, None, "another job");
        jobs.excuse(104);
        assert_eq!(jobs.of(10).busy_for, Some(Duration::ZERO));
        jobs.observe(&[sleeping(10, 1)], begin + 5 * SECOND);
        let job = jobs.of(10);
        assert_eq!((job.computed, job.busy_for), (4 * SECOND, None));
    }
}
