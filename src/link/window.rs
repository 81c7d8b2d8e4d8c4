//! The two limits on data in flight: one for each link, and one for each stream.

use std::time::Duration;

use super::frame::Violation;

const MIN_WINDOW: usize = 128 << 10;
const MAX_WINDOW: usize = 16 << 20;
/// The tolerated queueing delay is this and half of the round trip.
const SLACK: Duration = Duration::from_millis(4);
pub const INITIAL_CREDIT: usize = 256 << 10;
const MAX_CREDIT: usize = 8 << 20;

/// How many bytes of bulk data a link may have unacknowledged. TCP and ssh would buffer megabytes,
/// and a syscall would wait behind them, so the window shrinks when the round trip grows.
pub struct Window {
    size: usize,
    min_rtt: Duration,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            size: MIN_WINDOW,
            min_rtt: Duration::MAX,
        }
    }
}

impl Window {
    pub fn size(&self) -> usize {
        self.size
    }

    /// `acked` of `in_flight` bytes were acknowledged, the last of them after `rtt`.
    pub fn on_ack(&mut self, acked: usize, in_flight: usize, rtt: Duration) {
        self.min_rtt = self.min_rtt.min(rtt);
        // The peer delays the acknowledgment of small amounts.
        if in_flight >= self.size / 2 {
            self.size = match rtt <= self.min_rtt * 3 / 2 + SLACK {
                true => (self.size + acked / 2).min(MAX_WINDOW),
                false => self.size.saturating_sub(acked / 4).max(MIN_WINDOW),
            };
        }
    }
}

/// The receiver's account of what the sender of a stream may send. It bounds the buffer for a
/// process that does not read, and grows with what the process has read.
pub struct Credit {
    size: usize,
    unused: usize,
    delivered: usize,
}

impl Default for Credit {
    fn default() -> Credit {
        Credit {
            size: INITIAL_CREDIT,
            unused: INITIAL_CREDIT,
            delivered: 0,
        }
    }
}

impl Credit {
    pub fn on_received(&mut self, count: usize) -> Result<(), Violation> {
        self.unused = self.unused.checked_sub(count).ok_or(Violation::Credit)?;
        Ok(())
    }

    /// Returns further credit for the sender, once that is worth a frame.
    pub fn on_delivered(&mut self, count: usize) -> Option<u32> {
        self.delivered += count;
        if self.delivered < self.size / 4 {
            return None;
        }
        let growth = self.delivered.min(MAX_CREDIT - self.size);
        let grant = std::mem::take(&mut self.delivered) + growth;
        self.size += growth;
        self.unused += grant;
        Some(grant as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::frame::MAX_PAYLOAD;
    use std::collections::VecDeque;

    #[test]
    fn bulk_data_fills_a_link_but_not_its_queue() {
        const FRAMES: u32 = 10_000;
        for (rtt_us, mbit) in [(200, 1000), (30_000, 50), (30_000, 1000)] {
            let rtt = Duration::from_micros(rtt_us);
            let per_frame = Duration::from_micros(MAX_PAYLOAD as u64 * 8 / mbit);
            let (mut window, mut flying) = (Window::default(), VecDeque::new());
            let (mut now, mut free_at) = (Duration::ZERO, Duration::ZERO);
            for _ in 0..FRAMES {
                while flying.len() * MAX_PAYLOAD < window.size() {
                    free_at = free_at.max(now) + per_frame;
                    flying.push_back((now, free_at + rtt));
                }
                assert!(free_at - now < 2 * (rtt + SLACK + per_frame), "{mbit}");
                let (sent, acked) = flying[0];
                window.on_ack(MAX_PAYLOAD, flying.len() * MAX_PAYLOAD, acked - sent);
                flying.pop_front();
                now = acked;
            }
            assert!(now < per_frame * FRAMES * 11 / 10, "{mbit}");
        }
    }

    #[test]
    fn credit_bounds_what_is_not_delivered() {
        let (mut credit, mut granted) = (Credit::default(), INITIAL_CREDIT);
        for _ in 0..20 {
            credit.on_received(granted).unwrap();
            assert_eq!(credit.on_received(1), Err(Violation::Credit));
            granted = credit.on_delivered(granted).unwrap() as usize;
        }
        assert_eq!(granted, MAX_CREDIT);
    }
}
