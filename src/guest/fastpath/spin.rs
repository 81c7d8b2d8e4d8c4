//! Detects programs that poll in a loop with a zero timeout, as MPI libraries do.
//!
//! They can check delegated sockets themselves. The state of their other fds is cached briefly.

use std::time::{Duration, Instant};

use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::syscall::streams::POLLIN;

const MIN_EMPTY_POLLS: u32 = 16;
const MIN_VALIDITY: Duration = Duration::from_millis(1);
const MAX_VALIDITY: Duration = Duration::from_millis(8);
/// The cached state is valid for this fraction of the time that the fds have been idle.
const IDLE_DIVISOR: u32 = 4;

/// A nonblocking `poll` or `epoll_wait` that found no events at home.
#[derive(Clone, Debug)]
pub struct PollSet {
    pub nr: u64,
    pub epoll: Fd,
    /// Each `pollfd` or epoll data word, with its fd if that is a direct stream.
    pub entries: Vec<(u64, Option<Fd>)>,
    /// When home was polled.
    pub as_of: Instant,
}

impl PollSet {
    /// The `pollfd`s that detect events at home without consuming any.
    pub fn at_home(&self) -> Vec<u64> {
        if self.nr != abi::SYS_POLL {
            return vec![u64::from(self.epoll.0 as u32) | u64::from(POLLIN) << 32];
        }
        let others = self.entries.iter().filter(|(_, stream)| stream.is_none());
        others.map(|(word, _)| *word).collect()
    }
}

#[derive(Debug, Default)]
pub struct Spin {
    empty_polls: u32,
    since: Option<Instant>,
    last: Option<PollSet>,
}

impl Spin {
    pub fn record(&mut self, set: PollSet, has_events: bool) {
        self.empty_polls = self.empty_polls.saturating_add((!has_events).into());
        self.since.get_or_insert(set.as_of);
        self.last = Some(set);
    }

    pub fn forget_set(&mut self) {
        (self.since, self.last) = (None, None);
    }

    pub fn is_on(&self) -> bool {
        self.empty_polls >= MIN_EMPTY_POLLS
    }

    pub fn last(&self) -> Option<&PollSet> {
        self.last.as_ref()
    }

    pub fn includes(&self, fds: &[Fd]) -> bool {
        let mut entries = self.last.iter().flat_map(|last| &last.entries);
        entries.any(|(_, fd)| fd.is_some_and(|fd| fds.contains(&fd)))
    }

    pub fn confirm(&mut self, polled_at: Instant) -> Option<Duration> {
        self.last.as_mut()?.as_of = polled_at;
        self.delegable().map(|(_, validity)| validity)
    }

    /// The poll that the guest may answer itself, and for how long.
    pub fn delegable(&self) -> Option<(&PollSet, Duration)> {
        let last = self.last.as_ref().filter(|_| self.is_on())?;
        let quiet = last.as_of.saturating_duration_since(self.since?);
        let validity = (quiet / IDLE_DIVISOR).clamp(MIN_VALIDITY, MAX_VALIDITY);
        Some((last, validity.checked_sub(last.as_of.elapsed())?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validity_grows_with_idle_time() {
        // In the future, so that the test's speed does not matter.
        let (mut spin, begin) = (Spin::default(), Instant::now() + Duration::from_secs(3600));
        let mut validity = |millis, has_events| {
            let (entries, as_of) = (Vec::new(), begin + Duration::from_millis(millis));
            spin.record(
                PollSet {
                    nr: 7,
                    epoll: Fd(0),
                    entries,
                    as_of,
                },
                has_events,
            );
            spin.delegable().map(|(_, time)| time.as_millis())
        };
        assert!((0..100).all(|_| validity(0, true).is_none()));
        assert!((1..MIN_EMPTY_POLLS).all(|_| validity(0, false).is_none()));
        assert_eq!(
            [0, 12, 500].map(|at| validity(at, false)),
            [1, 3, 8].map(Some)
        );
    }
}
