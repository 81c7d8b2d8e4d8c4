//! Workers that leave their home one after the other, as those of a pool do.
//!
//! One that is on its way is counted where it goes to, but computes nothing there yet, while its move keeps its home busy. With few workers at a time,
//! even counts would leave the other node idle for a quarter of the time.

use super::model::Site;
use crate::gossip::Time;

/// Seconds after which a worker that has left counts `1/e` of what it did.
const MEMORY_S: f64 = 0.5;
/// Each that is on its way is one more at home and one less there; and twice that, as a move takes longer beside others that compute.
const WEIGHT: f64 = 4.0;
/// So many more keep the other node busy. Any more would only wait there.
const MOST: f64 = 2.0;

/// How many workers have lately been on their way at a time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stream {
    on_their_way: f64,
    at: Time,
}

impl Stream {
    /// A worker leaves, which takes so many seconds.
    pub fn leaves(&mut self, seconds: f64, now: Time) {
        self.on_their_way = self.on_their_way(now) + (seconds / MEMORY_S).min(1.0);
        self.at = now;
    }

    fn on_their_way(&self, now: Time) -> f64 {
        let since = now.saturating_sub(self.at) as f64 / 1000.0;
        self.on_their_way * (-since / MEMORY_S).exp()
    }

    /// How many more processes than are counted the next worker is to reckon with at its home. It gets a processor that is idle there in any case.
    pub fn burden(&self, home: &Site, now: Time) -> f64 {
        match home.running.round() >= home.cpus {
            true => (WEIGHT * self.on_their_way(now)).min(MOST),
            false => 0.0,
        }
    }
}
