//! Counts the memory of thawed processes on their nodes, until the nodes' reports include it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::Server;

/// From the end of the transfer. mosd must first sample the new guest.
const LIFETIME: Duration = Duration::from_secs(10);

/// The room in MB that was left on each node, and when that expires.
#[derive(Default)]
pub struct Reservations(BTreeMap<Ipv4Addr, (u32, Option<Instant>)>);

impl Reservations {
    /// Chooses the least loaded server with room, and counts the process there.
    pub fn reserve(&mut self, servers: &mut [Server], megabytes: u32) -> Option<Ipv4Addr> {
        let load = |it: &Server| f64::from(it.usage.running + 100) / it.cpus;
        let fitting = servers
            .iter_mut()
            .filter(|it| it.usage.room_mb >= megabytes);
        let server = fitting.min_by(|a, b| load(a).total_cmp(&load(b)))?;
        limit(server, server.usage.room_mb - megabytes);
        server.usage.running += 100;
        self.0.insert(server.address, (server.usage.room_mb, None));
        Some(server.address)
    }

    /// Corrects new reports. No transfer may be in progress.
    pub fn apply(&mut self, servers: &mut [Server], now: Instant) {
        self.0
            .retain(|_, (_, expiry)| now < *expiry.get_or_insert(now + LIFETIME));
        for server in servers {
            if let Some((room_mb, _)) = self.0.get(&server.address) {
                limit(server, *room_mb);
            }
        }
    }
}

fn limit(server: &mut Server, room_mb: u32) {
    let taken_mb = server.usage.room_mb.saturating_sub(room_mb);
    server.usage.room_mb -= taken_mb;
    server.usage.guests_mb += taken_mb;
}
