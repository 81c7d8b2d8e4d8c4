//! mos nproc: the number of CPUs in the cluster.

use std::ffi::OsString;
use std::io;

use clap::Command;

use crate::applets::cluster;
use crate::applets::common::{fail, parse};
use crate::wire::again::with_mosd;
use crate::wire::control::{FromMosd, NodeInfo, ToMosd};
use crate::wire::load::Load;

pub fn command() -> Command {
    Command::new("nproc")
        .about("print the number of CPUs in the cluster")
        .version(env!("CARGO_PKG_VERSION"))
}

pub fn run(args: &[OsString]) -> i32 {
    if let Err(status) = parse(command(), args) {
        return status;
    }
    match Cpus::query() {
        Ok(cpus) => {
            println!("{}", cpus.total());
            0
        }
        Err(error) => fail("mos nproc", error),
    }
}

/// The CPUs that a job of this node can use, whether or not they are busy.
#[derive(Clone, Copy)]
pub struct Cpus {
    pub home: u32,
    /// On the other nodes of this cluster that respond and accept guests.
    pub remote: u32,
}

impl Cpus {
    pub fn query() -> io::Result<Cpus> {
        Cpus::with_memory(None)
    }

    /// Counts only as many CPUs of a node as it has free memory for, at `needs_mb` each.
    pub fn with_memory(needs_mb: Option<u32>) -> io::Result<Cpus> {
        let usable = |(load, _): (Load, _)| {
            // Placement keeps a twentieth in reserve.
            let room_mb = load.mem_free.saturating_sub(load.mem_total.div_ceil(20));
            let fitting = needs_mb.and_then(|mb| room_mb.checked_div(mb));
            u32::from(load.cpus.max(1)).min(fitting.unwrap_or(u32::MAX))
        };
        with_mosd(|mut client| {
            let status = cluster::status(&mut client)?;
            let FromMosd::World { own, .. } = client.ask(&ToMosd::World)? else {
                return Err(cluster::unexpected());
            };
            let is_member = |node: &&NodeInfo| {
                let offset = |first| u32::from(node.address).wrapping_sub(u32::from(first));
                own.iter().any(|&(first, count)| offset(first) < count)
            };
            let remote = (status.nodes.iter().filter(is_member))
                .filter(|node| node.name != status.me.name && node.alive && node.trouble.is_none())
                .filter_map(|node| node.load.filter(|(load, _)| !load.blocked()));
            Ok(Cpus {
                home: status.me.load.map_or(1, usable),
                remote: remote.map(usable).sum(),
            })
        })
    }

    pub fn total(self) -> u32 {
        self.home + self.remote
    }
}
