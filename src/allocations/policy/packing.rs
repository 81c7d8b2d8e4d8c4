//! Chooses which allocations to empty if fewer would do. Their mosds decide whether the processes fit
//! on the others, and where.

use std::collections::BTreeMap;

use super::{IDLE_LOAD, Node};

/// A node that is still busy this long after its order, besides its transfer time, may be unable to comply.
const STALL_S: f64 = 30.0;
/// It then takes the processes of others for this long.
const STUCK_S: f64 = 120.0;
/// A node that drains sooner than this takes none.
const ENDING_S: f64 = 300.0;

#[derive(Debug, Default, PartialEq)]
pub struct Packing {
    pub sources: Vec<u64>,
    pub targets: Vec<u64>,
}

#[derive(Default)]
pub(super) struct Packer {
    /// Since when each source has been one.
    sources: BTreeMap<u64, f64>,
    stuck_until: BTreeMap<u64, f64>,
}

impl Packer {
    /// Takes the nodes that stay for now, with the times of their drains. `wanted` of the submitted
    /// ones are needed.
    pub fn decide(&mut self, nodes: &[(&Node, f64)], wanted: usize, now: f64) -> Packing {
        let is_busy = |it: &Node| it.load >= IDLE_LOAD;
        let is_ending = |drain_at: f64| drain_at - now < ENDING_S;
        let mut own = Vec::from_iter(nodes.iter().filter(|it| it.0.wait_s.is_some()));
        self.find_stuck(own.iter().map(|it| it.0).filter(|it| is_busy(it)), now);
        let rank = |(node, drain_at): &(&Node, f64)| {
            (
                is_busy(node),
                self.stuck_until.contains_key(&node.id),
                // Loads fluctuate, and a source must not become a target for that.
                !self.sources.contains_key(&node.id),
                !is_ending(*drain_at),
                (node.load * 100.0) as u64,
            )
        };
        own.sort_by_key(|it| rank(it));
        own.truncate(own.len().saturating_sub(wanted.max(self.stuck_until.len())));
        let since = |it: &Node| self.sources.get(&it.id).filter(|_| is_busy(it)).copied();
        self.sources =
            BTreeMap::from_iter(own.iter().map(|it| (it.0.id, since(it.0).unwrap_or(now))));
        let targets = nodes.iter().filter(|(node, drain_at)| {
            !self.sources.contains_key(&node.id)
                && !is_ending(*drain_at)
                && node.suspended_s.is_none()
        });
        let targets = Vec::from_iter(targets.map(|it| it.0.id));
        let sources = self.sources.keys().copied().filter(|_| !targets.is_empty());
        Packing {
            sources: sources.collect(),
            targets,
        }
    }

    /// The targets may lack memory, so the busier half of the stalled sources become targets too.
    fn find_stuck<'a>(&mut self, busy: impl Iterator<Item = &'a Node>, now: f64) {
        let (known, mut stalled) = (std::mem::take(&mut self.stuck_until), Vec::new());
        for node in busy {
            let until = known.get(&node.id).filter(|it| now < **it);
            self.stuck_until.extend(until.map(|it| (node.id, *it)));
            if let Some(since) = self.sources.get_mut(&node.id)
                && now - *since > STALL_S + node.deadline.transfer_s
            {
                *since = now;
                stalled.push(node);
            }
        }
        stalled.sort_by(|a, b| b.load.total_cmp(&a.load));
        let stuck = stalled.iter().take(stalled.len().div_ceil(2));
        (self.stuck_until).extend(stuck.map(|it| (it.id, now + STUCK_S)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::allocations::policy::Deadline;

    /// The sources and targets among nodes with these loads, which are numbered from 0.
    fn decide(packer: &mut Packer, loads: &[f64], wanted: usize, now: f64) -> [Vec<u64>; 2] {
        let nodes = Vec::from_iter((0..).zip(loads).map(|(id, load)| Node {
            id,
            cpus: 4.0,
            load: *load,
            deadline: Deadline {
                started_s: 0.0,
                ends_s: f64::INFINITY,
                transfer_s: 0.0,
            },
            wait_s: Some(0.0),
            is_leaving: false,
            suspended_s: None,
        }));
        let nodes = Vec::from_iter(nodes.iter().map(|it| (it, f64::INFINITY)));
        let packing = packer.decide(&nodes, wanted, now);
        [packing.sources, packing.targets]
    }

    #[test]
    fn the_least_busy_nodes_are_emptied_and_remain_the_sources() {
        let (packer, expected) = (&mut Packer::default(), [vec![0, 2], vec![1]]);
        assert!(decide(packer, &[1.0, 1.0, 1.0], 3, 0.0)[0].is_empty());
        assert_eq!(decide(packer, &[1.0, 1.1, 1.0], 1, 1.0), expected);
        assert_eq!(decide(packer, &[1.1, 0.9, 1.0], 1, 2.0), expected);
        assert_eq!(decide(packer, &[0.0, 3.0, 0.0], 1, 200.0), expected);
    }

    #[test]
    fn a_node_that_cannot_be_emptied_takes_the_processes_of_others() {
        let (packer, loads) = (&mut Packer::default(), [1.0, 2.0]);
        assert_eq!(decide(packer, &loads, 1, 0.0), [[0], [1]]);
        assert_eq!(decide(packer, &loads, 1, 31.0), [[1], [0]]);
        assert!(decide(packer, &loads, 1, 62.0)[0].is_empty());
        assert_eq!(decide(packer, &loads, 1, 152.0), [[0], [1]]);
    }
}
