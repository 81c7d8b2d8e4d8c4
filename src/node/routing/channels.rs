//! Matches incoming channels with the clients that announced their one-time tokens.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::node::clients::ClientId;
use crate::wire::channel::{TOKEN_LEN, Token};

/// How long an announced token is valid.
const EXPECTED_FOR: Duration = Duration::from_secs(60);
/// How long a channel that came before its announcement is kept.
const HELD_FOR: Duration = Duration::from_secs(5);
/// The limit on unannounced channels, which anyone can open.
const MAX_HELD: usize = 128;
/// The limit on announced tokens per client.
const MAX_EXPECTED: usize = 4096;

struct Expected {
    owner: ClientId,
    /// The token as the owner wrote it.
    name: String,
    deadline: Instant,
}

/// Announced tokens and early channels; `C` is a connection.
pub struct Channels<C> {
    expected: HashMap<Token, Expected>,
    held: HashMap<Token, (C, Instant)>,
}

/// Parses a token: 48 hexadecimal digits, or 24 raw bytes.
pub fn parse_token(text: &str) -> Option<Token> {
    let bytes = text.as_bytes();
    if let Ok(token) = <Token>::try_from(bytes) {
        return Some(token);
    }
    if bytes.len() != 2 * TOKEN_LEN {
        return None;
    }
    let mut token = [0; TOKEN_LEN];
    for (byte, digits) in token.iter_mut().zip(bytes.as_chunks::<2>().0) {
        *byte = u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
    }
    Some(token)
}

impl<C> Channels<C> {
    pub fn new() -> Channels<C> {
        Channels {
            expected: HashMap::new(),
            held: HashMap::new(),
        }
    }

    /// Announces a token. Returns its channel if that has already arrived.
    pub fn expect(
        &mut self,
        owner: ClientId,
        name: String,
        now: Instant,
    ) -> Result<Option<C>, String> {
        let token = parse_token(&name)
            .ok_or_else(|| format!("\"{name}\" is not a token of {TOKEN_LEN} bytes"))?;
        if let Some((channel, _)) = self.held.remove(&token) {
            return Ok(Some(channel));
        }
        let announced = self.expected.values().filter(|entry| entry.owner == owner);
        if announced.count() >= MAX_EXPECTED {
            return Err(format!("more than {MAX_EXPECTED} pending channels"));
        }
        self.expected.insert(
            token,
            Expected {
                owner,
                name,
                deadline: now + EXPECTED_FOR,
            },
        );
        Ok(None)
    }

    /// Returns the channel with its owner and token text, or holds it if it is unannounced.
    pub fn arrive(
        &mut self,
        token: Token,
        channel: C,
        now: Instant,
    ) -> Option<(ClientId, String, C)> {
        if let Some(entry) = self.expected.remove(&token) {
            return Some((entry.owner, entry.name, channel));
        }
        if self.held.len() >= MAX_HELD
            && let Some((&oldest, _)) = self.held.iter().min_by_key(|(_, (_, at))| *at)
        {
            self.held.remove(&oldest);
        }
        self.held.insert(token, (channel, now + HELD_FOR));
        None
    }

    pub fn on_disconnect(&mut self, owner: ClientId) {
        self.expected.retain(|_, entry| entry.owner != owner);
    }

    pub fn expire(&mut self, now: Instant) {
        self.expected.retain(|_, entry| entry.deadline > now);
        self.held.retain(|_, (_, deadline)| *deadline > now);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let expected = self.expected.values().map(|entry| entry.deadline);
        expected
            .chain(self.held.values().map(|(_, deadline)| *deadline))
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(byte: u8) -> String {
        format!("{byte:02x}").repeat(TOKEN_LEN)
    }

    #[test]
    fn a_token_is_good_once() {
        let now = Instant::now();
        let mut channels = Channels::new();
        assert_eq!(channels.expect(ClientId(7), name(1), now), Ok(None));
        assert_eq!(
            channels.arrive([1; TOKEN_LEN], 'c', now),
            Some((ClientId(7), name(1), 'c'))
        );
        assert_eq!(channels.arrive([1; TOKEN_LEN], 'd', now), None);
    }

    #[test]
    fn an_early_channel_waits_a_little() {
        let now = Instant::now();
        let mut channels = Channels::new();
        assert_eq!(channels.arrive([1; TOKEN_LEN], 'c', now), None);
        assert_eq!(channels.arrive([2; TOKEN_LEN], 'd', now), None);
        assert_eq!(channels.expect(ClientId(7), name(1), now), Ok(Some('c')));
        channels.expire(now + HELD_FOR);
        assert_eq!(channels.expect(ClientId(7), name(2), now), Ok(None));
        channels.expire(now + EXPECTED_FOR);
        assert_eq!(channels.next_deadline(), None);
    }

    #[test]
    fn a_disconnect_cancels_announcements() {
        let now = Instant::now();
        let mut channels = Channels::new();
        channels.expect(ClientId(7), name(1), now).unwrap();
        channels.on_disconnect(ClientId(8));
        assert!(channels.arrive([1; TOKEN_LEN], 'c', now).is_some());
        channels.expect(ClientId(7), name(2), now).unwrap();
        channels.on_disconnect(ClientId(7));
        assert!(channels.arrive([2; TOKEN_LEN], 'c', now).is_none());
    }

    #[test]
    fn unannounced_channels_are_bounded() {
        let now = Instant::now();
        let mut channels = Channels::new();
        for n in 0..1000u32 {
            let mut token = [0; TOKEN_LEN];
            token[..4].copy_from_slice(&n.to_le_bytes());
            channels.arrive(token, n, now);
        }
        assert_eq!(channels.held.len(), MAX_HELD);
        assert!(channels.expect(ClientId(1), "short".into(), now).is_err());
    }

    #[test]
    fn tokens_have_two_notations() {
        assert_eq!(
            parse_token(&"ab".repeat(TOKEN_LEN)),
            Some([0xab; TOKEN_LEN])
        );
        assert_eq!(parse_token(&"x".repeat(TOKEN_LEN)), Some([b'x'; TOKEN_LEN]));
        assert_eq!(parse_token(&"xy".repeat(TOKEN_LEN)), None);
    }
}
