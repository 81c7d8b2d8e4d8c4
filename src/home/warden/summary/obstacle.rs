//! Chooses the main reason why a job has not used more CPUs. This module does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::home::summary::Cpus;

pub const LOCKED: &str = "automatic migration is disabled";
/// The share of the CPUs from which a job counts as filling them.
const FULL: f64 = 0.8;
/// The share of all process time from which a reason to stay at home is the main obstacle.
const SIGNIFICANT: f64 = 0.25;
const MIN_SECONDS: f64 = 1.0;
/// A remote process with fewer round trips per second is not limited by them.
const MIN_ROUND_TRIP_RATE: f64 = 10.0;
/// Nor is one that computes for longer between them.
const MAX_TASK_MS: f64 = 25.0;
const MAX_REASONS: usize = 64;

/// Words in a reason to stay at home, and its remedy.
const REMEDIES: [(&str, &str); 7] = [
    (LOCKED, "start the job without -L"),
    ("mosnative", "run the program without mosnative"),
    ("io_uring", "disable io_uring in the program"),
    (
        "shared memory",
        "use longer tasks, or map the data read-only from a file",
    ),
    (
        "maps a file",
        "close the file's writers, or remove its write permission",
    ),
    ("traced", "detach the debugger"),
    (" lacks ", "start the job with --portable"),
];

/// The sampled processes. Times are in process-seconds.
#[derive(Default)]
pub struct Activity {
    seconds: f64,
    /// Of processes that were computing or waiting for a CPU.
    at_home: f64,
    remote: f64,
    peak: u32,
    /// The parts of `at_home` in which they could not migrate.
    reasons: BTreeMap<String, f64>,
}

impl Activity {
    pub fn add(&mut self, interval: Duration, at_home: u32, remote: u32, reason: Option<String>) {
        let seconds = interval.as_secs_f64();
        self.seconds += seconds;
        self.at_home += seconds * f64::from(at_home);
        self.remote += seconds * f64::from(remote);
        self.peak = self.peak.max(at_home + remote);
        let fits = |it: &String| self.reasons.len() < MAX_REASONS || self.reasons.contains_key(it);
        if let Some(reason) = reason.filter(fits) {
            *self.reasons.entry(reason).or_default() += seconds * f64::from(at_home);
        }
    }

    fn average(&self, process_seconds: f64) -> f64 {
        process_seconds / self.seconds.max(f64::EPSILON)
    }
}

/// Times are in seconds.
pub struct Facts<'a> {
    pub cpus: Cpus,
    pub has_workers: bool,
    pub elapsed: f64,
    pub home_time: f64,
    pub remote_time: f64,
    pub round_trips: u64,
    pub activity: &'a Activity,
}

impl Facts<'_> {
    pub fn average_cpus(&self) -> f64 {
        (self.home_time + self.remote_time) / self.elapsed
    }
}

/// The names are part of the JSON output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Nodes,
    ShortJob,
    KeptHome,
    ShortTasks,
    Waiting,
    FewWorkers,
    Serial,
    NoGain,
    Contention,
}

#[derive(Serialize)]
pub struct Obstacle {
    pub kind: Kind,
    pub cause: String,
    pub remedy: &'static str,
}

fn found(kind: Kind, cause: impl Into<String>, remedy: &'static str) -> Option<Obstacle> {
    let cause = cause.into();
    Some(Obstacle {
        kind,
        cause,
        remedy,
    })
}

/// `None` if the job has filled the cluster.
pub fn choose(facts: &Facts) -> Option<Obstacle> {
    let has_left = facts.remote_time > 0.0;
    if facts.cpus.remote == 0 && !has_left {
        let (cause, remedy) = ("no other node was available", "run \"mosctl doctor\"");
        return excluded_nodes(facts.cpus).or_else(|| found(Kind::Nodes, cause, remedy));
    }
    if has_left && facts.average_cpus() >= FULL * f64::from(facts.cpus.total()) {
        return excluded_nodes(facts.cpus);
    }
    if facts.elapsed < MIN_SECONDS {
        return found(
            Kind::ShortJob,
            "the job was too short to spread",
            "give each job more work",
        );
    }
    kept_home(facts.activity)
        .or_else(|| short_tasks(facts))
        .or_else(|| little_work(facts))
        .or_else(|| unused_cpus(facts))
}

fn excluded_nodes(cpus: Cpus) -> Option<Obstacle> {
    let (count, what, remedy) = match (cpus.incompatible, cpus.without_memory) {
        (0, 0) => return None,
        (0, count) => (
            count,
            "free memory",
            "lower -m, or free memory on the nodes",
        ),
        (count, _) => (
            count,
            "features of this node's CPU",
            "start the job with --portable",
        ),
    };
    found(
        Kind::Nodes,
        format!("{count} of the cluster's CPUs lacked {what}"),
        remedy,
    )
}

fn kept_home(activity: &Activity) -> Option<Obstacle> {
    let (reason, _) = activity.reasons.iter().max_by(|a, b| a.1.total_cmp(b.1))?;
    let all = activity.seconds.max(activity.at_home + activity.remote);
    if activity.reasons.values().sum::<f64>() < SIGNIFICANT * all {
        return None;
    }
    let remedy = REMEDIES.iter().find(|(words, _)| reason.contains(words));
    let remedy = remedy.map_or(
        "avoid that, or run the program on another node with mosbatch",
        |it| it.1,
    );
    found(
        Kind::KeptHome,
        format!("a busy process stayed at home because {reason}"),
        remedy,
    )
}

fn short_tasks(facts: &Facts) -> Option<Obstacle> {
    let (activity, round_trips) = (facts.activity, facts.round_trips as f64);
    let capacity = activity
        .remote
        .min(f64::from(facts.cpus.remote) * activity.seconds);
    let task_ms = 1000.0 * facts.remote_time / round_trips;
    let is_limited = activity.average(activity.remote) > SIGNIFICANT
        && facts.remote_time < capacity / 2.0
        && round_trips > MIN_ROUND_TRIP_RATE * activity.remote
        && task_ms < MAX_TASK_MS;
    let cause =
        format!("tasks were too short for the link ({task_ms:.2} ms of CPU time per round trip)");
    found(
        Kind::ShortTasks,
        cause,
        "use larger tasks or chunks, and fewer small reads and writes",
    )
    .filter(|_| is_limited)
}

fn little_work(facts: &Facts) -> Option<Obstacle> {
    let (activity, cpus) = (facts.activity, facts.cpus.total());
    let (enough, peak) = (FULL * f64::from(cpus), activity.peak.max(1));
    let average = activity.average(activity.at_home + activity.remote);
    if facts.average_cpus().max(activity.average(activity.at_home)) < SIGNIFICANT {
        let cause = "the job mostly waited, for I/O or timers";
        found(
            Kind::Waiting,
            cause,
            "more CPUs will not help; reduce the waiting",
        )
    } else if f64::from(peak) < enough {
        let remedy = match facts.has_workers {
            _ if facts.average_cpus() > 1.2 * f64::from(peak) => {
                "use processes; threads share one node"
            }
            true => "give the program a process count of $(mos nproc)",
            false => "use --workers, or start $(mos nproc) processes",
        };
        found(
            Kind::FewWorkers,
            format!("too few workers (at most {peak} busy, for {cpus} CPUs)"),
            remedy,
        )
    } else if average < enough {
        let cause =
            format!("only part of the job was parallel ({average:.1} busy processes on average)");
        found(
            Kind::Serial,
            cause,
            "shorten the serial steps, or divide the work more evenly",
        )
    } else {
        None
    }
}

/// There were enough processes, and they were free to migrate.
fn unused_cpus(facts: &Facts) -> Option<Obstacle> {
    if facts.activity.average(facts.activity.remote) < f64::from(facts.cpus.remote) / 2.0 {
        let cause =
            "processes were too brief or I/O-bound to migrate, or the other nodes were busy";
        let remedy = match facts.has_workers {
            true => "use larger tasks, and check the nodes with mosmon",
            false => "use --workers and larger tasks, and check the nodes with mosmon",
        };
        return found(Kind::NoGain, cause, remedy);
    }
    let cause = "the workers waited for tasks, or shared their CPUs with other programs";
    found(
        Kind::Contention,
        cause,
        "divide the work more evenly, and check the nodes with mosmon",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten seconds on 2 + 8 CPUs. Each phase has its seconds, and the processes at home and remote.
    fn kind(
        phases: &[(u64, u32, u32)],
        times: [f64; 2],
        round_trips: u64,
        reason: Option<&str>,
    ) -> Option<Kind> {
        let mut activity = Activity::default();
        for &(seconds, at_home, remote) in phases {
            activity.add(
                Duration::from_secs(seconds),
                at_home,
                remote,
                reason.map(Into::into),
            );
        }
        let facts = Facts {
            cpus: Cpus {
                home: 2,
                remote: 8,
                ..Cpus::default()
            },
            has_workers: true,
            elapsed: 10.0,
            home_time: times[0],
            remote_time: times[1],
            round_trips,
            activity: &activity,
        };
        choose(&facts).map(|it| it.kind)
    }

    #[test]
    fn each_obstacle_is_recognized() {
        use Kind::*;
        let (spread, home) = (&[(10, 2, 8)], &[(10, 10, 0)]);
        assert_eq!(kind(spread, [19.0, 75.0], 90_000, None), None);
        assert_eq!(kind(spread, [19.0, 9.0], 90_000, None), Some(ShortTasks));
        assert_eq!(
            kind(spread, [9.0, 30.0], 900, Some(LOCKED)),
            Some(Contention)
        );
        assert_eq!(kind(home, [20.0, 0.0], 0, Some(LOCKED)), Some(KeptHome));
        assert_eq!(kind(home, [20.0, 0.0], 0, None), Some(NoGain));
        assert_eq!(kind(&[(10, 2, 1)], [20.0, 10.0], 0, None), Some(FewWorkers));
        assert_eq!(
            kind(&[(7, 1, 0), (3, 2, 8)], [13.0, 24.0], 0, None),
            Some(Serial)
        );
        assert_eq!(kind(&[], [0.1, 0.0], 0, None), Some(Waiting));
    }
}
