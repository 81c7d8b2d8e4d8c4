//! Projects how many remote CPUs one CPU of a home node can keep busy.
//!
//! Each remote CPU runs one task after another, and waits while the home works for its task or for
//! those ahead of it. This closed queueing network is solved by mean value analysis.

/// The remote CPUs must be at least this busy.
pub(crate) const UTILIZATION: f64 = 0.9;
/// The projection ends at the largest size that `mos bench scale` measures.
pub(crate) const MAX_CPUS: u32 = 2000;

/// CPU seconds on the home node.
#[derive(Clone, Copy)]
pub(crate) struct HomeCosts {
    pub(crate) per_task: f64,
    /// For each second that a process computes remotely. The process does not wait for this.
    pub(crate) per_second: f64,
}

impl HomeCosts {
    /// The number of remote CPUs, for tasks that compute for `seconds`.
    pub(crate) fn remote_cpus(self, seconds: f64) -> u32 {
        let is_enough = |cpus: &u32| self.utilization(*cpus, seconds) >= UTILIZATION;
        Vec::from_iter(1..=MAX_CPUS).partition_point(is_enough) as u32
    }

    fn utilization(self, cpus: u32, seconds: f64) -> f64 {
        let available = 1.0 - f64::from(cpus) * self.per_second;
        if available <= 0.0 {
            return 0.0;
        }
        let waiting = (1..=cpus).fold(0.0, |ahead, tasks| {
            let delay = self.per_task / available * (1.0 + ahead);
            f64::from(tasks) * delay / (delay + seconds)
        });
        1.0 - waiting / f64::from(cpus)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_projection_approaches_each_bottleneck() {
        let cpus = |per_task, per_second| {
            HomeCosts {
                per_task,
                per_second,
            }
            .remote_cpus(1.0)
        };
        // The home completes 1,000 tasks per second, which is 90% of 1,111 CPUs.
        assert!((1100..=1111).contains(&cpus(0.001, 0.0)));
        assert_eq!(cpus(0.0, 0.003), 333);
        assert_eq!(cpus(0.2, 0.0), 0);
        assert_eq!(cpus(0.0, 0.0), MAX_CPUS);
    }
}
