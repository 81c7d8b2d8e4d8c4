//! Keeps a process at home for a while after its use of shared memory has forced it back. At home
//! its accesses cannot be counted, so only another attempt shows whether they have become rare.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;

const MIN_HOLD: Duration = Duration::from_secs(30);
const MAX_HOLD: Duration = Duration::from_secs(30 * 60);

/// The start and length of each process's last hold. Holds restrict only automatic migration.
#[derive(Default)]
pub struct Holds(HashMap<Pid, (Instant, Duration)>);

impl Holds {
    pub fn begin(&mut self, pid: Pid, now: Instant) {
        let length = self.0.get(&pid).map_or(MIN_HOLD, |(_, last)| 2 * *last);
        self.0.insert(pid, (now, length.min(MAX_HOLD)));
    }

    pub fn has(&self, pid: Pid, now: Instant) -> bool {
        self.0
            .get(&pid)
            .is_some_and(|(start, length)| now < *start + *length)
    }

    pub fn forget(&mut self, pid: Pid) {
        self.0.remove(&pid);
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
    }
}
