//! Measures the load and memory of this node.

use std::time::Instant;

use super::capacity::{self, CpuCapacity};
use crate::gossip::Load;
use crate::sys::load;

/// Weight of one measurement in the smoothed number of other running processes.
const WEIGHT: f64 = 0.15;

pub struct Meter {
    speed: u32,
    cpus: CpuCapacity,
    sampled_at: Option<Instant>,
    /// The machine is shared with other nodes, so only this node's processes count.
    managed_only: bool,
    /// This node's share of the machine's memory in MB, if limited.
    share: Option<u32>,
    /// The smoothed number of runnable unmanaged processes; `None` before the first sample.
    others: Option<f64>,
    memory: load::NodeMemory,
}

impl Meter {
    /// `cpus` and `share` (MB) limit the node to a part of the machine.
    pub fn new(speed: u32, cpus: Option<u16>, share: Option<u32>) -> Meter {
        Meter {
            speed,
            cpus: cpus.map_or_else(CpuCapacity::read, CpuCapacity::fixed),
            sampled_at: None,
            managed_only: cpus.is_some(),
            share,
            others: None,
            memory: load::NodeMemory::default(),
        }
    }

    pub fn set_speed(&mut self, speed: u32) {
        self.speed = speed;
    }

    /// Whether the result depends on the statistics of managed processes.
    pub fn managed_only(&self) -> bool {
        self.managed_only || self.share.is_some()
    }

    /// Samples the machine, given the runnable threads of managed processes and their memory.
    pub fn sample(&mut self, managed: f64, megabytes: f64) {
        self.sample_memory(megabytes);
        if !self.managed_only {
            // mosd itself is runnable too.
            let others = f64::from(load::running().unwrap_or(1)) - 1.0 - managed;
            let earlier = std::mem::replace(&mut self.cpus, CpuCapacity::read());
            let elapsed = self
                .sampled_at
                .replace(Instant::now())
                .map(|at| at.elapsed());
            let earlier = (&earlier, elapsed.unwrap_or_default());
            let others = self.cpus.competitors(earlier, managed, others.max(0.0));
            // The first sample has full weight, so that a new node does not appear idle.
            let before = self.others.unwrap_or(others);
            self.others = Some(before + (others - before) * WEIGHT);
        }
    }

    pub fn sample_memory(&mut self, megabytes: f64) {
        self.memory = capacity::memory();
        if let Some(total) = self.share {
            self.memory.total = total;
            self.memory.available = (f64::from(total) - megabytes).max(0.0) as u32;
        }
    }

    pub fn cpus(&self) -> f64 {
        self.cpus.count().max(1).into()
    }

    /// The node's memory in MB.
    pub fn memory(&self) -> u32 {
        self.memory.total
    }

    /// The load report, given the number of runnable managed processes.
    pub fn load(&self, managed: f64) -> Load {
        let running = ((managed + self.others.unwrap_or(0.0)) * 100.0) as u32;
        let (speed, cpus) = (self.cpus.scale(self.speed), self.cpus.count());
        Load {
            speed,
            cpus,
            load: Load::standardized(running, speed, cpus),
            mem_total: self.memory.total,
            mem_free: self.memory.available,
            swap_total: self.memory.swap_total,
            swap_free: self.memory.swap_free,
            ..Load::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_on_a_shared_machine_counts_only_its_processes() {
        let mut meter = Meter::new(20_000, Some(2), Some(500));
        meter.sample(0.0, 120.0);
        let load = meter.load(4.0);
        assert_eq!((load.load, load.cpus), (100, 2));
        assert_eq!((load.mem_total, load.mem_free), (500, 380));
        // On a whole machine, unmanaged processes count too.
        let mut meter = Meter::new(10_000, None, None);
        meter.sample(0.0, 0.0);
        assert!(meter.load(0.0).mem_total > 0);
        assert!(meter.load(1.0).load >= 100 / u32::from(meter.cpus.count()) - 1);
    }
}
