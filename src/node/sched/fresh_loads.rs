//! Asks nodes for their present load before a pool is placed. This module does no I/O.
//!
//! A report may still count a program that has exited, such as the check of `mos up`. Workers have no
//! reservations, so such a node would get too few of them, and another too many.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::Action;
use crate::balance::{Answer, Ask, Bargain};

/// Far from the IDs of reservations, which count up, and from those of pings, which count down.
const QUERY_ID: u32 = 1 << 31;
/// How long workers wait for a reply. A warden waits longer for mosd.
const TIMEOUT: Duration = Duration::from_millis(150);
const MAX_AGE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct FreshLoads {
    /// When each node was asked, and whether it has replied.
    nodes: HashMap<Ipv4Addr, (Instant, bool)>,
    /// The start of the last wait. Silent nodes cause only one within [`MAX_AGE`].
    waited_at: Option<Instant>,
}

impl FreshLoads {
    /// Adds the queries that are due to `actions`. Returns the time until which to wait for replies.
    pub fn query(
        &mut self,
        nodes: impl Iterator<Item = Ipv4Addr>,
        actions: &mut Vec<Action>,
        now: Instant,
    ) -> Option<Instant> {
        self.nodes.retain(|_, (at, _)| now < *at + MAX_AGE);
        self.waited_at.take_if(|at| now >= *at + MAX_AGE);
        let mut is_complete = true;
        for node in nodes {
            let (_, has_replied) = self.nodes.entry(node).or_insert_with(|| {
                // No node can grant this.
                let ask = Ask {
                    id: QUERY_ID,
                    demand: 0,
                    memory: u32::MAX,
                    start: false,
                    home: node,
                    worth: u32::MAX,
                };
                actions.push(Action::Gossip(node, Bargain::Ask(ask)));
                (now, false)
            });
            is_complete &= *has_replied;
        }
        let end = (!is_complete).then(|| *self.waited_at.get_or_insert(now) + TIMEOUT);
        end.filter(|end| now < *end)
    }

    /// Takes any reply to a reservation request. If it was awaited here, returns until when it is valid.
    pub fn on_reply(&mut self, node: Ipv4Addr, answer: &Answer) -> Option<Instant> {
        let entry = self.nodes.get_mut(&node).filter(|_| answer.id == QUERY_ID);
        entry.map(|(at, has_replied)| {
            *has_replied = true;
            *at + MAX_AGE
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::{Balancer, Costs, Site};
    use crate::wire::load::Load;

    #[test]
    fn a_reply_replaces_the_report_and_silence_delays_only_briefly() {
        let idle = [2, 3].map(|it| Site::new(Ipv4Addr::new(10, 0, 0, it), &Load::default()));
        let (nodes, mut home) = (idle.map(|it| it.node), Balancer::new(Costs::default()));
        let (mut loads, mut actions, now) = (FreshLoads::default(), Vec::new(), Instant::now());
        assert_eq!(
            loads.query(nodes.into_iter(), &mut actions, now),
            Some(now + TIMEOUT)
        );
        let Action::Gossip(node, Bargain::Ask(ask)) = &actions[0] else {
            panic!("no query")
        };
        let answer = Balancer::new(Costs::default()).asked(*node, ask, &idle[0], 0);
        assert_eq!(loads.on_reply(*node, &answer), Some(now + MAX_AGE));
        home.ledger.on_load(*node, &answer, 1);
        assert_eq!(
            loads.query(nodes.into_iter(), &mut actions, now + TIMEOUT),
            None
        );
        let sites = idle.map(|it| home.ledger.expected(&Site { running: 1.0, ..it }));
        assert_eq!((sites.map(|it| it.running), actions.len()), ([0.0, 1.0], 2));
    }
}
