//! Keeps jobs that cannot migrate from exhausting the memory of their home.
//!
//! Such jobs return home from any node, and usually cannot be frozen either. So the first job of a
//! series is a trial: until it has shown that it can migrate, the others must also fit at home.

use std::net::Ipv4Addr;

use super::Plan;
use crate::queue::capacity::{Claim, Demand};
use crate::wire::queue::Job;
use crate::wire::queue::command::program;
use crate::wire::queue::ext::Mobility;

/// Jobs with the same home, user, memory size and program are assumed to behave alike.
pub type Series = (Ipv4Addr, u32, u32, u32);

pub fn series(job: &Job) -> Series {
    let program = crc32fast::hash(program(&job.command).as_bytes());
    (job.home, job.uid, job.needs.memory_mb, program)
}

impl Plan<'_> {
    pub(super) fn lacks_memory_at_home(&self, job: &Job) -> bool {
        let home = self.capacity.index(job.home);
        let (Mobility::Untested, Some(home)) = (self.rules.mobility(job), home) else {
            return false;
        };
        let own = series(job);
        let peers: Vec<&Claim> = self
            .claims
            .iter()
            .filter(|it| series(it.job) == own)
            .collect();
        let any = |mobility| {
            peers
                .iter()
                .any(|it| self.rules.mobility(it.job) == mobility)
        };
        let has_passed = any(Mobility::Free) || self.rules.passed.contains_key(&own);
        if peers.is_empty() || has_passed && !any(Mobility::Bound) {
            return false;
        }
        let mut free = self.free[home];
        for peer in peers {
            for (_, cpus) in peer.slots.iter().filter(|it| it.0 != home) {
                free.subtract(*cpus, peer.demand);
            }
        }
        let cpus = job.needs.processes.into();
        free.subtract(cpus, Demand::of(job, self.rules.terms(job), cpus));
        free.mb < 0
    }
}
