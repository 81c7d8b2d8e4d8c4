//! Where programs start.

use std::cmp::Reverse;
use std::net::Ipv4Addr;

use super::{AS_REPORTED, BETTER, Balancer, Choice, Heard, Subject, fits};
use crate::balance::model::{Process, Site};
use crate::balance::promises::{Answer, Ask};
use crate::gossip::Time;

/// Nodes that are asked for a program in the hope that they are less full than they were, and all that are asked for one.
const HOPES: u32 = 32;
const QUESTIONS: u32 = 40;
/// Who has refused a program so often is not asked for it again: it has a reason that its load does not tell.
const ENOUGH: u32 = 2;
/// What a node has answered is taken to be newer than its report for so many milliseconds.
const HEARD: Time = 1000;
/// What a place at home is worth where somebody would be frozen for it.
const FROZEN: f64 = 0.01;

/// If its syscalls would leave a worker less of its speed even on a LAN, they cost home as much as
/// running it would.
const MIN_EFFICIENCY: f64 = 0.5;

impl Heard {
    fn upon(&self, place: &Site) -> Site {
        Site {
            running: self.running,
            mem_free: self.free,
            ..*place
        }
    }
}

impl Balancer {
    /// The best node for a program by what is known, this one if it is as good; nobody is asked.
    pub fn best_for(&self, here: &Site, process: &Process, view: &[Site]) -> Option<Ipv4Addr> {
        let home = self.expected(here);
        let at_home = rate_at_home(&home, process, 0.0);
        match self.best_start(here, process, view) {
            Some(place) if self.start_rate(place, process) > at_home * BETTER => Some(place.node),
            _ => (at_home > 0.0).then_some(here.node),
        }
    }

    /// Chooses the node on which a worker finishes first. `here` lacks the load of the worker's own
    /// job. If a sibling's return has deterred it, it crosses a slow link only for memory.
    pub(crate) fn place_worker(
        &mut self,
        here: &Site,
        process: &Process,
        view: &[Site],
        is_deterred: bool,
        now: Time,
    ) -> Ipv4Addr {
        let usable = view
            .iter()
            .filter(|it| it.cluster == 0 && self.takes(it, process));
        let (mut good, poor): (Vec<Site>, Vec<Site>) = usable.partition(|site| {
            !(is_deterred && self.links.get(site.node).is_some())
                && process.away(site, &self.costs) >= MIN_EFFICIENCY
        });
        good.push(*here);
        let (links, costs, remote) = (&self.links, self.costs, self.pools.count_remote(here.node));
        let speed = |site: &Site| match site.node == here.node {
            true => site.rate(0.0),
            false => links.worker_speed(process, site, remote, costs),
        };
        let choose = |sites: &Vec<Site>| {
            self.pools
                .choose(sites, (here.node, speed), process.needs, now)
        };
        let mut node = [&good, &poor].into_iter().find_map(choose);
        if node.is_none() && process.needs > 0.0 {
            node = self.pools.roomiest(&[good, poor].concat(), process.needs);
        }
        let node = node.unwrap_or(here.node);
        self.pools.add(process, node, now);
        self.links.on_departure(process.id, node);
        node
    }

    /// Where a program gets most, of other nodes.
    fn best_start<'a>(&self, here: &Site, process: &Process, view: &'a [Site]) -> Option<&'a Site> {
        let usable = view
            .iter()
            .filter(|place| place.node != here.node && self.takes(place, process));
        let rate = |place: &Site| self.start_rate(place, process);
        usable.max_by(|a, b| rate(a).total_cmp(&rate(b)))
    }

    /// The node that may turn out to be best for a program, if it may be better than home, and what the program may get there.
    ///
    /// A process may have ended since a node told how many run there: that is often so, and cheap to ask. So while `hopes` is true, nodes
    /// that may be idle come before those that are said to be full. Else only those count that have answered for this program.
    fn most_promising(
        &self,
        start: u64,
        at_home: f64,
        process: &Process,
        (view, hopes): (&[Site], bool),
    ) -> Option<(Site, f64)> {
        // Of those that promise the same, who has not been asked for the longest time.
        type Key = (f64, f64, Reverse<Time>);
        let mut best: Option<(Site, Key)> = None;
        for place in view {
            let heard = self.heard.get(&place.node);
            let place = heard.map_or(*place, |heard| heard.upon(place));
            let answer = heard.filter(|heard| heard.start == start);
            let out = answer.map_or(!hopes, |answer| answer.refusals >= ENOUGH);
            if out || !self.takes(&place, process) {
                continue;
            }
            let surely = self.start_rate(&place, process);
            let hoped = if answer.is_some() {
                surely
            } else {
                let process = self.sharing.towards(process, place.node);
                self.links
                    .started(&process, &place, process.finds(&place, 0.0), self.costs)
            };
            let key = (hoped, surely, Reverse(heard.map_or(0, |heard| heard.until)));
            if hoped > at_home * BETTER && best.is_none_or(|(_, other)| key > other) {
                best = Some((place, key));
            }
        }
        best.map(|(place, (hoped, ..))| (place, hoped))
    }

    /// A node answers for a program.
    pub(super) fn hear(&mut self, start: u64, from: Ipv4Addr, answer: &Answer, now: Time) {
        let before = self.heard.get(&from).filter(|heard| heard.start == start);
        let refusals = before.map_or(0, |heard| heard.refusals) + u32::from(!answer.yes);
        let heard = Heard {
            start,
            refusals,
            running: f64::from(answer.running) / 100.0,
            free: f64::from(answer.free),
            until: now + HEARD,
        };
        self.heard.insert(from, heard);
    }

    /// A program that began at a node has ended: who has said since how many run there counted it.
    pub fn ended_at(&mut self, node: Ipv4Addr) {
        if let Some(heard) = self.heard.get_mut(&node) {
            heard.running = (heard.running - 1.0).max(0.0);
        }
    }

    /// What a program that starts gets at another node.
    fn start_rate(&self, place: &Site, process: &Process) -> f64 {
        let process = self.sharing.towards(process, place.node);
        self.links
            .started(&process, place, process.finds(place, 1.0), self.costs)
    }

    /// Where a program is best started; `process` is what is known of it, `view` leaves this node out, and so many were asked already.
    pub fn place(
        &mut self,
        start: u64,
        here: &Site,
        process: &Process,
        (view, asked): (&[Site], u32),
        now: Time,
    ) -> Choice {
        self.heard.retain(|_, heard| heard.until > now);
        let mut home = self.expected(here);
        if self.unaware {
            home.running = home.running.max(home.cpus);
        }
        let burden = match process.is_young() {
            true => self.stream.burden(&home, now),
            false => 0.0,
        };
        let at_home = rate_at_home(&home, process, burden);
        // After so many questions everybody wants the same nodes.
        let chosen = (asked < QUESTIONS)
            .then(|| self.most_promising(start, at_home, process, (view, asked < HOPES)))
            .flatten();
        if let Some((place, rate)) = chosen {
            let gets = (at_home * BETTER).max(rate * AS_REPORTED);
            let charged = self.sharing.towards(process, place.node);
            let least = charged.must_find(&place, gets, &self.links.costs(place.node, self.costs));
            return Choice::Ask(self.ask(Subject::Start(start), &place, process, least, now));
        }
        if at_home == 0.0 {
            return Choice::Nowhere;
        }
        if process.work.is_some() {
            // Whoever starts it sees it come and go.
            return Choice::Here;
        }
        // As if it had been asked for: others are not to take the place meanwhile.
        let ask = Ask {
            id: 0,
            demand: 1000,
            memory: process.size() as u32,
            start: true,
            home: here.node,
            worth: 0,
        };
        self.promises.promise(here.node, ask, now);
        Choice::Here
    }
}

/// What it gets at its home: nothing where its memory is not, next to nothing where it, or another, would be frozen. `burden`: what runs there
/// besides what is counted.
fn rate_at_home(home: &Site, process: &Process, burden: f64) -> f64 {
    let rate = process.finds(home, 1.0 + burden);
    match (fits(home, process), home.below_mark(process.demand)) {
        (false, _) => 0.0,
        (true, false) => rate * FROZEN,
        (true, true) => rate,
    }
}
