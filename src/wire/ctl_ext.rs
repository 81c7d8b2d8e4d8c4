//! The extensions of the control connection between a host and a warden.
//!
//! The host's first message is its [`greeting`], and the warden's is [`ToHostExt::Features`]. A
//! peer that starts with any other message has no features. Append variants only.

use serde::{Deserialize, Serialize};

use super::control::Outcome;
use super::ctl::{FromHost, ToHost};
use super::extension::{Features, Message};
use crate::config::cpu_limit::CpuLimit;
use crate::sys::run_times::RunTimes;
use crate::sys::tcp_counters::TcpCounters;

/// Set in the request ID of a greeting. Wardens number their requests from 1.
const GREETING: u64 = 1 << 63;

/// From the host to the warden, about the process that the connection was opened for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FromHostExt {
    /// It is about to return home, and would soon be forced back if it left again.
    Hold,
    /// It has ended, and its channels have carried this much.
    Traffic(TcpCounters),
    /// Its guest has ended for this reason, and its channels are about to close.
    Lost(String),
    /// It will run again only at home, and so needs no leases.
    LeasesExpired,
    /// The reply to [`ToHostExt::Probe`]: the totals of its guest, and of the thread that serves it.
    RunTimes { guest: RunTimes, host: RunTimes },
    /// Asks whether its copies of mapped files are current, and optionally for another guard.
    CheckCopies(Option<Guard>),
    /// A further reply to [`ToHostExt::Probe`].
    Size(Resident),
    /// What the host has read since its last such message, for any of its guests.
    Reads(Reads),
    /// Its peak resident size on this node, in KiB.
    PeakMemory(u64),
    /// A further reply to [`ToHostExt::Probe`], if the guest is blocked: in a sleep, or else for home.
    Blocked { is_sleeping: bool },
    /// The limit of the allocation in which the guest runs, and the seconds that the node's kernel has
    /// counted against it. Follows a report of CPU time, or a signal from that kernel.
    CpuLimit { limit: CpuLimit, counted_s: u64 },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reads {
    /// The bytes from the node's own mounts.
    pub direct: u64,
    /// The host's end of its connections to `mos-software`.
    pub software: TcpCounters,
}

/// The resident anonymous memory of a guest, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resident {
    pub private: u64,
    /// Shared copy-on-write with other processes.
    pub shared: u64,
}

/// What keeps a guest from using a stale copy of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Guard {
    /// Writers wait until it has returned.
    Lease,
    /// Writers proceed, so its host must check the copies whenever it lets a thread run.
    Watch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Copies {
    /// They are current. This is [`Guard::Watch`] if any of them is watched.
    Guarded(Guard),
    Stale,
}

/// The start of a cause in [`FromHostExt::Lost`]. The file and the error follow.
pub(crate) const WRITE_FAILED: &str = "a deferred write has failed";
/// Set in the version of a mapped file that has [`Guard::Watch`] for good, because the kernel has no
/// lease for it. A host that understands this says so in its request.
pub(crate) const WATCHED: i64 = 1 << 62;

/// A cause in [`FromHostExt::Lost`] that the warden acts on.
pub(crate) const OUT_OF_MEMORY: &str =
    "it was killed there, probably by the OOM killer (out of memory)";

/// From the warden to the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ToHostExt {
    /// The reply to the greeting.
    Features(Features),
    /// The bits of the tree's `config::Disabled`.
    DisabledOptimizations(u16),
    /// The reply to [`FromHostExt::Lost`].
    LossRecorded,
    /// A writer waits for a guest that cannot migrate, because it is stopped or the writer is its
    /// `vfork` child. The reply, if any, is [`FromHostExt::LeasesExpired`].
    ExpireLeases { for_child: bool },
    /// A measurement for `mosrun --summary`.
    Probe,
    /// The reply to [`FromHostExt::CheckCopies`].
    Copies(Copies),
}

impl Message for FromHostExt {
    fn requires(&self) -> Option<Features> {
        Some(match self {
            FromHostExt::RunTimes { .. } => Features::PROBES,
            FromHostExt::CheckCopies(_) => Features::WATCHES,
            FromHostExt::Size(_) => Features::SIZES,
            FromHostExt::Reads(_) => Features::READS,
            FromHostExt::PeakMemory(_) => Features::PEAKS,
            FromHostExt::Blocked { .. } => Features::BLOCKS,
            FromHostExt::CpuLimit { .. } => Features::CPU_LIMITS,
            FromHostExt::Hold => Features::HOLDS,
            FromHostExt::Traffic(_) => Features::TRAFFIC,
            FromHostExt::LeasesExpired => Features::LEASE_EXPIRY,
            FromHostExt::Lost(_) => Features::LOSS_CAUSES,
        })
    }
}

impl Message for ToHostExt {
    fn requires(&self) -> Option<Features> {
        Some(match self {
            ToHostExt::Probe => Features::PROBES,
            ToHostExt::Copies(_) => Features::WATCHES,
            ToHostExt::Features(_) => Features::EXTENSIONS,
            ToHostExt::DisabledOptimizations(_) => Features::DISABLED_OPTIMIZATIONS,
            ToHostExt::ExpireLeases { .. } => Features::LEASE_EXPIRY,
            ToHostExt::LossRecorded => Features::LOSS_CAUSES,
        })
    }
}

impl Message for FromHost {
    fn requires(&self) -> Option<Features> {
        None
    }
}

impl Message for ToHost {
    fn requires(&self) -> Option<Features> {
        None
    }
}

/// Announces the features of the host of `pid`. It is encoded as the outcome of a request that was
/// never made, which a warden without extensions ignores.
pub(crate) fn greeting(pid: i32, features: Features) -> FromHost {
    let (id, outcome) = (GREETING | features.0, Outcome::Gone);
    FromHost::Moved { pid, id, outcome }
}

/// The features that `message` announces, if it is a greeting.
pub(crate) fn announced(message: &FromHost) -> Option<Features> {
    match message {
        FromHost::Moved { id, .. } if id & GREETING != 0 => Some(Features(id & !GREETING)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::extension::Incoming;
    use crate::wire::frame::to_frame;

    type Received = Incoming<ToHost, ToHostExt>;

    #[test]
    fn base_messages_keep_their_encoding() {
        let message = ToHost::Stop { pid: 7 };
        let frame = Features::default().frame(&message).unwrap();
        assert_eq!(frame, to_frame(&message));
        assert_eq!(
            Received::decode(&frame[4..]).unwrap(),
            Incoming::Base(message)
        );
    }

    #[test]
    fn an_extension_needs_its_feature() {
        let message = ToHostExt::DisabledOptimizations(5);
        assert_eq!(Features::EXTENSIONS.frame(&message), None);
        let frame = Features(0b11).frame(&message).unwrap();
        assert_eq!(frame[4..], [255, 255, 255, 255, 1, 0, 0, 0, 5, 0]);
        assert_eq!(
            Received::decode(&frame[4..]).unwrap(),
            Incoming::Extension(message)
        );
        for end in 4..frame.len() {
            assert!(Received::decode(&frame[4..end]).is_err());
        }
        assert!(Received::decode(&[255; 8]).is_err());
    }

    #[test]
    fn a_greeting_may_announce_unknown_features() {
        let features = Features(1 << 62 | 1);
        assert_eq!(announced(&greeting(7, features)), Some(features));
        let (pid, id, outcome) = (7, 3, Outcome::Gone);
        assert_eq!(announced(&FromHost::Moved { pid, id, outcome }), None);
    }
}
