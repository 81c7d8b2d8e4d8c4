//! When a process that runs on while its memory is sent is stopped for the rest. Pure.

use std::time::Duration;

/// Processes with less memory are moved at once: to look at them twice would take longer.
pub const WORTHWHILE: u64 = 8 << 20;
/// A rest that goes in this time is sent with the process stopped.
const SHORT: Duration = Duration::from_millis(1);
/// One that takes no longer is short enough, too, when there have been rounds enough.
const SHORT_ENOUGH: Duration = Duration::from_millis(4);
/// So is one of so few bytes, whatever the link.
pub const LITTLE: u64 = 256 << 10;
/// And whatever is left after so many rounds.
const MOST: u32 = 16;
/// What memory that comes late costs, as a time for which the process might be stopped instead: its threads wait for page after page, and
/// it depends on two nodes. From home, with which a process away is lost anyway; and from elsewhere, which becomes one node more.
pub const PATIENCE_HOME: Duration = Duration::from_millis(20);
pub const PATIENCE_AWAY: Duration = Duration::from_millis(50);
/// A rest that would stop the process for so many times that is not tried again.
const MUCH: f64 = 10.0;
/// A receiver takes no more stages of one move than this.
pub const MOST_STAGES: usize = 64;

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Round,
    Stop,
}

/// The rounds of one move so far.
#[derive(Debug)]
pub struct Rounds {
    little: u64,
    done: u32,
    /// What the last one sent, and the time that it took.
    last: (u64, Duration),
    /// Rounds one after the other that left nearly as much as they sent.
    in_vain: u32,
    /// More rounds would not have left less, though what is left takes long.
    given_up: bool,
}

impl Rounds {
    /// None yet. `little`: bytes that are sent with the process stopped, whatever the link ([`LITTLE`]).
    pub fn new(little: u64) -> Rounds {
        Rounds {
            little,
            done: 0,
            last: (0, Duration::ZERO),
            in_vain: 0,
            given_up: false,
        }
    }

    /// Whether so many bytes that are not watched are worth stopping the process for a moment, so that rounds can send them.
    pub fn wants_watched(&self, unwatched: u64) -> bool {
        unwatched > self.little
    }

    /// A round has sent so many bytes.
    pub fn sent(&mut self, bytes: u64, took: Duration) {
        self.done += 1;
        self.last = (bytes, took);
    }

    /// Whether so many bytes, of a process that has stopped after the last round, had better follow when it runs: it writes about as fast
    /// as the link carries, and would be stopped for longer than `patience`.
    pub fn comes_late(&self, left: u64, patience: Duration) -> bool {
        self.given_up && left > self.little && self.needed(left) > patience.as_secs_f64()
    }

    /// Seconds for so many bytes: as long as the last round, in proportion.
    fn needed(&self, left: u64) -> f64 {
        let (sent, took) = self.last;
        took.as_secs_f64() * left as f64 / sent.max(1) as f64
    }

    /// So many bytes are left, having been written meanwhile. `patience`: the process need not be stopped for much longer, as the rest may
    /// come when it runs there.
    pub fn next(&mut self, left: u64, patience: Option<Duration>) -> Next {
        let (sent, _) = self.last;
        if self.done == 0 {
            return if left <= self.little {
                Next::Stop
            } else {
                Next::Round
            };
        }
        let shrinks = left < sent / 4 * 3;
        self.in_vain = if shrinks { 0 } else { self.in_vain + 1 };
        if left <= self.little || self.needed(left) <= SHORT.as_secs_f64() {
            return Next::Stop;
        }
        // One round may just have been unlucky; but to send a great deal again, as much of which would be left, takes long.
        let hopeless = patience.is_some_and(|most| self.needed(left) > most.as_secs_f64() * MUCH);
        let most_in_vain = if hopeless { 0 } else { 1 };
        let most = self.done >= MOST;
        let long = self.needed(left) > SHORT_ENOUGH.as_secs_f64();
        self.given_up = long && (self.in_vain > most_in_vain || most);
        if self.in_vain > most_in_vain || most {
            Next::Stop
        } else {
            Next::Round
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Rounds until the stop, and what is left then, of so much memory written at a rate (bytes per second) that the link carries.
    fn run(memory: u64, written: u64, link: u64) -> (u32, u64) {
        let (rounds, left) = run_to_end(memory, written, link, None);
        (rounds.done, left)
    }

    fn run_to_end(
        memory: u64,
        written: u64,
        link: u64,
        patience: Option<Duration>,
    ) -> (Rounds, u64) {
        let mut rounds = Rounds::new(LITTLE);
        let mut left = memory;
        while rounds.next(left, patience) == Next::Round {
            let took = Duration::from_secs_f64(left as f64 / link as f64);
            rounds.sent(left, took);
            left = memory.min((written as f64 * took.as_secs_f64()) as u64);
        }
        (rounds, left)
    }

    /// Whether the rest of one comes late.
    fn is_late(memory: u64, written: u64, link: u64, patience: Duration) -> bool {
        let (rounds, left) = run_to_end(memory, written, link, Some(patience));
        rounds.comes_late(left, patience)
    }

    #[test]
    fn what_is_written_faster_than_the_link_carries_comes_late() {
        for patience in [PATIENCE_HOME, PATIENCE_AWAY] {
            // As much as is written while a round goes: the second would be as long.
            let (rounds, left) = run_to_end(GIB, 2 * GIB, GIB, Some(patience));
            assert_eq!((rounds.done, left), (1, GIB));
            assert!(rounds.comes_late(left, patience));
            assert!(is_late(GIB, 120 << 20, 120 << 20, patience));
            assert!(is_late(8 * GIB, 2 * GIB, GIB, patience));
        }
        // Not so much that one more round is too many: it may have been bad luck.
        let (rounds, left) = run_to_end(64 << 20, 2 * GIB, GIB, Some(PATIENCE_HOME));
        assert_eq!((rounds.done, left), (2, 64 << 20));
        assert!(rounds.comes_late(left, PATIENCE_HOME));
    }

    #[test]
    fn nothing_comes_late_where_rounds_help_or_the_stop_is_short() {
        for patience in [PATIENCE_HOME, PATIENCE_AWAY] {
            for written in [0, GIB / 10, GIB / 2, GIB * 7 / 10] {
                let (rounds, left) = run_to_end(GIB, written, GIB, Some(patience));
                assert_eq!((rounds.done, left), run(GIB, written, GIB), "{written}");
                assert!(!rounds.comes_late(left, patience), "{written}");
                // Whatever it writes until it has really stopped.
                assert!(!rounds.comes_late(GIB, patience), "{written}");
            }
            // All of it is written again and again, but takes no longer than the switch costs.
            assert!(!is_late(16 << 20, 2 * GIB, GIB, patience));
            assert!(!Rounds::new(LITTLE).comes_late(GIB, patience));
        }
        // From home, one that would have to be stopped for 30 ms; not from elsewhere.
        assert!(is_late(32 << 20, 2 * GIB, GIB, PATIENCE_HOME));
        assert!(!is_late(32 << 20, 2 * GIB, GIB, PATIENCE_AWAY));
        // It had written as fast as the link carries, and ends that.
        let (rounds, _) = run_to_end(GIB, 2 * GIB, GIB, Some(PATIENCE_HOME));
        assert!(!rounds.comes_late(1 << 20, PATIENCE_HOME));
    }

    #[test]
    fn rounds_go_on_while_they_help() {
        let (rounds, left) = run(GIB, 0, GIB);
        assert_eq!((rounds, left), (1, 0));
        assert_eq!(run(LITTLE, 0, GIB).0, 0);
        let (rounds, left) = run(GIB, GIB / 10, GIB);
        assert!(
            (2..=4).contains(&rounds) && left < GIB / 200,
            "{rounds} {left}"
        );
        // Faster than the link: twice in vain, and then the rest.
        let (rounds, left) = run(GIB, 2 * GIB, GIB);
        assert_eq!((rounds, left), (2, GIB));
        // As fast as it can just bear.
        let (rounds, left) = run(GIB, GIB * 7 / 10, GIB);
        assert!(rounds <= MOST && left < GIB / 20, "{rounds} {left}");
    }

    #[test]
    fn there_is_an_end() {
        let mut rounds = Rounds::new(LITTLE);
        let mut left = 1 << 60;
        let mut done = 0;
        while rounds.next(left, None) == Next::Round {
            rounds.sent(left, Duration::from_secs(1));
            left = left / 4 * 3 - 1;
            done += 1;
        }
        assert_eq!(done, MOST);
    }
}
