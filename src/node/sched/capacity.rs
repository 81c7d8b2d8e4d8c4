//! The part of the machine that mosd's cgroups and CPU affinity leave to this node. Guests inherit
//! both. The limits can change at any time, so they are read for each sample.

use std::time::Duration;

use crate::balance::Site;
use crate::sys::cgroup::Cgroups;
use crate::sys::ids::Pid;
use crate::sys::load::NodeMemory;
use crate::sys::{affinity, load, pagemap, procfs};

#[derive(Clone, Copy)]
pub struct CpuCapacity {
    /// CPU seconds per second.
    cpus: f64,
    /// The number of CPUs in the machine.
    online: f64,
    /// The CPU time that any processes have taken from this capacity, if known.
    used: Option<Duration>,
    /// The capacity is a quota, and not a set of CPUs.
    is_quota: bool,
}

impl CpuCapacity {
    pub fn fixed(cpus: u16) -> CpuCapacity {
        CpuCapacity {
            cpus: cpus.into(),
            online: cpus.into(),
            used: None,
            is_quota: false,
        }
    }

    pub fn read() -> CpuCapacity {
        let allowed = affinity::allowed().unwrap_or_else(|_| vec![0]);
        let (count, busy) = (allowed.len() as f64, load::busy_times());
        let (cpus, used) = match Cgroups::own().cpu_quota() {
            Some(quota) if quota.cpus < count => (quota.cpus, quota.used),
            _ => {
                let ours = busy
                    .iter()
                    .filter(|(cpu, _)| allowed.binary_search(cpu).is_ok());
                (count, Some(ours.map(|(_, time)| *time).sum()))
            }
        };
        CpuCapacity {
            cpus,
            online: count.max(busy.len() as f64),
            used,
            is_quota: cpus < count,
        }
    }

    pub fn count(&self) -> u16 {
        self.cpus.ceil() as u16
    }

    /// The speed at which [`CpuCapacity::count`] CPUs are equivalent to a fractional quota.
    pub fn scale(&self, speed: u32) -> u32 {
        ((f64::from(speed) * self.cpus / self.cpus.ceil()) as u32).max(1)
    }

    /// Estimates how many of the machine's `unmanaged` runnable threads compete with the node's
    /// `managed` ones: those that have used its capacity since the `earlier` sample, or those that
    /// do not fit in the rest of the machine.
    pub fn competitors(
        &self,
        (earlier, elapsed): (&CpuCapacity, Duration),
        managed: f64,
        unmanaged: f64,
    ) -> f64 {
        match self.used.zip(earlier.used) {
            Some((now, then)) if self.cpus == earlier.cpus && !elapsed.is_zero() => {
                let busy = now
                    .saturating_sub(then)
                    .div_duration_f64(elapsed)
                    .min(self.cpus);
                match self.online - self.cpus {
                    0.0 => unmanaged,
                    // Threads that leave one of our CPUs idle are bound to other CPUs.
                    _ if !self.is_quota && busy < self.cpus - 0.5 => (busy - managed).max(0.0),
                    rest => (busy - managed).max(unmanaged - rest).max(0.0),
                }
            }
            _ => unmanaged * self.cpus / self.online,
        }
    }
}

pub fn memory() -> NodeMemory {
    let (machine, budget) = (
        load::memory().unwrap_or_default(),
        Cgroups::own().unthrottled_memory(),
    );
    let cap = |megabytes: u32, bytes: u64| u64::from(megabytes).min(bytes >> 20) as u32;
    NodeMemory {
        total: cap(machine.total, budget.limit),
        available: cap(machine.available, budget.available),
        swap_total: cap(machine.swap_total, budget.swap_limit),
        swap_free: cap(machine.swap_free, budget.swap_free.min(budget.swap_limit)),
    }
}

/// This node as it would be without `worker`, whose job may be in a smaller cgroup than mosd.
pub fn home_for(worker: Pid, site: Site) -> Site {
    let megabytes = |bytes: u64| (bytes >> 20) as f64;
    let budget = Cgroups::of(worker.0).unthrottled_memory();
    let own = match procfs::own_bytes(worker.0) {
        Ok(all @ pagemap::MIN_INHERITED..) => {
            all.saturating_sub(pagemap::estimate_inherited(worker.0).unwrap_or(all))
        }
        _ => 0,
    };
    let mem_total = site.mem_total.min(megabytes(budget.limit));
    let mem_free = site.mem_free.min(megabytes(budget.available)) + megabytes(own);
    Site {
        mem_total,
        mem_free: mem_free.min(mem_total),
        ..site
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part_of_64(cpus: f64, used: u64) -> CpuCapacity {
        CpuCapacity {
            cpus,
            online: 64.0,
            used: Some(Duration::from_secs(used)),
            is_quota: true,
        }
    }

    #[test]
    fn a_fractional_quota_lowers_the_speed() {
        let offered = [0.5, 1.5, 2.0].map(|cpus| part_of_64(cpus, 0));
        let offered = offered.map(|it| (it.count(), it.scale(10_000)));
        assert_eq!(offered, [(1, 5_000), (2, 7_500), (2, 10_000)]);
    }

    #[test]
    fn an_overload_of_other_cpus_does_not_count() {
        let set = |used| CpuCapacity {
            is_quota: false,
            ..part_of_64(4.0, used)
        };
        let earlier = (&set(0), Duration::from_secs(1));
        assert_eq!(set(0).competitors(earlier, 0.0, 70.0), 0.0);
        assert_eq!(set(4).competitors(earlier, 0.0, 70.0), 10.0);
    }

    #[test]
    fn other_containers_count_only_on_a_full_machine() {
        let competitors = |cpus, used, managed, unmanaged| {
            let earlier = (&part_of_64(cpus, 0), Duration::from_secs(1));
            part_of_64(cpus, used).competitors(earlier, managed, unmanaged)
        };
        assert_eq!(competitors(4.0, 0, 0.0, 30.0), 0.0);
        assert_eq!(competitors(4.0, 3, 1.0, 30.0), 2.0);
        assert_eq!(competitors(4.0, 0, 0.0, 63.0), 3.0);
        assert_eq!(competitors(64.0, 50, 1.0, 30.0), 30.0);
    }
}
