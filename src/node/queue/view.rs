//! What the queue needs to know about the cluster.

use std::collections::{HashMap, HashSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use crate::balance;
use crate::node::net::Links;
use crate::queue::Node;

/// How to reach a manager on another node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub from: Ipv4Addr,
    pub to: SocketAddrV4,
    pub has_extensions: bool,
}

pub struct View {
    pub links: Links,
    pub address: Ipv4Addr,
    /// `None` if this node is the manager.
    pub manager: Option<Route>,
    /// The nodes on which jobs may start.
    pub nodes: Vec<Node>,
    /// Of the members that have any.
    pub gpus: HashMap<Ipv4Addr, u16>,
    /// The live nodes of this cluster.
    pub members: HashSet<Ipv4Addr>,
    /// The other members that report having queued jobs.
    pub homes: Vec<Ipv4Addr>,
    /// Every node of this cluster is live.
    pub is_complete: bool,
    /// A member has just restarted, and does not know its load yet.
    pub is_recovering: bool,
}

impl View {
    /// Lowers the speed of each node that all homes of queued jobs reach over a slow link.
    pub fn charge_links(&mut self, links: &balance::Links) {
        for node in &mut self.nodes {
            let speed_for = |home: &Ipv4Addr| links.speed_for(*home, node.address, node.speed);
            node.speed = self
                .homes
                .iter()
                .map(speed_for)
                .max()
                .unwrap_or(speed_for(&self.address));
        }
    }
}
