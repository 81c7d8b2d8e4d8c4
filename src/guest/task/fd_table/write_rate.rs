//! Decides whether an fd is written to often enough to justify setting up a direct stream.

use std::time::{Duration, Instant};

/// Writes before the first attempt. A large write counts as several.
const THRESHOLD: u64 = 128;
const BYTES_PER_WRITE: u64 = 16 << 10;
/// Each attempt quadruples the threshold, up to this many times.
const MAX_BACKOFF: u32 = 5;
/// Writes that are further apart on average gain nothing.
const SLOW: Duration = Duration::from_millis(10);
/// A write that takes longer has waited for its reader, and not only for the link.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(100);
/// A stream that carries this much resets the backoff.
const USEFUL_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteRate {
    count: u64,
    since: Option<Instant>,
    tries: u32,
}

impl WriteRate {
    /// Counts a write, and returns whether an attempt is due.
    pub fn count(&mut self, bytes: u64) -> bool {
        let since = *self.since.get_or_insert_with(Instant::now);
        self.count += 1 + (bytes / BYTES_PER_WRITE).min(THRESHOLD);
        if self.count < THRESHOLD << (2 * self.tries) {
            return false;
        }
        let is_quick = since.elapsed() < SLOW * self.count as u32;
        (self.count, self.since) = (0, None);
        is_quick
    }

    /// The time that a write takes to reach home is what a direct stream saves, so it is no pause.
    pub(crate) fn on_reply(&mut self, elapsed: Duration) {
        self.since = self.since.map(|it| it + elapsed.min(MAX_ROUND_TRIP));
    }

    pub fn back_off(&mut self) {
        self.tries = (self.tries + 1).min(MAX_BACKOFF);
    }

    pub fn on_stream_closed(&mut self, bytes: u64) {
        if bytes >= USEFUL_BYTES {
            self.tries = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_path_to_home_is_no_reason_to_stay_on_it() {
        let is_due = |period_ms: u64, wait_ms: u64| {
            let start = Instant::now() - Duration::from_millis(period_ms * THRESHOLD);
            let mut writes = WriteRate {
                since: Some(start),
                ..WriteRate::default()
            };
            (0..THRESHOLD).any(|_| {
                writes.on_reply(Duration::from_millis(wait_ms));
                writes.count(1)
            })
        };
        assert!(is_due(25, 25) && !is_due(25, 1) && !is_due(200, 200));
    }

    #[test]
    fn useless_attempts_back_off() {
        let mut writes = WriteRate::default();
        let next = |writes: &mut WriteRate, bytes| {
            writes.since = Some(Instant::now() + Duration::from_secs(3600));
            let needed = (1..).find(|_| writes.count(bytes));
            writes.back_off();
            needed.unwrap()
        };
        let needed = [0; 7].map(|bytes| next(&mut writes, bytes));
        assert_eq!(needed, [128, 512, 2048, 8192, 32_768, 131_072, 131_072]);
        writes.on_stream_closed(USEFUL_BYTES);
        assert_eq!(next(&mut writes, 64 << 10), 26);
    }
}
