//! Has mosd choose the servers of frozen processes.

use std::net::Ipv4Addr;

use super::Server;
use crate::sys::ids::Pid;
use crate::wire::refuge::{Nodes, Request};

/// One pass over the frozen processes. Hundreds may wait, so mosd is not asked in vain for each.
pub(super) struct Thaws<'a> {
    choose: &'a mut dyn FnMut(&Request) -> Option<Ipv4Addr>,
    /// The least size for which mosd has had no node.
    refused_mb: u32,
}

impl Thaws<'_> {
    pub fn new(choose: &mut dyn FnMut(&Request) -> Option<Ipv4Addr>) -> Thaws<'_> {
        Thaws {
            choose,
            refused_mb: u32::MAX,
        }
    }

    /// Also counts the process in `all`. mosd's ledger does not outlive a restart, and the turns
    /// need the room that is left.
    pub fn node_for(&mut self, pid: i32, megabytes: u32, all: &mut [Server]) -> Option<Ipv4Addr> {
        let fitting = all.iter().filter(|it| it.usage.room_mb >= megabytes);
        let nodes = Vec::from_iter(fitting.map(|it| it.address));
        if megabytes >= self.refused_mb || nodes.is_empty() {
            return None;
        }
        let node = (self.choose)(&Request {
            nodes: Nodes::Only(nodes),
            ..Request::new(Pid(pid), megabytes.into())
        });
        match all.iter_mut().find(|it| Some(it.address) == node) {
            Some(Server { usage, .. }) => {
                usage.running += 100;
                usage.room_mb = usage.room_mb.saturating_sub(megabytes);
                usage.guests_mb = usage.guests_mb.saturating_add(megabytes);
            }
            None => self.refused_mb = megabytes,
        }
        node
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::allocations::messages::Usage;

    #[test]
    fn a_pass_uses_memory_once_even_if_mosd_has_lost_its_ledger() {
        let nodes = [2, 3].map(|it| Ipv4Addr::new(127, 0, 0, it));
        let usage = Usage {
            room_mb: 500,
            ..Usage::default()
        };
        let mut servers = nodes.map(|address| Server { address, usage });
        let mut first = |request: &Request| nodes.into_iter().find(|it| request.allows(*it));
        let mut thaws = Thaws::new(&mut first);
        let chosen = [400, 400, 400, 100].map(|it| thaws.node_for(1, it, &mut servers));
        assert_eq!(
            chosen,
            [Some(nodes[0]), Some(nodes[1]), None, Some(nodes[0])]
        );
        let left = servers.map(|it| (it.usage.room_mb, it.usage.guests_mb));
        assert_eq!(left, [(0, 500), (100, 400)]);
    }
}
