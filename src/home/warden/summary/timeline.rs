//! What a job has done on each node, over time. This module does no I/O.
//!
//! Its size is bounded: when the intervals run out, each two become one.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::ops::Range;

const MAX_INTERVALS: usize = 256;
/// Further nodes share one lane.
const MAX_NODES: usize = 129;
const MAX_LOSSES: usize = 100;
const FIRST_WIDTH: f64 = 0.25;

/// What has happened on a node in some time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Activity {
    /// In seconds, summed over the workers: how long they were there, and waited for a CPU or for home.
    pub present: f64,
    pub waiting_for_cpu: f64,
    pub waiting_for_home: f64,
    /// The CPU seconds of all processes.
    pub computing: f64,
    /// The bytes that the node has sent and received. For a server, only those exchanged with home.
    pub sent: f64,
    pub received: f64,
    /// The highest sample, in bytes.
    pub memory: u64,
    pub arrivals: u32,
    pub losses: u32,
}

impl Activity {
    /// Adds the given `share` of what has happened at another time.
    pub fn add(&mut self, other: &Activity, share: f64) {
        self.present += share * other.present;
        self.waiting_for_cpu += share * other.waiting_for_cpu;
        self.waiting_for_home += share * other.waiting_for_home;
        self.computing += share * other.computing;
        self.sent += share * other.sent;
        self.received += share * other.received;
        self.memory = self.memory.max(other.memory);
        self.arrivals = self.arrivals.saturating_add(other.arrivals);
        self.losses = self.losses.saturating_add(other.losses);
    }
}

pub struct Lane {
    /// `None` for the nodes beyond [`MAX_NODES`].
    pub node: Option<Ipv4Addr>,
    /// It ends with the node's last activity.
    pub intervals: Vec<Activity>,
}

/// A process has lost its node.
#[derive(Clone, Copy)]
pub struct Loss {
    pub seconds: f64,
    pub node: Ipv4Addr,
    pub pid: i32,
    pub was_recovered: bool,
}

/// Times are in seconds since the start of the job.
pub struct Timeline {
    width: f64,
    /// Home is first.
    lanes: Vec<Lane>,
    indices: HashMap<Ipv4Addr, usize>,
    losses: Vec<Loss>,
}

impl Timeline {
    pub fn new(home: Ipv4Addr) -> Timeline {
        let mut timeline = Timeline {
            width: FIRST_WIDTH,
            lanes: Vec::new(),
            indices: HashMap::new(),
            losses: Vec::new(),
        };
        timeline.lane_of(home);
        timeline
    }

    pub fn width(&self) -> f64 {
        self.width
    }

    pub fn lanes(&self) -> &[Lane] {
        &self.lanes
    }

    /// The first ones. The lanes count all.
    pub fn losses(&self) -> &[Loss] {
        &self.losses
    }

    /// Spreads the activities, which must have no arrivals or losses, evenly over `period`.
    pub fn add(&mut self, period: Range<f64>, all: impl IntoIterator<Item = (Ipv4Addr, Activity)>) {
        let mut by_lane = HashMap::<usize, Activity>::new();
        for (node, activity) in all {
            let sum = by_lane.entry(self.lane_of(node)).or_default();
            let memory = sum.memory.saturating_add(activity.memory);
            sum.add(&activity, 1.0);
            sum.memory = memory;
        }
        let (start, end) = (period.start.clamp(0.0, period.end), period.end);
        let last = self.index_of(end);
        for index in self.index_of(start)..=last {
            let (from, to) = (index as f64 * self.width, (index + 1) as f64 * self.width);
            let share = match end > start {
                true => (end.min(to) - start.max(from)) / (end - start),
                false => 1.0,
            };
            for (lane, activity) in &by_lane {
                self.at(*lane, index).add(activity, share);
            }
        }
    }

    pub fn on_arrival(&mut self, seconds: f64, node: Ipv4Addr) {
        let (lane, index) = (self.lane_of(node), self.index_of(seconds));
        self.at(lane, index).arrivals += 1;
    }

    pub fn on_loss(&mut self, loss: Loss) {
        let (lane, index) = (self.lane_of(loss.node), self.index_of(loss.seconds));
        self.at(lane, index).losses += 1;
        if self.losses.len() < MAX_LOSSES {
            self.losses.push(loss);
        }
    }

    fn lane_of(&mut self, node: Ipv4Addr) -> usize {
        if let Some(index) = self.indices.get(&node) {
            return *index;
        }
        let index = self.lanes.len().min(MAX_NODES);
        if index == self.lanes.len() {
            let (node, intervals) = ((index < MAX_NODES).then_some(node), Vec::new());
            self.indices.extend(node.map(|it| (it, index)));
            self.lanes.push(Lane { node, intervals });
        }
        index
    }

    /// Widens the intervals until there is one for this time.
    fn index_of(&mut self, seconds: f64) -> usize {
        while seconds >= self.width * MAX_INTERVALS as f64 {
            self.width *= 2.0;
            for lane in &mut self.lanes {
                lane.intervals = Vec::from_iter(lane.intervals.chunks(2).map(total));
            }
        }
        (seconds / self.width) as usize
    }

    fn at(&mut self, lane: usize, index: usize) -> &mut Activity {
        let intervals = &mut self.lanes[lane].intervals;
        intervals.resize(intervals.len().max(index + 1), Activity::default());
        &mut intervals[index]
    }
}

pub fn total(intervals: &[Activity]) -> Activity {
    let mut sum = Activity::default();
    intervals.iter().for_each(|it| sum.add(it, 1.0));
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn computing(seconds: f64) -> Activity {
        Activity {
            computing: seconds,
            memory: 10,
            ..Activity::default()
        }
    }

    #[test]
    fn an_activity_is_spread_over_its_period() {
        let home = Ipv4Addr::from(1);
        let mut timeline = Timeline::new(home);
        timeline.add(0.125..0.625, [(home, computing(4.0))]);
        timeline.add(0.8..0.8, [(home, computing(7.0))]);
        let found = Vec::from_iter(timeline.lanes[0].intervals.iter().map(|it| it.computing));
        assert_eq!(found, [1.0, 2.0, 1.0, 7.0]);
    }

    #[test]
    fn the_size_is_bounded_and_nothing_is_lost() {
        let mut timeline = Timeline::new(Ipv4Addr::from(0));
        for hour in 0..100 {
            let period = f64::from(hour) * 3600.0..f64::from(hour + 1) * 3600.0;
            timeline.on_arrival(period.start, Ipv4Addr::from(0));
            timeline.add(period, (0..200).map(|it| (it.into(), computing(1.0))));
        }
        assert_eq!(timeline.lanes.len(), MAX_NODES + 1);
        assert!((timeline.lanes.iter()).all(|it| it.intervals.len() <= MAX_INTERVALS));
        let [home, rest] = [0, MAX_NODES].map(|it| total(&timeline.lanes[it].intervals));
        let others = (200 - MAX_NODES) as u64;
        assert_eq!(
            (home.computing.round(), home.memory, home.arrivals),
            (100.0, 10, 100)
        );
        assert_eq!(
            (rest.computing.round() as u64, rest.memory),
            (100 * others, 10 * others)
        );
    }
}
