//! Notes between schedulers, beyond the published `Bargain`. An older mosd ignores them.

use std::net::Ipv4Addr;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::{Action, Context, Scheduler};
use crate::balance::{Ask, ThreadUse};
use crate::wire::codec;

/// No other note begins with this.
const PREFIX: &[u8] = b"peer";

/// Variants are append-only.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerNote {
    /// To a home: what its guests want on the sender's node. The reply is [`PeerNote::Counted`].
    Threads(ThreadUse),
    /// The thousandths that count of the CPUs that each guest wants beyond its first.
    Counted(u16),
    /// A reservation for packing, and its spare megabytes. The reply is a `Bargain::Answer`.
    Pack(Ask, u32),
}

impl PeerNote {
    pub fn encode(&self) -> Vec<u8> {
        [PREFIX, &codec::encode(self)].concat()
    }

    /// `None` for any other note, and for a malformed one.
    pub fn decode(note: &[u8]) -> Option<PeerNote> {
        codec::decode(note.strip_prefix(PREFIX)?).ok()
    }
}

impl Scheduler {
    pub(super) fn on_peer_note(
        &mut self,
        cx: Context,
        from: Ipv4Addr,
        note: PeerNote,
        now: Instant,
    ) {
        let time = self.time(now);
        match note {
            PeerNote::Threads(used) => {
                let limit = self.weight_limit(cx.clients);
                let part = self.balancer.on_threads(from, used, limit, time);
                let reply = PeerNote::Counted((part * 1000.0).round() as u16);
                self.actions.push(Action::Note(from, reply));
            }
            PeerNote::Pack(ask, spare_mb) => self.on_pack(cx, from, ask, spare_mb),
            PeerNote::Counted(part) => {
                (self.balancer.weights).on_reply(from, f64::from(part) / 1000.0, time)
            }
        }
    }
}
