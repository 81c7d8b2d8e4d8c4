//! Optional messages, sent only to a peer that has announced the feature they belong to.
//!
//! The *base* messages of a connection are a public enum, which cannot gain variants, and a peer
//! closes the connection on a tag that it does not know. *Extensions* are a second, private enum
//! on the same connection, and need no new protocol version. Each protocol defines how its peers
//! exchange their [`Features`]; see `ctl_ext`.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use super::frame::to_frame;
use super::release::Release;

/// Precedes an extension, in place of the tag of a base message.
const MARKER: u32 = u32::MAX;

/// A set of optional features. Bits 0 to 62 are available, and are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Features(pub(super) u64);

impl Features {
    /// Extensions as such. Every peer that announces features has this one.
    pub(crate) const EXTENSIONS: Features = Features(1 << 0);
    /// The warden sends the tree's `MOS_DISABLE` setting unasked.
    pub(crate) const DISABLED_OPTIMIZATIONS: Features = Features(1 << 1);
    /// The warden accepts requests to keep a returning process at home.
    pub(crate) const HOLDS: Features = Features(1 << 2);
    /// The warden's movers answer `cache::protocol::OpenFile`.
    pub(crate) const OPEN_FILES: Features = Features(1 << 3);
    /// The warden passes connections to `mos-software`.
    pub(crate) const SOFTWARE: Features = Features(1 << 5);
    /// `mos-software` sends no packs in reply to a renewal.
    pub(crate) const SOFTWARE_RENEWALS: Features = Features(1 << 6);
    /// The warden accepts the final counters of a guest's channels.
    pub(crate) const TRAFFIC: Features = Features(1 << 8);
    /// The warden accepts the cause of a loss.
    pub(crate) const LOSS_CAUSES: Features = Features(1 << 12);
    /// A guest that cannot migrate can give up its leases.
    pub(crate) const LEASE_EXPIRY: Features = Features(1 << 17);
    /// The warden can watch the files that a guest has copied, in place of leasing them.
    pub(crate) const WATCHES: Features = Features(1 << 18);
    /// The peer reads zstd wherever it reads DEFLATE from a connection or a journal.
    pub(crate) const ZSTD: Features = Features(1 << 23);
    /// The host reports on request how its guest was scheduled.
    pub(crate) const PROBES: Features = Features(1 << 29);
    /// The warden accepts the size of a guest with the reply to a probe.
    pub(crate) const SIZES: Features = Features(1 << 41);
    /// The host hides channels from its guest even if their fds are 1024 or higher.
    pub(crate) const HIGH_CHANNELS: Features = Features(1 << 44);
    /// The host accepts word that an arriving process holds no locks.
    pub(crate) const KNOWN_LOCKS: Features = Features(1 << 45);
    /// The warden and its movers read differences of lines in a journal.
    pub(crate) const JOURNAL_DIFFERENCES: Features = Features(1 << 46);
    /// The warden accepts the peak resident size of a guest.
    pub(crate) const PEAKS: Features = Features(1 << 47);
    /// The warden accepts what a guest is blocked in, with the reply to a probe.
    pub(crate) const BLOCKS: Features = Features(1 << 48);
    /// The warden accepts counts of the software and the direct reads of a host.
    pub(crate) const READS: Features = Features(1 << 53);
    /// The host replays the task log of a recovered process.
    pub(crate) const TASK_LOGS: Features = Features(1 << 57);
    /// The warden accepts the CPU time limit of a node.
    pub(crate) const CPU_LIMITS: Features = Features(1 << 59);

    /// What this build announces.
    pub(crate) const SUPPORTED: Features = Features(
        Self::EXTENSIONS.0
            | Self::DISABLED_OPTIMIZATIONS.0
            | Self::HOLDS.0
            | Self::ZSTD.0
            | Self::PROBES.0
            | Self::SIZES.0
            | Self::HIGH_CHANNELS.0
            | Self::KNOWN_LOCKS.0
            | Self::JOURNAL_DIFFERENCES.0
            | Self::PEAKS.0
            | Self::BLOCKS.0
            | Self::LEASE_EXPIRY.0
            | Self::WATCHES.0
            | Self::OPEN_FILES.0
            | Self::SOFTWARE.0
            | Self::SOFTWARE_RENEWALS.0
            | Self::READS.0
            | Self::TASK_LOGS.0
            | Self::CPU_LIMITS.0
            | Self::TRAFFIC.0
            | Self::LOSS_CAUSES.0,
    );

    pub(crate) fn contains(self, other: Features) -> bool {
        self.0 & other.0 == other.0
    }

    /// The frame of `message`, or `None` if a peer with these features would not understand it.
    pub(crate) fn frame(self, message: &impl Message) -> Option<Vec<u8>> {
        match message.requires() {
            None => Some(to_frame(message)),
            Some(needed) => self.contains(needed).then(|| to_frame(&(MARKER, message))),
        }
    }
}

/// A base message or an extension.
pub(crate) trait Message: Serialize {
    /// The features that the receiver of an extension needs; `None` for a base message.
    fn requires(&self) -> Option<Features>;
}

/// A received message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Incoming<B, E> {
    Base(B),
    Extension(E),
}

impl<B: DeserializeOwned, E: DeserializeOwned> Incoming<B, E> {
    /// Decodes the payload of a frame.
    ///
    /// # Errors
    ///
    /// If it is malformed or unknown. No message is skipped, because its sender relies on it.
    pub(crate) fn decode(payload: &[u8]) -> Result<Self, CodecError> {
        Self::decode_from(Release::This, payload)
    }

    /// Like [`Incoming::decode`], for a peer of any supported release.
    pub(crate) fn decode_from(by: Release, payload: &[u8]) -> Result<Self, CodecError> {
        match payload.strip_prefix(&MARKER.to_le_bytes()) {
            Some(rest) => codec::decode(rest).map(Incoming::Extension),
            None => codec::decode_from(by, payload).map(Incoming::Base),
        }
    }
}
