//! Measures the round-trip time and bandwidth from this mosd to others.
//!
//! A ping is a reservation request that no node can grant, so every release answers it.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::Action;
use crate::balance::{Ask, Bargain, Costs, Link, Links, Process, Site};
use crate::config::Paths;
use crate::node::diagnosis::bandwidth::{self, Bandwidth};

/// Within one machine, delays up to this length come from CPU scheduling.
const SCHEDULING_S: f64 = 0.01;
/// Round trips that differ by less are the same.
const JITTER_S: f64 = 0.0005;
/// The most pings in a series, of which the fastest counts.
const PINGS: u32 = 8;
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// The interval after a lost ping, or a result that needs confirmation.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
const BANDWIDTH_INTERVAL: Duration = Duration::from_secs(600);
const DISTURBED_INTERVAL: Duration = Duration::from_secs(120);
/// The megabytes per round trip that are assumed until the bandwidth is known.
const WINDOW_MB: f64 = 0.064;
/// The bandwidth is measured only if a process or its data would take this many seconds.
const LONG_TRANSFER_S: f64 = 0.5;
/// The time between bandwidth tests, divided by the number of known nodes. This bounds the
/// traffic of the whole cluster.
const SPACING: Duration = Duration::from_millis(250);

#[derive(Default)]
struct Peer {
    /// The ID and time of the unanswered ping.
    pending: Option<(u32, Instant)>,
    next_series: Option<Instant>,
    replies: u32,
    /// The shortest round trips of the latest series and of the one before. Using both hides the
    /// queueing delay that a migration causes.
    shortest_s: [Option<f64>; 2],
    mb_per_s: Option<f64>,
    /// The time of the last bandwidth test, and the round trip then.
    tested: Option<(Instant, f64)>,
    /// That test has shared the link with other traffic.
    was_disturbed: bool,
}

impl Peer {
    fn round_trip_s(&self) -> Option<f64> {
        self.shortest_s.into_iter().flatten().reduce(f64::min)
    }

    /// The measured bandwidth, or else the assumed one.
    fn mb_per_s(&self) -> f64 {
        let assumed = WINDOW_MB / self.round_trip_s().unwrap_or_default();
        let lan = Costs::default().move_mb_per_s;
        self.mb_per_s.unwrap_or(assumed.min(lan))
    }

    fn on_bandwidth(&mut self, result: Bandwidth) {
        self.was_disturbed = result.is_lower_bound;
        if !result.is_lower_bound || result.mb_per_s > self.mb_per_s() {
            self.mb_per_s = Some(result.mb_per_s);
        }
    }

    /// `None` until it is measured, and for a node on this machine that is not behind a tunnel.
    fn link(&self, node: Ipv4Addr) -> Option<Link> {
        let round_trip_s = self.round_trip_s()?;
        let is_certain = self.replies == PINGS || self.shortest_s[1].is_some();
        (!is_local(node) || round_trip_s > SCHEDULING_S && is_certain).then(|| Link {
            round_trip_s,
            mb_per_s: self.mb_per_s(),
        })
    }
}

/// Whether a node is on this machine. `mos up` uses 127.0.64.0/18 for nodes behind a relay.
fn is_local(node: Ipv4Addr) -> bool {
    node.is_loopback() && !matches!(node.octets(), [127, 0, 64..128, _])
}

/// Whether two round-trip times suggest different paths.
fn differ(a: f64, b: f64) -> bool {
    a.max(b) > 2.0 * a.min(b) + JITTER_S
}

#[derive(Default)]
pub struct Probes {
    peers: HashMap<Ipv4Addr, Peer>,
    /// Counts down, whereas the IDs of real requests count up.
    last_id: u32,
    test: Option<(Ipv4Addr, JoinHandle<io::Result<Bandwidth>>)>,
    next_test: Option<Instant>,
}

impl Probes {
    /// Whether a node without processes should ping. In a large cluster, that would multiply the
    /// idle traffic.
    pub fn runs_while_idle(&self) -> bool {
        const MAX_PEERS: usize = 64;
        self.peers.len() <= MAX_PEERS
    }

    /// Begins a series of pings if one is due.
    pub fn ping(&mut self, node: Ipv4Addr, now: Instant) -> Option<Action> {
        let peer = self.peers.entry(node).or_default();
        if peer.next_series.is_some_and(|at| now < at) {
            return None;
        }
        peer.replies = 0;
        peer.shortest_s = [None, peer.shortest_s[0].or(peer.shortest_s[1])];
        Some(self.send(node, now))
    }

    fn send(&mut self, node: Ipv4Addr, now: Instant) -> Action {
        self.last_id = self.last_id.wrapping_sub(1);
        let (id, peer) = (self.last_id, self.peers.entry(node).or_default());
        (peer.pending, peer.next_series) = (Some((id, now)), Some(now + RETRY_INTERVAL));
        let ask = Ask {
            id,
            demand: 0,
            memory: u32::MAX,
            start: false,
            home: node,
            worth: u32::MAX,
        };
        Action::Gossip(node, Bargain::Ask(ask))
    }

    /// Takes any reply to a reservation request. Returns the next ping of the series.
    pub fn on_reply(
        &mut self,
        node: Ipv4Addr,
        id: u32,
        now: Instant,
        links: &mut Links,
    ) -> Option<Action> {
        let peer = self.peers.get_mut(&node)?;
        let (_, sent) = peer.pending.take_if(|it| it.0 == id)?;
        let sample = now.saturating_duration_since(sent).as_secs_f64();
        let shortest = peer.shortest_s[0].map_or(sample, |it| it.min(sample));
        peer.shortest_s[0] = Some(shortest);
        peer.replies += 1;
        links.set(node, peer.link(node));
        let before = peer.shortest_s[1];
        let is_settled = shortest < before.unwrap_or(0.0) + JITTER_S
            || is_local(node) && shortest < SCHEDULING_S;
        if !is_settled && peer.replies < PINGS {
            return Some(self.send(node, now));
        }
        if is_settled || before.is_some_and(|it| !differ(it, shortest)) {
            peer.next_series = Some(now + PING_INTERVAL);
        }
        None
    }

    /// Collects a finished bandwidth test, and starts another if one of `processes` may need it.
    pub fn test_bandwidth(
        &mut self,
        paths: &Paths,
        (sites, processes): (&[Site], &[Process]),
        now: Instant,
        links: &mut Links,
    ) {
        if let Some((node, thread)) = self.test.take_if(|it| it.1.is_finished()) {
            let peer = self.peers.entry(node).or_default();
            match thread.join() {
                Ok(Ok(result)) => {
                    let ms = peer.round_trip_s().unwrap_or_default() * 1e3;
                    let busy = if result.is_lower_bound { "busy " } else { "" };
                    let mbit = result.mb_per_s * 8.0;
                    log::info!("{busy}link to {node}: {ms:.1} ms, {mbit:.0} Mbit/s");
                    peer.on_bandwidth(result);
                }
                failure => log::debug!("cannot measure the bandwidth to {node}: {failure:?}"),
            }
            links.set(node, peer.link(node));
        }
        let movable = processes.iter().filter(|it| it.movable);
        let sizes = movable.map(|it| it.memory.max(it.call_mb * it.left()));
        let Some(largest) = sizes.reduce(f64::max) else {
            return;
        };
        if self.test.is_some() || self.next_test.is_some_and(|at| now < at) {
            return;
        }
        let due = sites.iter().find_map(|&Site { node, .. }| {
            let peer = self.peers.get(&node)?;
            let round_trip_s = peer.round_trip_s()?;
            let matters = largest / peer.link(node)?.mb_per_s >= LONG_TRANSFER_S;
            let interval = match peer.was_disturbed {
                true => DISTURBED_INTERVAL,
                false => BANDWIDTH_INTERVAL,
            };
            let is_due =
                |(at, then): (Instant, f64)| now > at + interval || differ(then, round_trip_s);
            (matters && peer.pending.is_none() && peer.tested.is_none_or(is_due))
                .then_some((node, round_trip_s))
        });
        if let Some((node, round_trip_s)) = due {
            self.peers.entry(node).or_default().tested = Some((now, round_trip_s));
            self.next_test = Some(now + SPACING * self.peers.len() as u32);
            let paths = paths.clone();
            let test = move || bandwidth::measure(&paths, node, round_trip_s);
            self.test = std::thread::Builder::new()
                .spawn(test)
                .ok()
                .map(|thread| (node, thread));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_beside_other_traffic_never_lowers_the_rating() {
        let mut peer = Peer {
            shortest_s: [Some(0.0002); 2],
            ..Peer::default()
        };
        let results = [
            (18.0, true),
            (11.0, false),
            (2.0, true),
            (12.0, true),
            (900.0, true),
        ];
        let ratings = results.map(|(mb_per_s, is_lower_bound)| {
            peer.on_bandwidth(Bandwidth {
                mb_per_s,
                is_lower_bound,
            });
            peer.link(Ipv4Addr::new(10, 0, 0, 2)).unwrap().mb_per_s
        });
        assert_eq!(ratings, [100.0, 11.0, 11.0, 12.0, 900.0]);
    }

    #[test]
    fn a_longer_round_trip_counts_once_it_is_confirmed() {
        let (node, mut now) = (Ipv4Addr::new(10, 0, 0, 2), Instant::now());
        let (mut probes, mut links) = (Probes::default(), Links::default());
        let results = [200, 30_000, 30_000, 900_000, 200].map(|micros| {
            now += PING_INTERVAL;
            let mut ping = probes.ping(node, now);
            while let Some(Action::Gossip(_, Bargain::Ask(ask))) = ping {
                assert!(probes.on_reply(node, 1, now, &mut links).is_none());
                now += Duration::from_micros(micros);
                ping = probes.on_reply(node, ask.id, now, &mut links);
            }
            (links.round_trip_s(node) * 1e6).round() as u32
        });
        assert_eq!(results, [200, 200, 30_000, 30_000, 200]);
    }
}
