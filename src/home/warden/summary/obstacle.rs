//! Chooses the main reason why a job has not used more CPUs. This module does no I/O.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::Serialize;

use super::document::State;
use super::hook::CONTAINER;
use super::memory::Shortage;
use super::protection::ProtectionReport;
use super::unused::{Cause, FULL, Unused};
use crate::home::summary::Cpus;

pub const LOCKED: &str = "automatic migration is disabled";
/// The share of the unused CPU time that the main obstacle must explain.
const SIGNIFICANT: f64 = 0.35;
const MIN_SECONDS: f64 = 1.0;
/// A script can take this long to import its modules and reach a mistake.
const EARLY_FAILURE_SECONDS: f64 = 5.0;

/// Words in a reason to stay at home, and its remedy.
const REMEDIES: [(&str, &str); 9] = [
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
    (
        "pid namespace",
        "start the container without a pid namespace: omit --pid and --containall",
    ),
    (
        "not enough memory",
        "use fewer or smaller workers, or give the servers more memory",
    ),
    ("traced", "detach the debugger"),
    (" lacks ", "start the job with --portable"),
];

/// Times are in seconds.
pub struct Facts<'a> {
    pub cpus: Cpus,
    pub has_workers: bool,
    pub elapsed: f64,
    pub home_time: f64,
    pub remote_time: f64,
    pub round_trips: u64,
    /// The bytes that the home node has sent and received.
    pub sent: u64,
    pub received: u64,
    pub recovery: Option<ProtectionReport>,
    /// The Python hook has announced a pool.
    pub has_pool: bool,
    /// What has disabled the Python hook in the parent of the workers.
    pub hook_disabled_by: Option<&'a str>,
    pub shortage: Option<Shortage>,
    /// The value of `SLURM_CPUS_PER_TASK`.
    pub slurm_cpus: Option<u32>,
    pub unused: &'a Unused,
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
    StartUp,
    Home,
    Transfers,
    Recovery,
    Memory,
    Unknown,
}

#[derive(Serialize)]
pub struct Obstacle {
    pub kind: Kind,
    pub cause: String,
    pub remedy: &'static str,
}

fn found(kind: Kind, cause: impl Into<String>, remedy: &'static str) -> Obstacle {
    let cause = cause.into();
    Obstacle {
        kind,
        cause,
        remedy,
    }
}

/// Whether the job has run for long enough to show its obstacle. A lack of memory also explains a failure.
pub fn can_judge(facts: &Facts, state: State) -> bool {
    let min_seconds = match state {
        State::Exited { exit_status: 0 } | State::Ended => 0.0,
        State::Running => MIN_SECONDS,
        State::Exited { .. } | State::Killed { .. } => EARLY_FAILURE_SECONDS,
    };
    facts.shortage.is_some() || facts.elapsed >= min_seconds
}

/// `None` if the job has filled the cluster.
pub fn choose(facts: &Facts) -> Option<Obstacle> {
    if let Some(shortage) = facts.shortage {
        return Some(lack_of_memory(shortage));
    }
    let has_left = facts.remote_time > 0.0;
    if facts.cpus.remote == 0 && !has_left {
        let cause = "no other node was available";
        let remedy = "run \"mos ctl doctor\" while the cluster is up";
        return excluded_nodes(facts.cpus).or(Some(found(Kind::Nodes, cause, remedy)));
    }
    let capacity = f64::from(facts.cpus.total()) * facts.elapsed;
    let useful = facts.home_time + facts.remote_time - facts.unused.starting_cpu();
    if has_left && useful >= FULL * capacity {
        return excluded_nodes(facts.cpus);
    }
    if facts.elapsed < MIN_SECONDS {
        let cause = "the job was too short to spread";
        return Some(found(Kind::ShortJob, cause, "give each job more work"));
    }
    let causes = causes(facts);
    let unused = capacity - useful + causes.get(&Cause::Excluded).unwrap_or(&0.0);
    let main = causes.into_iter().max_by(|a, b| a.1.total_cmp(&b.1));
    let main = main.filter(|(_, amount)| *amount >= SIGNIFICANT * unused);
    Some(describe(main.map_or(Cause::Unknown, |it| it.0), facts))
}

/// The unused CPU seconds. If recovery points were most of the traffic, they caused its delays.
fn causes(facts: &Facts) -> BTreeMap<Cause, f64> {
    use Cause::{BusyDeputies, BusyHome, Congestion, Copying, Latency, Recovery, ShortTasks};
    let mut all = facts.unused.by_cause(facts.cpus);
    let mut rename = |from: &[Cause], to| {
        let amount: f64 = from.iter().flat_map(|it| all.remove(it)).sum();
        *all.entry(to).or_default() += amount;
    };
    // The two directions of a link do not delay each other.
    let busiest = facts.sent.max(facts.received);
    if let Some(recovery) = facts.recovery.filter(|it| it.bytes > busiest / 2) {
        rename(&[Congestion, Copying], Recovery);
        // The round trips of an unprotected process are its own.
        if recovery.protected_share >= FULL {
            rename(&[BusyDeputies, Latency, ShortTasks], Recovery);
        }
    }
    rename(&[BusyDeputies], BusyHome);
    all
}

pub fn lack_of_memory(shortage: Shortage) -> Obstacle {
    let (cause, remedy) = match shortage {
        Shortage::Home => (
            "processes had to return home, which lacked the memory for them",
            "give this node more memory, or avoid the cause of the returns (see \"mos ps -w\")",
        ),
        Shortage::KilledAtHome => (
            "this node ran out of memory, and the kernel's OOM killer ended a process",
            "give the job more memory on this node, or keep less data in its parent process",
        ),
        Shortage::Server => (
            "a server ran out of memory",
            "declare the memory of a worker with -m, or use fewer workers",
        ),
    };
    found(Kind::Memory, cause, remedy)
}

pub fn excluded_nodes(cpus: Cpus) -> Option<Obstacle> {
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
    let cause = format!("{count} of the cluster's CPUs lacked {what}");
    Some(found(Kind::Nodes, cause, remedy))
}

fn describe(cause: Cause, facts: &Facts) -> Obstacle {
    let (kind, cause, remedy) = match cause {
        Cause::Excluded => return excluded_nodes(facts.cpus).unwrap_or_else(unknown),
        Cause::Unknown => return unknown(),
        Cause::KeptHome(reason) => return kept_home(&reason),
        Cause::OneProcess | Cause::SmallPool => return few_workers(facts),
        Cause::ShortTasks => return short_tasks("", facts),
        Cause::Latency => return short_tasks(" for the link", facts),
        Cause::Congestion => return transfers("the link was saturated", facts),
        Cause::Copying => {
            return transfers("the workers waited while mos copied their data", facts);
        }
        Cause::Recovery => (
            Kind::Recovery,
            "the workers waited while their recovery points were sent home",
            "use larger tasks that change less memory, or give up protection with --no-survive",
        ),
        Cause::Threads => (
            Kind::FewWorkers,
            "the job computed in the threads of one process, which share one node",
            "use processes instead of threads",
        ),
        Cause::NoGain => (
            Kind::NoGain,
            "busy processes stayed at home, because mos expected no gain from migration",
            match facts.has_workers {
                true => "give each process more work and less I/O",
                false => "use --workers, or give each process more work and less I/O",
            },
        ),
        Cause::BusyServers => (
            Kind::Contention,
            "the CPUs of the other nodes were busy with other processes",
            "find their load with \"mos mon\"; run the job when they are free, or add nodes",
        ),
        Cause::BusyHome | Cause::BusyDeputies => (
            Kind::Home,
            "the CPUs of this node, which serves all system calls, were saturated",
            "stop other programs here, or use larger tasks and fewer reads and writes",
        ),
        Cause::StartUp => (
            Kind::StartUp,
            "the workers spent much of the job migrating and importing modules",
            "give each pool more work, or import less in its workers",
        ),
        Cause::Serial => (
            Kind::Serial,
            "only part of the job was parallel: its parent or a few processes computed alone",
            "shorten the serial steps, or move them into the workers",
        ),
        Cause::Uneven => (
            Kind::Serial,
            "only part of the job was parallel: some workers were idle while others computed",
            "divide the work into more and smaller tasks, unless they wait for I/O",
        ),
        Cause::Waiting => (
            Kind::Waiting,
            "the job mostly waited, for I/O, locks or timers",
            "more CPUs will not help; reduce the waiting",
        ),
    };
    found(kind, cause, remedy)
}

fn short_tasks(what_for: &str, facts: &Facts) -> Obstacle {
    let ms = 1000.0 * facts.remote_time / facts.round_trips.max(1) as f64;
    let cause = format!("tasks were too short{what_for} ({ms:.2} ms of CPU time per round trip)");
    let remedy = "use larger tasks or chunks, and fewer small reads and writes";
    found(Kind::ShortTasks, cause, remedy)
}

fn transfers(what: &str, facts: &Facts) -> Obstacle {
    let rate = (facts.sent + facts.received) as f64 / 1e6 / facts.elapsed;
    let remedy = "give tasks smaller arguments and results, or more work for their data";
    found(
        Kind::Transfers,
        format!("{what} ({rate:.1} MB/s on average)"),
        remedy,
    )
}

fn unknown() -> Obstacle {
    let cause = "unknown: no measured cause explains most of the unused CPUs";
    found(
        Kind::Unknown,
        cause,
        "watch the job with \"mos mon --jobs\"",
    )
}

fn kept_home(reason: &str) -> Obstacle {
    let remedy = REMEDIES.iter().find(|(words, _)| reason.contains(words));
    let remedy = remedy.map_or(
        "avoid that, or run the program on another node with \"mos batch\"",
        |it| it.1,
    );
    let cause = format!("a busy process stayed at home because {reason}");
    found(Kind::KeptHome, cause, remedy)
}

fn few_workers(facts: &Facts) -> Obstacle {
    let (peak, cpus) = (facts.unused.peak_workers(), facts.cpus.total());
    let mut cause = format!("too few workers (at most {peak} busy, for {cpus} CPUs)");
    let remedy = match facts.hook_disabled_by {
        _ if !facts.has_workers => "use --workers, or start $(mos nproc) processes",
        Some(what) => {
            cause += &format!(": {what} has disabled the hook that sizes pools");
            match what {
                CONTAINER => {
                    "pass PYTHONPATH and MOS_WORKERS into the container, and bind ~/.cache/mos"
                }
                _ => {
                    "run Python without -E, -I or -S, and append to PYTHONPATH instead of replacing it"
                }
            }
        }
        None if peak == 1 && !facts.has_pool => "divide the work among a pool of processes",
        None if facts.slurm_cpus == Some(peak) => {
            "size the pool by os.cpu_count() or $(nproc): SLURM_CPUS_PER_TASK covers one node"
        }
        None => "replace the fixed pool size with the default, os.cpu_count() or $(nproc)",
    };
    found(Kind::FewWorkers, cause, remedy)
}
