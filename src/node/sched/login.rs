//! Keeps computation off the login node of a cluster that machines join.
//!
//! Every node takes it for much busier than any server. A process that mostly waits for its
//! syscalls is still better off there, and stays or returns.

use std::net::Ipv4Addr;

use crate::balance::{LoginNode, Site};
use crate::config::{Paths, joining};

/// How many times slower it appears than the busiest server.
const PENALTY: f64 = 3.0;

pub struct Login {
    node: Option<Ipv4Addr>,
    /// The most runnable processes per CPU on a server.
    server_load: f64,
    /// The most CPUs of a server.
    server_cpus: f64,
}

impl Login {
    pub fn new(paths: &Paths) -> Login {
        Login {
            node: joining::planned_cpus(paths).map(|_| joining::HOME),
            server_load: 0.0,
            server_cpus: 1.0,
        }
    }

    pub fn exists(&self) -> bool {
        self.node.is_some()
    }

    pub fn is(&self, node: Ipv4Addr) -> bool {
        self.node == Some(node)
    }

    pub fn observe(&mut self, sites: impl Iterator<Item = Site>) {
        (self.server_load, self.server_cpus) = (0.0, 1.0);
        for server in sites.filter(|it| Some(it.node) != self.node) {
            self.server_load = self.server_load.max(server.running / server.cpus);
            self.server_cpus = self.server_cpus.max(server.cpus);
        }
    }

    pub(super) fn describe(&self) -> Option<LoginNode> {
        let cpus = self.server_cpus;
        self.node.map(|node| LoginNode { node, cpus })
    }

    pub fn adjust(&self, site: &mut Site) {
        if self.is(site.node) {
            site.running += PENALTY * (self.server_load + 1.0) * site.cpus;
        }
    }
}
