//! What a TCP connection has carried.

use std::os::fd::AsRawFd;

use serde::{Deserialize, Serialize};

use super::mem::{word32, word64};
use super::outage::option;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TcpCounters {
    /// Bytes, without headers and retransmissions.
    pub sent: u64,
    pub received: u64,
    /// An estimate: the data segments in the direction that has fewer.
    pub round_trips: u64,
}

impl TcpCounters {
    /// `None` for any other kind of fd.
    pub(crate) fn of(socket: &impl AsRawFd) -> Option<TcpCounters> {
        // Offsets in `struct tcp_info`.
        const BYTES_ACKED: usize = 120;
        const BYTES_RECEIVED: usize = 128;
        const DATA_SEGS_IN: usize = 152;
        const DATA_SEGS_OUT: usize = 156;
        let info: [u8; DATA_SEGS_OUT + 4] = option(socket, libc::TCP_INFO).ok()?;
        Some(TcpCounters {
            sent: word64(&info, BYTES_ACKED),
            received: word64(&info, BYTES_RECEIVED),
            round_trips: word32(&info, DATA_SEGS_IN)
                .min(word32(&info, DATA_SEGS_OUT))
                .into(),
        })
    }

    pub(crate) fn plus(self, other: TcpCounters) -> TcpCounters {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn since(self, earlier: TcpCounters) -> TcpCounters {
        self.combine(earlier, u64::saturating_sub)
    }

    /// The counters of the other end.
    pub(crate) fn reversed(self) -> TcpCounters {
        TcpCounters {
            sent: self.received,
            received: self.sent,
            ..self
        }
    }

    fn combine(self, other: TcpCounters, by: fn(u64, u64) -> u64) -> TcpCounters {
        TcpCounters {
            sent: by(self.sent, other.sent),
            received: by(self.received, other.received),
            round_trips: by(self.round_trips, other.round_trips),
        }
    }
}
