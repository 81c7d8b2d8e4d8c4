//! The cluster as the queue sees it.

use std::collections::HashSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Instant;

use super::Cluster;
use crate::config::Member;
use crate::node::clients::is_trusted;
use crate::node::net::Net;
use crate::node::queue::{Route, View};
use crate::queue::{Access, BatchUsers, Node};
use crate::wire::load::Load;
use crate::wire::queue::ext::{SUPPORTS_EXTENSIONS, gpu_count};

/// A node whose report of an unknown load is older than this has recovered, or failed again.
const RECOVERY_MS: u64 = 10_000;
/// A CPU counts as busy from this use, in percent.
const BUSY_PERCENT: u32 = 70;

/// `own` is this node's load report.
pub fn queue_view(cluster: &Cluster, net: &Net, own: Load, now: Instant) -> View {
    let address = cluster.address();
    let mut view = View {
        links: net.links().clone(),
        address,
        manager: None,
        nodes: vec![node(address, Access::OwnCluster, &own)],
        members: HashSet::from([address]),
        gpus: gpus(address, &own).into_iter().collect(),
        homes: Vec::new(),
        is_complete: true,
        is_recovering: own.unknown(),
    };
    let mut lowest = address;
    for other in cluster.config().world().filter(|other| *other != address) {
        let is_member = matches!(cluster.config().member(other), Some(Member::Own));
        let is_usable = cluster.is_alive(other) && cluster.forbidden(other).is_none();
        let Some(known) = cluster.membership.report(other, now).filter(|_| is_usable) else {
            view.is_complete &= !is_member;
            continue;
        };
        let (name, load) = (cluster.primary_address(other), known.info);
        if !is_member {
            view.nodes.push(node(name, Access::Partner, &load));
            continue;
        }
        view.nodes.push(node(name, Access::OwnCluster, &load));
        view.members.insert(name);
        view.gpus.extend(gpus(name, &load));
        view.is_recovering |= load.unknown() && known.age < RECOVERY_MS;
        if load.flags & Load::HAS_QUEUED_JOBS != 0 {
            view.homes.push(name);
        }
        if load.flags & Load::SUPPORTS_QUEUE != 0 && name < lowest {
            lowest = name;
            let to = SocketAddrV4::new(other, cluster.config().ports.tcp);
            view.manager = Some(Route {
                from: net.source(other),
                to,
                has_extensions: load.flags & SUPPORTS_EXTENSIONS != 0,
            });
        }
    }
    view
}

fn gpus(address: Ipv4Addr, load: &Load) -> Option<(Ipv4Addr, u16)> {
    Some((address, gpu_count(load.flags))).filter(|it| it.1 > 0)
}

fn node(address: Ipv4Addr, access: Access, load: &Load) -> Node {
    // Guests from other clusters leave when the node's own cluster needs it.
    let yielding = if access == Access::OwnCluster {
        load.yielding
    } else {
        0
    };
    let percent = load.running().saturating_sub(yielding.into());
    let busy = percent.saturating_add(100 - BUSY_PERCENT) / 100;
    Node {
        address,
        access: if load.blocked() {
            Access::HomeOnly
        } else {
            access
        },
        batch_users: match (load.flags & Load::BATCH, load.flags & Load::ROOT_BATCH) {
            (0, _) => BatchUsers::Nobody,
            (_, 0) => BatchUsers::AllButRoot,
            _ => BatchUsers::All,
        },
        speed: load.speed,
        cpus: load.cpus,
        busy_cpus: (!load.full()).then_some(busy.min(load.cpus.into()) as u16),
        total_mb: load.mem_total,
        free_mb: load.mem_free,
    }
}

/// Checks that user `uid` of node `from` may join the queue as `home`.
pub fn check_queue_join(
    cluster: &Cluster,
    from: Ipv4Addr,
    uid: u32,
    home: Ipv4Addr,
) -> io::Result<()> {
    if !is_trusted(uid) || cluster.map_address(home) != from || home == cluster.address() {
        return Err(io::Error::other(
            "only another node's mosd can join the queue",
        ));
    }
    Ok(())
}
