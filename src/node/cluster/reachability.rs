//! Detects nodes that answer gossip but not TCP, as behind a firewall that passes only UDP.
//! Each node is probed once soon after it appears, and then one node at intervals. A node behind a hub
//! is probed only after a failure: its gossip takes the same links as its connections.

use std::collections::HashMap;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use mio::Token;
use mio::net::TcpStream;

use super::Membership;
use crate::config::Config;
use crate::sys::unix::random_u64;
use crate::wire::frame::{self, FrameBuffer};
use crate::wire::node::Opening;
use crate::wire::report::Report;
use crate::wire::unreached::Unreached;

/// The probe interval when all nodes are reachable, and otherwise.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// How long a load report or a successful attempt stays valid.
const MAX_AGE: Duration = Duration::from_secs(60);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Reachability {
    last: HashMap<Ipv4Addr, (Instant, Option<Unreached>)>,
    /// The errors that other nodes report for their connections to this one.
    inbound: HashMap<Ipv4Addr, Unreached>,
    probe: Option<Probe>,
    next_target: Option<Ipv4Addr>,
    next: Instant,
}

/// A pending query whether a node can connect to this one.
struct Probe {
    node: Ipv4Addr,
    token: Token,
    stream: TcpStream,
    reply: FrameBuffer,
    deadline: Instant,
}

impl Reachability {
    pub fn new(now: Instant) -> Reachability {
        Reachability {
            last: HashMap::new(),
            inbound: HashMap::new(),
            probe: None,
            next_target: None,
            next: now + RETRY_INTERVAL,
        }
    }

    pub fn next_deadline(&self) -> Instant {
        self.next
    }

    /// Why the last connection to `node` failed.
    pub fn connect_error(&self, node: Ipv4Addr) -> Option<&Unreached> {
        self.last.get(&node)?.1.as_ref()
    }

    /// Why connections to or from `node` fail.
    pub fn error(&self, node: Ipv4Addr) -> Option<Unreached> {
        let inbound = || {
            let why = self.inbound.get(&node)?;
            Some(Unreached {
                what: format!("{node} cannot connect to this node: {why}"),
                why: why.why,
            })
        };
        self.connect_error(node).cloned().or_else(inbound)
    }

    pub fn is_unreachable(&self, node: Ipv4Addr) -> bool {
        self.connect_error(node).is_some() || self.inbound.contains_key(&node)
    }

    /// Records the result of a connection attempt.
    pub fn record(&mut self, node: Ipv4Addr, error: Option<&Unreached>, now: Instant) {
        self.last.insert(node, (now, error.cloned()));
        if error.is_some() {
            self.next = self.next.min(now + RETRY_INTERVAL);
        }
    }

    /// Schedules a probe of a node that has connected, so that its next query gets the result.
    pub fn on_connection(&mut self, node: Ipv4Addr, now: Instant) {
        let is_old = self.last.get(&node).is_none_or(|(at, error)| {
            *at + error.as_ref().map_or(MAX_AGE, |_| RETRY_INTERVAL) <= now
        });
        if is_old {
            self.next_target = Some(node);
            self.next = self.next.min(now);
        }
    }

    /// Forgets all results, after a change of routes.
    pub fn reset(&mut self) {
        *self = Reachability::new(Instant::now());
    }

    fn record_inbound(&mut self, node: Ipv4Addr, cut_off: Option<Unreached>) {
        match cut_off {
            Some(why) => self.inbound.insert(node, why),
            None => self.inbound.remove(&node),
        };
    }

    fn retain(&mut self, exists: impl Fn(Ipv4Addr) -> bool) {
        self.last.retain(|node, _| exists(*node));
        self.inbound.retain(|node, _| exists(*node));
        self.next_target = self.next_target.filter(|node| exists(*node));
    }

    /// The node to probe now, if any. Prefers untried nodes, then unreachable ones.
    pub(super) fn next_probe(
        &mut self,
        config: &Config,
        membership: &Membership,
        paused: bool,
        now: Instant,
    ) -> Option<Ipv4Addr> {
        if now < self.next {
            return None;
        }
        self.next = now + RETRY_INTERVAL;
        self.retain(|node| config.member(node).is_some());
        self.probe.take_if(|probe| probe.deadline <= now);
        if paused || self.probe.is_some() {
            return None;
        }
        let target = self.next_target.take();
        let is_in_doubt = |node| membership.hub_of(node).is_none() || self.is_unreachable(node);
        if let Some(node) = target.filter(|node| is_in_doubt(*node)) {
            return Some(node);
        }
        let pick = |wanted: &dyn Fn(Ipv4Addr) -> bool| {
            let usable = |node| is_in_doubt(node) && wanted(node);
            Some(membership.sample(1, MAX_AGE, now, usable).first()?.node)
        };
        let new = pick(&|node| !self.last.contains_key(&node));
        let failed = pick(&|node| self.is_unreachable(node));
        // Other nodes may have become unreachable meanwhile.
        let retried = failed.filter(|_| random_u64().is_multiple_of(2));
        let node = new.or(retried).or_else(|| pick(&|_| true));
        if new.or(failed).is_none() {
            self.next = now + IDLE_INTERVAL;
        }
        node
    }

    /// Asks a node that a probe has reached about the opposite direction.
    pub fn query(&mut self, node: Ipv4Addr, token: Token, mut stream: TcpStream) {
        // If the peer has exited, the next probe detects that.
        if stream.write_all(&frame::to_frame(&Opening::Ask)).is_ok() {
            self.probe = Some(Probe {
                node,
                token,
                stream,
                reply: FrameBuffer::new(frame::LIMIT_BEFORE_AUTH),
                deadline: Instant::now() + REPLY_TIMEOUT,
            });
        }
    }

    pub fn on_readable(&mut self, token: Token) {
        let Some(mut probe) = self.probe.take_if(|probe| probe.token == token) else {
            return;
        };
        match probe.read_reply() {
            Ok(None) => self.probe = Some(probe),
            Ok(Some(report)) => self.record_inbound(probe.node, report.cut_off),
            Err(error) => log::debug!("{} sent no status report: {error}", probe.node),
        }
    }
}

impl Probe {
    fn read_reply(&mut self) -> io::Result<Option<Report>> {
        let open = self.reply.fill(&mut self.stream)?;
        match self.reply.next()? {
            None if !open => Err(io::ErrorKind::UnexpectedEof.into()),
            report => Ok(report),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::unreached::Why;

    #[test]
    fn a_node_that_is_reached_again_is_forgotten() {
        let now = Instant::now();
        let mut reachability = Reachability::new(now);
        let [one, other] = [1, 2].map(|last| Ipv4Addr::new(10, 0, 0, last));
        let closed = Unreached {
            what: "closed".into(),
            why: Why::Closed,
        };
        reachability.record(one, Some(&closed), now);
        reachability.record(other, Some(&closed), now);
        assert_eq!(reachability.connect_error(one), Some(&closed));
        reachability.record(one, None, now);
        assert_eq!(reachability.connect_error(one), None);
        reachability.retain(|node| node != other);
        assert_eq!(reachability.connect_error(other), None);
    }

    #[test]
    fn both_ways_count() {
        let now = Instant::now();
        let mut reachability = Reachability::new(now);
        let other = Ipv4Addr::new(10, 0, 0, 2);
        let silent = Unreached {
            what: "10.0.0.1: silent".into(),
            why: Why::Silent,
        };
        reachability.record(other, None, now);
        reachability.record_inbound(other, Some(silent));
        let error = reachability.error(other).unwrap();
        assert_eq!(
            error.what,
            "10.0.0.2 cannot connect to this node: 10.0.0.1: silent"
        );
        assert_eq!(reachability.connect_error(other), None);
        reachability.record_inbound(other, None);
        assert_eq!(reachability.error(other), None);
    }

    /// Two nodes do not probe each other forever.
    #[test]
    fn a_connecting_node_is_probed_once() {
        let now = Instant::now();
        let mut reachability = Reachability::new(now);
        let other = Ipv4Addr::new(10, 0, 0, 2);
        reachability.on_connection(other, now);
        assert_eq!(reachability.next_target.take(), Some(other));
        reachability.record(other, None, now);
        reachability.on_connection(other, now);
        assert_eq!(reachability.next_target, None);
        reachability.on_connection(other, now + MAX_AGE);
        assert_eq!(reachability.next_target, Some(other));
    }
}
