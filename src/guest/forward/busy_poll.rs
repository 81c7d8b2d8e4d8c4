//! Busy polling for a reply, since waking an idle CPU can take as long as the syscall itself.
//!
//! It does not pay if host and deputy share a CPU or replies are slow, so both ways are sampled
//! periodically.

use std::time::{Duration, Instant};

use crate::config::Optimization;

/// About twice the wakeup latency.
const MAX_SPIN: Duration = Duration::from_micros(100);
/// Replies sampled each way, and replies for which the better way is then used.
const SAMPLES: u32 = 16;
const PERIOD: u32 = 1000;
/// Replies before checking again for an idle CPU.
const BUSY_PERIOD: u32 = 250;

#[derive(Clone, Copy, Debug, Default)]
pub struct BusyPoll {
    /// Replies until the next sampling.
    left: u32,
    /// Time spent sleeping and polling.
    spent: [Duration; 2],
    pays: bool,
}

#[derive(Debug)]
pub struct Sample {
    started: Instant,
    polls: bool,
}

impl BusyPoll {
    /// Polls if that pays. Pass the result to [`BusyPoll::record`] after the wait.
    pub fn poll(
        &mut self,
        has_idle_cpu: impl FnOnce() -> bool,
        mut is_ready: impl FnMut() -> bool,
    ) -> Sample {
        let polls = Optimization::BusyPolling.is_enabled() && self.polls(has_idle_cpu);
        let started = Instant::now();
        while polls && !is_ready() && started.elapsed() < MAX_SPIN {}
        Sample { started, polls }
    }

    pub fn record(&mut self, Sample { started, polls }: Sample) {
        self.spent[usize::from(polls)] += started.elapsed().min(MAX_SPIN);
    }

    fn polls(&mut self, has_idle_cpu: impl FnOnce() -> bool) -> bool {
        if self.left == 0 {
            *self = BusyPoll::default();
            self.left = if has_idle_cpu() {
                PERIOD + 2 * SAMPLES
            } else {
                BUSY_PERIOD
            };
        }
        if self.left == PERIOD {
            self.pays = self.spent[1] * 10 < self.spent[0] * 9;
        }
        self.left -= 1;
        self.pays || (PERIOD..PERIOD + SAMPLES).contains(&self.left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the replies polled for, given their latency in microseconds each way.
    fn polled(state: &mut BusyPoll, replies: u32, [asleep, awake]: [u64; 2], spare: bool) -> u32 {
        let wait = |_: &u32| {
            let polls = state.polls(|| spare);
            let took = if polls { awake } else { asleep };
            state.spent[usize::from(polls)] += Duration::from_micros(took);
            polls
        };
        (0..replies).filter(wait).count() as u32
    }

    #[test]
    fn the_better_way_is_kept() {
        const ROUND: u32 = PERIOD + 2 * SAMPLES;
        let mut state = BusyPoll::default();
        assert_eq!(polled(&mut state, ROUND, [50, 20], true), PERIOD + SAMPLES);
        assert_eq!(polled(&mut state, ROUND, [20, 25], true), SAMPLES);
        assert_eq!(polled(&mut state, ROUND, [100, 100], true), SAMPLES);
        assert_eq!(polled(&mut state, ROUND, [50, 20], true), PERIOD + SAMPLES);
    }

    #[test]
    fn busy_processors_are_left_to_others() {
        let mut state = BusyPoll::default();
        assert_eq!(polled(&mut state, 4 * BUSY_PERIOD, [50, 20], false), 0);
        assert!(polled(&mut state, PERIOD, [50, 20], true) > PERIOD / 2);
    }

    #[test]
    fn polling_is_bounded() {
        let mut state = BusyPoll::default();
        let polls = (0..3 * SAMPLES).map(|_| {
            let mut polls = 0;
            let third = || {
                polls += 1;
                polls == 3
            };
            let poll = state.poll(|| true, third);
            state.record(poll);
            polls
        });
        assert_eq!(polls.max(), Some(3));
        let started = Instant::now();
        let poll = BusyPoll {
            pays: true,
            left: 9,
            ..state
        }
        .poll(|| true, || false);
        assert!(poll.polls && started.elapsed() >= MAX_SPIN);
    }
}
