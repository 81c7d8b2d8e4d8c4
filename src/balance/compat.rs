//! Published methods that the policy no longer uses.

use super::model::{Costs, Process, Site};

impl Process {
    /// The speed that counts at a node with `more` further processes, this one included.
    pub fn finds(&self, at: &Site, more: f64) -> f64 {
        match self.is_young() {
            true => at.worth(more - 1.0),
            false => at.rate(more),
        }
    }

    /// The mean speed of a program that starts on a remote node of this `rate`.
    pub fn started(&self, at: &Site, rate: f64, costs: &Costs) -> f64 {
        let rate = rate * self.abroad(at);
        self.work
            .map_or(rate, |work| work / (work / rate + self.delay(work, costs)))
    }

    /// The inverse of [`Process::started`].
    pub fn must_find(&self, at: &Site, gets: f64, costs: &Costs) -> f64 {
        let rate = match self.work {
            Some(work) => work / (work / gets - self.delay(work, costs)).max(f64::MIN_POSITIVE),
            None => gets,
        };
        rate / self.abroad(at)
    }

    fn delay(&self, work: f64, costs: &Costs) -> f64 {
        self.way(costs) + work * (self.stretched(costs) - 1.0)
    }
}
