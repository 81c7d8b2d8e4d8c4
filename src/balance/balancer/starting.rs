//! Where programs start.

use std::net::Ipv4Addr;

use super::{BETTER, Balancer, Choice, HEARD, Subject, least_speed};
use crate::balance::estimate::{Estimate, Offer, Plan, Step, TYPICAL_WORK, estimate};
use crate::balance::ledger::Reply;
use crate::balance::model::{Process, Site};
use crate::balance::pools;
use crate::balance::promises::{Answer, Ask};
use crate::gossip::Time;

/// Nodes that are asked for a program in the hope that they are less full than they were, and all that are asked for one.
const HOPES: u32 = 32;
const QUESTIONS: u32 = 40;
/// Who has refused a program so often is not asked for it again: it has a reason that its load does not tell.
const ENOUGH: u32 = 2;
/// In a tie with a busy home, the start and the I/O of a program may add this part of its time.
const TIE_OVERHEAD: f64 = 0.15;
/// The penalty of home if a process would be frozen there.
const FROZEN: f64 = 100.0;
/// The penalty of a node that should be used only if no other has the memory.
const LAST_RESORT: f64 = 1e6;

impl Balancer {
    /// The best node for a program by what is known, this one if it is as good; nobody is asked.
    pub fn best_for(&self, here: &Site, process: &Process, view: &[Site]) -> Option<Ipv4Addr> {
        let home = Offer::to(process, &self.expected(here));
        let home_s = self.home_s(process, &home);
        let usable = view
            .iter()
            .map(|it| self.ledger.expected(it))
            .filter(|it| it.node != here.node && self.takes(it, process));
        let rated = usable.map(|it| {
            let start = self.remote_start(process, &Offer::to(process, &it), &home);
            (start.total_s(), it.node)
        });
        // Of equal nodes, the last one wins.
        match rated.rev().min_by(|a, b| a.0.total_cmp(&b.0)) {
            Some((seconds, node)) if seconds * BETTER < home_s => Some(node),
            _ => home_s.is_finite().then_some(here.node),
        }
    }

    /// Counts a worker on the node that [`Balancer::node_for_worker`] has chosen.
    pub(crate) fn add_worker(&mut self, process: &Process, node: Ipv4Addr, now: Time) {
        let arriving_mb = match node == process.home {
            true => 0.0,
            false => self.sharing.stored_on(process, node),
        };
        self.ledger.advance(now);
        (self.ledger).add_worker(process, node, arriving_mb.max(process.needs));
        self.links.on_departure(process.id, node);
    }

    /// Chooses the node on which a worker finishes first. `here` lacks the load of the worker's own
    /// job. If a sibling's return has deterred it, it crosses a costly link only for memory.
    pub(crate) fn node_for_worker(
        &mut self,
        here: &Site,
        process: &Process,
        view: &[Site],
        is_deterred: bool,
        now: Time,
    ) -> Ipv4Addr {
        self.ledger.advance(now);
        let (mut good, mut poor) = (Vec::new(), Vec::new());
        for report in view.iter().filter(|it| it.cluster == 0) {
            let site = self.ledger.observe(report);
            // Declared sizes may add up to more than the cluster has.
            let fits = self.takes(&site, process)
                || process.needs > 0.0 && self.takes(&self.ledger.overcommitted(report), process);
            match is_deterred && self.links.is_costly(site.node) {
                true => poor.extend(fits.then_some(site)),
                false => good.extend(fits.then_some(site)),
            }
        }
        good.push(Site {
            mem_free: self.ledger.observe(here).mem_free,
            ..*here
        });
        let home = Offer::effective(&Site {
            running: here.running + self.ledger.census(here.node).active,
            ..*here
        });
        // `pools` accounts for its memory. Others take the tasks while that is being sent.
        let worker = Process {
            memory: 0.0,
            needs: 0.0,
            ..*process
        };
        let (links, fixed) = (&self.links, self.costs);
        // What a sibling has used in a trial says nothing about the work that is left.
        let work = process.work.unwrap_or(TYPICAL_WORK);
        let sharers = self.ledger.count_remote(here.node);
        let seconds = |site: &Site| {
            let plan = Plan {
                step: if site.node == here.node {
                    Step::Stay
                } else {
                    Step::Start
                },
                work,
                costs: links.costs(site.node, fixed),
                sharers,
            };
            estimate(&worker, &plan, &Offer::to(&worker, site), &home).total_s()
        };
        let choose = |sites: &Vec<Site>| {
            pools::choose(&mut self.ledger, sites, (here.node, seconds), process.needs)
        };
        let mut node = [&good, &poor].into_iter().find_map(choose);
        if node.is_none() && process.needs > 0.0 {
            node = pools::roomiest(&mut self.ledger, &[good, poor].concat(), process.needs);
        }
        node.unwrap_or(here.node)
    }

    /// The node that may turn out to be best for a program, if it may be better than home, and the speed to ask of it.
    ///
    /// A process may have ended since a node told how many run there: that is often so, and cheap to ask. So while `hopes` is true, nodes
    /// that may be idle come before those that are said to be full. Else only those count that have answered for this program.
    fn most_promising(
        &self,
        start: u64,
        home: &Offer,
        process: &Process,
        (view, hopes): (&[Site], bool),
    ) -> Option<(Site, f64)> {
        // Of those that promise the same, who has not been asked for the longest time.
        type Key = (f64, f64, Time);
        let mut best: Option<(Offer, Estimate, Key)> = None;
        let home_s = self.home_s(process, home);
        // Home also runs the program's parent, and serves all syscalls. The stream covers young ones.
        let loses_tie = process.work.is_some()
            && !process.is_young()
            && home.site.busy_cpus() >= home.site.cpus;
        let limit_s = |there: Estimate| match loses_tie {
            true => home_s * BETTER + (there.pause_s + there.io_s).min(home_s * TIE_OVERHEAD),
            false => home_s / BETTER,
        };
        for place in view {
            let (heard, place) = (self.ledger.reply(place.node), self.ledger.expected(place));
            let answer = heard.filter(|heard| heard.start == Some(start));
            let out = answer.map_or(!hopes, |answer| answer.refusals >= ENOUGH);
            if out || !self.takes(&place, process) {
                continue;
            }
            let start_with = |running| {
                let offer = Offer::to(process, &Site { running, ..place });
                (offer, self.remote_start(process, &offer, home))
            };
            let surely = start_with(place.running);
            let (offer, hoped) = answer.map_or_else(|| start_with(place.running - 1.0), |_| surely);
            let key = (
                hoped.total_s(),
                surely.1.total_s(),
                heard.map_or(0, |it| it.until),
            );
            if key.0 < limit_s(hoped) && best.is_none_or(|(.., other)| key < other) {
                best = Some((offer, hoped, key));
            }
        }
        best.map(|(offer, hoped, _)| {
            (
                offer.site,
                least_speed(hoped, &offer, limit_s(hoped) * BETTER),
            )
        })
    }

    /// A node answers for a program.
    pub(super) fn hear(&mut self, start: u64, from: Ipv4Addr, answer: &Answer, now: Time) {
        let before = self.ledger.reply(from).filter(|it| it.start == Some(start));
        let mut reply = Reply::new(answer, now + HEARD);
        reply.start = Some(start);
        reply.refusals = before.map_or(0, |it| it.refusals) + u32::from(!answer.yes);
        self.ledger.on_reply(from, reply);
    }

    /// A program that began at a node has ended: who has said since how many run there counted it.
    pub fn ended_at(&mut self, node: Ipv4Addr) {
        self.ledger.on_end(node);
    }

    fn remote_start(&self, process: &Process, at: &Offer, home: &Offer) -> Estimate {
        let mut start = self.time_on(process, (process.home, Step::Start), at, home);
        let process = self.sharing.towards(process, at.site.node);
        let costs = (self.links).costs_for(&process, (process.home, at.site.node), self.costs);
        if !self.links.affords_start(&process, &costs, &self.costs) {
            start.cpu_s *= LAST_RESORT;
        }
        start
    }

    /// The time that a program takes at home, which is infinite if it does not fit.
    fn home_s(&self, process: &Process, home: &Offer) -> f64 {
        let seconds = (self.time_on(process, (process.home, Step::Start), home, home)).total_s();
        match home.site.below_mark(process.demand) {
            true => seconds,
            false => seconds * FROZEN,
        }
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
        self.ledger.advance(now);
        let mut home = self.expected(here);
        if self.unaware {
            home.running = home.running.max(home.cpus);
        }
        let burden = match process.is_young() {
            true => self.stream.burden(&home, now),
            false => 0.0,
        };
        let running = home.running + burden;
        let mut offer = Offer::to(process, &Site { running, ..home });
        // The burden freezes no process.
        offer.site = home;
        // After so many questions everybody wants the same nodes.
        let chosen = (asked < QUESTIONS)
            .then(|| self.most_promising(start, &offer, process, (view, asked < HOPES)))
            .flatten();
        if let Some((place, least)) = chosen {
            return Choice::Ask(self.ask(Subject::Start(start), &place, process, least, now));
        }
        if self.home_s(process, &offer).is_infinite() {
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
