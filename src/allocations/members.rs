//! The nodes that have joined, and their numbers.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::messages::{Action, Cause, Orders, Report, Slot, State};
use super::policy::Packing;
use crate::config::joining::{FIRST, MAX_NODES, loopback_address};

/// A node whose connection was closed makes a new one within this time, if it still runs.
const RECONNECT_TIME: Duration = Duration::from_secs(8);
/// A node that is silent for longer gets no further processes.
pub const MAX_SILENCE: Duration = Duration::from_secs(15);
/// The other nodes must see that a number is free, in order to close their links to it.
const REUSE_AFTER: Duration = Duration::from_secs(5);
/// Slurm enforces time limits late, and then allows some time for SIGTERM.
const OVERTIME: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Starting,
    Testing,
    /// With the time that its job has waited, if the manager has submitted it.
    Usable(Option<Duration>),
}

pub struct Member {
    pub number: u32,
    pub report: Report,
    pub reported_at: Instant,
    pub closed_at: Option<Instant>,
    pub stage: Stage,
    pub action: Action,
    packs_to: Vec<u32>,
}

impl Member {
    pub fn address(&self) -> Ipv4Addr {
        loopback_address(self.number)
    }

    pub fn is_leaving(&self) -> bool {
        matches!(self.action, Action::Drain(_) | Action::Exit(_))
            || !matches!(self.report.state, State::Starting | State::Running)
    }

    pub fn takes_guests(&self) -> bool {
        matches!(self.stage, Stage::Usable(_)) && !self.is_leaving() && !self.is_silent()
    }

    /// Whether it must have ended, unless mosd still hears from it.
    pub fn seems_lost(&self, home_timeout: Duration) -> bool {
        let overdue = self.report.time_left.map(|it| it + OVERTIME);
        let limit = (home_timeout + MAX_SILENCE).min(overdue.unwrap_or(Duration::MAX));
        self.has_exited() || self.reported_at.elapsed() > limit
    }

    /// Whether its process has closed the connection, and not made a new one.
    pub fn has_exited(&self) -> bool {
        (self.closed_at).is_some_and(|it| it.elapsed() > RECONNECT_TIME)
    }

    pub fn is_silent(&self) -> bool {
        self.reported_at.elapsed() >= MAX_SILENCE
    }

    /// An order to leave is not taken back, except that for an idle node.
    pub fn order(&mut self, cause: Option<Cause>) {
        if matches!(self.action, Action::Stay | Action::Release) {
            self.action = match cause {
                None => Action::Stay,
                Some(Cause::Idle) => Action::Release,
                Some(cause) => Action::Drain(cause),
            };
        }
    }
}

pub struct Members {
    slots: Vec<Slot>,
    /// The free numbers, with the times at which their nodes have left, oldest first.
    free: Vec<(u32, Instant)>,
    /// By their instances.
    pub all: BTreeMap<u64, Member>,
}

impl Members {
    pub fn new(home: String) -> Members {
        Members {
            slots: vec![Slot {
                name: home,
                is_free: false,
            }],
            free: Vec::new(),
            all: BTreeMap::new(),
        }
    }

    pub fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// How messages refer to a node.
    pub fn label(&self, member: &Member) -> String {
        let name = &self.slots[(member.number - FIRST) as usize].name;
        let job = member.report.job.iter().map(|it| format!(", job {it}"));
        format!("node {} ({name}{})", member.number, String::from_iter(job))
    }

    /// Returns false if all numbers are in use. Other nodes remember the CPU of an address for a
    /// while, so the number that has been free longest is taken.
    pub fn add(&mut self, report: Report, now: Instant) -> bool {
        let is_full = self.slots.len() == MAX_NODES;
        let number = match self.free.first() {
            Some((_, since)) if is_full || now >= *since + REUSE_AFTER => self.free.remove(0).0,
            _ if is_full => return false,
            _ => FIRST + self.slots.len() as u32,
        };
        let mut name = report.name.clone();
        for (other, slot) in (FIRST..)
            .zip(&mut self.slots)
            .filter(|it| it.1.name == report.name)
        {
            match slot.is_free {
                true => slot.name = format!("{}+{other}", report.name),
                false => name = format!("{}+{number}", report.name),
            }
        }
        let slot = Slot {
            name,
            is_free: false,
        };
        match self.slots.get_mut((number - FIRST) as usize) {
            Some(old) => *old = slot,
            None => self.slots.push(slot),
        }
        let member = Member {
            number,
            report,
            reported_at: now,
            closed_at: None,
            stage: Stage::Starting,
            action: Action::Stay,
            packs_to: Vec::new(),
        };
        self.all.insert(member.report.instance, member);
        true
    }

    pub fn remove(&mut self, instance: u64) -> Option<Member> {
        let member = self.all.remove(&instance)?;
        self.slots[(member.number - FIRST) as usize].is_free = true;
        self.free.push((member.number, Instant::now()));
        Some(member)
    }

    pub fn order_packing(&mut self, packing: &Packing) {
        let targets = packing.targets.iter().filter_map(|it| self.all.get(it));
        let numbers = Vec::from_iter(targets.filter(|it| it.takes_guests()).map(|it| it.number));
        for (instance, member) in &mut self.all {
            member.packs_to = match packing.sources.contains(instance) {
                true => numbers.clone(),
                false => Vec::new(),
            };
        }
    }

    pub fn orders(&self, instance: u64) -> Option<Orders> {
        let member = self.all.get(&instance)?;
        let mut others = self.all.values().filter(|it| it.number != member.number);
        Some(Orders {
            number: member.number,
            slots: self.slots.clone(),
            action: member.action.clone(),
            packs_to: member.packs_to.clone(),
            time_left: member.report.time_left,
            has_others: others.any(|it| !it.is_leaving()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn join(members: &mut Members, instance: u64, name: &str) -> Option<u32> {
        let report = Report {
            instance,
            name: name.into(),
            ..Report::default()
        };
        members
            .add(report, Instant::now() + REUSE_AFTER)
            .then(|| members.all[&instance].number)
    }

    #[test]
    fn numbers_are_reused_and_names_are_unique() {
        let members = &mut Members::new("login".into());
        let numbers = [1, 2, 3].map(|it| join(members, it, "n1"));
        assert_eq!(numbers, [2, 3, 4].map(Some));
        members.remove(2);
        members.remove(1);
        assert_eq!(join(members, 4, "n1"), Some(3));
        let names = Vec::from_iter(members.slots.iter().map(|it| it.name.as_str()));
        assert_eq!(names, ["login", "n1+2", "n1", "n1+4"]);
        let joined = (5..1000).filter_map(|it| join(members, it, "n2"));
        assert_eq!(joined.max(), Some(MAX_NODES as u32));
    }
}
