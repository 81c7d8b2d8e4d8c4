//! The recent values of an amount of memory, in bytes.

use std::collections::VecDeque;
use std::ops::Sub;
use std::time::Duration;

const MAX_AGE: Duration = Duration::from_secs(120);

/// `T` is the time of a sample.
pub(crate) struct Trend<T>(VecDeque<(T, i64)>);

impl<T> Default for Trend<T> {
    fn default() -> Trend<T> {
        Trend(VecDeque::new())
    }
}

impl<T: Copy + Sub<Output = Duration>> Trend<T> {
    pub(crate) fn record(&mut self, now: T, bytes: i64) {
        while self.0.get(1).is_some_and(|it| now - it.0 > MAX_AGE) {
            self.0.pop_front();
        }
        self.0.push_back((now, bytes));
    }

    /// The value at `age` before the last one. It is taken to be constant before the first.
    fn at(&self, age: Duration) -> i64 {
        let Some(&(now, _)) = self.0.back() else {
            return 0;
        };
        let next = self.0.partition_point(|it| now - it.0 > age);
        let (to, last) = self.0[next];
        let Some((from, first)) = next.checked_sub(1).map(|it| self.0[it]) else {
            return last;
        };
        let part = (age - (now - to)).div_duration_f64(to - from);
        last - ((last - first) as f64 * part) as i64
    }

    /// The growth in the time of `length` that ended `age` ago.
    pub(crate) fn growth(&self, length: Duration, age: Duration) -> u64 {
        (self.at(age) - self.at(age + length)).max(0) as u64
    }

    /// The growth within `horizon`, at the lowest rate of the last three periods.
    pub(crate) fn project(&self, period: Duration, horizon: Duration) -> u64 {
        let [a, b, c] = [0, 1, 2].map(|it| self.growth(period, it * period));
        (a.min(b).min(c) as f64 * horizon.div_duration_f64(period)) as u64
    }
}
