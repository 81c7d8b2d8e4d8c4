//! What a deputy needs in order to open one channel.
//!
//! A stub cannot run a handshake. The channel's future owner chooses random keys instead, and they
//! reach the deputy over the migration's connection and the deputy's present channel. Only the
//! token is sent on the new connection, where it tells mosd who the owner is.

use std::io;

use crate::migrate::error::ProtocolError;
use crate::sys::ktls::{KEY_LEN, Keys};
use crate::wire::channel::Token;

/// Using a ticket consumes it, so that its keys are never installed twice.
pub struct Ticket {
    pub token: Token,
    /// The keys of the deputy's end.
    pub keys: Option<Keys>,
}

impl Ticket {
    /// Returns the ticket for an announced token in hexadecimal, and the keys of the owner's end.
    pub fn issue(token: &str, encrypted: bool) -> (String, Option<Keys>) {
        let keys = encrypted.then(Keys::random);
        let bytes = keys
            .iter()
            .flat_map(|keys| [keys.receive, keys.send])
            .flatten();
        let digits: String = bytes.map(|byte| format!("{byte:02x}")).collect();
        (format!("{token}{digits}"), keys)
    }

    /// # Errors
    ///
    /// If `text` is not from [`Ticket::issue`].
    pub fn parse(text: &str) -> io::Result<Ticket> {
        Ticket::decode(text).ok_or_else(|| ProtocolError::InvalidToken.into())
    }

    fn decode(text: &str) -> Option<Ticket> {
        let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        let bytes: Vec<u8> = (0..text.len())
            .step_by(2)
            .map(byte)
            .collect::<Option<_>>()?;
        let (token, keys): (&Token, _) = bytes.split_first_chunk()?;
        let mut ticket = Ticket::from(token);
        if !keys.is_empty() {
            let (&send, receive) = keys.split_first_chunk::<KEY_LEN>()?;
            let receive = receive.try_into().ok()?;
            ticket.keys = Some(Keys { send, receive });
        }
        Some(ticket)
    }
}

/// A ticket for an unencrypted channel.
impl From<&Token> for Ticket {
    fn from(&token: &Token) -> Ticket {
        Ticket { token, keys: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::channel::TOKEN_LEN;

    #[test]
    fn each_channel_and_direction_has_its_own_key() {
        let token = "07".repeat(TOKEN_LEN);
        let (text, owner) = Ticket::issue(&token, true);
        let (owner, deputy) = (owner.unwrap(), Ticket::parse(&text).unwrap().keys.unwrap());
        assert_eq!((owner.send, owner.receive), (deputy.receive, deputy.send));
        assert_ne!(owner.send, owner.receive);
        assert_ne!(Ticket::issue(&token, true).0, text);
        for len in 0..text.len() {
            assert_eq!(Ticket::parse(&text[..len]).is_ok(), len == token.len());
        }
    }
}
