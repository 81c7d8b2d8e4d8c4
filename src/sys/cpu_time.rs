//! CPU time, divided into user and system time.

use std::io;
use std::ops::Add;

use super::{procfs, tracked};

/// An amount of CPU time in nanoseconds. Addition saturates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTime {
    pub user: u64,
    pub system: u64,
}

impl CpuTime {
    /// Divides `total`. A `system` time that exceeds it is reduced to it.
    pub fn new(total: u64, system: u64) -> CpuTime {
        let system = system.min(total);
        let user = total - system;
        CpuTime { user, system }
    }

    pub fn total(self) -> u64 {
        self.user.saturating_add(self.system)
    }

    /// Returns the kernel's tick-based sample for a process. Fails if the process has been reaped.
    pub fn sample_process(pid: i32) -> io::Result<CpuTime> {
        const CPUCLOCK_PROF: i32 = 0;
        const CPUCLOCK_VIRT: i32 = 1;
        let total = tracked::clock_ns(!pid << 3 | CPUCLOCK_PROF)?;
        let user = tracked::clock_ns(!pid << 3 | CPUCLOCK_VIRT)?;
        Ok(CpuTime::new(total, total.saturating_sub(user)))
    }

    /// Returns the times of one thread, rounded down to 10 ms. Fails if the thread has exited.
    pub fn sample_thread(tid: i32) -> io::Result<CpuTime> {
        let stat = procfs::thread_stat(tid)?;
        let (user, system) = (stat.utime_ns, stat.stime_ns);
        Ok(CpuTime { user, system })
    }

    /// Grows to `total`, approaching the ratio of `sample`. As in `getrusage`, neither part decreases.
    pub fn advance(&mut self, total: u64, sample: CpuTime) {
        let total = total.max(self.total());
        let scaled = u128::from(total) * u128::from(sample.system);
        let system = (scaled / u128::from(sample.total().max(1))) as u64;
        *self = CpuTime::new(total, system.clamp(self.system, total - self.user));
    }
}

/// Nanoseconds of user time.
impl From<u64> for CpuTime {
    fn from(user: u64) -> CpuTime {
        CpuTime { user, system: 0 }
    }
}

impl Add for CpuTime {
    type Output = CpuTime;

    fn add(self, other: CpuTime) -> CpuTime {
        CpuTime {
            user: self.user.saturating_add(other.user),
            system: self.system.saturating_add(other.system),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_part_decreases() {
        let mut time = CpuTime::default();
        let steps = [(10, 0, 0), (12, 0, 1), (100, 1, 3), (110, 1, 1), (5, 1, 1)];
        let seen = steps.map(|(total, user, system)| {
            time.advance(total, CpuTime { user, system });
            (time.user, time.system)
        });
        assert_eq!(seen, [(10, 0), (10, 2), (25, 75), (35, 75), (35, 75)]);
    }
}
