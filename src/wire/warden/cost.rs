//! What recovery points cost. A host and its warden exchange such amounts.

use std::ops::{Add, Sub};

/// The unit of the packed form, in seconds.
const TICK: f64 = 1e-5;

/// Both parts are in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Cost {
    /// The time that a process loses.
    pub time: f64,
    /// The time for which the link to home is busy.
    pub link: f64,
}

impl Cost {
    pub const ZERO: Cost = Cost::new(0.0, 0.0);

    pub const fn new(time: f64, link: f64) -> Cost {
        Cost { time, link }
    }

    pub fn min(self, other: Cost) -> Cost {
        Cost::new(self.time.min(other.time), self.link.min(other.link))
    }

    pub fn max(self, other: Cost) -> Cost {
        Cost::new(self.time.max(other.time), self.link.max(other.link))
    }

    /// Rounds up. The result is not negative as an `i64`.
    pub fn pack(self) -> u64 {
        let ticks = |seconds: f64| ((seconds / TICK).ceil() as u64).min(i32::MAX as u64);
        ticks(self.time) << 32 | ticks(self.link)
    }

    pub fn unpack(word: u64) -> Cost {
        let seconds = |ticks: u64| f64::from(ticks as u32) * TICK;
        Cost::new(seconds(word >> 32), seconds(word))
    }
}

impl Add for Cost {
    type Output = Cost;

    fn add(self, other: Cost) -> Cost {
        Cost::new(self.time + other.time, self.link + other.link)
    }
}

impl Sub for Cost {
    type Output = Cost;

    fn sub(self, other: Cost) -> Cost {
        Cost::new(self.time - other.time, self.link - other.link)
    }
}

/// What the protection of a process has sent and covered since its last report.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Usage {
    pub bytes: u64,
    pub protected_ns: u64,
    pub cpu_ns: u64,
}

impl Usage {
    const MAX_KB: u64 = (1 << 24) - 1;
    const MAX_MS: u64 = (1 << 20) - 1;

    /// In kilobytes and milliseconds.
    pub fn pack(self) -> u64 {
        let ms = |ns: u64| ns.div_ceil(1_000_000).min(Self::MAX_MS);
        self.bytes.div_ceil(1000).min(Self::MAX_KB) << 40
            | ms(self.protected_ns) << 20
            | ms(self.cpu_ns)
    }

    pub fn unpack(word: u64) -> Usage {
        Usage {
            bytes: (word >> 40) * 1000,
            protected_ns: (word >> 20 & Self::MAX_MS) * 1_000_000,
            cpu_ns: (word & Self::MAX_MS) * 1_000_000,
        }
    }
}
