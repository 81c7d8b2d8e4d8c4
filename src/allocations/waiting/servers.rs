//! Has mosd choose the servers of frozen processes.

use std::net::Ipv4Addr;

use super::Server;
use crate::config::{Paths, joining};
use crate::sys::ids::Pid;
use crate::wire::refuge::{Chooser, Nodes, Request};

/// One pass over the frozen processes. Hundreds may wait, so mosd is not asked in vain for each.
pub(super) struct Thaws {
    chooser: Chooser,
    /// The least size for which mosd has had no node.
    refused_mb: u32,
}

impl Thaws {
    pub fn new(paths: &Paths) -> Thaws {
        Thaws {
            chooser: Chooser::new(paths.clone(), joining::HOME),
            refused_mb: u32::MAX,
        }
    }

    pub fn node_for(&mut self, pid: i32, megabytes: u32, all: &mut [Server]) -> Option<Ipv4Addr> {
        if megabytes >= self.refused_mb || all.iter().all(|it| it.usage.room_mb < megabytes) {
            return None;
        }
        let node = self.chooser.choose(&Request {
            nodes: Nodes::Only(all.iter().map(|it| it.address).collect()),
            ..Request::new(Pid(pid), megabytes.into())
        });
        match all.iter_mut().find(|it| Some(it.address) == node) {
            // The turns of its guests are those of a busy node now.
            Some(server) => server.usage.running += 100,
            None => self.refused_mb = megabytes,
        }
        node
    }
}
