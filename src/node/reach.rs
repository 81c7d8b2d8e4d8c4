//! Nodes that answer, but to which no connection can be made: a fire-wall may let datagrams through and nothing else, and then all looks
//! well while nothing moves. So each other node is tried once, soon, and one now and then.

use std::collections::HashMap;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;

use super::outgoing::Dialing;
use super::state::{Probed, Reach, Server};
use crate::sys::unix::random_u64;
use crate::wire::control::{Place, ProcInfo};
use crate::wire::frame::{self, FrameBuffer};
use crate::wire::node::Opening;
use crate::wire::report::Report;
use crate::wire::unreached::{self, Unreached, Why};

/// The client number of connections that are made for this alone.
pub const NOBODY: usize = usize::MAX;
/// How often one is made when all is well, and while there are nodes that have not been tried or could not be reached.
const EVERY: Duration = Duration::from_secs(15);
const SOON: Duration = Duration::from_secs(3);
/// A node that is tried has told of itself not longer ago. One that connects to this node is tried in return if that was longer ago.
const FRESH: Duration = Duration::from_secs(60);
/// How long the others may take to say whether they can reach this node.
const ANSWER: Duration = Duration::from_secs(10);

impl Reach {
    pub fn new(now: Instant) -> Reach {
        Reach {
            last: HashMap::new(),
            inward: HashMap::new(),
            asked: None,
            wanted: None,
            next: now + SOON,
        }
    }

    pub fn next(&self) -> Instant {
        self.next
    }

    /// Why the last connection to this node could not be made.
    pub fn why_not(&self, node: Ipv4Addr) -> Option<&Unreached> {
        self.last.get(&node)?.1.as_ref()
    }

    /// Why no connection can be made to this node, or from it.
    pub fn trouble(&self, node: Ipv4Addr) -> Option<Unreached> {
        let inward = || {
            let why = self.inward.get(&node)?;
            Some(Unreached {
                what: format!("{node} cannot connect to this node: {why}"),
                why: why.why,
            })
        };
        self.why_not(node).cloned().or_else(inward)
    }

    fn is_cut(&self, node: Ipv4Addr) -> bool {
        self.why_not(node).is_some() || self.inward.contains_key(&node)
    }

    /// Notes how an attempt has ended.
    pub fn note(&mut self, node: Ipv4Addr, error: Option<&Unreached>, now: Instant) {
        self.last.insert(node, (now, error.cloned()));
        if error.is_some() {
            self.next = self.next.min(now + SOON);
        }
    }

    /// A node has connected to this one. It learns soon whether the other way is open, too: whoever asks twice is told.
    pub fn met(&mut self, node: Ipv4Addr, now: Instant) {
        let is_old = self.last.get(&node).is_none_or(|(at, error)| {
            let age = if error.is_some() { SOON } else { FRESH };
            *at + age <= now
        });
        if is_old {
            self.wanted = Some(node);
            self.next = self.next.min(now);
        }
    }

    pub fn has_asked(&self, token: usize) -> bool {
        self.asked
            .as_ref()
            .is_some_and(|asked| asked.token == token)
    }

    /// Notes what a node says of its way to this one.
    fn told(&mut self, node: Ipv4Addr, cut_off: Option<Unreached>) {
        match cut_off {
            Some(why) => self.inward.insert(node, why),
            None => self.inward.remove(&node),
        };
    }

    /// Keeps what concerns nodes that there still are.
    pub fn keep(&mut self, exists: impl Fn(Ipv4Addr) -> bool) {
        self.last.retain(|node, _| exists(*node));
        self.inward.retain(|node, _| exists(*node));
        self.wanted = self.wanted.filter(|node| exists(*node));
    }
}

impl Probed {
    /// The answer, when it has come.
    fn hear(&mut self) -> io::Result<Option<Report>> {
        let open = self.answer.fill(&mut self.stream)?;
        match self.answer.next()? {
            None if !open => Err(io::ErrorKind::UnexpectedEof.into()),
            report => Ok(report),
        }
    }
}

impl Server {
    /// Tries one of the nodes that answer: one that has not been tried yet, or one that could not be reached, or any.
    pub(super) fn try_reach(&mut self, now: Instant) {
        if now < self.reach.next {
            return;
        }
        self.reach.next = now + SOON;
        let Server { reach, config, .. } = self;
        reach.keep(|node| config.member(node).is_some());
        reach.asked.take_if(|asked| asked.until <= now);
        let under_way = |other: &Dialing| other.client == NOBODY;
        let busy = reach.asked.is_some() || self.outgoing.values().any(under_way);
        if self.policy.modes.off || busy {
            return;
        }
        if let Some(node) = self.reach.wanted.take() {
            self.connect(NOBODY, 0, node, 0);
            return;
        }
        let one = |usable: &dyn Fn(Ipv4Addr) -> bool| {
            let sample = self.neighbours.sample(1, FRESH, now, usable);
            sample.first().map(|known| known.node)
        };
        let new = one(&|node| !self.reach.last.contains_key(&node));
        let failed = one(&|node| self.reach.is_cut(node));
        if new.or(failed).is_none() {
            self.reach.next = now + EVERY;
        }
        // Others may have become unreachable meanwhile.
        let failed = failed.filter(|_| random_u64().is_multiple_of(2));
        if let Some(node) = new.or(failed).or_else(|| one(&|_| true)) {
            self.connect(NOBODY, 0, node, 0);
        }
    }

    /// The node can be reached. Whether that is so the other way round only it can say.
    pub(super) fn ask_reached(&mut self, node: Ipv4Addr, token: usize, mut stream: TcpStream) {
        // Who has ended meanwhile is noticed the next time.
        if stream.write_all(&frame::to_frame(&Opening::Ask)).is_ok() {
            self.reach.asked = Some(Probed {
                node,
                token,
                stream,
                answer: FrameBuffer::new(frame::LIMIT_BEFORE_AUTH),
                until: Instant::now() + ANSWER,
            });
        }
    }

    pub(super) fn reached_answers(&mut self) {
        let Some(mut asked) = self.reach.asked.take() else {
            return;
        };
        match asked.hear() {
            Ok(None) => self.reach.asked = Some(asked),
            Ok(Some(report)) => self.reach.told(asked.node, report.cut_off),
            Err(error) => log::debug!("{} does not tell of itself: {error}", asked.node),
        }
    }

    /// Why this node takes no process of a home that it cannot reach: its host could not talk to it. Only what a fire-wall does is remembered; all
    /// else a host finds out at once.
    pub(super) fn cut_off_from(&self, home: Ipv4Addr) -> Option<String> {
        let why = self.reach.why_not(self.here(home))?;
        (why.why == Why::Silent).then(|| unreached::home(why))
    }

    /// Says of processes at home why they stay, when others answer and there is no way to or from any of them.
    pub(super) fn mark_cut_off(&self, procs: &mut [ProcInfo]) {
        let others = |node: &Ipv4Addr| *node != self.config.address && self.is_alive(*node);
        let others: Vec<Ipv4Addr> = self.config.world().filter(others).collect();
        let all = |cut: &dyn Fn(Ipv4Addr) -> bool| others.iter().all(|node| cut(*node));
        let why = if others.is_empty() || !all(&|node| self.reach.is_cut(node)) {
            return;
        } else if all(&|node| self.reach.why_not(node).is_none()) {
            "no other node can connect to this one (see mosctl doctor)"
        } else {
            "no connection to any other node (see mosctl doctor)"
        };
        for info in procs {
            if info.from.is_none() && info.place == Place::Home {
                info.stays.get_or_insert_with(|| why.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_reached_again_is_forgotten() {
        let now = Instant::now();
        let mut reach = Reach::new(now);
        let [one, other] = [1, 2].map(|last| Ipv4Addr::new(10, 0, 0, last));
        let closed = Unreached {
            what: "closed".into(),
            why: Why::Closed,
        };
        reach.note(one, Some(&closed), now);
        reach.note(other, Some(&closed), now);
        assert_eq!(reach.why_not(one), Some(&closed));
        reach.note(one, None, now);
        assert_eq!(reach.why_not(one), None);
        reach.keep(|node| node != other);
        assert_eq!(reach.why_not(other), None);
    }

    #[test]
    fn both_ways_count() {
        let now = Instant::now();
        let mut reach = Reach::new(now);
        let other = Ipv4Addr::new(10, 0, 0, 2);
        let silent = Unreached {
            what: "10.0.0.1: silent".into(),
            why: Why::Silent,
        };
        reach.note(other, None, now);
        reach.told(other, Some(silent));
        let trouble = reach.trouble(other).unwrap();
        assert_eq!(
            trouble.what,
            "10.0.0.2 cannot connect to this node: 10.0.0.1: silent"
        );
        assert_eq!(reach.why_not(other), None);
        reach.told(other, None);
        assert_eq!(reach.trouble(other), None);
    }

    /// Two nodes that try each other in return come to an end.
    #[test]
    fn who_connects_is_tried_in_return_once() {
        let now = Instant::now();
        let mut reach = Reach::new(now);
        let other = Ipv4Addr::new(10, 0, 0, 2);
        reach.met(other, now);
        assert_eq!(reach.wanted.take(), Some(other));
        reach.note(other, None, now);
        reach.met(other, now);
        assert_eq!(reach.wanted, None);
        reach.met(other, now + FRESH);
        assert_eq!(reach.wanted, Some(other));
    }
}
