//! How much a descriptor is written to: whether that is worth a look at all processes of home, by which a shortcut begins.

use std::time::{Duration, Instant};

/// So many writes are waited for at first; a long one counts as several.
const FIRST: u64 = 128;
const LONG: u64 = 16 << 10;
/// After each try four times as many, up to so many tries.
const TRIES: u32 = 5;
/// Writes that take longer than this on average gain nothing.
const SLOW: Duration = Duration::from_millis(10);
/// A shortcut that has carried so many bytes was worth its beginning.
const WORTH: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writes {
    count: u64,
    since: Option<Instant>,
    tries: u32,
}

impl Writes {
    /// Counts one of so many bytes; whether it is time to try.
    pub fn count(&mut self, bytes: u64) -> bool {
        let since = *self.since.get_or_insert_with(Instant::now);
        self.count += 1 + (bytes / LONG).min(FIRST);
        if self.count < FIRST << (2 * self.tries) {
            return false;
        }
        let is_quick = since.elapsed() < SLOW * self.count as u32;
        (self.count, self.since) = (0, None);
        is_quick
    }

    pub fn tried(&mut self) {
        self.tries = (self.tries + 1).min(TRIES);
    }

    pub fn has_carried(&mut self, bytes: u64) {
        if bytes >= WORTH {
            self.tries = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_of_no_use_is_tried_ever_more_rarely() {
        let mut writes = Writes::default();
        let next = |writes: &mut Writes, bytes| {
            // However slowly this test runs.
            writes.since = Some(Instant::now() + Duration::from_secs(3600));
            let needed = (1..).find(|_| writes.count(bytes));
            writes.tried();
            needed.unwrap()
        };
        let needed = [0; 7].map(|bytes| next(&mut writes, bytes));
        assert_eq!(needed, [128, 512, 2048, 8192, 32_768, 131_072, 131_072]);
        writes.has_carried(WORTH);
        assert_eq!(next(&mut writes, 64 << 10), 26);
    }
}
