//! Caches the deputies' CPU time, which does not grow while they get no requests.
//!
//! While the cache is valid, the guest reads its process clock through the patched vDSO, which adds
//! an offset that the host has stored.

use std::time::{Duration, Instant};

use crate::sys::abi;
use crate::sys::cpu_time::CpuTime;
use crate::sys::ids::Pid;
use crate::sys::mem::ProcMem;
use crate::syscall::usage::Whose;

/// An entry is valid this long even if the deputies have worked.
const MIN_VALIDITY: Duration = Duration::from_millis(10);
/// The unit of `times`.
const TICK: Duration = Duration::from_millis(10);

/// The syscall, its clock or `who` argument, and the thread if that matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeQuery {
    nr: u64,
    of: u64,
    tid: Option<Pid>,
}

impl TimeQuery {
    /// Queries about other processes cannot be cached.
    pub fn of(nr: u64, args: &[u64; 6], tid: Pid, whose: Whose) -> Option<TimeQuery> {
        let of = if nr == abi::SYS_TIMES { 0 } else { args[0] };
        let tid = matches!(whose, Whose::Thread(_)).then_some(tid);
        let own = !matches!(whose, Whose::Waited | Whose::Of(_));
        own.then_some(TimeQuery { nr, of, tid })
    }

    /// The address and length of the output.
    pub fn output(&self, args: &[u64; 6]) -> (u64, usize) {
        match self.nr {
            abi::SYS_TIMES => (args[0], 32),
            abi::SYS_GETRUSAGE => (args[1], 144),
            _ => (args[1], 16),
        }
    }
}

#[derive(Clone, Debug)]
pub struct CachedTime {
    pub(super) query: TimeQuery,
    pub(super) result: i64,
    pub(super) bytes: Vec<u8>,
    /// The children's remote time.
    pub(super) children: CpuTime,
    pub(super) requests: u64,
    pub(super) fetched_at: Instant,
}

impl CachedTime {
    fn is_valid(&self, requests: u64) -> bool {
        self.requests == requests || self.fetched_at.elapsed() < MIN_VALIDITY
    }

    /// What the syscall would return now.
    pub fn result(&self) -> i64 {
        match self.query.nr {
            abi::SYS_TIMES => {
                let ticks = self.fetched_at.elapsed().as_nanos() / TICK.as_nanos();
                self.result.wrapping_add(ticks as i64)
            }
            _ => self.result,
        }
    }
}

#[derive(Debug)]
pub struct TimeCache {
    entries: Vec<CachedTime>,
    clock: Option<VdsoClock>,
}

#[derive(Debug)]
struct VdsoClock {
    guest: Pid,
    /// Opened on first use.
    memory: Option<ProcMem>,
    address: u64,
    since: Option<Instant>,
}

impl VdsoClock {
    /// Stores the offset; 0 makes the guest use the syscall. Returns whether that succeeded.
    fn write(&mut self, ns: u64) -> bool {
        if self.memory.is_none() {
            self.memory = ProcMem::open(self.guest.0).ok();
        }
        let write = |memory: &ProcMem| memory.write_all(self.address, &ns.to_le_bytes()).is_ok();
        self.memory.as_ref().is_some_and(write)
    }
}

impl TimeCache {
    pub fn new(guest: Pid, address: Option<u64>) -> TimeCache {
        let clock = address.map(|address| VdsoClock {
            guest,
            memory: None,
            address,
            since: None,
        });
        TimeCache {
            entries: Vec::new(),
            clock,
        }
    }

    pub fn on_fork(&self, child: Pid) -> TimeCache {
        let address = self.clock.as_ref().map(|clock| clock.address);
        let was_enabled = self.clock.as_ref().is_some_and(|own| own.memory.is_some());
        let mut cache = TimeCache::new(child, address);
        if let Some(clock) = cache.clock.as_mut().filter(|_| was_enabled) {
            clock.write(0);
        }
        cache
    }

    pub fn find(&self, query: TimeQuery, requests: u64) -> Option<&CachedTime> {
        let mut entries = self.entries.iter();
        let entry = entries.find(|entry| entry.query == query)?;
        entry.is_valid(requests).then_some(entry)
    }

    pub fn insert(&mut self, entry: CachedTime) {
        self.entries
            .retain(|old| old.query != entry.query && old.is_valid(entry.requests));
        self.entries.push(entry);
    }

    pub fn enable_vdso_clock(&mut self, ns: u64) {
        if let Some(clock) = &mut self.clock {
            clock.since = clock.write(ns).then(Instant::now);
        }
    }

    pub fn expire_vdso_clock(&mut self, now: Instant) {
        if let Some(clock) = &mut self.clock
            && clock
                .since
                .is_some_and(|since| now.duration_since(since) > MIN_VALIDITY)
        {
            clock.since = None;
            clock.write(0);
        }
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(nr: u64, requests: u64, age: Duration) -> CachedTime {
        let args = [7, 8, 0, 0, 0, 0];
        CachedTime {
            query: TimeQuery::of(nr, &args, Pid(5), Whose::Own).unwrap(),
            result: 100,
            bytes: Vec::new(),
            children: CpuTime::default(),
            requests,
            fetched_at: Instant::now() - age,
        }
    }

    #[test]
    fn entries_are_valid_while_the_deputy_is_idle() {
        let mut cache = TimeCache::new(Pid(0), None);
        let old = entry(abi::SYS_GETRUSAGE, 3, 100 * MIN_VALIDITY);
        cache.insert(old.clone());
        assert!(cache.find(old.query, 3).is_some());
        assert!(cache.find(old.query, 4).is_none());
        cache.insert(entry(abi::SYS_GETRUSAGE, 3, Duration::ZERO));
        assert!(cache.find(old.query, 4).is_some());
        cache.clear();
        assert!(cache.find(old.query, 3).is_none());
    }

    #[test]
    fn the_result_of_times_advances() {
        let times = entry(abi::SYS_TIMES, 3, 5 * TICK);
        assert!(times.result() >= 105);
        assert_eq!(times.query.output(&[9, 0, 0, 0, 0, 0]), (9, 32));
        assert_eq!(entry(abi::SYS_GETRUSAGE, 3, 5 * TICK).result(), 100);
        assert_eq!(TimeQuery::of(61, &[0; 6], Pid(5), Whose::Waited), None);
    }
}
