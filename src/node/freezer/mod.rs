//! Stops the remote processes of a job whose cgroup is frozen. This is how batch systems suspend a
//! job, and is unrelated to freezing a process to disk.
//!
//! The job's warden is frozen too, so it cannot notify the hosts. Instead, a node that has guests
//! polls their home nodes over gossip. A home replies only if it has frozen wardens. Their hosts
//! stop the guests and report that to the warden, which continues them once it is thawed.
//!
//! A lost or stale datagram is therefore harmless, and so is a restart of either mosd.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::gossip::Note;
use crate::node::clients::{ClientId, Clients, Message, Role};
use crate::node::cluster::Context;
use crate::sys::cgroup::Cgroups;
use crate::sys::mem::word64;
use crate::wire::control::FromMosd;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long one scan of the wardens answers all queries.
const SCAN_LIFETIME: Duration = Duration::from_millis(500);
/// How long an idle warden is assumed to stay in its cgroups, for each warden on the node.
const CGROUPS_LIFETIME: Duration = Duration::from_millis(10);

/// The notes. Their first byte is not a valid tag of the scheduler's notes.
const QUERY: &[u8] = b"\x7fFQ";
/// Followed by tree IDs, each of 8 bytes in little-endian order.
const REPLY: &[u8] = b"\x7fFR";
const TREES_PER_REPLY: usize = 11;

pub enum Action {
    Send(Message),
    Gossip(Ipv4Addr, Vec<u8>),
}

pub struct Freezer {
    next_poll: Instant,
    next_scan: Instant,
    /// This node's trees that were frozen at the last scan.
    frozen: Vec<u64>,
    /// The cgroups of each warden, and when they were read.
    cgroups: HashMap<ClientId, (Cgroups, Instant)>,
}

impl Freezer {
    pub fn new(now: Instant) -> Freezer {
        Freezer {
            next_poll: now,
            next_scan: now,
            frozen: Vec::new(),
            cgroups: HashMap::new(),
        }
    }

    pub fn next_deadline(&self) -> Instant {
        self.next_poll
    }

    pub fn tick(&mut self, cx: Context, now: Instant) -> Vec<Action> {
        if now < self.next_poll {
            return Vec::new();
        }
        self.next_poll = now + POLL_INTERVAL;
        let mut homes = Vec::from_iter(cx.clients.iter().filter_map(|(_, it)| home(cx, it.role())));
        homes.sort_unstable();
        homes.dedup();
        let own = cx.cluster.map_address(cx.cluster.address());
        let poll = |home| match home == own {
            true => notify_hosts(cx, home, self.scan(cx.clients, now)),
            false => vec![Action::Gossip(home, QUERY.to_vec())],
        };
        homes.into_iter().flat_map(poll).collect()
    }

    /// Ignores the notes of other subsystems.
    pub fn on_note(&mut self, cx: Context, note: &Note, now: Instant) -> Vec<Action> {
        if note.bytes == QUERY {
            let parts = self.scan(cx.clients, now).chunks(TREES_PER_REPLY);
            return parts
                .map(|trees| Action::Gossip(note.from, encode_reply(trees)))
                .collect();
        }
        notify_hosts(
            cx,
            cx.cluster.map_address(note.from),
            &decode_reply(&note.bytes),
        )
    }

    fn scan(&mut self, clients: &Clients, now: Instant) -> &[u64] {
        if now >= self.next_scan {
            self.next_scan = now + SCAN_LIFETIME;
            self.frozen.clear();
            let lifetime = CGROUPS_LIFETIME * self.cgroups.len() as u32;
            self.cgroups.retain(|id, (_, read_at)| {
                now < *read_at + lifetime && clients.get(*id).is_some_and(|it| it.is_idle())
            });
            let mut states = BTreeMap::new();
            for (id, client) in clients.iter() {
                if let Role::Warden { tree } = client.role() {
                    let read = || (Cgroups::of(client.peer().pid), now);
                    let state = states.entry(self.cgroups.entry(id).or_insert_with(read).0.clone());
                    self.frozen
                        .extend(state.or_insert_with_key(Cgroups::is_frozen).then_some(tree));
                }
            }
        }
        &self.frozen
    }
}

/// The home node of a host's guest.
fn home(cx: Context, role: Role) -> Option<Ipv4Addr> {
    match role {
        Role::Host { home } => Some(cx.cluster.map_address(home)),
        _ => None,
    }
}

fn notify_hosts(cx: Context, node: Ipv4Addr, trees: &[u64]) -> Vec<Action> {
    if trees.is_empty() {
        return Vec::new();
    }
    let body = FromMosd::CgroupFrozen(trees.to_vec());
    cx.clients
        .select(|it| home(cx, it.role()) == Some(node))
        .filter(|host| !cx.clients.is_outdated(*host))
        .map(|host| Action::Send(Message::new(host, body.clone())))
        .collect()
}

fn encode_reply(trees: &[u64]) -> Vec<u8> {
    let trees = trees.iter().flat_map(|tree| tree.to_le_bytes());
    REPLY.iter().copied().chain(trees).collect()
}

fn decode_reply(note: &[u8]) -> Vec<u64> {
    let trees = note.strip_prefix(REPLY).unwrap_or_default();
    trees
        .as_chunks::<8>()
        .0
        .iter()
        .map(|tree| word64(tree, 0))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::Bargain;
    use crate::gossip::MAX_NOTE;
    use crate::wire::codec;

    #[test]
    fn notes_fit_and_differ_from_the_schedulers() {
        let trees = [u64::MAX - 1; TREES_PER_REPLY];
        let reply = encode_reply(&trees);
        assert!(reply.len() <= MAX_NOTE);
        assert_eq!(decode_reply(&reply), trees);
        assert!(decode_reply(QUERY).is_empty() && decode_reply(&reply[..10]).is_empty());
        assert!(codec::decode::<Bargain>(&reply).is_err());
        assert!(codec::decode::<Bargain>(QUERY).is_err());
    }
}
