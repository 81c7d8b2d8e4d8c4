//! The policy at work: what runs here is weighed once in a second, others are asked, and what is agreed is ordered.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::admission::Origin;
use super::profiles::Profiles;
use super::state::{Balancing, Newcomers, Server, Starts, Weighing};
use crate::balance::{Ask, Asking, Balancer, Bargain, Costs, Granted, Process, Site, Subject};
use crate::config::Member;
use crate::gossip::{Known, Load, Note};
use crate::sys::process;
use crate::wire::codec;
use crate::wire::control::{FromMosd, Outcome, Target, Weighed};

/// Time between two weighings.
const WEIGH_EVERY: Duration = Duration::from_secs(1);
/// How long wardens and hosts may take to answer.
const WEIGH_WAIT: Duration = Duration::from_millis(500);
/// Wardens and hosts have found another mosd after this time: they try every half second.
const FOUND: Duration = Duration::from_secs(2);
/// Reports that are older are not acted on.
const FRESH: Duration = Duration::from_secs(10);
/// Other nodes that are looked at in one turn, chosen at random.
const LOOK_AT: usize = 24;

impl Balancing {
    /// `former`: another mosd was here before, whose processes may still be.
    pub fn new(moves: bool, former: bool, now: Instant) -> Balancing {
        let costs = Costs::default();
        let (balancer, known_from) = match former {
            false => (Balancer::new(costs), now),
            true => (Balancer::taking_over(costs), now + FOUND),
        };
        Balancing {
            moves,
            balancer,
            starts: Starts::default(),
            profiles: Profiles::default(),
            begun: Newcomers::default(),
            started: now,
            known_from,
            next: now + WEIGH_EVERY,
            last: 0,
            weighing: None,
            weighed: Vec::new(),
            processes: HashMap::new(),
            orders: HashMap::new(),
        }
    }

    pub fn time(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started).as_millis() as u64
    }

    /// Processes of this node that compute, as they were last weighed, and those that have begun since.
    pub fn running(&self) -> f64 {
        let own = self.begun.own.keys();
        let own = own.filter(|pid| process::exists(**pid)).count();
        self.profiles.running() + (own + self.begun.hosts.len()) as f64
    }

    /// Looks which programs have ended that began elsewhere: there is more room where they were.
    pub fn see_ends(&mut self) {
        let ended = self.begun.away.extract_if(|pid, _| !process::exists(*pid));
        for (_, node) in ended {
            self.balancer.ended_at(node);
        }
    }

    /// A guest has come to this host: a promise is kept.
    pub fn guest_comes(&mut self, host: usize) {
        self.begun.hosts.insert(host);
        self.balancer.arrived();
    }

    /// A process of this warden is not to be in its own way, nor is the place that was kept for the first one of its tree.
    pub fn is_to_be_placed(&mut self, warden: usize, pid: i32) {
        self.begun.own.remove(&pid);
        self.profiles.forget(pid);
        let weighed = self.weighed.iter().any(|(owner, _)| *owner == warden);
        if !weighed && self.begun.wardens.insert(warden) {
            self.balancer.arrived();
        }
    }

    /// The guest of this host is gone. Its process may still be there, for the next program.
    pub fn guest_goes(&mut self, host: usize) {
        self.begun.hosts.remove(&host);
        for (_, guest) in self.weighed.extract_if(.., |(owner, _)| *owner == host) {
            self.profiles.forget(guest.pid);
        }
        if let Some(weighing) = &mut self.weighing {
            weighing.procs.retain(|(owner, _)| *owner != host);
        }
    }

    /// Measures what wardens and hosts have found.
    fn measure(&mut self, weighing: &Weighing, now: Instant) {
        let (found, asked) = (&weighing.procs, weighing.until - WEIGH_WAIT);
        let here: Vec<Weighed> = found.iter().map(|(_, weighed)| *weighed).collect();
        for new in self.profiles.measure(&here, now) {
            // Others have been counted as they came.
            if new.home.is_none() && !self.begun.own.contains_key(&new.pid) {
                self.balancer.arrived();
            }
        }
        for (owner, weighed) in found {
            if self.begun.own.remove(&weighed.pid).is_some() {
                self.profiles.computes(weighed.pid);
            }
            self.begun.hosts.remove(owner);
        }
        // Who began before and was not found computes no more, unless its warden was too busy to look.
        self.begun.own.retain(|pid, (warden, since)| {
            *since > asked || weighing.missing.contains(warden) && process::exists(*pid)
        });
    }

    /// Their megabytes, those that wait included.
    pub fn memory(&self) -> f64 {
        self.profiles.memory()
    }

    /// Share of its time that a process computes, as it was last weighed.
    pub fn demand(&self, pid: i32) -> f64 {
        let process = self.processes.get(&(pid as u64));
        process.map_or(0.0, |(_, process)| process.demand)
    }

    /// When there is something to do next.
    pub fn next(&self) -> Instant {
        let answers = self.weighing.as_ref().map(|weighing| weighing.until);
        let sooner = answers.into_iter().chain(self.starts.next_turn);
        sooner.fold(self.next, Instant::min)
    }
}

impl Server {
    /// What this node tells of itself: itself as it will be when those have come who were promised a place.
    pub(super) fn own_load(&self) -> Load {
        let load = self.load();
        let place = self
            .balancing
            .balancer
            .expected(&Site::new(self.config.address, &load));
        Load {
            load: Load::standardized((place.running * 100.0) as u32, load.speed, load.cpus),
            mem_free: place.mem_free.max(0.0) as u32,
            ..load
        }
    }

    /// This node as it is.
    pub(super) fn own_place(&self) -> Site {
        let place = Site::new(self.config.address, &self.load());
        Site {
            most: self.red_mark(&place),
            ..place
        }
    }

    /// This node as processes of `home` find it: guests of lower priority leave when they come.
    fn own_place_for(&self, home: Ipv4Addr) -> Site {
        let place = self.own_place();
        Site {
            running: (place.running - self.yielding_to(self.origin(home))).max(0.0),
            blocked: self.refusal(home).is_some(),
            ..place
        }
    }

    /// Guests that compute and leave for processes of that origin, as a number of processes.
    pub(super) fn yielding_to(&self, origin: Origin) -> f64 {
        let processes = self.balancing.processes.values();
        processes
            .filter(|(_, process)| {
                process.cluster != 0 && self.origin(process.home).priority() > origin.priority()
            })
            .map(|(_, process)| process.demand)
            .sum()
    }

    /// The host of each guest that runs here, whose it is, and what share of its time it computes.
    pub(super) fn guests_by_host(&self) -> Vec<(usize, Origin, f64)> {
        let me = self.config.address;
        let processes = self.balancing.processes.values();
        let guests = processes.filter(|(_, process)| process.home != me);
        guests
            .map(|(host, process)| (*host, self.origin(process.home), process.demand))
            .collect()
    }

    /// The cluster of a node as a number, 0 being this node's; the greatest for those that are in none.
    fn cluster_of(&self, node: Ipv4Addr) -> u16 {
        let partners = &self.config.partners;
        match self.config.member(node) {
            Some(Member::Own) => 0,
            Some(Member::Partner(partner)) => {
                let at = partners.iter().position(|other| other.name == partner.name);
                at.map_or(u16::MAX, |at| at as u16 + 1)
            }
            None => u16::MAX,
        }
    }

    /// Another node by its report.
    fn place_of(&self, known: &Known<Load>) -> Site {
        let place = Site::new(known.node, &known.info);
        let cluster = self.cluster_of(known.node);
        let yielding = if cluster == 0 { known.info.yielding } else { 0 };
        Site {
            running: (place.running - f64::from(yielding) / 100.0).max(0.0),
            cluster,
            ours: self.forbidden(known.node).is_none(),
            cpu: self.processors.of(known.node),
            ..place
        }
    }

    /// At most `most` other nodes that can be reached, by fresh reports.
    pub(super) fn view(&mut self, most: usize, now: Instant) -> Vec<Site> {
        let foreign = |(_, process): &(usize, Process)| process.cluster != 0;
        let guests = self.balancing.processes.values().any(foreign);
        let usable = |node: Ipv4Addr| {
            self.reach.why_not(node).is_none() && (guests || self.forbidden(node).is_none())
        };
        let known = self.neighbours.sample(most, FRESH, now, usable);
        self.learn_processors(known.iter().map(|known| known.node), now);
        known.iter().map(|known| self.place_of(known)).collect()
    }

    /// Lets the policy's time pass.
    pub(super) fn balance_tick(&mut self, now: Instant) {
        if self
            .balancing
            .weighing
            .as_ref()
            .is_some_and(|weighing| weighing.until <= now)
        {
            self.weighed(now);
        }
        if self.balancing.starts.next_turn.is_some_and(|at| at <= now) {
            self.take_turns(now);
        }
        if now < self.balancing.next {
            return;
        }
        self.balancing.next = now + WEIGH_EVERY;
        let time = self.balancing.time(now);
        for lost in self.balancing.balancer.expire(time) {
            if let Subject::Start(start) = lost {
                self.start_unanswered(start, now);
            }
        }
        self.starts_again(now);
        let weighs = self.balancing.moves || self.meter.own_only() || self.freezes();
        if weighs && self.balancing.weighing.is_none() {
            self.weigh(now);
        } else if !weighs && now >= self.balancing.known_from {
            self.balancing.balancer.aware();
        }
    }

    /// Asks wardens and hosts what runs here.
    fn weigh(&mut self, now: Instant) {
        let owners = self.owners();
        self.balancing.last += 1;
        let id = self.balancing.last;
        self.balancing.weighing = Some(Weighing {
            id,
            missing: owners.iter().copied().collect(),
            procs: Vec::new(),
            until: now + WEIGH_WAIT,
        });
        for owner in &owners {
            self.send(*owner, &FromMosd::Weigh { id }, None);
        }
        if owners.is_empty() {
            self.weighed(now);
        }
    }

    /// A warden or host answers.
    pub(super) fn weights(&mut self, owner: usize, id: u64, mut procs: Vec<Weighed>) {
        for weighed in &mut procs {
            // By the address that it has here.
            weighed.home = weighed.home.map(|home| self.here(home));
        }
        self.hold_former(owner, &mut procs);
        let Some(weighing) = self
            .balancing
            .weighing
            .as_mut()
            .filter(|weighing| weighing.id == id)
        else {
            return;
        };
        if weighing.missing.remove(&owner) {
            weighing
                .procs
                .extend(procs.into_iter().map(|weighed| (owner, weighed)));
        }
        if weighing.missing.is_empty() {
            self.weighed(Instant::now());
        }
    }

    /// All have answered who will.
    fn weighed(&mut self, now: Instant) {
        let Some(mut weighing) = self.balancing.weighing.take() else {
            return;
        };
        // Of those who are late their processes are taken to be as they were.
        let late = |(owner, _): &&(usize, Weighed)| weighing.missing.contains(owner);
        let before = self.balancing.weighed.iter().filter(late);
        weighing
            .procs
            .extend(before.filter(|(owner, _)| self.clients.contains_key(owner)));
        self.balancing.weighed.clone_from(&weighing.procs);

        let own = |(_, weighed): &&(usize, Weighed)| weighed.home.is_none();
        let own: Vec<(usize, Weighed)> = weighing.procs.iter().filter(own).copied().collect();
        weighing
            .procs
            .retain(|(_, weighed)| !weighed.frozen.is_frozen());
        self.balancing.measure(&weighing, now);
        self.meter.look_at_memory(self.balancing.memory());
        let place = self.own_place();
        let me = self.config.address;
        let own_cpu = self.processors.own();
        let known = |(owner, weighed): &(usize, Weighed)| {
            let weighed = &Weighed {
                needs: weighed.needs.or(Some(own_cpu)),
                ..*weighed
            };
            let process = self
                .balancing
                .profiles
                .process(weighed, me, place.speed, now)?;
            let cluster = self.cluster_of(process.home);
            let process = Process { cluster, ..process };
            Some((process.id, (*owner, process)))
        };
        let processes: HashMap<u64, (usize, Process)> =
            weighing.procs.iter().filter_map(known).collect();
        let gone: Vec<u64> = self
            .balancing
            .processes
            .keys()
            .filter(|id| !processes.contains_key(id))
            .copied()
            .collect();
        for id in gone {
            self.balancing.balancer.left(id);
        }
        let orders = &mut self.balancing.orders;
        orders.retain(|_, id| processes.contains_key(id));
        self.balancing.processes = processes;
        // Those who came after the questions were sent have not been asked.
        if weighing.until >= self.balancing.known_from + WEIGH_WAIT {
            self.balancing.balancer.aware();
        }
        if self.balancing.balancer.is_aware() {
            self.consider_freezing(&own, &place, now);
        }
        if self.balancing.moves {
            self.consider(&place, now);
        }
    }

    fn consider(&mut self, place: &Site, now: Instant) {
        let view = self.view(LOOK_AT, now);
        let me = self.config.address;
        let (own_may, guests_may) = self.policy.modes.may_leave();
        let processes: Vec<Process> = self
            .balancing
            .processes
            .values()
            .map(|(_, process)| Process {
                movable: process.movable
                    && if process.home == me {
                        own_may
                    } else {
                        guests_may
                    },
                ..*process
            })
            .collect();
        let time = self.balancing.time(now);
        for asking in self
            .balancing
            .balancer
            .consider(place, &processes, &view, time)
        {
            self.ask_node(&asking, now);
        }
    }

    pub(super) fn ask_node(&mut self, asking: &Asking, now: Instant) {
        let ask = Ask {
            home: self.name(asking.ask.home),
            ..asking.ask
        };
        let note = codec::encode(&Bargain::Ask(ask));
        self.neighbours.send_note(asking.to, note, now);
    }

    /// Another node's policy speaks to ours.
    pub(super) fn note(&mut self, note: &Note, now: Instant) {
        // One that cannot be understood is of another version; its sender asks others then.
        let Ok(word) = codec::decode::<Bargain>(&note.bytes) else {
            return;
        };
        let time = self.balancing.time(now);
        match word {
            Bargain::Ask(ask) => {
                let home = self.here(ask.home);
                let ask = Ask { home, ..ask };
                let place = self.own_place_for(ask.home);
                let answer = self.balancing.balancer.asked(note.from, &ask, &place, time);
                let bytes = codec::encode(&Bargain::Answer(answer));
                self.neighbours.send_note(note.from, bytes, now);
            }
            Bargain::Cpu(cpu, asks) => self.processor_of(note.from, cpu, asks, now),
            Bargain::Answer(answer) => {
                if let Some(granted) = self.balancing.balancer.answered(note.from, &answer, time) {
                    self.granted(&granted, now);
                }
            }
        }
    }

    fn granted(&mut self, granted: &Granted, now: Instant) {
        match granted.what {
            Subject::Start(start) => self.start_answered(start, granted, now),
            Subject::Move(process) if granted.yes => self.order_out(process, granted.to, now),
            Subject::Move(_) => {}
        }
    }

    fn order_out(&mut self, id: u64, to: Ipv4Addr, now: Instant) {
        let Some((owner, process)) = self.balancing.processes.get(&id).copied() else {
            return;
        };
        let time = self.balancing.time(now);
        self.balancing.balancer.leaves(&process, time);
        let order = self.questions.unasked();
        self.balancing.orders.insert(order, id);
        let target = if process.home == to {
            Target::Home
        } else {
            Target::Node(to)
        };
        log::debug!("process {id} is to move to {to}");
        self.order(owner, order, (id as i32, target), false);
    }

    /// What became of an order of the policy. That a process is gone shows in the next weighing.
    pub(super) fn balance_moved(&mut self, order: u64, outcome: &Outcome) {
        let Some(id) = self.balancing.orders.remove(&order) else {
            return;
        };
        if let Outcome::Stayed(why) = outcome {
            log::debug!("process {id} stays: {why}");
            let time = self.balancing.time(Instant::now());
            self.balancing.balancer.stayed(id, why.retry, time);
        }
    }
}
