//! Cluster totals over time, in a fixed amount of memory.

use std::collections::VecDeque;

use serde::Serialize;

/// The names of a sample's values.
const COLUMNS: [&str; 7] = [
    "running",
    "cpus",
    "memory_used",
    "memory_total",
    "guests",
    "waiting",
    "migrations_per_minute",
];

/// An unknown value is NaN, which is `null` in JSON.
pub type Sample = [f64; COLUMNS.len()];

/// The mean of the samples in each interval of `step` seconds, for the last `span` seconds.
#[derive(Serialize)]
pub struct Series {
    columns: &'static [&'static str],
    step: u64,
    span: u64,
    /// The start of each interval in seconds since the epoch, and its means.
    points: VecDeque<(u64, Sample)>,
    latest: Option<Sample>,
    /// How many known values each mean of the last point includes.
    #[serde(skip)]
    counts: Sample,
}

impl Series {
    fn new(step: u64, span: u64) -> Series {
        Series {
            columns: &COLUMNS,
            step,
            span,
            points: VecDeque::new(),
            latest: None,
            counts: Sample::default(),
        }
    }

    fn add(&mut self, time: u64, sample: Sample) {
        self.latest = Some(sample);
        let start = time - time % self.step;
        if self.points.back().is_none_or(|(last, _)| *last != start) {
            // Later points exist if the clock was set back.
            self.points
                .retain(|(at, _)| *at < start && at + self.span > start);
            self.points.push_back((start, [f64::NAN; COLUMNS.len()]));
            self.counts = Sample::default();
        }
        let last = self.points.len() - 1;
        let means = self.points[last].1.iter_mut().zip(&mut self.counts);
        for ((mean, count), value) in means.zip(sample).filter(|(_, value)| !value.is_nan()) {
            *count += 1.0;
            *mean = if mean.is_nan() {
                value
            } else {
                *mean + (value - *mean) / *count
            };
        }
    }
}

pub struct History {
    pub recent: Series,
    pub day: Series,
}

impl Default for History {
    fn default() -> History {
        History {
            recent: Series::new(4, 600),
            day: Series::new(60, 86_400),
        }
    }
}

impl History {
    pub fn add(&mut self, time: u64, sample: Sample) {
        self.recent.add(time, sample);
        self.day.add(time, sample);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_day_is_kept() {
        let mut day = History::default().day;
        for time in (0..90_000).step_by(30) {
            day.add(time, Sample::default());
        }
        assert_eq!((day.points.len(), day.points[0].0), (1440, 3600));
        day.add(3660, Sample::default());
        assert_eq!(day.points.len(), 2, "after the clock was set back");
    }

    #[test]
    fn a_point_is_the_mean_of_the_known_values() {
        let mut series = Series::new(60, 600);
        for value in [f64::NAN, 1.0, f64::NAN, 5.0] {
            series.add(61, [value; COLUMNS.len()]);
        }
        assert_eq!(series.points, [(60, [3.0; COLUMNS.len()])]);
    }
}
