//! Attributes the CPUs that a job leaves unused to their causes. This module does no I/O.
//!
//! A *worker* is a process that computes or has announced itself, and has no such descendant. Rates
//! are averages over one period, in CPUs or processes.

use std::collections::BTreeMap;

use crate::home::summary::Cpus;

/// The share of the CPUs from which a job counts as filling them.
pub const FULL: f64 = 0.8;
/// The demand from which a process counts as computing.
pub const BUSY: f64 = 0.5;
/// A remote worker with fewer round trips per second is not limited by them.
const MIN_ROUND_TRIP_RATE: f64 = 10.0;
/// Nor is one that computes for longer between them, in seconds.
const MAX_TASK: f64 = 0.025;
/// A link is congested if this many bytes are queued on it, for this many seconds.
const MIN_BACKLOG: f64 = 16e3;
const MIN_QUEUEING: f64 = 0.005;
/// A waiting worker with fewer bytes per second does not wait for the link.
const MIN_BYTE_RATE: f64 = 20e3;
/// On a saturated home, shorter delays may come from the scheduler. In seconds.
const SCHEDULING_DELAY: Link = Link {
    round_trip: 0.01,
    queueing: 0.025,
};
const MAX_CAUSES: usize = 64;

#[derive(Clone, Copy, Debug, Default)]
pub struct Use {
    pub cpu: f64,
    /// Includes the time spent waiting for a CPU.
    pub demand: f64,
}

impl std::ops::AddAssign for Use {
    fn add_assign(&mut self, other: Use) {
        self.cpu += other.cpu;
        self.demand += other.demand;
    }
}

/// The path to nodes on other machines. Times are in seconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    pub round_trip: f64,
    /// How much longer a round trip takes at present.
    pub queueing: f64,
}

/// The time between two samples.
#[derive(Clone, Debug, Default)]
pub struct Period {
    pub seconds: f64,
    /// Of the job's processes, except those that are starting.
    pub home: Use,
    pub remote: Use,
    pub workers: u32,
    pub remote_workers: u32,
    pub worker_demand: f64,
    /// The part of that demand from workers that computed throughout.
    pub steady_demand: f64,
    /// The workers that were migrating or importing modules, and what they used.
    pub starting: u32,
    pub starting_cpu: f64,
    /// The highest demand of a process that is no worker.
    pub parent_demand: f64,
    /// Of the process with the highest demand.
    pub is_threaded: bool,
    /// Of the deputies and hosts that serve the remote processes.
    pub deputies: Use,
    pub hosts: Use,
    /// Its CPUs had little idle time, whatever used them.
    pub is_home_saturated: bool,
    /// Per second.
    pub round_trips: f64,
    pub bytes: f64,
    pub link: Option<Link>,
    /// Why a busy process at home cannot migrate.
    pub reason: Option<String>,
    /// The idle CPUs that the other nodes report. Known only if home has too few.
    pub free_cpus: Option<f64>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// Nodes that could not take the job.
    Excluded,
    KeptHome(String),
    /// Processes could have migrated to idle nodes.
    NoGain,
    BusyServers,
    /// The processes at home waited for its CPUs.
    BusyHome,
    /// The deputies did.
    BusyDeputies,
    StartUp,
    ShortTasks,
    Latency,
    Congestion,
    /// mos needed CPU time for large transfers.
    Copying,
    /// Assigned afterwards, from the totals of the job.
    Recovery,
    Serial,
    Uneven,
    Waiting,
    OneProcess,
    Threads,
    SmallPool,
    Unknown,
}

/// The totals of a job. Amounts are in CPU seconds.
#[derive(Default)]
pub struct Unused {
    by_cause: BTreeMap<Cause, f64>,
    /// The most workers in two consecutive periods.
    peak: u32,
    last_workers: u32,
    /// The seconds for which a pool was busy.
    pool_seconds: f64,
    starting_cpu: f64,
    /// Spawned workers have yet to become busy.
    is_importing: bool,
    has_imported: bool,
}

impl Unused {
    pub fn on_spawned_worker(&mut self) {
        self.is_importing = !self.has_imported;
    }

    /// Begins new totals for the same job.
    pub fn restart(&mut self) {
        self.by_cause.clear();
        (self.pool_seconds, self.starting_cpu) = (0.0, 0.0);
    }

    pub fn peak_workers(&self) -> u32 {
        self.peak.max(1)
    }

    /// What workers have used before their first task.
    pub fn starting_cpu(&self) -> f64 {
        self.starting_cpu
    }

    pub fn add(&mut self, cpus: Cpus, period: &Period) {
        self.peak = self.peak.max(self.last_workers.min(period.workers));
        self.last_workers = period.workers;
        self.starting_cpu += period.starting_cpu * period.seconds;
        if period.workers > 1 {
            self.pool_seconds += period.busy_share() * period.seconds;
        }
        let remote = f64::from(period.remote_workers);
        if self.is_importing && remote > 0.0 && period.remote.demand >= FULL * remote {
            self.end_imports();
        }
        for (cause, unused) in period.attribute(cpus) {
            if unused > 0.0
                && (self.by_cause.len() < MAX_CAUSES || self.by_cause.contains_key(&cause))
            {
                *self.by_cause.entry(cause).or_default() += unused * period.seconds;
            }
        }
    }

    /// A worker's first task imports further modules. Only the end of that traffic shows what it was.
    fn end_imports(&mut self) {
        use Cause::{Congestion, Copying, Latency, ShortTasks};
        (self.is_importing, self.has_imported) = (false, true);
        for cause in [ShortTasks, Latency, Congestion, Copying] {
            let amount = self.by_cause.remove(&cause).unwrap_or(0.0);
            *self.by_cause.entry(Cause::StartUp).or_default() += amount;
        }
    }

    /// A time with fewer workers than the job has had is a serial part, and no small pool.
    pub fn by_cause(&self, cpus: Cpus) -> BTreeMap<Cause, f64> {
        let mut all = self.by_cause.clone();
        let (total, peak) = (f64::from(cpus.total()), f64::from(self.peak));
        let missing = if peak < FULL * total {
            total - peak
        } else {
            0.0
        };
        let pool = all.entry(Cause::SmallPool).or_default();
        let mut serial = (*pool - missing * self.pool_seconds).max(0.0);
        *pool -= serial;
        if self.peak > 1 {
            let alone = [Cause::OneProcess, Cause::Threads].map(|it| all.remove(&it));
            serial += alone.into_iter().flatten().sum::<f64>();
        }
        *all.entry(Cause::Serial).or_default() += serial;
        all
    }
}

impl Period {
    /// The causes of the unused CPUs, with their number.
    fn attribute(&self, cpus: Cpus) -> [(Cause, f64); 8] {
        let (home, remote) = (f64::from(cpus.home), f64::from(cpus.remote));
        let idle_remote = (remote - self.remote.demand).max(0.0);
        let stuck = (self.home.demand - home).clamp(0.0, idle_remote);
        let (why_stuck, occupied) = match (&self.reason, self.free_cpus) {
            (Some(reason), _) => (Cause::KeptHome(reason.clone()), 0.0),
            (None, Some(free)) => (Cause::NoGain, (stuck - free).max(0.0)),
            (None, None) => (Cause::Unknown, 0.0),
        };
        let demand = self.home.demand + self.remote.demand;
        let idle = (home + remote - demand).max(0.0);
        let starting = idle.min(self.starting.into());
        // More workers would help only as far as the present ones are busy.
        let lacking = (idle - starting - self.waiting_workers()).max(0.0) * self.busy_share();
        let why_lacking = match self.workers {
            2.. => Cause::SmallPool,
            _ if self.is_threaded => Cause::Threads,
            _ => Cause::OneProcess,
        };
        let is_full = demand >= FULL * (home + remote);
        let excluded = u32::from(is_full) * (cpus.incompatible + cpus.without_memory);
        let waiting_remote = (self.remote.demand.min(remote) - self.remote.cpu).max(0.0);
        [
            (Cause::Excluded, excluded.into()),
            (Cause::BusyHome, self.home.demand.min(home) - self.home.cpu),
            (Cause::BusyServers, waiting_remote),
            (Cause::BusyServers, occupied),
            (why_stuck, stuck - occupied),
            (Cause::StartUp, starting),
            (why_lacking, lacking),
            (self.why_workers_wait(), idle - starting - lacking),
        ]
    }

    /// Without workers, the job counts as one.
    fn slots_and_demand(&self) -> (f64, f64) {
        match self.workers {
            0 => (1.0, self.parent_demand.min(1.0)),
            count => (count.into(), self.worker_demand),
        }
    }

    fn busy_share(&self) -> f64 {
        let (slots, demand) = self.slots_and_demand();
        (demand / slots).min(1.0)
    }

    fn waiting_workers(&self) -> f64 {
        let (slots, demand) = self.slots_and_demand();
        (slots - demand - f64::from(self.starting)).max(0.0)
    }

    /// The delays that are certainly those of the link. Those of a scheduler vary more.
    fn link_delays(&self) -> Link {
        let mut link = self.link.unwrap_or_default();
        if self.is_home_saturated {
            if link.round_trip < SCHEDULING_DELAY.round_trip.max(2.0 * link.queueing) {
                link.round_trip = 0.0;
            }
            if link.queueing < SCHEDULING_DELAY.queueing {
                link.queueing = 0.0;
            }
        }
        link
    }

    fn why_workers_wait(&self) -> Cause {
        let (waiting, link) = (self.waiting_workers(), self.link_delays());
        let is_parent_busy = self.parent_demand >= BUSY;
        let has_short_tasks = self.remote_workers > 0
            && self.round_trips >= MIN_ROUND_TRIP_RATE * f64::from(self.remote_workers)
            && self.remote.cpu < MAX_TASK * self.round_trips;
        let has_bulk_data = self.bytes >= MIN_BYTE_RATE * waiting;
        let is_congested =
            link.queueing >= MIN_QUEUEING && link.queueing * self.bytes >= MIN_BACKLOG;
        // How many workers wait for mos's own processes, and for replies on their way.
        let serving = self.deputies.demand + self.hosts.demand;
        let in_transit = self.round_trips * self.link.unwrap_or_default().round_trip;
        let lacks_cpus = self.is_home_saturated || self.deputies.demand > 2.0 * self.deputies.cpu;
        if f64::from(self.starting) > waiting {
            Cause::StartUp
        } else if is_congested && serving < waiting / 2.0 {
            Cause::Congestion
        } else if has_short_tasks
            && self.round_trips * link.round_trip >= serving.max(waiting / 4.0)
        {
            Cause::Latency
        } else if has_short_tasks && is_parent_busy {
            Cause::ShortTasks
        } else if serving + in_transit >= waiting / 4.0 {
            match (has_short_tasks, has_bulk_data) {
                _ if lacks_cpus && self.deputies.demand >= self.hosts.demand / 4.0 => {
                    Cause::BusyDeputies
                }
                (true, _) => Cause::ShortTasks,
                (false, true) => Cause::Copying,
                (false, false) => Cause::Unknown,
            }
        } else if is_parent_busy {
            Cause::Serial
        } else if self.link.is_some() && has_bulk_data {
            // A link with a queue for each connection hides its congestion.
            Cause::Unknown
        } else if self.steady_demand > FULL * self.worker_demand {
            Cause::Uneven
        } else {
            Cause::Waiting
        }
    }
}
