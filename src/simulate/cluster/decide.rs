//! What happens in a simulated cluster: programs come, are placed and moved, and end; nodes go down and tell of themselves.

use super::{
    AWARE, CONSIDER, Cluster, Event, FOUND, FRESH, LOOK_AT, Policy, Running, START_AT, START_MB,
    SWAPPING, index,
};
use crate::balance::{Asking, Balancer, Choice, Granted, Process, Site, Subject};
use crate::gossip::{Gossip, Load, Message, UNIT};
use crate::simulate::gossip::address;
use crate::simulate::workload::Task;
use crate::wire::refuge::{Home, Nodes, Request};

impl Cluster<'_> {
    pub(super) fn arrive(&mut self, job: usize) {
        let Task {
            home,
            memory_mb,
            command,
            ..
        } = self.workload.jobs[job];
        let (to, refused) = match self.policy {
            Policy::Home | Policy::Moved => (home, 0),
            Policy::RoundRobin => {
                self.turn += 1;
                let up = |at: &usize| self.nodes[*at].up;
                let count = self.nodes.len();
                let mut turns = (0..count).map(|at| (self.turn + at) % count);
                (turns.find(up).unwrap_or(home), 0)
            }
            Policy::Placed => (self.best_place(home, memory_mb), 0),
            Policy::Balanced | Policy::Started => self.ask_for_place(job, home),
        };
        // Each question that was in vain has taken a round trip; that of the last is part of what a start elsewhere takes.
        let mut delay = f64::from(refused) * self.costs.call_s;
        if to != home {
            delay += if command {
                self.costs.start_s
            } else {
                self.costs.of_moving(START_MB)
            };
        }
        if delay == 0.0 {
            self.begin(job, home);
        } else {
            self.nodes[to].coming += 1;
            self.at(self.now + delay, Event::Landed(job, to));
        }
    }

    /// The node where a program gets most at this moment, its memory considered.
    fn best_place(&self, home: usize, memory: f64) -> usize {
        let value = |at: usize| {
            let mut place = self.place(at);
            place.running += self.nodes[at].coming as f64;
            if memory <= place.room() {
                place.rate(1.0)
            } else {
                place.rate(1.0) * SWAPPING
            }
        };
        let (mut best, mut most) = (home, value(home) * 1.0001);
        for at in (0..self.nodes.len()).filter(|at| self.nodes[*at].up) {
            let offer = value(at);
            if offer > most {
                (best, most) = (at, offer);
            }
        }
        best
    }

    /// Where a program starts, and how many nodes refused it before.
    fn ask_for_place(&mut self, job: usize, home: usize) -> (usize, u32) {
        let now = self.milliseconds();
        let here = self.own_place(home);
        let mut process = self.process(&Running {
            job,
            left: self.left[job],
            came: self.now,
            share: 1.0,
        });
        if self.workload.jobs[job].command {
            (process.work, process.memory) = (Some(self.left[job]), 0.0);
        }
        let mut view = self.view(home, START_AT);
        let mut asked = 0;
        loop {
            let balancer = &mut self.nodes[home].balancer;
            let choice = balancer.place(job as u64, &here, &process, (&view, asked), now);
            let Choice::Ask(asking) = choice else {
                return (home, asked);
            };
            match self.agreed(home, &asking) {
                Ok(granted) => return (index(granted.to), asked),
                Err(Some(_)) => {}
                Err(None) => view.retain(|place| place.node != asking.to),
            }
            asked += 1;
        }
    }

    /// Other nodes, at most so many and chosen at random, by fresh reports.
    fn view(&mut self, at: usize, most: usize) -> Vec<Site> {
        let now = self.milliseconds();
        let random = &mut self.random;
        let gossip = &self.nodes[at].gossip;
        let known = gossip.sample(most, FRESH, now, &mut || random.bits(), |_| true);
        known
            .iter()
            .map(|known| Site::new(known.node, &known.info))
            .collect()
    }

    /// Asks the target; an error without a value says that it does not answer.
    fn agreed(&mut self, from: usize, asking: &Asking) -> Result<Granted, Option<Granted>> {
        let now = self.milliseconds();
        let to = index(asking.to);
        if !self.nodes[to].up {
            return Err(None);
        }
        let place = self.own_place(to);
        let answer = self.nodes[to]
            .balancer
            .asked(address(from), &asking.ask, &place, now);
        let granted = self.nodes[from]
            .balancer
            .answered(asking.to, &answer, now)
            .ok_or(None)?;
        self.refusals += usize::from(!granted.yes);
        if granted.yes {
            Ok(granted)
        } else {
            Err(Some(granted))
        }
    }

    pub(super) fn land(&mut self, job: usize, at: usize) {
        self.nodes[at].coming -= 1;
        let (now, is_up) = (self.milliseconds(), self.nodes[at].up);
        let ledger = &mut self.nodes[self.workload.jobs[job].home].balancer.ledger;
        if is_up && ledger.destination(job as u64).is_some() {
            ledger.advance(now);
            ledger.on_arrival(job as u64);
        }
        self.begin(job, at);
    }

    fn begin(&mut self, job: usize, at: usize) {
        if !self.nodes[at].up {
            // It fell with the node: started again.
            return self.restart(job, at);
        }
        let mut running = Running {
            job,
            left: self.left[job],
            came: self.now,
            share: 1.0,
        };
        let place = self.place(at);
        running.share = self.process(&running).away(&place, &self.costs);
        // Nothing was promised to a command that stays.
        let Task { command, home, .. } = self.workload.jobs[job];
        if !command || home != at {
            self.nodes[at].balancer.arrived();
        }
        self.change(at, |list| list.push(running));
    }

    fn restart(&mut self, job: usize, lost: usize) {
        self.restarts += 1;
        self.left[job] = self.workload.jobs[job].work;
        let home = self.workload.jobs[job].home;
        let to = match self.policy == Policy::Balanced && self.nodes[home].up {
            true => self.refuge(job, lost).unwrap_or(home),
            false => home,
        };
        self.nodes[to].coming += 1;
        self.at(self.now + 1.0, Event::Landed(job, to));
    }

    /// The node that the home of a program chooses for it, as for a recovery.
    fn refuge(&mut self, job: usize, lost: usize) -> Option<usize> {
        let Task {
            home, memory_mb, ..
        } = self.workload.jobs[job];
        let request = Request {
            pid: i32::try_from(job).ok()?,
            megabytes: memory_mb as u32,
            nodes: Nodes::Except(Vec::new()),
            failed: vec![address(lost)],
            home: Some(Home {
                room_mb: self.place(home).room() as u64,
                is_preferred: false,
                exhausted: None,
            }),
        };
        let (servers, now) = (self.view(home, self.nodes.len()), self.milliseconds());
        let balancer = &mut self.nodes[home].balancer;
        (balancer.refuge(address(home), &request, &servers, now)).map(index)
    }

    pub(super) fn down(&mut self, at: usize) {
        let mut lost = Vec::new();
        self.change(at, |running| lost = std::mem::take(running));
        self.nodes[at].up = false;
        for running in lost {
            self.restart(running.job, at);
        }
    }

    /// Its programs run on; the next daemon knows nothing of them, of others, or of what was promised.
    pub(super) fn restart_daemon(&mut self, at: usize) {
        let now = self.milliseconds();
        let node = &mut self.nodes[at];
        node.life += 1;
        node.found = false;
        node.balancer = Balancer::taking_over(self.costs);
        node.gossip = Gossip::new(address(at), self.addresses.clone(), node.life, now);
        let life = node.life;
        self.at(self.now + FOUND, Event::Found(at, life));
        self.at(self.now + AWARE, Event::Aware(at, life));
    }

    pub(super) fn gossip(&mut self, at: usize) {
        let now = self.milliseconds();
        self.at(
            (self.nodes[at].gossip.next_tick().max(now) + UNIT) as f64 / 1000.0,
            Event::Gossip(at),
        );
        if !self.nodes[at].up {
            return;
        }
        let load = self.load(at);
        let random = &mut self.random;
        let gossip = &mut self.nodes[at].gossip;
        gossip.set_info(load);
        let messages: Vec<Message<Load>> = gossip.tick(now, &mut || random.bits());
        for message in messages {
            let mut next = Some(message);
            while let Some(message) = next.take() {
                let to = &mut self.nodes[index(message.to)];
                if to.up {
                    next = to.gossip.receive(&message, now).0;
                }
            }
        }
    }

    pub(super) fn consider(&mut self, at: usize) {
        self.at(self.now + CONSIDER as f64 / 1000.0, Event::Consider(at));
        let node = &self.nodes[at];
        if !node.up || !node.found || node.running.is_empty() {
            return;
        }
        // Progress is counted up to now.
        self.change(at, |_| {});
        let now = self.milliseconds();
        let here = self.own_place(at);
        let mut processes: Vec<Process> = self.nodes[at]
            .running
            .iter()
            .map(|running| self.process(running))
            .collect();
        processes.sort_by(|a, b| b.used.total_cmp(&a.used));
        let view = self.view(at, LOOK_AT);
        let asking = self.nodes[at]
            .balancer
            .consider(&here, &processes, &view, now);
        for asking in asking {
            if let Ok(Granted {
                what: Subject::Move(job),
                to,
                ..
            }) = self.agreed(at, &asking)
            {
                self.start_move(job as usize, at, index(to));
            }
        }
    }

    fn start_move(&mut self, job: usize, from: usize, to: usize) {
        let Some(running) = self.nodes[from]
            .running
            .iter()
            .find(|running| running.job == job)
            .copied()
        else {
            return;
        };
        self.moves += 1;
        self.left[job] = running.left;
        self.change(from, |list| list.retain(|running| running.job != job));
        self.nodes[to].coming += 1;
        let takes = self.costs.of_moving(self.workload.jobs[job].memory_mb);
        self.at(self.now + takes, Event::Landed(job, to));
    }
}
