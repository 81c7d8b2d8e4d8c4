//! What a sender and a mailbox say to each other on their connection: 32 bytes each, behind which a message has its text.

use std::net::Ipv4Addr;

use super::MOST_BYTES;
use super::room::Amount;
use crate::wire::mail::Stream;

pub const WORD_LEN: usize = 32;
/// Where the word of a message has the length of its text.
pub const LEN_AT: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    /// From a sender, first of all. Messages with a number below `next` were sent before: so many `bytes` may not have arrived.
    Begins {
        stream: Stream,
        next: u64,
        bytes: u64,
    },
    /// From a sender: the next message, of which `len` bytes follow.
    Text {
        number: u64,
        location: Ipv4Addr,
        len: usize,
    },
    /// From a sender: there is to be room for this; an impatient one is told if there is none.
    Wants { room: Amount, impatient: bool },
    /// From a sender that was told to: it gives back this room, which is all it has.
    Returns(Amount),
    /// From a sender: it waits to be told what has come.
    Asks,
    /// From a sender: there are no more.
    Ends,
    /// From a mailbox: it has all messages up to this number, and room for so much more.
    Got { number: u64, more: Amount },
    /// From a mailbox: there is no room.
    Full,
    /// From a mailbox: nothing more is taken, and why.
    Refused { errno: i32 },
    /// From a mailbox: room that is promised and not needed is to be given back.
    Recall,
    /// From a mailbox, last of all: it is at this node now.
    Moves(Ipv4Addr),
}

/// Bytes that are no word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nonsense;

impl Word {
    pub fn encode(self, out: &mut Vec<u8>) {
        let (kind, words) = match self {
            Word::Begins {
                stream,
                next,
                bytes,
            } => (1, [stream, next, bytes]),
            Word::Text {
                number,
                location,
                len,
            } => (2, [number, u32::from(location).into(), len as u64]),
            Word::Wants { room, impatient } => {
                (3, [room.messages, room.bytes, u64::from(impatient)])
            }
            Word::Returns(room) => (4, [room.messages, room.bytes, 0]),
            // The release before reads that nothing is returned, and tells of each message anyway.
            Word::Asks => (4, [0, 0, 1]),
            Word::Ends => (5, [0; 3]),
            Word::Got { number, more } => (6, [number, more.messages, more.bytes]),
            Word::Full => (7, [0; 3]),
            Word::Refused { errno } => (8, [errno as u64, 0, 0]),
            Word::Recall => (9, [0; 3]),
            Word::Moves(node) => (10, [u32::from(node).into(), 0, 0]),
        };
        let all = [kind].into_iter().chain(words);
        out.extend(all.flat_map(u64::to_le_bytes));
    }

    /// A word, and how many bytes follow it; `None` if it is none.
    pub fn with_length(bytes: &[u8; WORD_LEN]) -> Option<(Word, usize)> {
        match Word::decode(bytes).ok()? {
            word @ Word::Text { len, .. } => Some((word, len)),
            word => Some((word, 0)),
        }
    }

    /// # Errors
    ///
    /// When it is none.
    pub fn decode(bytes: &[u8; WORD_LEN]) -> Result<Word, Nonsense> {
        let word = |at: usize| {
            let bytes: [u8; 8] = std::array::from_fn(|index| bytes[8 * at + index]);
            u64::from_le_bytes(bytes)
        };
        let amount = |messages, bytes| Amount { messages, bytes };
        Ok(match (word(0), word(1), word(2), word(3)) {
            (1, stream, next, bytes) => Word::Begins {
                stream,
                next,
                bytes,
            },
            (2, number, location, len) if len <= MOST_BYTES => Word::Text {
                number,
                location: Ipv4Addr::from(location as u32),
                len: len as usize,
            },
            (3, messages, bytes, impatient) => Word::Wants {
                room: amount(messages, bytes),
                impatient: impatient != 0,
            },
            (4, 0, 0, 1) => Word::Asks,
            (4, messages, bytes, _) => Word::Returns(amount(messages, bytes)),
            (5, ..) => Word::Ends,
            (6, number, messages, bytes) => Word::Got {
                number,
                more: amount(messages, bytes),
            },
            (7, ..) => Word::Full,
            (8, errno, ..) => Word::Refused {
                errno: errno as i32,
            },
            (9, ..) => Word::Recall,
            (10, node, ..) => Word::Moves(Ipv4Addr::from(node as u32)),
            _ => return Err(Nonsense),
        })
    }
}
