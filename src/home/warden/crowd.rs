//! Trees of many processes: what concerns all of them is done bit by bit, so that nobody waits long for the warden meanwhile.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::home::warden::proc::Moving;
use crate::home::warden::state::{Shaking, Warden};
use crate::wire::control::{Frozen, Place, Target};

/// More movers than this do not take processes out of home at once: each is a process, and they share the same processors and link.
const MOST_LEAVING: usize = 32;
/// So many are told to move before whatever else has come is served.
const AT_ONCE: usize = 8;
/// The longest time between two looks at all of them.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// When a look at all processes that has `begun` then, and is over, is taken again. Of thousands it may take longer than its `period`, and must leave
/// most of the time to their calls.
pub fn next_look(begun: Instant, period: Duration) -> Instant {
    let took = begun.elapsed();
    begun + period.max(took + (7 * took).min(LONGEST_PAUSE))
}

impl Shaking {
    pub fn goes_on(&self) -> bool {
        !self.left.is_empty()
    }
}

impl Warden {
    /// Every process that can move goes to a random place other than where it is. An order that comes before the last one is carried out
    /// adds nothing to it.
    pub fn shake(&mut self, nodes: Vec<Ipv4Addr>) {
        self.shaking.nodes = nodes;
        if !self.shaking.goes_on() {
            self.refresh();
            self.shaking.left = self.procs.keys().copied().collect();
            self.shaking.left.sort_unstable();
        }
    }

    /// Some more of them are told.
    pub fn shake_some(&mut self) {
        let rest = self.shaking.left.len().saturating_sub(AT_ONCE);
        for pid in self.shaking.left.split_off(rest) {
            if let Some(to) = self.another_place(pid) {
                self.order(pid, Moving::new(None, self.with_host(pid, to)));
            }
        }
    }

    fn another_place(&mut self, pid: i32) -> Option<Target> {
        let proc = self.procs.get(&pid)?;
        if proc.native
            // New ones would leave as fast as the others come home.
            || self.gathering.is_some()
            || proc.attends.is_some()
            || proc.moving.is_some()
            || proc.frozen != Frozen::No
        {
            return None;
        }
        let other = |node: &&Ipv4Addr| **node != self.me && proc.place != Place::Away(**node);
        let nodes = self.shaking.nodes.iter().filter(other);
        let home = (proc.place != Place::Home).then_some(Target::Home);
        let places: Vec<Target> = nodes.map(|node| Target::Node(*node)).chain(home).collect();
        self.shaking.choices.pick(&places)
    }

    /// Whether a process cannot leave home yet.
    pub fn must_wait(&self, pid: i32, moving: &Moving) -> bool {
        moving.start.is_none() && self.is_busy() || self.is_waited_for_unseen(pid)
    }

    pub fn wait_to_leave(&mut self, pid: i32) {
        if !self.departures.contains(&pid) {
            self.departures.push_back(pid);
        }
    }

    /// Enough are leaving home.
    pub fn is_busy(&self) -> bool {
        let leaving = self.movers.values().filter(|mover| mover.out.is_some());
        leaving.count() >= MOST_LEAVING
    }

    /// A mover is done, or has ended: who waits to leave does.
    pub fn let_depart(&mut self) {
        for _ in 0..self.departures.len() {
            if self.is_busy() {
                break;
            }
            if let Some(pid) = self.departures.pop_front() {
                self.order_again(pid);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_look_is_not_due_again_when_it_is_over() {
        let (now, period) = (Instant::now(), Duration::from_millis(200));
        assert!(next_look(now, period) >= now + period);
        assert!(next_look(now - period, period) >= now + 7 * period);
        assert!(next_look(now - 100 * period, period) <= Instant::now() + LONGEST_PAUSE);
    }
}
