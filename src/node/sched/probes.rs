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

/// A shorter round trip is that of a LAN.
const NEAR_S: f64 = 0.001;
/// The same within one machine, where short delays come from CPU scheduling.
const LOOPBACK_NEAR_S: f64 = 0.01;
/// The length of a series of pings, of which the fastest counts.
const PINGS: u32 = 8;
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// The interval after a lost ping, or a result that needs confirmation.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
const BANDWIDTH_INTERVAL: Duration = Duration::from_secs(600);
const DISTURBED_INTERVAL: Duration = Duration::from_secs(120);
/// The megabytes per round trip that are assumed until the bandwidth is known.
const WINDOW_MB: f64 = 0.064;
/// A LAN's bandwidth is measured only if a process has this many megabytes.
const LARGE_MB: f64 = 64.0;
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
        self.mb_per_s.unwrap_or(assumed).min(lan)
    }

    fn on_bandwidth(&mut self, result: Bandwidth) {
        self.was_disturbed = result.is_lower_bound;
        if !result.is_lower_bound || result.mb_per_s > self.mb_per_s() {
            self.mb_per_s = Some(result.mb_per_s);
        }
    }

    /// `None` unless the link is known to be slow.
    fn link(&self, node: Ipv4Addr) -> Option<Link> {
        let (round_trip_s, lan) = (self.round_trip_s()?, Costs::default().move_mb_per_s);
        let is_slow = match is_local(node) {
            true => {
                !is_near(node, round_trip_s)
                    && (self.replies == PINGS || self.shortest_s[1].is_some())
            }
            false => !is_near(node, round_trip_s) || self.mb_per_s.is_some_and(|it| it < lan / 4.0),
        };
        let mb_per_s = self.mb_per_s();
        is_slow.then_some(Link {
            round_trip_s,
            mb_per_s,
        })
    }
}

/// Whether a node is on this machine. `mos up` uses 127.0.64.0/18 for nodes behind a relay.
fn is_local(node: Ipv4Addr) -> bool {
    node.is_loopback() && !matches!(node.octets(), [127, 0, 64..128, _])
}

fn is_near(node: Ipv4Addr, round_trip_s: f64) -> bool {
    round_trip_s
        < if is_local(node) {
            LOOPBACK_NEAR_S
        } else {
            NEAR_S
        }
}

/// Whether two round-trip times suggest different paths.
fn differ(a: f64, b: f64) -> bool {
    a.max(b) > 2.0 * a.min(b) + NEAR_S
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
        let is_near = is_near(node, shortest);
        if !is_near && peer.replies < PINGS {
            return Some(self.send(node, now));
        }
        if is_near || peer.shortest_s[1].is_some_and(|it| !differ(it, shortest)) {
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
        let Some(largest) = movable.map(|it| it.memory).reduce(f64::max) else {
            return;
        };
        if self.test.is_some() || self.next_test.is_some_and(|at| now < at) {
            return;
        }
        let due = sites.iter().find_map(|&Site { node, .. }| {
            let peer = self.peers.get(&node)?;
            let round_trip_s = peer.round_trip_s()?;
            let matters = peer.link(node).is_some() || largest >= LARGE_MB && !is_local(node);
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
            (40.0, true),
        ];
        let ratings = results.map(|(mb_per_s, is_lower_bound)| {
            peer.on_bandwidth(Bandwidth {
                mb_per_s,
                is_lower_bound,
            });
            peer.link(Ipv4Addr::new(10, 0, 0, 2)).map(|it| it.mb_per_s)
        });
        assert_eq!(ratings, [None, Some(11.0), Some(11.0), Some(12.0), None]);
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
            links
                .get(node)
                .map(|it| (it.round_trip_s * 1e3).round() as u32)
        });
        assert_eq!(results, [None, None, Some(30), Some(30), None]);
    }
}
