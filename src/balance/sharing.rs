//! Memory that forked workers share. A node receives and stores it once for all of them.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;

use super::model::Process;

/// The part of its shared memory that a further worker is charged for. Comparing the pages takes
/// time, and the worker will write to some.
const CHARGED: f64 = 0.1;

/// Identifies the forks of one program.
pub(crate) type Group = u64;

#[derive(Default)]
pub(crate) struct Sharing {
    /// The group and shared megabytes, by `Process::id`.
    members: HashMap<u64, (Group, f64)>,
    /// The most megabytes of each group that were sent to each node.
    copies: HashMap<(Group, Ipv4Addr), f64>,
    /// The megabytes of each process's mapped files that this node has not sent yet.
    unsent_files: HashMap<u64, f64>,
}

impl Sharing {
    pub(crate) fn add_unsent_files(&mut self, id: u64, megabytes: f64) {
        self.unsent_files.insert(id, megabytes);
    }

    /// Adds a process, with the node that it has left or is leaving for.
    pub(crate) fn add(
        &mut self,
        id: u64,
        (group, shared): (Group, f64),
        sent_to: Option<Ipv4Addr>,
    ) {
        self.members.insert(id, (group, shared));
        if let Some(node) = sent_to {
            let copy = self.copies.entry((group, node)).or_default();
            *copy = copy.max(shared);
        }
    }

    /// The process with only the memory that it is charged for on `node`.
    pub(super) fn towards(&self, process: &Process, node: Ipv4Addr) -> Process {
        let mut charged = discounted(process, self.present(process, node));
        if node != process.home {
            charged.memory += self.unsent_files.get(&process.id).unwrap_or(&0.0);
        }
        charged
    }

    /// The shared megabytes of a process that `node` has already.
    fn present(&self, process: &Process, node: Ipv4Addr) -> Option<f64> {
        let (group, shared) = (self.members.get(&process.id)).filter(|_| node != process.home)?;
        Some(self.copies.get(&(*group, node))?.min(*shared))
    }

    /// The megabytes that a process adds to `node` as it arrives.
    pub(super) fn stored_on(&self, process: &Process, node: Ipv4Addr) -> f64 {
        (process.memory - self.present(process, node).unwrap_or(0.0)).max(0.0)
    }

    /// The megabytes that its departure is expected to free.
    pub(super) fn freed_by(&self, process: &Process) -> f64 {
        discounted(process, self.members.get(&process.id).map(|it| it.1)).memory
    }

    /// The megabytes by which the summed resident sizes of these processes exceed their usage.
    pub(crate) fn duplicated(&self, ids: impl Iterator<Item = u64>) -> f64 {
        let mut members: Vec<_> = ids.filter_map(|id| self.members.get(&id)).collect();
        members.sort_by(|a, b| b.1.total_cmp(&a.1));
        let mut seen = HashSet::new();
        members
            .iter()
            .filter(|it| !seen.insert(it.0))
            .map(|it| it.1)
            .sum()
    }
}

fn discounted(process: &Process, shared: Option<f64>) -> Process {
    let memory = process.memory - shared.unwrap_or(0.0).min(process.memory) * (1.0 - CHARGED);
    Process { memory, ..*process }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::{Balancer, Choice, Costs, Site};

    fn site(number: u8, running: f64, mem_free: f64) -> Site {
        Site {
            node: Ipv4Addr::new(10, 0, 0, number),
            speed: 1.0,
            cpus: 2.0,
            running,
            mem_total: 4000.0,
            mem_free,
            blocked: false,
            cpu: None,
            most: f64::INFINITY,
            cluster: 0,
            ours: true,
        }
    }

    #[test]
    fn a_worker_follows_its_data_to_a_node_without_space_for_a_second_copy() {
        let (home, view) = (
            site(1, 8.0, 2000.0),
            [site(2, 0.0, 3000.0), site(3, 1.0, 500.0)],
        );
        let worker = Process {
            id: 2,
            home: home.node,
            cluster: 0,
            used: 1.0,
            demand: 1.0,
            memory: 1010.0,
            needs: 0.0,
            calls: 0.0,
            call_mb: 0.0,
            stayed: 60.0,
            movable: true,
            bound: None,
            work: None,
        };
        for (group, expected) in [(7, Some((view[1].node, 110))), (8, None)] {
            let mut balancer = Balancer::new(Costs::default());
            balancer.sharing.add(1, (7, 1000.0), Some(view[1].node));
            balancer.sharing.add(2, (group, 1000.0), None);
            let asked = balancer.consider(&home, &[worker], &view, 0);
            assert_eq!(asked.first().map(|it| (it.to, it.ask.memory)), expected);
            let young = Process {
                work: Some(0.5),
                ..worker
            };
            let placed = match balancer.place(1, &home, &young, (&view, 0), 0) {
                Choice::Ask(it) => Some((it.to, it.ask.memory)),
                _ => None,
            };
            assert_eq!(placed, expected);
        }
    }

    #[test]
    fn each_group_counts_once() {
        let mut sharing = Sharing::default();
        for (id, member) in (1..).zip([(7, 90.0), (7, 100.0), (8, 50.0), (8, 50.0)]) {
            sharing.add(id, member, None);
        }
        assert_eq!(sharing.duplicated(0..=3), 90.0);
    }
}
