//! How a host tells the warden whether the task of a pool's worker could be repeated.

use crate::sys::ids::Fd;

/// A host passes these when it asks for its guest's mode of protection. The warden adds one to the result
/// if the guest is a worker whose next task will be watched, or whose effects do not matter.
pub(crate) const ROLES: i64 = AWAITS_NEXT_TASK | IS_EXEMPT;
pub(crate) const AWAITS_NEXT_TASK: i64 = 1 << 8;
pub(crate) const IS_EXEMPT: i64 = 1 << 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// An effect follows, or the host stops watching.
    Effect,
    /// The host will report the next effect.
    Watching,
    /// The worker is about to migrate, and has had no effect.
    Leaving,
    /// It has come from another host, or has failed to leave.
    Arrived,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub event: Event,
    /// The low bits of the worker's migration count.
    pub nmigs: u16,
    /// The socket on which it gets tasks and returns results.
    pub channel: Fd,
    /// The lowest of its deputies' sockets.
    pub first_hidden: Fd,
}

const FD_MASK: u64 = (1 << 22) - 1;

impl Report {
    /// In place of the channel, before any of the program's code has run.
    pub(crate) const NEW_WORKER: Fd = Fd(1 << 20);
    /// In place of the channel, while its effects do not matter. The host reports none of them.
    pub(crate) const EXEMPT: Fd = Fd(1 << 21);

    pub(crate) fn pack(self) -> u64 {
        let [channel, hidden] = [self.channel, self.first_hidden].map(|it| it.arg().min(FD_MASK));
        self.event as u64 | u64::from(self.nmigs) << 2 | channel << 18 | hidden << 40
    }

    pub(crate) fn unpack(value: u64) -> Report {
        const EVENTS: [Event; 4] = [
            Event::Effect,
            Event::Watching,
            Event::Leaving,
            Event::Arrived,
        ];
        Report {
            event: EVENTS[value as usize % EVENTS.len()],
            nmigs: (value >> 2) as u16,
            channel: Fd::from_arg(value >> 18 & FD_MASK),
            first_hidden: Fd::from_arg(value >> 40 & FD_MASK),
        }
    }
}
