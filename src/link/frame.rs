//! The plaintext of a carrier's records.
//!
//! ```text
//! acknowledgment u64, sequence number u64, kind u8, stream u64, value u32, payload
//! ```

use std::net::Ipv4Addr;
use std::{fmt, io};

use super::cipher::Offer;

pub const HEADER_LEN: usize = 29;
pub const MAX_PAYLOAD: usize = 60 << 10;
/// For the data of a stream, once both ends have sent an [`Offer`].
pub const MAX_LONG_PAYLOAD: usize = 256 << 10;
/// Stream IDs are never reused. Those of the node that created the link are odd.
pub type StreamId = u64;
pub const STREAM_BITS: u32 = 40;

/// `onward` names a third node, to which the receiver forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    Ping {
        is_busy: bool,
    },
    /// Older link processes take it for a ping.
    Offer(Offer),
    Datagram {
        onward: Option<Ipv4Addr>,
        bytes: &'a [u8],
    },
    Open {
        id: StreamId,
        onward: Option<Ipv4Addr>,
    },
    Data(StreamId, &'a [u8]),
    /// The receiver may send this many more bytes.
    Credit(StreamId, u32),
    /// No more data in this direction.
    Fin(StreamId),
    Reset(StreamId),
    /// Like `Reset`, because mosd is not running.
    Refuse(StreamId),
}

/// How the peer has violated the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    Malformed,
    Sequence,
    Acknowledgment,
    Credit,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Violation::Malformed => "malformed frame",
            Violation::Sequence => "a frame is missing",
            Violation::Acknowledgment => "invalid acknowledgment",
            Violation::Credit => "more data than allowed",
        })
    }
}

impl From<Violation> for io::Error {
    fn from(violation: Violation) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, violation.to_string())
    }
}

impl<'a> Frame<'a> {
    /// Other frames have the sequence number 0, and may be lost with their carrier.
    pub fn is_reliable(&self) -> bool {
        !matches!(
            self,
            Frame::Ping { .. } | Frame::Offer(_) | Frame::Datagram { .. }
        )
    }

    /// Leaves the acknowledgment to be filled in.
    pub fn encode(self, sequence: u64) -> Vec<u8> {
        let (kind, id, value, payload): (u8, u64, u32, &[u8]) = match self {
            Frame::Ping { is_busy } => (0, 0, is_busy.into(), &[]),
            Frame::Offer(offer) => (0, offer.0, 0, &[]),
            Frame::Datagram { onward, bytes } => (1, 0, onward.map_or(0, u32::from), bytes),
            Frame::Open { id, onward } => (2, id, onward.map_or(0, u32::from), &[]),
            Frame::Data(id, bytes) => (3, id, 0, bytes),
            Frame::Credit(id, count) => (4, id, count, &[]),
            Frame::Fin(id) => (5, id, 0, &[]),
            Frame::Reset(id) => (6, id, 0, &[]),
            Frame::Refuse(id) => (7, id, 0, &[]),
        };
        let (sequence, id, value) = (
            sequence.to_le_bytes(),
            id.to_le_bytes(),
            value.to_le_bytes(),
        );
        [&[0; 8][..], &sequence, &[kind], &id, &value, payload].concat()
    }

    /// Returns the acknowledgment, the sequence number and the frame.
    pub fn decode(record: &'a [u8]) -> Option<(u64, u64, Frame<'a>)> {
        let (ack, rest) = record.split_first_chunk()?;
        let (sequence, rest) = rest.split_first_chunk()?;
        let (kind, rest) = rest.split_first()?;
        let (id, rest) = rest.split_first_chunk()?;
        let (value, bytes) = rest.split_first_chunk()?;
        let [ack, sequence, id] = [*ack, *sequence, *id].map(u64::from_le_bytes);
        let value = u32::from_le_bytes(*value);
        let onward = (value != 0).then(|| value.into());
        let frame = match kind {
            0 if id != 0 => Frame::Offer(Offer(id)),
            0 => Frame::Ping {
                is_busy: value != 0,
            },
            1 if bytes.len() <= MAX_PAYLOAD => Frame::Datagram { onward, bytes },
            2 if id != 0 && id >> STREAM_BITS == 0 => Frame::Open { id, onward },
            3 => Frame::Data(id, bytes),
            4 => Frame::Credit(id, value),
            5 => Frame::Fin(id),
            6 => Frame::Reset(id),
            7 => Frame::Refuse(id),
            _ => return None,
        };
        Some((ack, sequence, frame))
    }
}
