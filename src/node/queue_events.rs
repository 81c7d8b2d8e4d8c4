//! Passes mosd's events and its knowledge of the cluster to the queue.

use std::collections::HashSet;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Instant;

use mio::net::TcpStream;

use super::queue::{Route, View};
use super::state::Server;
use crate::config::Member;
use crate::queue::{Access, BatchUsers, Node};
use crate::wire::frame;
use crate::wire::load::Load;
use crate::wire::node::Verdict;
use crate::wire::queue::Purpose;

/// A node whose report of an unknown load is older than this has recovered, or failed again.
const RECOVERY_MS: u64 = 10_000;
/// A CPU counts as busy from this use, in percent.
const BUSY_PERCENT: u32 = 70;

/// Runs the queue if it has anything to do.
pub fn tick(server: &mut Server, now: Instant) {
    if server.queue.next_deadline().is_some_and(|at| at <= now) {
        let view = view(server, now);
        server.queue.turn(&server.config, &view, now);
    }
}

/// Takes a connection that the node `from` has opened for the user `uid`.
pub fn opened(
    server: &mut Server,
    mut stream: TcpStream,
    (from, uid): (Ipv4Addr, u32),
    purpose: Purpose,
) -> io::Result<()> {
    match purpose {
        Purpose::Probe => {
            let verdict = server
                .refusal(from)
                .map_or(Verdict::Accept, Verdict::Refuse);
            stream.write_all(&frame::to_frame(&verdict))
        }
        Purpose::Join { home } => {
            if !server.trusts(uid) || server.here(home) != from || home == server.config.address {
                return Err(io::Error::other(
                    "only another node's mosd can join the queue",
                ));
            }
            server.queue.join(home, stream);
            Ok(())
        }
    }
}

fn view(server: &Server, now: Instant) -> View {
    let (address, own) = (server.config.address, server.own_load());
    let mut view = View {
        address,
        manager: None,
        nodes: vec![node(address, Access::OwnCluster, &own)],
        members: HashSet::from([address]),
        homes: Vec::new(),
        is_complete: true,
        is_recovering: own.unknown(),
    };
    let mut lowest = address;
    for other in server.config.world().filter(|other| *other != address) {
        let is_member = matches!(server.config.member(other), Some(Member::Own));
        let is_usable = server.is_alive(other) && server.forbidden(other).is_none();
        let Some(known) = server.neighbours.known(other, now).filter(|_| is_usable) else {
            view.is_complete &= !is_member;
            continue;
        };
        let (name, load) = (server.name(other), known.info);
        if !is_member {
            view.nodes.push(node(name, Access::Partner, &load));
            continue;
        }
        view.nodes.push(node(name, Access::OwnCluster, &load));
        view.members.insert(name);
        view.is_recovering |= load.unknown() && known.age < RECOVERY_MS;
        if load.flags & Load::HAS_QUEUED_JOBS != 0 {
            view.homes.push(name);
        }
        if load.flags & Load::SUPPORTS_QUEUE != 0 && name < lowest {
            lowest = name;
            let to = SocketAddrV4::new(other, server.config.ports.tcp);
            view.manager = Some(Route {
                from: server.source(other),
                to,
            });
        }
    }
    view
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
