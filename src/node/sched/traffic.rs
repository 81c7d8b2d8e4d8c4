//! Measures how long each guest has recently waited for its home.
//!
//! A guest that mostly waits gets little CPU time, so the long-term averages of `profiles` would take
//! minutes to show it.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;

use crate::balance::{Costs, Links, Observed, Process, Site};
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::wire::control::Weighed;

/// The time constant of the averages: this many times the pause of a return, and at least 2 s.
const WINDOW_PAUSES: f64 = 5.0;
const MIN_WINDOW_S: f64 = 2.0;
/// The default of `mosrun -d`. Another value scales the time constant.
const DEFAULT_DECAY: f64 = 0.9976;
/// The requests with which a new worker gets ready for its tasks.
const ARRIVAL_CALLS: f64 = 32.0;
/// The requests and megabytes that an import may need after it has loaded a library. They predict nothing.
const IMPORT_CALLS: f64 = 400.0;
const IMPORT_MB: f64 = 2.0;
/// What is left of those after this time is that of other work, unless the guest has had less CPU time.
const IMPORT_S: f64 = 8.0;
const IMPORT_CPU_S: f64 = 0.2;
/// A guest that is idle for more than this multiple of the predicted time waits for something else.
const MAX_SCALE: f64 = 4.0;
/// A guest waits noticeably from this part of its CPU time.
const NOTICEABLE: f64 = 0.1;
/// Keeps the rates per CPU second finite.
const MIN_CPU_S: f64 = 1e-3;
/// A process with less than this much user time per unit of system time may make many syscalls.
/// Page faults and interrupts alone can give a young computation over 5% system time.
const USER_PER_SYSTEM: u64 = 6;

/// Elapsed seconds, CPU seconds, requests to home, and megabytes.
type Counters = [f64; 4];

/// It has passed once a guest has reached both numbers of seconds.
#[derive(Clone, Copy, Default)]
struct Deadline {
    elapsed_s: f64,
    cpu_s: f64,
}

#[derive(Clone, Copy)]
struct Guest {
    home: Ipv4Addr,
    decay: f64,
    cleared: u32,
    library_kb: u64,
    /// The requests and megabytes that its host has reported.
    reported: [f64; 2],
    /// Those up to which it counts as importing, and until when.
    imported: [f64; 2],
    import_ends: Deadline,
    /// The CPU seconds since it began to wait noticeably.
    slowed_cpu_s: Option<f64>,
    latest: Counters,
    /// The counters of the previous round, and the decayed sums of their increments.
    previous: Counters,
    sums: Counters,
}

#[derive(Default)]
pub struct Traffic {
    guests: HashMap<u64, Guest>,
    /// The processes of this round whose syscalls count.
    counted: HashSet<u64>,
}

impl Traffic {
    /// Takes a sample. `speed` is that of this node.
    pub fn count(
        &mut self,
        process: &Process,
        sample: &Weighed,
        speed: f64,
        library_kb: impl FnOnce() -> u64,
    ) {
        if !sample.count_calls {
            return;
        }
        self.counted.insert(process.id);
        let Some(home) = sample.home else {
            return;
        };
        let reported = [sample.calls as f64, sample.bytes as f64 / 1e6];
        let old = self.guests.get(&process.id).copied();
        let old = old.filter(|it| it.latest[0] <= process.stayed);
        let unchanged = old.filter(|it| it.reported == reported);
        let library_kb = unchanged.map_or_else(library_kb, |it| it.library_kb);
        let is_importing = old.is_some_and(|it| library_kb > it.library_kb);
        let (elapsed_s, cpu_s) = (process.stayed, process.used / speed);
        let after = |seconds| Deadline {
            elapsed_s: elapsed_s + seconds,
            cpu_s: cpu_s + IMPORT_CPU_S,
        };
        let (imported, import_ends) = match old {
            _ if is_importing => (
                [reported[0] + IMPORT_CALLS, reported[1] + IMPORT_MB],
                after(IMPORT_S),
            ),
            Some(old) if elapsed_s < old.import_ends.elapsed_s || cpu_s < old.import_ends.cpu_s => {
                (old.imported, old.import_ends)
            }
            Some(old) => (
                [0, 1].map(|at| old.imported[at].min(old.reported[at])),
                Deadline::default(),
            ),
            None => ([ARRIVAL_CALLS, 0.0], after(f64::INFINITY)),
        };
        let [calls, megabytes] = [0, 1].map(|at| (reported[at] - imported[at]).max(0.0));
        let latest = [elapsed_s, cpu_s, calls, megabytes];
        let old = old.filter(|it| it.cleared == sample.cleared && !is_importing);
        let guest = Guest {
            home,
            decay: f64::from(sample.decay.min(10_000)) / 10_000.0,
            cleared: sample.cleared,
            library_kb,
            reported,
            imported,
            import_ends,
            slowed_cpu_s: old.and_then(|it| it.slowed_cpu_s),
            latest,
            previous: old.map_or(latest, |it| it.latest),
            sums: old.map_or([0.0; 4], |it| it.sums),
        };
        self.guests.insert(process.id, guest);
    }

    /// Replaces the rates and the demand of the guests among `processes` by their recent ones.
    pub fn end_round<'a>(
        &mut self,
        processes: impl Iterator<Item = &'a mut Process>,
        here: &Site,
        links: &mut Links,
    ) {
        let counted = std::mem::take(&mut self.counted);
        self.guests.retain(|id, _| counted.contains(id));
        links.observed.clear();
        links.uncertain.clear();
        let (mut guests, local): (Vec<_>, Vec<_>) = processes
            .filter(|it| counted.contains(&it.id))
            .partition(|it| self.guests.contains_key(&it.id));
        // Without a measured link, nothing is at risk.
        if !links.is_empty() {
            let uncertain = local.iter().filter(|it| has_much_system_time(it));
            links.uncertain.extend(uncertain.map(|it| it.id));
        }
        for process in &guests {
            let pause_s = (links.costs(process.home, Costs::default())).of_moving(process.memory);
            if let Some(guest) = self.guests.get_mut(&process.id) {
                guest.advance(pause_s);
            }
        }
        for process in &mut guests {
            let observed = self.observe(process, here, links.costs(process.home, Costs::default()));
            log::trace!("{process:?}: {observed:?}");
            links.observed.insert(process.id, observed);
        }
    }

    fn observe(&mut self, process: &mut Process, here: &Site, costs: Costs) -> Observed {
        let [elapsed, cpu, calls, megabytes] = self.guests[&process.id].sums;
        let elapsed = elapsed.max(MIN_CPU_S);
        // The guests of one home share the link evenly, as far as they use it.
        let siblings = self.guests.values().filter(|it| it.home == process.home);
        let rates = siblings.map(|it| it.sums[3] / it.sums[0].max(MIN_CPU_S));
        let shared_mb = rates.map(|it| megabytes.min(it * elapsed)).sum();
        let idle_s = (elapsed - cpu * here.speed / here.rate(0.0)).max(0.0);
        let waited_s = idle_s.min(MAX_SCALE * costs.forwarding_s(calls, shared_mb));
        let work = cpu.max(MIN_CPU_S) * here.speed;
        (process.calls, process.call_mb) = (calls / work, megabytes / work);
        process.demand = (process.demand + waited_s / elapsed).min(process.demand.max(1.0));
        let predicted_s = costs.forwarding_s(calls, megabytes);
        let scale = if predicted_s > 0.0 {
            waited_s / predicted_s
        } else {
            1.0
        };
        let guest = self.guests.get_mut(&process.id);
        let slowed = guest.and_then(|it| {
            let total = it.slowed_cpu_s.unwrap_or(0.0) + it.latest[1] - it.previous[1];
            it.slowed_cpu_s = (waited_s > NOTICEABLE * cpu).then_some(total.max(cpu));
            it.slowed_cpu_s
        });
        let work = slowed.map(|it| it.max(MIN_CPU_S) * here.speed);
        Observed { scale, work }
    }
}

impl Guest {
    fn advance(&mut self, pause_s: f64) {
        let window_s = (WINDOW_PAUSES * pause_s).max(MIN_WINDOW_S);
        let increment = |at: usize| (self.latest[at] - self.previous[at]).max(0.0);
        let kept = self
            .decay
            .powf(increment(0) / window_s / (1.0 - DEFAULT_DECAY));
        self.sums = std::array::from_fn(|at| self.sums[at] * kept + increment(at));
    }
}

/// The size of the code of a process's libraries, or 0 if it has exited.
pub fn library_kb(pid: Pid) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let value = status
        .lines()
        .find_map(|it| it.strip_prefix("VmLib:")?.strip_suffix("kB"));
    value.and_then(|it| it.trim().parse().ok()).unwrap_or(0)
}

fn has_much_system_time(process: &Process) -> bool {
    /// A process with less CPU demand does not migrate, and is not examined.
    const MIN_DEMAND: f64 = 0.1;
    let stat = || procfs::stat(process.id as i32);
    process.demand >= MIN_DEMAND
        && stat().is_ok_and(|it| it.stime_ns > it.utime_ns / USER_PER_SYSTEM)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::{Balancer, Link};
    use crate::wire::control::Frozen;
    use crate::wire::load::Load;

    const HOME: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
    const LAN: Link = Link {
        round_trip_s: 0.0002,
        mb_per_s: 110.0,
    };
    const LAPTOP: Link = Link {
        round_trip_s: 0.025,
        mb_per_s: 6.0,
    };
    /// The CPU seconds, requests, megabytes and loaded libraries of one second.
    type Second = [f64; 4];
    const COMPUTES: Second = [1.0, 0.0, 0.0, 0.0];

    /// The second in which a guest of 50 MB asks for its home, where `running` processes share one CPU.
    fn returns_after(link: Link, running: f64, usage: impl Fn(u64) -> Second) -> Option<u64> {
        returns_with(54.0, link, running, usage)
    }

    /// The same if it has `dirty_mb` to send.
    fn returns_with(
        dirty_mb: f64,
        link: Link,
        running: f64,
        usage: impl Fn(u64) -> Second,
    ) -> Option<u64> {
        let site = |node, running| Site {
            speed: 1.0,
            running,
            ..Site::new(node, &Load::default())
        };
        let (mut traffic, mut balancer) = (Traffic::default(), Balancer::new(Costs::default()));
        balancer.links.set(HOME, Some(link));
        let mut totals = [0.0; 4];
        (0..200).find(|&second| {
            let now = usage(second);
            totals = std::array::from_fn(|at| totals[at] + now[at]);
            let mut guest = [Process {
                used: totals[0],
                demand: now[0],
                memory: 50.0,
                stayed: second as f64,
                ..Process::unknown(HOME)
            }];
            let sample = Weighed {
                pid: 0,
                home: Some(HOME),
                movable: true,
                needmem: 0,
                decay: 9976,
                cleared: 0,
                count_calls: true,
                calls: totals[1] as u64,
                bytes: (totals[2] * 1e6) as u64,
                frozen: Frozen::No,
                freezable: false,
                needs: None,
                whole: false,
            };
            let here = site(Ipv4Addr::new(10, 0, 0, 2), now[0]);
            traffic.count(&guest[0], &sample, 1.0, || totals[3] as u64);
            traffic.end_round(guest.iter_mut(), &here, &mut balancer.links);
            balancer.expire(u64::MAX);
            let asked = balancer.consider(&here, &guest, &[site(HOME, running)], second * 1000);
            let limit = balancer.returns.on_granted(0, 0);
            limit.map_or(!asked.is_empty(), |it| it.bytes as f64 >= dirty_mb * 1e6)
        })
    }

    #[test]
    fn a_guest_that_mostly_waits_for_home_returns_within_seconds() {
        let writes = [0.05, 2000.0, 16.0, 0.0];
        for (link, running, usage, at_most) in [
            (LAN, 0.0, writes, 3),
            (LAN, 2.0, writes, 4),
            (LAN, 1.0, [0.2, 100.0, 100.0, 0.0], 8),
            (LAN, 0.0, [0.75, 1000.0, 0.0, 0.0], 10),
            (LAPTOP, 1.0, [0.01, 6.0, 6.0, 0.0], 30),
        ] {
            let second = returns_after(link, running, |_| usage);
            assert!(
                second.is_some_and(|it| it <= at_most),
                "{second:?} {link:?} {running}"
            );
        }
        let after_computing = |second| if second < 150 { COMPUTES } else { writes };
        let second = returns_after(LAN, 1.0, after_computing);
        assert!(matches!(second, Some(150..=160)), "{second:?}");
    }

    #[test]
    fn a_guest_with_little_dirty_memory_returns_within_seconds_over_a_slow_link() {
        for usage in [[0.03, 10.0, 6.0, 0.0], [0.01, 40.0, 0.1, 0.0]] {
            let second = returns_with(5.0, LAPTOP, 1.0, |_| usage);
            assert!(matches!(second, Some(1..=3)), "{second:?} {usage:?}");
        }
    }

    #[test]
    fn requests_that_cause_no_wait_and_waits_without_requests_keep_a_guest_remote() {
        for usage in [[0.95, 3000.0, 20.0, 0.0], [0.1, 5.0, 0.0, 0.0]] {
            assert_eq!(returns_after(LAN, 0.0, |_| usage), None, "{usage:?}");
        }
    }

    #[test]
    fn a_guest_that_is_importing_modules_stays() {
        for (libraries, returns) in [(0.2, false), (0.0, true)] {
            let second = returns_after(LAPTOP, 0.0, |_| [0.05, 35.0, 0.5, libraries]);
            assert_eq!(second.is_some(), returns);
        }
    }

    #[test]
    fn an_import_may_take_long_on_a_busy_cpu() {
        let starved = |second| [0.003, 3.0, 0.01, f64::from(second % 50 == 1)];
        assert_eq!(returns_after(LAN, 0.0, starved), None);
    }

    #[test]
    fn loading_or_saving_its_memory_does_not_bring_a_guest_home() {
        for begin in [0, 100] {
            let usage = |second| match (begin..begin + 9).contains(&second) {
                true => [0.01, 6.0, 6.0, 0.0],
                false => COMPUTES,
            };
            assert_eq!(returns_after(LAPTOP, 0.0, usage), None);
        }
    }
}
