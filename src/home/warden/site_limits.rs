//! Tells the user about the limits of a site that are about to end or block a process.
//!
//! The kernel enforces a CPU time limit without a message, and a dead process cannot be examined. In
//! the clusters of `mos up`, the warden therefore watches the processes on this machine that have
//! such a limit: those of the job, and those of mos, whose end would lose remote processes.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use crate::config::cpu_limit::CpuLimit;
use crate::config::{Paths, joining};
use crate::sys::ids::Pid;
use crate::sys::process_limit::{self, ProcessLimit};
use crate::sys::{process, procfs, sharers, tracked};

/// New processes are sought this often within the time of the limit, and at least once a minute.
const SCANS_PER_LIMIT: u32 = 8;
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(60);
const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// A process with less CPU time left is reported as being at its limit.
const LAST_MOMENT: Duration = Duration::from_millis(300);
/// A process that has used less gets no warning before half of its limit.
const SIGNIFICANT: Duration = Duration::from_secs(60);
/// The processes of the user are counted at most this often.
const COUNT_INTERVAL: Duration = Duration::from_secs(2);
const SHORTAGE_EFFECT: &str = "migrations may fail or wait until other processes have ended";
/// The unit of the start times in `/proc`.
const MS_PER_TICK: u64 = 10;

/// Each is given once for a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Notice {
    Approaching(Owner),
    Reached(Owner),
    ReachedRemotely(Source),
    PassedSoftLimit,
    ProcessLimit,
    RemoteProcessLimit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Owner {
    /// The job's first process, usually the parent of its workers.
    Root,
    Descendant,
    Mos,
}

/// Where the limit of a process with a host comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Source {
    Job,
    /// The allocation in which the process runs.
    Node,
    /// The same, if its limit is that of the login node.
    PassedOn,
    Login,
}

struct Watched {
    owner: Owner,
    limit: Duration,
}

pub(super) struct SiteLimits {
    /// Counts only the time used on this machine.
    pub login: CpuLimit,
    /// The cluster was made for jobs whose user may not know the limits that apply.
    is_enabled: bool,
    watched: HashMap<Pid, Watched>,
    /// `None` if this machine has no limit to watch.
    scan_at: Option<Instant>,
    check_at: Option<Instant>,
    count_at: Instant,
    given: HashSet<Notice>,
}

impl SiteLimits {
    pub(super) fn new(now: Instant) -> SiteLimits {
        let paths = Paths::from_env();
        let login = CpuLimit::of_login_node(&paths);
        let is_enabled = paths.is_temporary() || joining::planned_cpus(&paths).is_some();
        let has_limit = is_enabled && [login, CpuLimit::own()] != [CpuLimit::NONE; 2];
        SiteLimits {
            login,
            is_enabled,
            watched: HashMap::new(),
            scan_at: has_limit.then_some(now + MIN_INTERVAL),
            check_at: None,
            count_at: now,
            given: HashSet::new(),
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.scan_at.into_iter().chain(self.check_at).min()
    }

    pub(super) fn is_scan_due(&self, now: Instant) -> bool {
        self.scan_at.is_some_and(|at| now >= at)
    }

    /// Finds the processes to watch. A limit that the job has set itself needs no warning.
    pub(super) fn scan(&mut self, root: Pid, job: &[Pid], now: Instant) {
        let inherited = CpuLimit::own();
        self.watched.clear();
        let owner = |pid| match pid == root {
            true => Owner::Root,
            false => Owner::Descendant,
        };
        let of_mos = processes_of_mos().map(|pid| (pid, Owner::Mos));
        for (pid, owner) in of_mos.chain(job.iter().map(|pid| (*pid, owner(*pid)))) {
            let CpuLimit { soft, hard } = CpuLimit::of(pid.0);
            // A process that has survived its soft limit runs until the hard one.
            let has_survived =
                soft > inherited.soft.max(1) && local_time(pid).as_secs() + 1 >= soft;
            let limit = if has_survived { hard } else { soft };
            if limit != u64::MAX && (owner == Owner::Mos || limit >= inherited.soft) {
                let limit = Duration::from_secs(limit);
                self.watched.insert(pid, Watched { owner, limit });
            }
        }
        let lowest = Duration::from_secs(inherited.soft.min(self.login.soft));
        let interval = (lowest / SCANS_PER_LIMIT).clamp(MIN_INTERVAL, MAX_SCAN_INTERVAL);
        (self.scan_at, self.check_at) = (Some(now + interval), Some(now));
    }

    /// Returns the messages about processes on this machine that are due.
    pub(super) fn check(&mut self, now: Instant) -> Vec<String> {
        let mut messages = Vec::new();
        if self.check_at.take_if(|at| now >= *at).is_none() {
            return messages;
        }
        let mut least_left = MAX_SCAN_INTERVAL * SCANS_PER_LIMIT;
        for (&pid, &Watched { owner, limit }) in &self.watched {
            let used = local_time(pid);
            let notice = notice(owner, used, limit);
            if let Some(notice) = notice.filter(|it| self.given.insert(*it)) {
                messages.push(describe(pid, notice, used, limit));
            }
            if !self.given.contains(&Notice::Reached(owner)) {
                least_left = least_left.min(limit.saturating_sub(used));
            }
        }
        // A process with several threads uses its time faster than the clock runs.
        self.check_at = Some(now + (least_left / SCANS_PER_LIMIT).max(MIN_INTERVAL));
        messages
    }

    /// The message for a remote process that has used `limit_s` seconds, which its limit allows.
    pub(super) fn on_remote_limit(
        &mut self,
        pid: Pid,
        limit_s: u64,
        source: Source,
    ) -> Option<String> {
        let is_new = self.is_enabled && self.given.insert(Notice::ReachedRemotely(source));
        let origin = match source {
            Source::Job => "; it counts the time on all nodes",
            Source::Login => " of this machine",
            Source::Node => ", which its allocation has",
            Source::PassedOn => {
                ", which its allocation has; Slurm passes on that of the login node, \
                 unless sbatch has --propagate=NONE"
            }
        };
        let limit = name(Duration::from_secs(limit_s));
        is_new.then(|| format!("{} has reached {limit}{origin}", label(pid)))
    }

    /// The message for a process without a soft limit that has passed the one of its allocation.
    pub(super) fn on_soft_limit_passed(&mut self, pid: Pid, limit_s: u64) -> Option<String> {
        let is_new = self.is_enabled && self.given.insert(Notice::PassedSoftLimit);
        is_new.then(|| {
            let (process, limit) = (label(pid), name(Duration::from_secs(limit_s)));
            format!(
                "warning: {process} has passed {limit}, which its allocation has as a soft limit; \
                 it continues up to the hard one, because its own is unlimited"
            )
        })
    }

    /// The message for a `fork` that has failed with `EAGAIN`.
    pub(super) fn on_fork_failed(&mut self) -> Option<String> {
        (self.given.insert(Notice::ProcessLimit)).then(|| {
            let shortage = process_limit::exhausted();
            format!("{shortage}; {SHORTAGE_EFFECT}")
        })
    }

    /// The message for a refusal that names a limit on processes, usually the other node's.
    pub(super) fn on_refusal(&mut self, why: &str) -> Option<String> {
        let is_new = self.given.insert(Notice::RemoteProcessLimit);
        is_new.then(|| format!("a migration has failed: {why}"))
    }

    /// The message for any other failure, if a limit on processes is nearly reached.
    pub(super) fn on_failure(&mut self, now: Instant) -> Option<String> {
        if now < self.count_at || self.given.contains(&Notice::ProcessLimit) {
            return None;
        }
        self.count_at = now + COUNT_INTERVAL;
        let shortage = ProcessLimit::reached()?.shortage();
        self.given.insert(Notice::ProcessLimit);
        Some(format!("{shortage}; {SHORTAGE_EFFECT}"))
    }
}

/// The CPU time that this machine's kernel has counted against the limit.
pub(super) fn local_time(pid: Pid) -> Duration {
    tracked::ticked_time(pid).unwrap_or_default()
}

fn notice(owner: Owner, used: Duration, limit: Duration) -> Option<Notice> {
    if used + LAST_MOMENT >= limit {
        return Some(Notice::Reached(owner));
    }
    (used >= (limit / 10).max(SIGNIFICANT).min(limit / 2)).then_some(Notice::Approaching(owner))
}

fn name(limit: Duration) -> String {
    format!("the CPU time limit of {} s (ulimit -t)", limit.as_secs())
}

fn label(pid: Pid) -> String {
    let command = procfs::comm(pid.0).unwrap_or_default();
    format!("process {pid} ({command})")
}

fn describe(pid: Pid, notice: Notice, used: Duration, limit: Duration) -> String {
    let (process, name) = (label(pid), name(limit));
    let consequence = match notice {
        Notice::Approaching(Owner::Mos) | Notice::Reached(Owner::Mos) => {
            "; without it, the job may lose its remote processes"
        }
        _ => "",
    };
    if matches!(notice, Notice::Reached(_)) {
        return format!("{process} is about to be ended by {name} of this machine{consequence}");
    }
    let age = age(pid).unwrap_or(used);
    let left = (limit - used).as_secs_f64() * age.as_secs_f64() / used.as_secs_f64();
    format!(
        "warning: {process} has used {:.0} s on this machine, and at this rate will reach {name} in {}{consequence}",
        used.as_secs_f64(),
        approximately(left)
    )
}

fn age(pid: Pid) -> Option<Duration> {
    let started = Duration::from_millis(procfs::stat(pid.0).ok()?.start_time * MS_PER_TICK);
    Duration::from_nanos(process::boottime_ns() as u64).checked_sub(started)
}

fn approximately(seconds: f64) -> String {
    match seconds {
        ..120.0 => format!("{seconds:.0} s"),
        ..7200.0 => format!("{:.0} minutes", seconds / 60.0),
        _ => format!("{:.0} hours", seconds / 3600.0),
    }
}

fn processes_of_mos() -> impl Iterator<Item = Pid> {
    let is_of_mos = |name: String| matches!(&*name, "mos" | "mosd") || name.starts_with("mos-");
    let pids = procfs::processes().unwrap_or_default().into_iter().map(Pid);
    pids.filter(move |pid| {
        !sharers::is_of_other_user(*pid) && procfs::comm(pid.0).is_ok_and(is_of_mos)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_limit_is_announced_after_a_tenth_and_a_short_one_after_half() {
        let at = |used: f64, limit| {
            let (used, limit) = (Duration::from_secs_f64(used), Duration::from_secs(limit));
            notice(Owner::Root, used, limit)
        };
        for (limit, early) in [(4, 2.0), (300, 60.0), (3600, 360.0)] {
            assert_eq!(at(early - 0.1, limit), None);
            assert_eq!(at(early, limit), Some(Notice::Approaching(Owner::Root)));
            let last = limit as f64 - 0.1;
            assert_eq!(at(last, limit), Some(Notice::Reached(Owner::Root)));
        }
    }
}
