//! Authenticates gossip datagrams, also during a change of the secret or a rolling upgrade.
//!
//! A mosd of protocol version 27 uses the secret itself as the key, which allows fast guessing.
//! This node does the same only while it receives such datagrams. Since only a holder of the secret
//! can create one, nobody can make it reveal more than the older node already does.

use std::time::{Duration, Instant};

use crate::config::{Encryption, Secret, Security};
use crate::gossip::{Load, Message};
use crate::wire::keys::{Key, Purpose, derive};

/// How long an upgrade is assumed to continue after the last datagram of an older node.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(300);
/// Added to the sequence numbers of copies for older nodes. Upgraded nodes ignore those copies;
/// otherwise they would keep each other sending them.
const COPY: u64 = 1 << 62;

pub struct Datagrams {
    /// The first one is for sending.
    keys: Vec<Key>,
    /// `None` if older nodes are refused.
    legacy_key: Option<Secret>,
    upgrading_until: Option<Instant>,
}

impl Datagrams {
    pub fn new(security: &Security) -> Datagrams {
        if security.secret.is_weak() {
            log::warn!(
                "the secret is weak and could be guessed: generate a random one with mosconf"
            );
        }
        let keys = security.secrets().map(|it| derive(it, Purpose::Gossip));
        let allows_plain = security.setting != Encryption::Required;
        Datagrams {
            keys: keys.collect(),
            legacy_key: allows_plain.then(|| security.secret.clone()),
            upgrading_until: None,
        }
    }

    pub fn reconfigure(&mut self, security: &Security) {
        let old = std::mem::replace(self, Datagrams::new(security));
        if old.legacy_key == self.legacy_key {
            self.upgrading_until = old.upgrading_until;
        }
    }

    pub fn is_upgrading(&self, now: Instant) -> bool {
        self.upgrading_until.is_some_and(|until| now < until)
    }

    /// The datagrams to send for one message.
    pub fn seal(&self, message: &Message<Load>, now: Instant) -> Vec<Vec<u8>> {
        let mut datagrams = vec![message.seal(&self.keys[0])];
        if let Some(key) = self.legacy_key.as_ref().filter(|_| self.is_upgrading(now)) {
            let mut copy = message.clone();
            copy.sequence |= COPY;
            datagrams.push(copy.seal(&key.0));
        }
        datagrams
    }

    pub fn open(&mut self, bytes: &[u8], now: Instant) -> Received {
        if let Some(message) = self.keys.iter().find_map(|key| Message::open(bytes, key)) {
            return Received::Message(message);
        }
        let key = self.legacy_key.as_ref();
        match key.and_then(|key| Message::open(bytes, &key.0)) {
            None => Received::Invalid,
            Some(message) if message.sequence & COPY != 0 => Received::Copy,
            Some(message) => {
                self.upgrading_until = Some(now + UPGRADE_TIMEOUT);
                Received::Message(message)
            }
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Received {
    Message(Message<Load>),
    /// Authentic, but meant for an older node.
    Copy,
    Invalid,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn the_secret_itself_is_a_key_only_during_an_upgrade() {
        let message = Message {
            from: Ipv4Addr::LOCALHOST,
            to: Ipv4Addr::LOCALHOST,
            life: 1,
            echo: 2,
            sequence: 3,
            answer: false,
            note: None,
            items: Vec::new(),
        };
        let legacy = |node: &Datagrams, now| {
            let mut sent = node.seal(&message, now).into_iter();
            sent.find(|bytes| Message::<Load>::open(bytes, b"secret").is_some())
        };
        let (mut security, now) = (Security::plain(b"secret"), Instant::now());
        let mut node = Datagrams::new(&security);
        assert_eq!(node.open(&message.seal(b"guess"), now), Received::Invalid);
        assert_eq!(legacy(&node, now), None);

        let old = message.seal(b"secret");
        assert_eq!(node.open(&old, now), Received::Message(message.clone()));
        let (copy, later) = (legacy(&node, now).unwrap(), now + UPGRADE_TIMEOUT);
        assert_eq!(node.open(&copy, later), Received::Copy);
        assert_eq!(legacy(&node, later), None);

        security.setting = Encryption::Required;
        node.reconfigure(&security);
        assert_eq!(node.open(&old, now), Received::Invalid);
        assert!(!node.is_upgrading(now));
    }
}
