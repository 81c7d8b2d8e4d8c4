//! Hints between mosd and wardens, most of which avoid queries to all processes.
//!
//! They are encoded in request IDs. A peer that does not know them ignores them.

use std::net::Ipv4Addr;

use super::control::{Outcome, ToMosd};
use crate::sys::ids::Pid;

/// Marks an ID whose bits 40 to 62 hold a pid. mosd numbers its requests from 1.
const HINT: u64 = 1 << 63;
const PID_SHIFT: u32 = 40;
const MAX_PID: i32 = 1 << 22;

/// Adds `pid` to the ID of a `ListYours` query, whose reply may then omit all other processes.
pub(crate) fn with_pid(id: u64, pid: Pid) -> u64 {
    HINT | (pid.0.clamp(0, MAX_PID) as u64) << PID_SHIFT | id
}

/// The inverse of [`with_pid`], for any ID.
pub(crate) fn split(id: u64) -> (u64, Option<Pid>) {
    match id & HINT {
        0 => (id, None),
        _ => (
            id % (1 << PID_SHIFT),
            Some(Pid::from_arg((id & !HINT) >> PID_SHIFT)),
        ),
    }
}

/// Adds to the ID of a `Weigh` query that the node's processes may leave automatically, over a link
/// of `mb_per_s`. [`split`] removes it.
pub(crate) fn with_bandwidth(id: u64, mb_per_s: u16) -> u64 {
    HINT | u64::from(mb_per_s) << PID_SHIFT | id
}

pub(crate) fn bandwidth(id: u64) -> Option<u16> {
    (id & HINT != 0).then_some((id >> PID_SHIFT) as u16)
}

/// Says in the ID of a `Move` that the guest is to return only while it has little to send. The host
/// replies only if it makes the attempt, and with the ID that [`split`] gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReturnLimit {
    pub(crate) bytes: u64,
    /// The unread part of a read adds to that.
    pub(crate) counts_unread: bool,
}

impl ReturnLimit {
    const UNIT: u64 = 64 << 10;
    const MAX_UNITS: u64 = (1 << 22) - 1;
    const UNREAD: u64 = 1 << 62;

    pub(crate) fn request(self, id: u64) -> u64 {
        let unread = if self.counts_unread { Self::UNREAD } else { 0 };
        HINT | unread | (self.bytes / Self::UNIT).min(Self::MAX_UNITS) << PID_SHIFT | id
    }

    pub(crate) fn of_request(id: u64) -> Option<ReturnLimit> {
        (id & HINT != 0).then_some(ReturnLimit {
            bytes: (id >> PID_SHIFT & Self::MAX_UNITS) * Self::UNIT,
            counts_unread: id & Self::UNREAD != 0,
        })
    }
}

/// Set in the ID of a `Move` that recalls all processes, as opposed to one that a user has named.
pub(crate) const RECALL: u64 = 1 << 62;

const FROZEN_GUEST: (&str, &str) = ("it is frozen, and needs a node with ", " MB");

/// The `stays` of a frozen process that can be sent to a node directly.
pub(crate) fn describe_frozen_guest(megabytes: u32) -> String {
    format!("{}{megabytes}{}", FROZEN_GUEST.0, FROZEN_GUEST.1)
}

const FROZEN_AT_HOME: (&str, &str) = ("it is frozen until a node has ", " MB for it");

/// The `stays` of one that waits for a node, and must pass through home's memory.
pub(crate) fn describe_frozen_at_home(megabytes: u32) -> String {
    format!("{}{megabytes}{}", FROZEN_AT_HOME.0, FROZEN_AT_HOME.1)
}

/// The inverse of [`describe_frozen_at_home`], for any text.
pub(crate) fn frozen_at_home_mb(stays: &str) -> Option<u32> {
    let number = stays.strip_prefix(FROZEN_AT_HOME.0)?;
    number.strip_suffix(FROZEN_AT_HOME.1)?.parse().ok()
}

/// The inverse of [`describe_frozen_guest`], for any text.
pub(crate) fn frozen_guest_mb(stays: &str) -> Option<u32> {
    let number = stays
        .strip_prefix(FROZEN_GUEST.0)?
        .strip_suffix(FROZEN_GUEST.1)?;
    number.parse().ok()
}

/// The node in a `StartsAt` which says that a worker must wait further. Another reply follows.
pub(crate) const UNDECIDED: Ipv4Addr = Ipv4Addr::UNSPECIFIED;

/// Says that a `Starts` query is about a worker of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Worker {
    /// From `mosrun -m`.
    pub(crate) needs_mb: u32,
    /// It is expected to work for as long as its job.
    pub(crate) is_lasting: bool,
}

impl Worker {
    /// The most memory that a worker is assumed to need, until its size is known.
    pub(crate) const ASSUMED_MB: u32 = 512;
    const LASTING: u64 = 1 << 62;
    const MAX_MB: u32 = (1 << 22) - 1;

    pub(crate) fn query(self, id: u64) -> u64 {
        let lasting = if self.is_lasting { Self::LASTING } else { 0 };
        HINT | lasting | u64::from(self.needs_mb.min(Self::MAX_MB)) << PID_SHIFT | id
    }

    pub(crate) fn of_query(id: u64) -> Option<Worker> {
        (id & HINT != 0).then_some(Worker {
            needs_mb: (id >> PID_SHIFT) as u32 & Self::MAX_MB,
            is_lasting: id & Self::LASTING != 0,
        })
    }
}

/// From a warden to mosd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hint {
    /// The job's first process.
    Root(Pid),
    /// Its last load report stays valid until one of those processes runs, or it sends `Active`.
    Idle,
    Active,
    /// The command of the pool whose worker is placed next. That worker accepts [`UNDECIDED`].
    Pool(CommandId),
    /// The count of CPUs of a job that has had workers, or 0 if it has no count. It also precedes
    /// each registration, so a warden that has not sent it is of an earlier release.
    Workers(Option<u32>),
}

/// A short digest of a command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CommandId(i32);

impl CommandId {
    pub(crate) fn of(command_line: &[u8]) -> CommandId {
        let [a, b, c, ..] = *blake3::hash(command_line).as_bytes();
        CommandId(i32::from_le_bytes([a, b, c, 0]) % MAX_PID)
    }
}

impl Hint {
    /// The outcome of a request that was never made.
    pub(crate) fn encode(self) -> ToMosd {
        let id = match self {
            Hint::Root(pid) => with_pid(0, pid),
            Hint::Idle => with_pid(1, Pid(0)),
            Hint::Active => with_pid(2, Pid(0)),
            Hint::Pool(CommandId(bits)) => with_pid(3, Pid(bits)),
            Hint::Workers(None) => with_pid(4, Pid(0)),
            Hint::Workers(Some(count)) => with_pid(5, Pid(count.try_into().unwrap_or(MAX_PID))),
        };
        let outcome = Outcome::Gone;
        ToMosd::Moved { id, outcome }
    }

    pub(crate) fn decode(message: &ToMosd) -> Option<Hint> {
        let ToMosd::Moved { id, .. } = message else {
            return None;
        };
        match split(*id) {
            (0, Some(pid)) => Some(Hint::Root(pid)),
            (1, Some(_)) => Some(Hint::Idle),
            (2, Some(_)) => Some(Hint::Active),
            (3, Some(Pid(bits))) => Some(Hint::Pool(CommandId(bits))),
            (4, Some(_)) => Some(Hint::Workers(None)),
            (5, Some(Pid(count))) => Some(Hint::Workers(Some(count.unsigned_abs()))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_differ_from_requests() {
        let pool = Hint::Pool(CommandId::of(b"python3"));
        let hints = [Hint::Root(Pid(MAX_PID - 1)), Hint::Idle, Hint::Active, pool];
        for hint in hints
            .into_iter()
            .chain([None, Some(0), Some(8)].map(Hint::Workers))
        {
            assert_eq!(Hint::decode(&hint.encode()), Some(hint));
        }
        let limit = ReturnLimit {
            bytes: 3 << 20,
            counts_unread: true,
        };
        let limits = [limit.request(9), 9].map(ReturnLimit::of_request);
        assert_eq!(
            (split(limit.request(9)).0, limits),
            (9, [Some(limit), None])
        );
        let outcome = Outcome::Gone;
        assert_eq!(Hint::decode(&ToMosd::Moved { id: 1, outcome }), None);
        assert_eq!(split(with_pid(9, Pid(-1))), (9, Some(Pid(0))));
    }
}
