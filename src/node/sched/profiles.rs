//! Per-process CPU, memory and syscall statistics, derived from the kernel's counters.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::balance::{Bound, Process};
use crate::sys::ids::Pid;
use crate::sys::run_times::{Activity, OtherThreads};
use crate::sys::{process, procfs, tracked};
use crate::wire::control::Weighed;

/// The weight of one second in the smoothed CPU demand.
const DEMAND_WEIGHT: f64 = 0.4;
/// The CPU time from which rates are meaningful.
const MIN_CPU_SECONDS: f64 = 0.01;
/// History that never decays, so that a mostly sleeping process keeps its rates.
const RETAINED_CPU_SECONDS: f64 = 2.0 * MIN_CPU_SECONDS;
/// A script with this many wakeups per second always has a command running.
const BUSY_WAKEUPS: f64 = 10.0;
/// A process that does not run is still sampled this often: its memory may be swapped out.
const IDLE_INTERVAL: Duration = Duration::from_secs(120);
/// Threads that add less than this to a whole number of CPUs only assist the others.
const MINOR_DEMAND: f64 = 0.25;
const NEGLIGIBLE_DEMAND: f64 = 1e-4;
const PAGE_MB: f64 = 4096.0 / 1_048_576.0;

#[derive(Clone, Copy, Debug)]
struct Profile {
    /// Detects pid reuse.
    start_time: u64,
    since: Instant,
    at: Instant,
    ran: u64,
    /// Of its first thread.
    waited: u64,
    /// The part of `ran` that is of other threads, and what those have done since the last sample.
    others_ran: u64,
    others: Activity,
    /// The number of timeslices, for a script that represents its commands.
    turns: u64,
    calls: u64,
    bytes: u64,
    /// A change of this counter resets the sums.
    cleared: u32,
    /// The CPUs that its threads use or wait for.
    demand: f64,
    /// How many of them, beyond the first, count as the node's load.
    extra_load: f64,
    /// Decayed sums of syscalls, their bytes, and CPU seconds.
    decayed_calls: f64,
    decayed_bytes: f64,
    decayed_ran: f64,
    memory: f64,
    /// Its CPU clock, unless it was runnable.
    clock: Option<u64>,
    /// Set if it did not run between two samples.
    idle_until: Option<Instant>,
}

#[derive(Default)]
pub struct Profiles {
    all: HashMap<Pid, Profile>,
    threads: HashMap<Pid, OtherThreads>,
}

impl Profiles {
    /// Finds the idle processes that have run again.
    pub(crate) fn check_idle(&mut self, now: Instant) {
        for (pid, it) in &mut self.all {
            it.idle_until
                .take_if(|until| now >= *until || tracked::cpu_ns(*pid) != it.clock);
        }
    }

    pub(crate) fn is_idle(&self, pid: Pid) -> bool {
        self.all.get(&pid).is_some_and(|it| it.idle_until.is_some())
    }

    /// Updates the given processes, forgets all others, and returns the new ones.
    pub fn measure(&mut self, samples: &[Weighed], now: Instant) -> Vec<Weighed> {
        let before = std::mem::replace(&mut self.all, HashMap::with_capacity(samples.len()));
        let mut new = Vec::new();
        for sample in samples {
            let old = before.get(&Pid(sample.pid));
            let unchanged = old.filter(|old| old.idle_until.is_some());
            let unchanged = unchanged.map(|old| Profile { at: now, ..*old });
            let Some(mut counted) = unchanged.or_else(|| read_counters(sample, now)) else {
                continue;
            };
            let old = old.filter(|old| old.start_time == counted.start_time);
            if old.is_some_and(|old| old.clock.is_some() && old.clock == counted.clock) {
                counted.idle_until.get_or_insert(now + IDLE_INTERVAL);
            }
            if old.is_none() {
                self.threads.remove(&Pid(sample.pid));
            }
            let interval = now.saturating_duration_since(old.map_or(now, |old| old.at));
            let threads = self.threads.entry(Pid(sample.pid)).or_default();
            counted.others = threads.measure(sample.pid, counted.others_ran, interval);
            new.extend(old.is_none().then_some(*sample));
            let profile = old.map_or(counted, |old| old.advanced(&counted, sample));
            self.all.insert(Pid(sample.pid), profile);
        }
        self.threads.retain(|pid, _| self.all.contains_key(pid));
        new
    }

    /// The summed load of the processes that still exist.
    pub fn running(&self) -> f64 {
        let live = self
            .all
            .iter()
            .filter(|(pid, it)| it.demand > NEGLIGIBLE_DEMAND && process::exists(pid.0));
        live.map(|(_, profile)| profile.load()).sum()
    }

    /// The part of [`Profiles::running`] that is beyond one CPU for each process.
    pub fn extra_load(&self) -> f64 {
        let threaded = self.all.iter().filter(|(pid, it)| {
            it.extra_load > 0.0 && it.demand > NEGLIGIBLE_DEMAND && process::exists(pid.0)
        });
        threaded.map(|(_, profile)| profile.extra_load).sum()
    }

    /// The CPUs that threads want, and that [`Profiles::running`] omits.
    pub fn uncounted(&self) -> f64 {
        let omitted = |it: &Profile| (it.demand - it.load()).max(0.0);
        self.all.values().map(omitted).sum()
    }

    pub fn load(&self, pid: Pid) -> f64 {
        self.all.get(&pid).map_or(0.0, Profile::load)
    }

    /// The CPUs that the threads of a process want, whatever it weighs.
    pub fn cpus(&self, pid: Pid) -> f64 {
        self.all.get(&pid).map_or(0.0, Profile::cpus)
    }

    pub fn set_load(&mut self, pid: Pid, cpus: f64) {
        if let Some(profile) = self.all.get_mut(&pid) {
            profile.extra_load = (cpus - 1.0).max(0.0);
        }
    }

    pub fn forget(&mut self, pid: Pid) {
        self.all.remove(&pid);
    }

    /// Assumes full CPU demand, whatever state the main thread was first seen in.
    pub fn mark_busy(&mut self, pid: Pid) {
        if let Some(profile) = self.all.get_mut(&pid) {
            profile.demand = 1.0;
        }
    }

    /// The total resident memory in MB.
    pub fn memory(&self) -> f64 {
        self.all.values().map(|profile| profile.memory).sum()
    }

    /// A process as the balancer sees it. `speed` is that of this node.
    pub fn process(
        &self,
        sample: &Weighed,
        me: Ipv4Addr,
        speed: f64,
        now: Instant,
    ) -> Option<Process> {
        let profile = self.all.get(&Pid(sample.pid))?;
        let counted = sample.count_calls && profile.decayed_ran > MIN_CPU_SECONDS;
        let rate = |sum: f64| {
            if counted {
                sum / profile.decayed_ran
            } else {
                0.0
            }
        };
        Some(Process {
            id: sample.pid as u64,
            home: sample.home.unwrap_or(me),
            cluster: 0,
            used: profile.ran as f64 / 1e9 * speed,
            demand: profile.cpus(),
            memory: profile.memory,
            needs: f64::from(sample.needmem),
            calls: rate(profile.decayed_calls),
            call_mb: rate(profile.decayed_bytes) / 1e6,
            stayed: now.saturating_duration_since(profile.since).as_secs_f64(),
            // A script's commands might not follow it.
            movable: sample.movable && !sample.whole,
            bound: sample.needs.map(|needs| Bound {
                needs,
                begins: false,
            }),
            work: None,
        })
    }
}

/// `None` if the process has exited.
fn read_counters(sample: &Weighed, now: Instant) -> Option<Profile> {
    let stat = procfs::stat(sample.pid).ok()?;
    let cpu = stat.utime_ns + stat.stime_ns;
    let (ran, waited) = procfs::schedule(sample.pid).unwrap_or((cpu, 0));
    // Syscalls at home are not intercepted: use the read and write counts, if available.
    let (calls, bytes) = match sample.home {
        Some(_) => (sample.calls, sample.bytes),
        None => procfs::transfers(sample.pid).unwrap_or_default(),
    };
    let clock = tracked::cpu_ns(Pid(sample.pid));
    Some(Profile {
        start_time: stat.start_time,
        since: now,
        at: now,
        // The scheduler statistics cover only the main thread.
        ran: ran.max(cpu),
        waited,
        others_ran: clock.unwrap_or(cpu).saturating_sub(ran),
        others: Activity::default(),
        extra_load: 0.0,
        turns: sample
            .whole
            .then(|| procfs::turns(sample.pid).ok())
            .flatten()
            .unwrap_or(0),
        calls,
        bytes,
        cleared: sample.cleared,
        // A guest may still be stopped by its host, but it migrated because it is busy.
        demand: if stat.state == b'R' || sample.whole || sample.home.is_some() {
            1.0
        } else {
            0.0
        },
        decayed_calls: 0.0,
        decayed_bytes: 0.0,
        decayed_ran: 0.0,
        memory: stat.rss_pages as f64 * PAGE_MB,
        clock: clock.filter(|_| stat.state != b'R'),
        idle_until: None,
    })
}

impl Profile {
    fn cpus(&self) -> f64 {
        let whole = (self.demand + 1.0 - MINOR_DEMAND).floor();
        self.demand.min(whole.max(1.0))
    }

    fn load(&self) -> f64 {
        self.demand.min(1.0) + self.extra_load
    }

    /// This profile, updated with newer counters.
    fn advanced(&self, now: &Profile, sample: &Weighed) -> Profile {
        let seconds = now
            .at
            .saturating_duration_since(self.at)
            .as_secs_f64()
            .max(1e-3);
        let ran = now.ran.saturating_sub(self.ran) as f64 / 1e9;
        let waited = now.waited.saturating_sub(self.waited) as f64 / 1e9;
        let others = now.others;
        let of_first = match now.turns.saturating_sub(self.turns) as f64 >= BUSY_WAKEUPS * seconds {
            true => 1.0,
            false => ((ran + waited - others.ran.as_secs_f64()) / seconds).clamp(0.0, 1.0),
        };
        let demand = of_first + (others.ran + others.waited).as_secs_f64() / seconds;
        // The first measurement replaces the initial assumption.
        let first = self.at == self.since;
        let weight = if first {
            1.0
        } else {
            1.0 - (1.0 - DEMAND_WEIGHT).powf(seconds)
        };
        let newer = Profile {
            since: self.since,
            extra_load: self.extra_load,
            demand: self.demand + (demand - self.demand) * weight,
            ..*now
        };
        if now.cleared != self.cleared {
            return newer;
        }
        let kept = (f64::from(sample.decay.min(10_000)) / 10_000.0).powf(seconds);
        let needed = (RETAINED_CPU_SECONDS - ran) / self.decayed_ran.max(RETAINED_CPU_SECONDS);
        let kept = kept.max(needed);
        Profile {
            decayed_calls: self.decayed_calls * kept + now.calls.saturating_sub(self.calls) as f64,
            decayed_bytes: self.decayed_bytes * kept + now.bytes.saturating_sub(self.bytes) as f64,
            decayed_ran: self.decayed_ran * kept + ran,
            ..newer
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(decay: u32) -> Weighed {
        Weighed {
            frozen: crate::wire::control::Frozen::No,
            freezable: true,
            pid: std::process::id() as i32,
            home: None,
            movable: true,
            needmem: 7,
            decay,
            cleared: 0,
            count_calls: true,
            calls: 0,
            bytes: 0,
            needs: None,
            whole: false,
        }
    }

    fn profile(at: Instant) -> Profile {
        Profile {
            start_time: 1,
            since: at,
            at,
            ran: 0,
            waited: 0,
            others_ran: 0,
            others: Activity::default(),
            extra_load: 0.0,
            turns: 0,
            calls: 0,
            bytes: 0,
            cleared: 0,
            demand: 0.0,
            decayed_calls: 0.0,
            decayed_bytes: 0.0,
            decayed_ran: 0.0,
            memory: 1.0,
            clock: None,
            idle_until: None,
        }
    }

    #[test]
    fn a_script_computes_for_as_long_as_it_starts_commands() {
        let begin = Instant::now();
        let demand = |turns| {
            let later = Profile {
                turns,
                ..profile(begin + Duration::from_secs(2))
            };
            profile(begin).advanced(&later, &sample(0)).demand
        };
        assert_eq!((demand(100), demand(4)), (1.0, 0.0));
    }

    #[test]
    fn a_process_wants_the_cpus_that_its_threads_use_or_wait_for() {
        let begin = Instant::now();
        let cpus = |first: [u64; 2], others: [u64; 2]| {
            let [ran, waited] = others.map(Duration::from_millis);
            let later = Profile {
                ran: (first[0] + others[0]) * 1_000_000,
                waited: first[1] * 1_000_000,
                others: Activity {
                    ran,
                    waited,
                    ..Activity::default()
                },
                ..profile(begin + Duration::from_secs(1))
            };
            profile(begin).advanced(&later, &sample(0)).cpus()
        };
        assert_eq!(cpus([500, 500], [1500, 1500]), 4.0);
        assert_eq!(cpus([0, 0], [250, 250]), 0.5);
        // The kernel counts a wait when it ends.
        assert_eq!(cpus([500, 1500], [0, 0]), 1.0);
        assert_eq!(cpus([1000, 0], [100, 100]), 1.0);
    }

    #[test]
    fn the_load_without_further_threads_counts_processes() {
        let (mut profiles, pid) = (Profiles::default(), Pid(process::pid()));
        profiles.all.insert(pid, profile(Instant::now()));
        profiles.mark_busy(pid);
        profiles.set_load(pid, 3.0);
        assert_eq!((profiles.running(), profiles.extra_load()), (3.0, 2.0));
    }

    #[test]
    fn statistics_decay_as_they_are_told_to() {
        let start = Instant::now();
        let later = |ran: u64, waited: u64, calls: u64, seconds: u64| Profile {
            at: start + Duration::from_secs(seconds),
            ran: ran * 1_000_000_000,
            waited: waited * 1_000_000_000,
            calls,
            bytes: calls * 100,
            ..profile(start)
        };
        // One second running and one on the run queue, out of two: full demand.
        let first = profile(start).advanced(&later(1, 1, 1000, 2), &sample(10_000));
        assert!(first.demand > 0.6 && (first.decayed_calls, first.decayed_ran) == (1000.0, 1.0));
        let kept = first.advanced(&later(2, 2, 1000, 4), &sample(10_000));
        assert_eq!((kept.decayed_calls, kept.decayed_ran), (1000.0, 2.0));
        let forgotten = first.advanced(&later(2, 2, 1000, 4), &sample(0));
        assert_eq!((forgotten.decayed_calls, forgotten.decayed_ran), (0.0, 1.0));
        assert_eq!((kept.decayed_bytes, forgotten.decayed_bytes), (1e5, 0.0));
        assert_eq!(kept.since, start);
        // Too little CPU time for new rates: the old ones are retained.
        let waited = first.advanced(&later(1, 2, 1000, 4), &sample(0));
        let rate = waited.decayed_calls / waited.decayed_ran;
        assert!(
            waited.decayed_ran > MIN_CPU_SECONDS
                && waited.decayed_ran < 0.1
                && (rate - 1000.0).abs() < 1.0
        );
        let cleared = Profile {
            cleared: 1,
            ..later(2, 2, 1000, 4)
        };
        let cleared = first.advanced(&cleared, &sample(10_000));
        assert_eq!((cleared.decayed_calls, cleared.decayed_ran), (0.0, 0.0));
        assert_eq!((cleared.since, cleared.demand), (start, kept.demand));
    }

    #[test]
    fn this_process_is_measured() {
        let mut profiles = Profiles::default();
        let (start, me) = (Instant::now(), Ipv4Addr::LOCALHOST);
        assert_eq!(profiles.measure(&[sample(9976)], start).len(), 1);
        let ran = || read_counters(&sample(9976), start).unwrap().ran;
        let until = ran() + 20_000_000;
        while ran() < until {}
        let now = Instant::now();
        assert!(profiles.measure(&[sample(9976)], now).is_empty());
        let process = profiles.process(&sample(9976), me, 2.0, now).unwrap();
        assert!(process.used > 0.02 && process.memory > 0.5, "{process:?}");
        assert_eq!((process.home, process.needs), (me, 7.0));
        assert!(profiles.measure(&[], now).is_empty());
        assert!(profiles.process(&sample(9976), me, 1.0, now).is_none());
    }
}
