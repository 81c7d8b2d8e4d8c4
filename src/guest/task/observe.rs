//! What the program may know of the outside world, which bounds how stale an answer can be.
//!
//! A program must see every change that happened before something that it has observed, and need
//! not see later ones. File caches follow [`Stamp`], and readiness of direct streams follows
//! [`Freshness`].

use std::io;
use std::time::{Duration, Instant};

use crate::config::Optimization;
use crate::guest::task::{Current, Descriptor, Task, ignore_disconnect};
use crate::image::format::areas::TASK_END;
use crate::sys::abi;
use crate::sys::ids::{Fd, Pid};
use crate::wire::shortcut::Key;

/// A program can also infer events from its clock, but none more recent than this.
const CLOCK_SLACK: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
pub struct Freshness {
    at: Instant,
    /// The stream of the last observation, and the last time of any other. A stream is ordered, so
    /// its data says nothing new about itself.
    by: Option<(Key, Instant)>,
}

impl Freshness {
    /// The program may have observed anything at this time.
    pub fn at(at: Instant) -> Freshness {
        Freshness { at, by: None }
    }

    /// Adds an observation through one stream.
    #[must_use]
    pub fn by(self, key: Key, at: Instant) -> Freshness {
        let by = Some((key, self.excluding(Some(key))));
        Freshness { at, by }
    }

    fn excluding(self, key: Option<Key>) -> Instant {
        let same = self.by.filter(|(by, _)| Some(*by) == key);
        same.map_or(self.at, |(_, before)| before)
    }

    /// How recent the state of a stream, or else of home, must be for a syscall that `began` then.
    pub fn required(self, key: Option<Key>, began: Instant) -> Instant {
        let by_clock = began.checked_sub(CLOCK_SLACK).unwrap_or(began);
        self.excluding(key).clamp(by_clock, began)
    }
}

/// Bounds the staleness that a program could detect with its clock alone.
const MAX_AGE: Duration = Duration::from_millis(20);
/// A stamp can be renewed for this multiple of its request's duration, so that a program spends
/// little of its time on revalidation even if home is slow to reply.
const LIFETIME_FACTOR: u32 = 16;
const MAX_LIFETIME: Duration = Duration::from_millis(250);

/// Changes with every request to the deputy, and with [`Task::observe_outside`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    tid: Pid,
    requests: u64,
    epoch: u64,
}

impl Version {
    pub(crate) fn counters(self) -> (Pid, u64, u64) {
        (self.tid, self.requests, self.epoch)
    }

    /// Whether the two differ by requests only.
    pub fn has_same_epoch(self, other: Version) -> bool {
        self.epoch == other.epoch
    }

    #[cfg(test)]
    pub fn after(requests: u64) -> Version {
        Version {
            tid: Pid(1),
            requests,
            epoch: 0,
        }
    }

    #[cfg(test)]
    pub fn observed(self) -> Version {
        Version {
            epoch: self.epoch + 1,
            ..self
        }
    }
}

/// When cached file data or metadata was fetched. This is the validity rule of all file caches.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Stamp {
    version: Version,
    expires: Instant,
    /// No renewal extends beyond this.
    limit: Instant,
}

impl Stamp {
    pub fn new(version: Version) -> Stamp {
        Stamp::renewable(version, Duration::ZERO)
    }

    /// For the reply to a request that has taken `latency`.
    pub fn renewable(version: Version, latency: Duration) -> Stamp {
        let now = Instant::now();
        Stamp {
            version,
            expires: now + MAX_AGE,
            limit: now + (latency * LIFETIME_FACTOR).clamp(MAX_AGE, MAX_LIFETIME),
        }
    }

    /// Call when a syscall that found the stamp valid shows that the program is neither waiting nor
    /// polling.
    pub fn renew(&mut self, now: Instant) {
        self.expires = (now + MAX_AGE).clamp(self.expires, self.limit);
    }

    pub fn limit(self) -> Instant {
        self.limit
    }

    #[cfg(test)]
    pub fn lasting(version: Version) -> Stamp {
        let at = Instant::now() + Duration::from_secs(3600);
        Stamp {
            version,
            expires: at,
            limit: at,
        }
    }

    #[must_use]
    pub fn expired(self) -> Stamp {
        Stamp {
            expires: Instant::now(),
            ..self
        }
    }

    pub fn version(self) -> Version {
        self.version
    }

    pub fn is_valid(self, now: Version) -> bool {
        self.version == now && Instant::now() < self.expires
    }
}

pub struct Observed {
    epoch: u64,
    freshness: Freshness,
}

impl Default for Observed {
    fn default() -> Observed {
        Observed {
            epoch: 0,
            freshness: Freshness::at(Instant::now()),
        }
    }
}

impl Task {
    /// The program may observe the outside world, or be observed, other than through its deputy: by
    /// a signal or by IPC. Invalidates the file caches and flushes deferred syscalls.
    pub fn observe_outside(&mut self) -> io::Result<()> {
        self.invalidate_caches();
        self.flush_all()
    }

    /// Completes all deferred syscalls and writes.
    pub(crate) fn flush_all(&mut self) -> io::Result<()> {
        let mut idle = self.threads.iter_mut().filter(|it| it.has_idle_deputy());
        idle.try_for_each(|it| ignore_disconnect(it.deputy_mut().make_later()))
    }

    pub(crate) fn finish_writes(&mut self) -> io::Result<()> {
        let mut all = self.threads.iter_mut();
        all.try_for_each(|it| it.deputy_mut().finish_writes())
    }

    /// Sends the writes that are due, without waiting for them. Fails if an earlier one has.
    pub(crate) fn advance_writes(&mut self) -> io::Result<()> {
        let mut all = self.threads.iter_mut();
        all.try_for_each(|it| ignore_disconnect(it.deputy_mut().advance_writes()))
    }

    /// The present version of the thread that had `earlier`, if only requests have changed it.
    pub fn version_since(&mut self, earlier: Version) -> Option<Version> {
        let index = self.thread_with_tid(earlier.tid)?;
        Some(self.current(index).version()).filter(|now| now.has_same_epoch(earlier))
    }

    pub fn invalidate_caches(&mut self) {
        self.observed.epoch += 1;
    }

    /// Executes the deferred syscalls whose deadline `is_due`. A busy deputy got them with its
    /// request.
    pub fn flush_deferred(&mut self, is_due: impl Fn(Instant) -> bool) -> io::Result<()> {
        for thread in &mut self.threads {
            if thread.has_idle_deputy() && thread.deputy().later_due().is_some_and(&is_due) {
                ignore_disconnect(thread.deputy_mut().make_later())?;
            }
        }
        Ok(())
    }

    /// Whether syscalls may be deferred: the only thread reaches others through its deputy alone.
    pub fn may_defer(&self) -> bool {
        let [thread] = &self.threads[..] else {
            return false;
        };
        Optimization::DeferredSyscalls.is_enabled()
            && !thread.has_pending()
            && !thread.has_extra_mask()
            && !self.fds.has_ipc()
            && self.may_batch_opens()
            && !self.is_leaving()
    }

    pub fn freshness(&self) -> Freshness {
        self.observed.freshness
    }

    pub fn set_freshness(&mut self, freshness: Freshness) {
        self.observed.freshness = freshness;
    }
}

impl Current<'_> {
    /// Defers the deputy's `mmap` of a library segment if it is known to succeed. Returns whether it is.
    pub fn defer_mapping(&mut self, args: [u64; 6]) -> io::Result<bool> {
        const LOADER_FLAGS: u64 = abi::MAP_PRIVATE | abi::MAP_FIXED | libc::MAP_DENYWRITE as u64;
        const MAX_LEN: u64 = 1 << 32;
        let [address, len, prot, flags, fd, offset] = args;
        let succeeds = self.fds.get(Fd::from_arg(fd)).is_mappable
            && flags == LOADER_FLAGS
            && Descriptor::PROTECTIONS.iter().any(|it| prot & !it == 0)
            && (address | offset).is_multiple_of(abi::PAGE)
            && len.max(offset) < MAX_LEN
            && (MAX_LEN..TASK_END - len).contains(&address)
            && self.program().memory_limits == [u64::MAX; 2];
        if succeeds {
            self.deputy().call_later(abi::SYS_MMAP, args)?;
        }
        Ok(succeeds)
    }

    pub fn version(&self) -> Version {
        Version {
            tid: self.tid(),
            requests: self.thread().deputy().requests,
            epoch: self.observed.epoch,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_request_allows_renewals() {
        let lifetimes = [0, 1, 5, 25, 9000].map(|latency| {
            let mut stamp = Stamp::renewable(Version::after(1), Duration::from_millis(latency));
            let start = stamp.expires - MAX_AGE;
            [10, 1000].map(|age| {
                stamp.renew(start + Duration::from_millis(age));
                (stamp.expires - start).as_millis()
            })
        });
        assert_eq!(
            lifetimes,
            [[20, 20], [20, 20], [30, 80], [30, 250], [30, 250]]
        );
    }

    #[test]
    fn data_from_a_stream_bounds_everything_but_that_stream() {
        let begin = Instant::now();
        let at = |micros| begin + Duration::from_micros(micros);
        let required = |freshness: Freshness, began| {
            [Some(1), Some(2), None].map(|key| freshness.required(key, at(began)))
        };
        let freshness = Freshness::at(at(10)).by(1, at(20)).by(1, at(30));
        assert_eq!(required(freshness, 40), [at(10), at(30), at(30)]);
        assert_eq!(
            required(freshness.by(2, at(35)), 40),
            [at(35), at(30), at(35)]
        );
        assert_eq!(required(freshness, 5000), [at(4000); 3]);
        assert_eq!(required(freshness, 25), [at(10), at(25), at(25)]);
    }
}
