//! The placement function: what it costs to run a process on a node.
//!
//! Starts, workers, migrations, evacuations and recoveries all compare the results of [`estimate`].

use super::model::{Costs, MEMORY_RESERVE, Process, Site};

/// The standard CPU seconds that are assumed for a process without a prediction.
pub(super) const TYPICAL_WORK: f64 = 10.0;
/// The CPU seconds that home spends on a forwarded syscall, and on a megabyte of its data.
const SERVE_CALL_S: f64 = 3e-5;
const SERVE_MB_S: f64 = 3e-3;
/// The part of its speed that a node keeps when it is out of memory.
const SWAPPING: f64 = 0.1;

/// A node, and the speed that one more process would have there.
#[derive(Clone, Copy)]
pub(super) struct Offer {
    pub site: Site,
    /// The CPUs that the process would use. The speeds are those of each.
    threads: f64,
    own: f64,
    /// The speed that counts, which may be lower than `own`.
    rated: f64,
}

impl Offer {
    /// Only the speed of the new process counts. That suits programs that may be short.
    pub fn effective(site: &Site) -> Offer {
        let (site, own) = (*site, site.rate(1.0));
        Offer {
            site,
            threads: 1.0,
            own,
            rated: own,
        }
    }

    /// The slowdown of the node's other processes counts too.
    pub fn marginal(site: &Site) -> Offer {
        Offer {
            rated: site.worth(0.0),
            ..Offer::effective(site)
        }
    }

    /// The marginal offer to a process that would use `threads` of the node's CPUs.
    pub fn with_threads(&self, threads: f64) -> Offer {
        match threads > 1.0 {
            true => Offer {
                site: self.site,
                threads,
                own: self.site.rate(threads),
                rated: self.site.worth_of_each(threads, 0.0),
            },
            false => *self,
        }
    }

    /// A new program may well be short. One that runs already would otherwise halve another's speed to
    /// avoid a pause.
    pub fn to(process: &Process, site: &Site) -> Offer {
        match process.used > 0.0 || process.is_young() {
            true => Offer::marginal(site),
            false => Offer::effective(site),
        }
    }

    /// Stands for a home node whose load is unknown.
    pub fn idle_like(site: &Site) -> Offer {
        Offer::effective(&Site {
            running: 0.0,
            ..*site
        })
    }

    pub fn rated(&self) -> f64 {
        self.rated
    }

    /// What a second of waiting for this home counts in an [`Estimate`].
    pub fn weight(&self) -> f64 {
        self.own / self.rated
    }
}

/// How a process gets to a node.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Step {
    Stay,
    Start,
    Migrate,
}

#[derive(Clone, Copy)]
pub(super) struct Plan {
    pub step: Step,
    /// The standard CPU seconds that the process has left.
    pub work: f64,
    /// Those of the path to the node, and from there to home.
    pub costs: Costs,
    /// The other processes that transfer as much over home's uplink.
    pub sharers: f64,
}

impl Plan {
    pub fn new(step: Step, work: f64, costs: Costs) -> Plan {
        Plan {
            step,
            work,
            costs,
            sharers: 0.0,
        }
    }
}

/// The standard CPU seconds that a process has left: as predicted, or else as many as it has used.
pub(super) fn work_of(process: &Process) -> f64 {
    let measured = || (process.used > 0.0).then(|| process.left());
    process.work.or_else(measured).unwrap_or(TYPICAL_WORK)
}

/// In seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Estimate {
    /// Until the process runs on the node.
    pub pause_s: f64,
    pub cpu_s: f64,
    /// For the syscalls that go to home.
    pub io_s: f64,
}

impl Estimate {
    pub fn total_s(self) -> f64 {
        self.pause_s + self.cpu_s + self.io_s
    }

    /// The speed that the node of `offer` must at least have for a total of `limit_s`.
    pub fn least_speed(self, offer: &Offer, limit_s: f64) -> f64 {
        offer.rated * self.cpu_s / (limit_s - self.pause_s - self.io_s).max(f64::MIN_POSITIVE)
    }
}

/// The time until `process` finishes on the node `at`, which is infinite without enough memory.
pub(super) fn estimate(process: &Process, plan: &Plan, at: &Offer, home: &Offer) -> Estimate {
    let (site, costs) = (&at.site, &plan.costs);
    let pause_s = match plan.step {
        Step::Stay => 0.0,
        _ if !has_room(site, process) => f64::INFINITY,
        Step::Start if site.node == process.home => 0.0,
        Step::Start if process.is_young() => process.way(costs),
        // It allocates its memory there.
        Step::Start => costs.start_s,
        Step::Migrate => costs.of_moving(process.memory),
    };
    let memory = if is_swapping(site) { SWAPPING } else { 1.0 };
    let cpu_s = plan.work / (at.threads * at.rated * memory * process.abroad(site));
    let mut io_s = 0.0;
    if site.node != process.home {
        let (calls, megabytes) = (plan.work * process.calls, plan.work * process.call_mb);
        let uplink_s = costs.forwarding_s(0.0, megabytes * (plan.sharers + 1.0));
        let waiting_s = costs.forwarding_s(calls, megabytes).max(uplink_s - cpu_s);
        // Serving them is free as far as home is idle.
        let usage = (home.site.running / home.site.cpus).clamp(0.0, 1.0);
        let serving_s = (calls * SERVE_CALL_S + megabytes * SERVE_MB_S) * usage / home.own;
        // These seconds weigh as much as those at home, so that relieving home does not justify
        // a node on which the process mostly waits.
        io_s = (waiting_s + serving_s) * home.weight();
    }
    Estimate {
        pause_s,
        cpu_s,
        io_s,
    }
}

pub(super) fn is_swapping(site: &Site) -> bool {
    site.mem_total > 0.0 && site.mem_free < MEMORY_RESERVE / 2.0 * site.mem_total
}

/// Also true if the node's memory is unknown.
pub(super) fn has_room(site: &Site, process: &Process) -> bool {
    site.mem_total == 0.0 || process.size() <= site.room()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::gossip::Load;

    fn site(number: u8, running: f64) -> Site {
        Site {
            speed: 1.0,
            running,
            mem_total: 1000.0,
            mem_free: 500.0,
            ..Site::new(Ipv4Addr::new(10, 0, 0, number), &Load::default())
        }
    }

    #[test]
    fn the_time_is_the_sum_of_the_pause_the_computation_and_the_io() {
        let home = Offer::effective(&site(1, 3.0));
        let process = Process {
            memory: 200.0,
            calls: 1000.0,
            call_mb: 10.0,
            ..Process::unknown(home.site.node)
        };
        let parts = |step, sharers, at: Site| {
            let plan = Plan {
                sharers,
                ..Plan::new(step, 2.0, Costs::default())
            };
            let it = estimate(&process, &plan, &Offer::effective(&at), &home);
            [it.pause_s, it.cpu_s, it.io_s].map(|it| (it * 1000.0).round())
        };
        assert_eq!(parts(Step::Stay, 0.0, home.site), [0.0, 8000.0, 0.0]);
        // 0.4 s of waiting, and 0.12 s of a CPU that four processes share.
        assert_eq!(
            parts(Step::Migrate, 0.0, site(2, 1.0)),
            [2100.0, 4000.0, 880.0]
        );
        assert_eq!(parts(Step::Start, 0.0, site(2, 0.0)), [15.0, 2000.0, 880.0]);
        // The uplink takes 10 s for all of them.
        assert_eq!(parts(Step::Stay, 49.0, site(2, 0.0)), [0.0, 2000.0, 8480.0]);
        let full = Site {
            mem_free: 10.0,
            ..site(2, 0.0)
        };
        assert_eq!(parts(Step::Migrate, 0.0, full)[0], f64::INFINITY);
        assert_eq!(parts(Step::Stay, 0.0, full)[1], 20_000.0);
    }
}
