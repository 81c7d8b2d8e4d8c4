//! The notes with which a node asks a hub for the second half of the paths that the hub forwards.
//!
//! An older mosd ignores them.

use std::net::Ipv4Addr;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::{Action, Scheduler};
use crate::gossip::Note;
use crate::node::cluster::Cluster;
use crate::wire::codec;

/// No other note begins with this.
const PREFIX: &[u8] = b"hub";
/// More would not fit into one reply.
pub const MAX_NODES: usize = 6;

/// The link from the hub to a node.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Half {
    pub node: Ipv4Addr,
    pub round_trip_s: f32,
    pub mb_per_s: f32,
    /// Otherwise the bandwidth is an assumption or a lower bound.
    pub is_measured: bool,
}

/// Nodes are named by their primary addresses.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum HubNote {
    Query(Vec<Ipv4Addr>),
    /// Omits the nodes that the hub has not pinged yet.
    Reply(Vec<Half>),
}

impl HubNote {
    pub fn encode(&self) -> Vec<u8> {
        [PREFIX, &codec::encode(self)].concat()
    }

    /// `None` for any other note, and for a malformed one.
    pub fn decode(note: &[u8]) -> Option<HubNote> {
        let is_valid =
            |it: &Half| it.round_trip_s.is_finite() && it.round_trip_s >= 0.0 && it.mb_per_s > 0.0;
        match codec::decode(note.strip_prefix(PREFIX)?).ok()? {
            HubNote::Reply(halves) if !halves.iter().all(is_valid) => None,
            note => Some(note),
        }
    }
}

/// The node that forwards all traffic to `node`, if one does. The relay of `mos up --via` has no mosd to ask.
fn hub_of(cluster: &Cluster, node: Ipv4Addr) -> Option<Ipv4Addr> {
    let hub = cluster.membership().hub_of(node);
    hub.filter(|it| cluster.is_alive(*it))
}

impl Scheduler {
    /// Pings those of `nodes` that are due, or asks their hub about them.
    pub(super) fn probe_paths(&mut self, cluster: &Cluster, nodes: &[Ipv4Addr]) {
        let now = Instant::now();
        let hub = nodes.iter().find_map(|it| hub_of(cluster, *it));
        if let Some(hub) = hub {
            self.actions.extend(self.probes.ping(hub, now));
            let behind = nodes.iter().filter(|it| hub_of(cluster, **it) == Some(hub));
            let due = self.probes.query(behind.copied(), now);
            if !due.is_empty() {
                let names = due.into_iter().map(|it| cluster.primary_address(it));
                (self.actions).push(Action::Hub(hub, HubNote::Query(names.collect())));
            }
        }
        for &node in nodes {
            let hub = hub_of(cluster, node);
            if let Some(hub) = hub {
                (self.probes).assume_first_half(hub, node, &mut self.balancer.links);
            }
            if hub.is_none() || self.probes.lacks_half(node) {
                self.actions.extend(self.probes.ping(node, now));
            }
        }
    }

    /// Examines a node before a program waits for it. A burst of starts delays both mosds, so pings
    /// that began with one would show a slow link, and keep the rest of the burst at home.
    pub(crate) fn on_node_up(
        &mut self,
        cluster: &Cluster,
        node: Ipv4Addr,
        now: Instant,
    ) -> Vec<Action> {
        let is_direct = hub_of(cluster, node).is_none() && cluster.forbidden(node).is_none();
        if self.auto_migrate && self.probes.runs_while_idle() && is_direct {
            self.actions.extend(self.probes.ping(node, now));
            self.actions
                .extend(self.features.query([node].into_iter(), now));
        }
        self.take_actions()
    }

    /// Ignores other notes.
    pub(super) fn on_hub_note(&mut self, cluster: &Cluster, note: &Note, now: Instant) {
        match HubNote::decode(&note.bytes) {
            Some(HubNote::Query(names)) => {
                let describe = |node| {
                    let half = self.probes.half(cluster.map_address(node))?;
                    Some(Half { node, ..half })
                };
                let halves = names.into_iter().take(MAX_NODES).filter_map(describe);
                let reply = HubNote::Reply(halves.collect());
                self.actions.push(Action::Hub(note.from, reply));
            }
            Some(HubNote::Reply(halves)) => {
                for half in halves {
                    let node = cluster.map_address(half.node);
                    if hub_of(cluster, node) == Some(note.from) {
                        let links = &mut self.balancer.links;
                        (self.probes).on_half(note.from, Half { node, ..half }, now, links);
                    }
                }
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::Bargain;
    use crate::gossip::MAX_NOTE;

    #[test]
    fn a_full_reply_fits_and_an_impossible_one_is_ignored() {
        let half = Half {
            node: Ipv4Addr::LOCALHOST,
            round_trip_s: 0.01,
            mb_per_s: 5.0,
            is_measured: true,
        };
        let reply = HubNote::Reply(vec![half; MAX_NODES]);
        let note = reply.encode();
        assert!(note.len() <= MAX_NOTE && codec::decode::<Bargain>(&note).is_err());
        assert_eq!(HubNote::decode(&note), Some(reply));
        let mb_per_s = f32::NAN;
        let note = HubNote::Reply(vec![Half { mb_per_s, ..half }]).encode();
        assert_eq!(HubNote::decode(&note), None);
    }
}
