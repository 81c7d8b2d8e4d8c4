//! Recent syscall rates of guests whose home is behind a slow link.
//!
//! Such a guest makes few syscalls per second and gets little CPU time even if it does nothing
//! else. The long-term averages of `profiles` would take minutes to show that.

use std::collections::{HashMap, HashSet};

use crate::balance::{Link, Links, Process};
use crate::sys::procfs;
use crate::wire::control::Weighed;

/// The minimum time constant of the averages. It grows with the cost of returning home.
const MIN_WINDOW_S: f64 = 2.0;
/// A guest's first syscalls and megabytes are those of its imports, and predict nothing.
const START_CALLS: f64 = 400.0;
const START_MB: f64 = 8.0;
/// Keeps the rates per CPU second finite.
const MIN_CPU_S: f64 = 1e-3;
/// A process with less CPU demand does not migrate, and is not examined.
const MIN_DEMAND: f64 = 0.1;
/// A process with less than this much user time per unit of system time may make many syscalls.
/// Page faults and interrupts alone can give a young computation over 5% system time.
const USER_PER_SYSTEM: u64 = 6;

/// Elapsed seconds, CPU seconds, syscalls and megabytes.
type Counters = [f64; 4];

#[derive(Default)]
pub struct Traffic {
    /// The last counters of each guest, and their decayed increments.
    guests: HashMap<u64, (Counters, Counters)>,
    sampled: HashSet<u64>,
    uncertain: HashSet<u64>,
}

impl Traffic {
    /// Corrects a process's rates. `speed` is that of this node.
    pub fn sample(&mut self, process: &mut Process, sample: &Weighed, speed: f64, links: &Links) {
        if links.is_empty() || !sample.count_calls {
            return;
        }
        if let Some(link) = links.get(process.home) {
            let counters = [
                process.stayed,
                process.used / speed,
                (sample.calls as f64 - START_CALLS).max(0.0),
                (sample.bytes as f64 / 1e6 - START_MB).max(0.0),
            ];
            self.update(process, counters, link);
        } else if sample.home.is_none()
            && process.demand >= MIN_DEMAND
            && procfs::stat(sample.pid).is_ok_and(|it| it.stime_ns > it.utime_ns / USER_PER_SYSTEM)
        {
            self.uncertain.insert(process.id);
        }
    }

    fn update(&mut self, process: &mut Process, counters: Counters, link: Link) {
        self.sampled.insert(process.id);
        let (last, sums) = self
            .guests
            .entry(process.id)
            .or_insert((counters, [0.0; 4]));
        let window = link.migration_s(process.memory).max(MIN_WINDOW_S);
        let kept = (-(counters[0] - last[0]).abs() / window).exp();
        *sums = std::array::from_fn(|at| sums[at] * kept + (counters[at] - last[at]).max(0.0));
        *last = counters;
        let [elapsed, cpu, calls, megabytes] = *sums;
        let predicted = link.forwarding_s(calls, megabytes);
        (process.calls, process.call_mb) = (0.0, 0.0);
        if elapsed > 0.0 && predicted > 0.0 {
            // Not every counted syscall takes a round trip.
            let waited = predicted.min(elapsed - cpu).max(0.0);
            let scale = waited / predicted / cpu.max(MIN_CPU_S);
            (process.calls, process.call_mb) = (calls * scale, megabytes * scale);
            process.demand = (process.demand + waited / elapsed).min(1.0);
        }
    }

    pub fn end_round(&mut self, links: &mut Links) {
        let sampled = std::mem::take(&mut self.sampled);
        self.guests.retain(|id, _| sampled.contains(id));
        links.set_uncertain(std::mem::take(&mut self.uncertain));
    }
}
