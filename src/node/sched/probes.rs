//! Measures the round-trip time and bandwidth from this mosd to others.
//!
//! A ping is a reservation request that no node can grant, so every release answers it. A path that
//! another node forwards is not pinged, but derived from the links of that *hub* to its two ends.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::Action;
use super::halves::{self, Half};
use crate::balance::{Ask, Bargain, Costs, Interest, Link, Links, Site, Stake};
use crate::config::Paths;
use crate::link::control;
use crate::node::diagnosis::bandwidth::{self, Accuracy, Bandwidth};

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
/// A test ends at this multiple of the rate below which it is needed.
const MARGIN: f64 = 1.5;
/// A link's own traffic confirms its measured bandwidth by reaching this part of it.
const CONFIRMED: f64 = 0.8;
/// The time between bandwidth tests, divided by the number of known nodes.
const SPACING: Duration = Duration::from_millis(250);
/// With more known nodes, tests that no migration waits for are subject to the budget.
const FEW_PEERS: usize = 4;
/// The budget of a home. The nodes that have its guests share as much again.
const BUDGET_MB_PER_S: f64 = 0.1;
/// How far ahead the budget may be spent.
const CREDIT: Duration = Duration::from_secs(600);
/// The least time between queries to hubs. It is a little less than a round.
const QUERY_INTERVAL: Duration = Duration::from_millis(900);
/// A node is pinged after this many queries about it in vain.
const MAX_QUERIES: u32 = 2;

/// The bandwidth of a forwarded path: that of its slower half.
#[derive(Clone, Copy)]
struct Derived {
    mb_per_s: f64,
    /// Both halves were measured.
    is_measured: bool,
}

#[derive(Clone, Copy)]
struct Tested {
    at: Instant,
    round_trip_s: f64,
    /// `None` until the test has ended, and if it has failed.
    accuracy: Option<Accuracy>,
}

/// Why a link is due for a test.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Outdated,
    Unknown,
    /// The round trip shows that the path is no longer the one that was tested.
    Changed,
}

/// A test that is to begin.
#[derive(Clone, Copy)]
struct Plan {
    node: Ipv4Addr,
    stake: Stake,
    due: Due,
}

impl Plan {
    /// Whether a migration waits for the result.
    fn is_urgent(&self) -> bool {
        self.stake.interest == Interest::Pending && self.due != Due::Outdated
    }
}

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
    tested: Option<Tested>,
    derived: Option<Derived>,
    /// The queries about this node since its hub has last described it.
    queries: u32,
    next_query: Option<Instant>,
}

impl Peer {
    fn round_trip_s(&self) -> Option<f64> {
        self.shortest_s.into_iter().flatten().reduce(f64::min)
    }

    /// The measured bandwidth, or else the derived or assumed one.
    fn mb_per_s(&self) -> f64 {
        let assumed = WINDOW_MB / self.round_trip_s().unwrap_or_default();
        let lan = Costs::default().move_mb_per_s;
        let derived = self.derived.map(|it| it.mb_per_s);
        self.mb_per_s.or(derived).unwrap_or(assumed.min(lan))
    }

    fn is_measured(&self) -> bool {
        self.mb_per_s.is_some()
            && self
                .tested
                .is_some_and(|it| it.accuracy != Some(Accuracy::Sufficient))
    }

    fn due(&self, now: Instant) -> Option<Due> {
        let round_trip_s = self.round_trip_s().filter(|_| self.pending.is_none())?;
        let Some(tested) = self.tested else {
            return (!self.derived.is_some_and(|it| it.is_measured)).then_some(Due::Unknown);
        };
        let interval = match tested.accuracy {
            _ if differ(tested.round_trip_s, round_trip_s) => return Some(Due::Changed),
            // A larger process may need more.
            Some(Accuracy::Sufficient) => return Some(Due::Unknown),
            Some(Accuracy::Disturbed) => DISTURBED_INTERVAL,
            Some(Accuracy::Exact) | None => BANDWIDTH_INTERVAL,
        };
        (now > tested.at + interval).then_some(Due::Outdated)
    }

    fn on_bandwidth(&mut self, result: Bandwidth) {
        if let Some(tested) = &mut self.tested {
            tested.accuracy = Some(result.accuracy);
        }
        if result.accuracy == Accuracy::Exact || result.mb_per_s > self.mb_per_s() {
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
    next_query: Option<Instant>,
    test: Option<(Plan, JoinHandle<io::Result<Bandwidth>>)>,
    next_test: Option<Instant>,
    /// The time at which the budget will have paid for the tests so far.
    paid_at: Option<Instant>,
}

impl Probes {
    /// Whether a node without processes should ping. In a large cluster, that would multiply the
    /// idle traffic.
    pub fn runs_while_idle(&self) -> bool {
        const MAX_PEERS: usize = 64;
        self.peers.len() <= MAX_PEERS
    }

    /// Which of the `nodes` behind one hub to ask it about. The result is empty if no query is due.
    pub fn query(&mut self, nodes: impl Iterator<Item = Ipv4Addr>, now: Instant) -> Vec<Ipv4Addr> {
        if self.next_query.is_some_and(|at| now < at) {
            return Vec::new();
        }
        let is_due = |node: &Ipv4Addr| {
            let next = self.peers.get(node).and_then(|it| it.next_query);
            next.is_none_or(|at| at <= now)
        };
        let due = Vec::from_iter(nodes.filter(is_due).take(halves::MAX_NODES));
        for node in &due {
            let peer = self.peers.entry(*node).or_default();
            peer.queries = peer.queries.saturating_add(1);
            let is_futile = peer.queries > MAX_QUERIES;
            peer.next_query = Some(
                now + if is_futile {
                    PING_INTERVAL
                } else {
                    RETRY_INTERVAL
                },
            );
            self.next_query = Some(now + QUERY_INTERVAL);
        }
        due
    }

    /// Whether a node's hub does not describe it, as an older one does not.
    pub fn lacks_half(&self, node: Ipv4Addr) -> bool {
        self.peers
            .get(&node)
            .is_some_and(|it| it.queries > MAX_QUERIES)
    }

    /// What this node, as a hub, knows of its link to `node`.
    pub fn half(&self, node: Ipv4Addr) -> Option<Half> {
        let peer = self.peers.get(&node)?;
        Some(Half {
            node,
            round_trip_s: peer.round_trip_s()? as f32,
            mb_per_s: peer.mb_per_s() as f32,
            is_measured: peer.is_measured(),
        })
    }

    /// Rates the path to `node` like the link to its `hub`, as long as no more is known.
    pub fn assume_first_half(&self, hub: Ipv4Addr, node: Ipv4Addr, links: &mut Links) {
        if self.half(node).is_none() {
            links.set(node, self.peers.get(&hub).and_then(|it| it.link(hub)));
        }
    }

    /// Derives the path to `far.node` from the link to its `hub`, and the hub's link to it.
    pub fn on_half(&mut self, hub: Ipv4Addr, far: Half, now: Instant, links: &mut Links) {
        let (Some(near), Some(peer)) = (self.half(hub), self.peers.get_mut(&far.node)) else {
            return;
        };
        peer.shortest_s = [Some(f64::from(near.round_trip_s) + f64::from(far.round_trip_s)); 2];
        peer.derived = Some(Derived {
            mb_per_s: near.mb_per_s.min(far.mb_per_s).into(),
            is_measured: near.is_measured && far.is_measured,
        });
        (peer.queries, peer.next_query, peer.pending) = (0, Some(now + PING_INTERVAL), None);
        links.set(far.node, peer.link(far.node));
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

    /// Takes the result of a bandwidth test, if one has ended.
    pub fn collect_test(&mut self, now: Instant, links: &mut Links) {
        let Some((plan, thread)) = self.test.take_if(|(_, thread)| thread.is_finished()) else {
            return;
        };
        match thread.join() {
            Ok(Ok(result)) => self.on_result(plan, result, now, links),
            failure => log::debug!("cannot measure the bandwidth to {}: {failure:?}", plan.node),
        }
    }

    fn on_result(&mut self, plan: Plan, result: Bandwidth, now: Instant, links: &mut Links) {
        let sharers = match plan.stake.interest {
            Interest::Remote | Interest::OfGuest => self.peers.len(),
            Interest::OfHome | Interest::Pending => 1,
        };
        let cost = Duration::from_secs_f64(result.megabytes * sharers as f64 / BUDGET_MB_PER_S);
        if self.peers.len() > FEW_PEERS && !plan.is_urgent() {
            self.paid_at = Some(self.paid_at.map_or(now, |at| at.max(now)) + cost);
        }
        let (node, peer) = (plan.node, self.peers.entry(plan.node).or_default());
        let ms = peer.round_trip_s().unwrap_or_default() * 1e3;
        let (busy, bound) = match result.accuracy {
            Accuracy::Exact => ("", ""),
            Accuracy::Disturbed => ("busy ", ""),
            Accuracy::Sufficient => ("", "at least "),
        };
        let mbit = result.mb_per_s * 8.0;
        log::info!("{busy}link to {node}: {ms:.1} ms, {bound}{mbit:.0} Mbit/s");
        peer.on_bandwidth(result);
        links.set(node, peer.link(node));
    }

    /// Begins the most important bandwidth test that is due. `stake` gives what depends on the
    /// link to a site, counting only processes of at least so many megabytes.
    pub fn begin_test(
        &mut self,
        paths: &Paths,
        sites: &[Site],
        stake: impl Fn(&Site, f64) -> Option<Stake>,
        now: Instant,
    ) {
        let Some(plan) = self.plan(sites, stake, now) else {
            return;
        };
        let (paths, peer) = (paths.clone(), self.peers.entry(plan.node).or_default());
        let round_trip_s = peer.round_trip_s().unwrap_or_default();
        let test = Test {
            node: plan.node,
            round_trip_s,
            sufficient_mb_per_s: MARGIN * plan.stake.megabytes / LONG_TRANSFER_S,
            expected_mb_per_s: peer.mb_per_s.filter(|_| plan.due == Due::Outdated),
            trusts_traffic: plan.due != Due::Changed,
        };
        let thread = std::thread::Builder::new().spawn(move || test.run(&paths));
        self.test = thread.ok().map(|thread| (plan, thread));
    }

    /// Chooses a test, and records that it begins.
    fn plan(
        &mut self,
        sites: &[Site],
        stake: impl Fn(&Site, f64) -> Option<Stake>,
        now: Instant,
    ) -> Option<Plan> {
        if self.test.is_some() || self.next_test.is_some_and(|at| now < at) {
            return None;
        }
        let plans = sites.iter().filter_map(|site| {
            let (node, peer) = (site.node, self.peers.get(&site.node)?);
            let due = peer.due(now)?;
            let stake = stake(site, LONG_TRANSFER_S * peer.link(node)?.mb_per_s)?;
            Some(Plan { node, stake, due })
        });
        let has_budget = self.paid_at.is_none_or(|at| at <= now + CREDIT);
        let is_allowed = |plan: &Plan| {
            plan.is_urgent()
                || self.peers.len() <= FEW_PEERS
                || has_budget && plan.stake.interest != Interest::Remote
        };
        let plan = (plans.filter(is_allowed))
            .max_by_key(|it| (it.is_urgent(), it.due, it.stake.interest))?;
        self.next_test = Some(now + SPACING * self.peers.len() as u32);
        let peer = self.peers.get_mut(&plan.node)?;
        peer.tested = Some(Tested {
            at: now,
            round_trip_s: peer.round_trip_s()?,
            accuracy: None,
        });
        Some(plan)
    }

    /// The node to which no process should migrate until its test has ended.
    pub fn awaited(&self) -> Option<Ipv4Addr> {
        let (plan, _) = self.test.as_ref()?;
        plan.is_urgent().then_some(plan.node)
    }
}

/// The part of a bandwidth test that runs on a thread.
struct Test {
    node: Ipv4Addr,
    round_trip_s: f64,
    sufficient_mb_per_s: f64,
    /// The result of the previous test, if this one merely repeats it.
    expected_mb_per_s: Option<f64>,
    /// What a relayed link has carried lately applies to the present path.
    trusts_traffic: bool,
}

impl Test {
    fn run(&self, paths: &Paths) -> io::Result<Bandwidth> {
        let measure = || {
            bandwidth::measure(
                paths,
                self.node,
                self.round_trip_s,
                self.sufficient_mb_per_s,
            )
        };
        let shown = control::throughput(paths, self.node).and_then(|it| self.result_from(it));
        shown.map_or_else(measure, Ok)
    }

    /// The result, if traffic at this rate makes the test unnecessary.
    fn result_from(&self, shown_mb_per_s: f64) -> Option<Bandwidth> {
        let (mb_per_s, accuracy) = match self.expected_mb_per_s {
            _ if !self.trusts_traffic => return None,
            _ if shown_mb_per_s >= self.sufficient_mb_per_s => {
                (shown_mb_per_s, Accuracy::Sufficient)
            }
            Some(expected) if shown_mb_per_s >= CONFIRMED * expected => {
                (expected.max(shown_mb_per_s), Accuracy::Exact)
            }
            _ => return None,
        };
        Some(Bandwidth {
            mb_per_s,
            accuracy,
            megabytes: 0.0,
        })
    }
}

#[cfg(test)]
mod tests;
