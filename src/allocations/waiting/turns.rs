//! Shares the nodes' memory among more processes than it holds. A frozen process may have a task or
//! a lock that the others need, so none waits for ever. This module does no I/O.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::{BUSY, Server};

/// The length of a turn on a busy node. It is at least this many times the node's transfer time.
const TURN: Duration = Duration::from_secs(300);
const TRANSFERS_PER_TURN: u32 = 10;
/// The same on an idle node. It doubles whenever all have had a turn and none has computed.
const FIRST_IDLE_TURN: Duration = Duration::from_secs(5);

pub struct Guest {
    pub pid: i32,
    pub node: Ipv4Addr,
    /// The time since it left node 1.
    pub stayed: Duration,
}

/// For a frozen process that no node has room for.
#[derive(Debug, PartialEq)]
pub enum Verdict {
    Wait,
    /// Freeze this guest.
    Displace(i32),
    /// Waiting is useless: it would fit on no node, or the whole job sleeps.
    ThawAtHome,
}

#[derive(Default)]
pub struct Turns {
    /// The guests that were displaced since a node was last busy.
    idle_swaps: usize,
}

fn is_busy(server: &Server) -> bool {
    f64::from(server.usage.running) >= 100.0 * BUSY
}

fn could_hold(server: &Server, megabytes: u32) -> bool {
    server.usage.room_mb.saturating_add(server.usage.guests_mb) >= megabytes
}

/// Whether a process can count on a turn, or on a first node.
pub fn is_worth_waiting(servers: &[Server], megabytes: u32) -> bool {
    servers.is_empty() || servers.iter().any(|it| could_hold(it, megabytes))
}

impl Turns {
    pub fn observe(&mut self, servers: &[Server]) {
        if servers.is_empty() || servers.iter().any(is_busy) {
            self.idle_swaps = 0;
        }
    }

    /// The process has `megabytes`, and is one of `frozen`.
    pub fn decide(
        &mut self,
        (megabytes, waited, fits_at_home): (u32, Duration, bool),
        frozen: usize,
        servers: &[Server],
        guests: &[Guest],
    ) -> Verdict {
        let rounds = (self.idle_swaps / frozen.max(1)).min(16);
        let idle_turn = TURN.min(FIRST_IDLE_TURN * (1 << rounds));
        if fits_at_home && (idle_turn == TURN || !is_worth_waiting(servers, megabytes)) {
            return Verdict::ThawAtHome;
        }
        let candidates = guests.iter().filter_map(|guest| {
            let server = servers.iter().find(|it| it.address == guest.node)?;
            let turn = match is_busy(server) {
                true => TURN.max(server.usage.transfer * TRANSFERS_PER_TURN),
                false => idle_turn,
            };
            // A large process needs several guests of the same node to leave.
            let rank = (!is_busy(server), server.usage.room_mb, guest.stayed);
            (could_hold(server, megabytes) && waited.min(guest.stayed) >= turn)
                .then_some((rank, guest.pid))
        });
        candidates.max().map_or(Verdict::Wait, |(_, pid)| {
            self.idle_swaps += 1;
            Verdict::Displace(pid)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::allocations::messages::Usage;

    const NODE: Ipv4Addr = Ipv4Addr::LOCALHOST;

    fn decide(turns: &mut Turns, running: u32, megabytes: u32, seconds: u64) -> Verdict {
        let usage = Usage {
            running,
            room_mb: 100,
            guests_mb: 600,
            ..Usage::default()
        };
        let servers = [Server {
            address: NODE,
            usage,
        }];
        let guests = [(1, 400), (2, 900), (3, 1)].map(|(pid, seconds)| Guest {
            pid,
            node: NODE,
            stayed: Duration::from_secs(seconds),
        });
        turns.observe(&servers);
        turns.decide(
            (megabytes, Duration::from_secs(seconds), true),
            1,
            &servers,
            &guests,
        )
    }

    #[test]
    fn the_oldest_guest_leaves_after_a_turn() {
        let turns = &mut Turns::default();
        assert_eq!(decide(turns, 200, 300, 299), Verdict::Wait);
        assert_eq!(decide(turns, 200, 300, 300), Verdict::Displace(2));
        assert_eq!(decide(turns, 200, 701, 0), Verdict::ThawAtHome);
    }

    #[test]
    fn turns_of_sleeping_processes_lengthen_and_end() {
        let turns = &mut Turns::default();
        for seconds in [5, 10, 20, 40, 80, 160] {
            assert_eq!(decide(turns, 0, 300, seconds - 1), Verdict::Wait);
            assert_eq!(decide(turns, 0, 300, seconds), Verdict::Displace(2));
        }
        assert_eq!(decide(turns, 0, 300, 0), Verdict::ThawAtHome);
        assert_eq!(decide(turns, 100, 300, 5), Verdict::Wait);
        assert_eq!(decide(turns, 0, 300, 5), Verdict::Displace(2));
    }
}
