//! When a process that is to survive the nodes it is at comes home, and leaves again.

use std::time::{Duration, Instant};

/// How long a process is away at least if it can go on from when it left, and if it cannot any more.
const CALM: Duration = Duration::from_secs(60);
const SOON: Duration = Duration::from_millis(500);
/// So many bytes may take a second there and back.
const A_SECOND: f64 = (256 << 20) as f64;
/// One part in so many of its time may be spent on its way.
const PART: u32 = 20;
/// Of a process that others see all the time, the pause doubles so often at most.
const DOUBLED: u32 = 6;

/// What is known of such a process.
#[derive(Debug, Default)]
pub struct Survival {
    /// When it is to come home next.
    pub due: Option<Instant>,
    /// Since when it is where it is.
    since: Option<Instant>,
    /// When it was told to come home, and how long it took to be away again the last time.
    told: Option<Instant>,
    took: Duration,
    /// How often in turn it had been away for a moment only when others could see what it did.
    hasty: u32,
}

impl Survival {
    /// It is away, and can go on at home from where it left.
    pub fn leaves(&mut self, now: Instant) {
        if let Some(told) = self.told.take() {
            self.took = now - told;
        }
        self.since = Some(now);
        self.due = Some(now + self.pause(CALM));
    }

    /// Others can have seen what it did: it cannot go on at home any more. It has so many bytes of memory.
    pub fn is_seen(&mut self, now: Instant, bytes: u64) {
        if self.took.is_zero() {
            self.took = Duration::from_secs(1).mul_f64(bytes as f64 / A_SECOND);
        }
        let soon = self.pause(SOON);
        let away = self.since.map_or(Duration::ZERO, |since| now - since);
        self.hasty = match away < soon / 2 {
            true => (self.hasty + 1).min(DOUBLED),
            false => 0,
        };
        self.due = Some(now + (soon * (1 << self.hasty)).min(self.pause(CALM)));
    }

    fn pause(&self, least: Duration) -> Duration {
        least.max(self.took * PART)
    }

    /// It is about to be told to come.
    pub fn comes(&mut self, now: Instant) {
        self.told = Some(now);
        // If it cannot now, it may then.
        self.due = Some(now + self.pause(CALM));
    }

    /// It could not: how long it takes to be away again says nothing then.
    pub fn stays(&mut self) {
        self.told = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_seen_all_the_time_comes_less_and_less_often() {
        let mut now = Instant::now();
        let mut one = Survival::default();
        let mut pauses = Vec::new();
        for _ in 0..8 {
            one.leaves(now);
            one.is_seen(now, 0);
            let due = one.due.unwrap();
            pauses.push((due - now).as_secs());
            now = due;
            one.comes(now);
            now += Duration::from_millis(20);
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 32, 32]);
        // Seldom seen, it is protected again soon.
        one.leaves(now);
        now += Duration::from_secs(10);
        one.is_seen(now, 0);
        assert_eq!(one.due, Some(now + SOON));
    }

    #[test]
    fn ways_take_a_small_part_of_the_time() {
        let now = Instant::now();
        let mut large = Survival::default();
        large.leaves(now);
        large.is_seen(now, 1 << 30);
        assert_eq!(large.due, Some(now + Duration::from_secs(80)));
        let mut one = Survival::default();
        one.comes(now);
        let there = now + Duration::from_secs(10);
        one.leaves(there);
        assert_eq!(one.due, Some(there + Duration::from_secs(200)));
        one.is_seen(there, 0);
        assert_eq!(one.due, Some(there + Duration::from_secs(200)));
    }

    #[test]
    fn a_way_that_failed_does_not_count() {
        let now = Instant::now();
        let mut one = Survival::default();
        one.comes(now);
        one.stays();
        let later = now + Duration::from_secs(50);
        one.leaves(later);
        assert_eq!(one.due, Some(later + CALM));
    }
}
