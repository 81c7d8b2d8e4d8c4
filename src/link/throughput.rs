//! The bandwidth that a link's own traffic has shown, which can replace a test.

use std::time::{Duration, Instant};

/// A sample ends after this many bytes, or this time.
const MAX_BYTES: usize = 4 << 20;
const MAX_TIME: Duration = Duration::from_secs(1);
/// A traffic shaper may pass less in one burst.
const MIN_BYTES: usize = 1 << 20;
const MAX_AGE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy)]
struct Sample {
    /// None of the bytes was sent earlier.
    since: Instant,
    bytes: usize,
}

#[derive(Clone, Copy)]
struct Peak {
    mb_per_s: f64,
    at: Instant,
}

#[derive(Default)]
pub struct Throughput {
    sample: Option<Sample>,
    peak: Option<Peak>,
}

impl Throughput {
    /// `bytes` were acknowledged, of which the last were sent at `sent_at`. A sample begins with a
    /// transmission, so acknowledgments that arrive in a batch cannot raise its rate.
    pub fn on_ack(&mut self, bytes: usize, sent_at: Instant, now: Instant) {
        if let Some(sample) = &mut self.sample {
            sample.bytes += bytes;
            let (bytes, elapsed) = (sample.bytes, now - sample.since);
            if bytes < MAX_BYTES && elapsed < MAX_TIME {
                return;
            }
            let mb_per_s = bytes as f64 / 1e6 / elapsed.as_secs_f64();
            if bytes >= MIN_BYTES && self.mb_per_s(now).is_none_or(|peak| mb_per_s >= peak) {
                self.peak = Some(Peak { mb_per_s, at: now });
            }
        }
        let (since, bytes) = (sent_at, 0);
        self.sample = Some(Sample { since, bytes });
    }

    /// A lower bound of the recent bandwidth towards the peer, unless it has received too little.
    pub fn mb_per_s(&self, now: Instant) -> Option<f64> {
        let recent = self.peak.filter(|it| now < it.at + MAX_AGE);
        recent.map(|it| it.mb_per_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_data_shows_nearly_the_bandwidth_and_never_more() {
        const FRAME: usize = 100_000;
        let (per_frame, round_trip) = (Duration::from_millis(10), Duration::from_millis(30));
        // A thread that waits for a CPU reads several acknowledgments at once.
        for (frames_per_ack, stall_ms) in [(1, 1), (64, 1), (1, 130)] {
            let (mut throughput, start) = (Throughput::default(), Instant::now());
            let mut now = start;
            for frames in (frames_per_ack..1000).step_by(frames_per_ack) {
                let sent_at = start + per_frame * frames as u32;
                let arrival_ms = (sent_at + round_trip - start).as_millis() as u64;
                now = start + Duration::from_millis(arrival_ms.next_multiple_of(stall_ms));
                throughput.on_ack(frames_per_ack * FRAME, sent_at, now);
                assert!(frames > 10 || throughput.mb_per_s(now).is_none());
            }
            assert!((9.0..=10.0).contains(&throughput.mb_per_s(now).unwrap()));
            assert_eq!(throughput.mb_per_s(now + MAX_AGE), None);
        }
    }
}
