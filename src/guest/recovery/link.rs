//! Estimates the round trip and the speed of the path to the journal. No I/O.
//!
//! Both come from the duration of requests, which includes the time for which the host and the deputy
//! wait for a CPU. A request therefore shows only a range of possible speeds.

use std::time::Duration;

/// A smaller request says nothing about the speed.
const MIN_SAMPLE: u64 = 32 << 10;
const MIN_PROOF: u64 = 256 << 10;
/// The deputy may need several timeslices for a request, and their waits vary widely.
const HOME_DELAYS: u32 = 6;
/// The weight of a sample that is slower than the estimate.
const DECAY: f64 = 0.1;
/// A low speed may have come from a busy moment, and would prevent the points that could correct it. Without
/// a sample for this long, it doubles at this interval until it is the assumed one.
const FRESH_TIME: Duration = Duration::from_secs(10);
const DOUBLING_TIME: Duration = Duration::from_secs(4);

/// A request that has been answered.
#[derive(Clone, Copy, Default)]
pub struct Sample {
    pub bytes: u64,
    pub elapsed: Duration,
    /// How long the host has waited for a CPU meanwhile.
    pub host_delay: Duration,
    /// How long a process at home usually waits for one.
    pub home_delay: Duration,
    /// The bytes per second that the job's other transfers from this node have reached.
    pub best_speed: f64,
}

impl Sample {
    pub fn new(bytes: u64, elapsed: Duration) -> Sample {
        Sample {
            bytes,
            elapsed,
            ..Sample::default()
        }
    }

    /// The speed that the link has at least. A short transfer may pass a rate limit as one burst.
    pub fn proven_speed(self) -> Option<f64> {
        (self.bytes >= MIN_PROOF).then(|| self.bytes as f64 / self.elapsed.as_secs_f64())
    }
}

pub fn shows_speed(bytes: u64) -> bool {
    bytes >= MIN_SAMPLE
}

#[derive(Clone, Copy, Default)]
pub struct Link {
    round_trip: Option<f64>,
    speed: Option<f64>,
    /// The time since the last sample that has shown the speed.
    age: Duration,
}

impl Link {
    pub fn on_request(&mut self, sample: Sample) {
        let elapsed = sample.elapsed.as_secs_f64();
        self.round_trip = Some(self.round_trip.map_or(elapsed, |it| it.min(elapsed)));
        if !shows_speed(sample.bytes) {
            return;
        }
        let (min, max) = self.possible_speeds(sample);
        let is_guess = std::mem::take(&mut self.age) > FRESH_TIME;
        if min > self.speed() {
            self.speed = Some(min);
        } else if max < self.speed() {
            let measured = self.speed.filter(|_| !is_guess);
            self.speed = Some(measured.map_or(max, |it| it + DECAY * (max - it)));
        }
    }

    /// Returns the factor by which the speed has risen in this time.
    pub fn grow_older(&mut self, elapsed: Duration) -> f64 {
        self.age += elapsed;
        let stale = self.age.saturating_sub(FRESH_TIME).min(elapsed);
        let (before, assumed) = (self.speed(), self.assumed_speed());
        if before < assumed {
            self.speed = Some(assumed.min(before * stale.div_duration_f64(DOUBLING_TIME).exp2()));
        }
        self.speed() / before
    }

    /// Whether the sample would make the link look much slower.
    pub fn is_slow(self, sample: Sample) -> bool {
        shows_speed(sample.bytes) && self.possible_speeds(sample).1 < self.speed() / 2.0
    }

    /// The waits for a CPU may have overlapped the transfer, or have added to it.
    fn possible_speeds(self, sample: Sample) -> (f64, f64) {
        let (bytes, elapsed) = (sample.bytes as f64, sample.elapsed.as_secs_f64());
        let transfer = (elapsed - self.round_trip()).max(elapsed / 8.0);
        let delay = (sample.host_delay + HOME_DELAYS * sample.home_delay).as_secs_f64();
        let max = bytes / (transfer - delay).max(0.0);
        (
            (bytes / transfer).max(sample.best_speed),
            max.max(sample.best_speed),
        )
    }

    /// In seconds.
    pub fn round_trip(self) -> f64 {
        self.round_trip.unwrap_or(0.0)
    }

    /// In bytes per second.
    pub fn speed(self) -> f64 {
        self.speed.unwrap_or(self.assumed_speed())
    }

    fn assumed_speed(self) -> f64 {
        let is_distant = self.round_trip() > 0.005;
        if is_distant { 5e6 } else { 100e6 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_transfer_counts_no_less_than_the_best_of_the_job() {
        let (mut link, best_speed) = (Link::default(), 40e6);
        link.on_request(Sample::new(0, Duration::from_millis(1)));
        link.on_request(Sample {
            best_speed,
            ..Sample::new(450_000, Duration::from_secs(1))
        });
        assert_eq!(link.speed(), best_speed);
    }

    fn sample(elapsed: u64, host_delay: u64, home_delay: u64) -> Sample {
        Sample {
            host_delay: Duration::from_millis(host_delay),
            home_delay: Duration::from_millis(home_delay),
            ..Sample::new(200_000, Duration::from_millis(elapsed))
        }
    }

    /// In MB/s.
    fn speed_after(round_trip_us: u64, samples: &[Sample]) -> f64 {
        let mut link = Link::default();
        link.on_request(Sample::new(0, Duration::from_micros(round_trip_us)));
        samples.iter().for_each(|it| link.on_request(*it));
        (link.speed() / 1e6).round()
    }

    #[test]
    fn waits_for_a_cpu_on_either_node_do_not_slow_the_link() {
        for busy in [sample(20, 19, 0), sample(20, 0, 4), sample(40, 25, 3)] {
            assert_eq!(speed_after(0, &[busy; 50]), 100.0);
            assert_eq!(speed_after(0, &[sample(1, 0, 0), busy, busy]), 200.0);
        }
    }

    #[test]
    fn a_slow_link_or_disk_is_found_on_busy_nodes_too() {
        assert_eq!(speed_after(0, &[sample(100, 0, 0)]), 2.0);
        assert_eq!(speed_after(0, &[sample(122, 10, 2)]), 2.0);
        let mut samples = vec![sample(122, 10, 2); 80];
        samples[0] = sample(1, 0, 0);
        assert_eq!(speed_after(0, &samples), 2.0);
    }

    #[test]
    fn a_wait_that_overlaps_the_transfer_does_not_speed_the_link_up() {
        assert_eq!(speed_after(25_000, &[sample(65, 39, 0); 50]), 5.0);
    }
}
