//! A cache of the CPU features of other nodes, filled by queries over gossip.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::Action;
use crate::balance::Bargain;
use crate::config::Config;
use crate::node::clients::{ClientId, Message};
use crate::node::cluster::Cluster;
use crate::wire::control::FromMosd;
use crate::wire::cpu::Cpu;

/// The machine behind an address may be replaced.
const MAX_AGE: Duration = Duration::from_secs(60);
/// A query or its reply may be lost.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const MAX_QUERIES: usize = 64;

pub struct CpuFeatures {
    own: Cpu,
    known: HashMap<Ipv4Addr, (Cpu, Instant)>,
    queried: HashMap<Ipv4Addr, Instant>,
}

impl CpuFeatures {
    pub fn new(config: &Config) -> CpuFeatures {
        CpuFeatures {
            own: own(config),
            known: HashMap::new(),
            queried: HashMap::new(),
        }
    }

    /// Tells the other nodes of a change.
    pub fn reconfigure(&mut self, config: &Config) -> Vec<Action> {
        let old = std::mem::replace(&mut self.own, own(config));
        let nodes = self.known.keys().filter(|_| old != self.own);
        Vec::from_iter(nodes.map(|node| Action::Gossip(*node, Bargain::Cpu(self.own, false))))
    }

    pub fn own(&self) -> Cpu {
        self.own
    }

    pub fn of(&self, node: Ipv4Addr) -> Option<Cpu> {
        self.known.get(&node).map(|(cpu, _)| *cpu)
    }

    /// Whether a query to `node` is due. If so, records it as sent.
    fn begin_query(&mut self, node: Ipv4Addr, now: Instant) -> bool {
        let since = |at: Instant| now.saturating_duration_since(at);
        let fresh = self
            .known
            .get(&node)
            .is_some_and(|(_, at)| since(*at) < MAX_AGE);
        let pending = self
            .queried
            .get(&node)
            .is_some_and(|at| since(*at) < RETRY_INTERVAL);
        if fresh || pending {
            return false;
        }
        self.queried.insert(node, now);
        true
    }

    pub fn record(&mut self, node: Ipv4Addr, cpu: Cpu, now: Instant) {
        self.queried.remove(&node);
        self.known.insert(node, (cpu, now));
    }

    /// Queries the nodes whose features are unknown or stale.
    pub fn query(&mut self, nodes: impl Iterator<Item = Ipv4Addr>, now: Instant) -> Vec<Action> {
        let own = self.own;
        nodes
            .filter(|node| self.begin_query(*node, now))
            .take(MAX_QUERIES)
            .map(|node| Action::Gossip(node, Bargain::Cpu(own, true)))
            .collect()
    }

    /// The nodes known to lack features that a process needs.
    pub(super) fn incompatible(&self, needs: &Cpu) -> FromMosd {
        let nodes = self
            .known
            .iter()
            .filter(|(_, (cpu, _))| cpu.lacks(needs).is_some());
        FromMosd::World {
            own: nodes.map(|(node, _)| (*node, 1)).collect(),
            partners: Vec::new(),
        }
    }

    /// Replies with the features that all live nodes of this cluster share.
    pub fn common(&mut self, cluster: &Cluster, client: ClientId) -> Vec<Action> {
        self.reply(cluster, client, |own, known| {
            vec![known.iter().fold(own, |all, cpu| all.common(cpu))]
        })
    }

    /// Replies with each distinct CPU of these nodes, and then with this node's.
    pub(super) fn models(&mut self, cluster: &Cluster, client: ClientId) -> Vec<Action> {
        self.reply(cluster, client, |own, known| {
            let others: HashSet<Cpu> = known.iter().copied().filter(|it| *it != own).collect();
            others.into_iter().chain([own]).collect()
        })
    }

    fn reply(
        &mut self,
        cluster: &Cluster,
        client: ClientId,
        select: fn(Cpu, &[Cpu]) -> Vec<Cpu>,
    ) -> Vec<Action> {
        let is_peer = |node: &Ipv4Addr| *node != cluster.address() && cluster.is_alive(*node);
        let nodes: Vec<Ipv4Addr> = cluster.config().map.nodes().filter(is_peer).collect();
        let mut actions = self.query(nodes.iter().copied(), Instant::now());
        let known: Vec<Cpu> = nodes.iter().filter_map(|node| self.of(*node)).collect();
        let (here, unknown) = (self.own, (nodes.len() - known.len()) as u32);
        for common in select(here, &known) {
            let reply = FromMosd::Common {
                here,
                common,
                unknown,
            };
            actions.push(Action::Send(Message::new(client, reply)));
        }
        actions
    }
}

fn own(config: &Config) -> Cpu {
    let here = Cpu::here();
    here.without(&config.hidden).unwrap_or_else(|| {
        log::warn!(
            "{}: unknown CPU feature name; no features are hidden",
            config.paths.hidden().display()
        );
        here
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_asked_until_they_answer_and_then_not_for_a_while() {
        let (node, now) = (Ipv4Addr::new(10, 0, 0, 1), Instant::now());
        let mut features = CpuFeatures {
            own: Cpu::default(),
            known: HashMap::new(),
            queried: HashMap::new(),
        };
        assert!(features.begin_query(node, now));
        assert!(!features.begin_query(node, now));
        assert!(features.begin_query(node, now + RETRY_INTERVAL));
        features.record(node, Cpu::here(), now + RETRY_INTERVAL);
        assert!(!features.begin_query(node, now + 2 * RETRY_INTERVAL));
        assert!(features.begin_query(node, now + 2 * MAX_AGE));
        assert_eq!(features.of(node), Some(Cpu::here()));
    }
}
