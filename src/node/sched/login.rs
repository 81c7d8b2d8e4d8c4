//! Keeps computation off the login node of a cluster that machines join.
//!
//! Every node takes it for much busier than any server. A process that mostly waits for its
//! syscalls is still better off there, and stays or returns.

use std::net::Ipv4Addr;

use crate::balance::Site;
use crate::config::{Paths, joining};

/// How many times slower it appears than the busiest server.
const PENALTY: f64 = 3.0;

pub struct Login {
    node: Option<Ipv4Addr>,
    /// The most runnable processes per CPU on a server.
    server_load: f64,
}

impl Login {
    pub fn new(paths: &Paths) -> Login {
        Login {
            node: joining::planned_cpus(paths).map(|_| joining::HOME),
            server_load: 0.0,
        }
    }

    pub fn exists(&self) -> bool {
        self.node.is_some()
    }

    pub fn is(&self, node: Ipv4Addr) -> bool {
        self.node == Some(node)
    }

    pub fn observe(&mut self, sites: impl Iterator<Item = Site>) {
        let servers = sites.filter(|it| !self.is(it.node));
        self.server_load = servers.map(|it| it.running / it.cpus).fold(0.0, f64::max);
    }

    pub fn adjust(&self, site: &mut Site) {
        if self.is(site.node) {
            site.running += PENALTY * (self.server_load + 1.0) * site.cpus;
        }
    }
}
