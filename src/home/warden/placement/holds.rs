//! Keeps a process at home for a while after its use of shared memory has forced it back. At home
//! its accesses cannot be counted, so only another attempt shows whether they have become rare.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;

const MIN_HOLD: Duration = Duration::from_secs(30);
const MAX_HOLD: Duration = Duration::from_secs(30 * 60);

/// A parent, and the program that some of its children run.
pub type Siblings = (Pid, Vec<u8>);

/// The start and length of each process's last hold. Holds restrict only automatic migration.
#[derive(Default)]
pub struct Holds {
    processes: HashMap<Pid, (Instant, Duration)>,
    /// When their hold ends.
    siblings: HashMap<Siblings, Instant>,
}

impl Holds {
    pub fn begin(&mut self, pid: Pid, now: Instant) {
        let length = self
            .processes
            .get(&pid)
            .map_or(MIN_HOLD, |(_, last)| 2 * *last);
        self.processes.insert(pid, (now, length.min(MAX_HOLD)));
    }

    pub fn has(&self, pid: Pid, now: Instant) -> bool {
        self.processes
            .get(&pid)
            .is_some_and(|(start, length)| now < *start + *length)
    }

    /// Applies the hold of `pid` to its siblings, which would probably have to return too.
    pub fn extend_to(&mut self, pid: Pid, siblings: Siblings) {
        if let Some((start, length)) = self.processes.get(&pid) {
            self.siblings.insert(siblings, *start + *length);
        }
    }

    pub fn has_siblings(&self, siblings: impl FnOnce() -> Option<Siblings>, now: Instant) -> bool {
        !self.siblings.is_empty()
            && siblings()
                .and_then(|it| self.siblings.get(&it))
                .is_some_and(|end| now < *end)
    }

    pub fn forget(&mut self, pid: Pid) {
        self.siblings.retain(|(parent, _), _| *parent != pid);
        self.processes.remove(&pid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hold_is_twice_as_long_up_to_a_limit() {
        let (mut holds, now) = (Holds::default(), Instant::now());
        for seconds in [30, 60, 120, 240, 480, 960, 1800, 1800] {
            holds.begin(Pid(1), now);
            let is_held = |seconds| holds.has(Pid(1), now + Duration::from_secs(seconds));
            assert!(is_held(seconds - 1) && !is_held(seconds));
        }
        assert!(!holds.has(Pid(2), now));
        holds.extend_to(Pid(1), (Pid(9), b"a".to_vec()));
        holds.forget(Pid(1));
        let is_held = |name: &[u8], at| holds.has_siblings(|| Some((Pid(9), name.to_vec())), at);
        assert!(is_held(b"a", now) && !is_held(b"b", now) && !is_held(b"a", now + MAX_HOLD));
    }
}
