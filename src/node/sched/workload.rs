//! The processes on this node: sampled in rounds from wardens and hosts, plus those started since.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::profiles::Profiles;
use crate::balance::RESERVATION_MS;
use crate::node::clients::{ClientId, Clients, Message, Role};
use crate::sys::ids::Pid;
use crate::sys::poll::Exits;
use crate::sys::{ancestry, process};
use crate::wire::control::{FromMosd, Weighed};
use crate::wire::hints;

/// How long wardens and hosts may take to reply.
const ROUND_TIMEOUT: Duration = Duration::from_millis(500);

/// A process as its owner reported it.
pub type Sample = (ClientId, Weighed);

struct Round {
    started: Instant,
    missing: HashSet<ClientId>,
    samples: Vec<Sample>,
}

#[derive(Default)]
pub struct Workload {
    profiles: Profiles,
    round_id: u64,
    /// What the wardens were last told about automatic migration.
    may_leave: bool,
    round: Option<Round>,
    /// The result of the last round.
    samples: Vec<Sample>,
    /// Programs placed on this node and not sampled yet, with their warden and start time.
    new_local: HashMap<Pid, (ClientId, Instant)>,
    /// The mosrun processes that hold a reservation on this node, and since when.
    reserved: HashMap<Pid, Instant>,
    /// Hosts whose guests were not sampled yet.
    new_hosts: HashSet<ClientId>,
    /// Programs placed on other nodes.
    remote: HashMap<Pid, Ipv4Addr>,
    exits: Exits,
}

impl Workload {
    /// The load in CPUs. Unsampled processes count as one: short programs are never sampled.
    pub fn running(&self) -> f64 {
        let local = self.new_local.keys().filter(|pid| process::exists(pid.0));
        self.profiles.running() + (local.count() + self.new_hosts.len()) as f64
    }

    pub fn profiles(&self) -> &Profiles {
        &self.profiles
    }

    pub fn set_load(&mut self, pid: Pid, cpus: f64) {
        self.profiles.set_load(pid, cpus);
    }

    pub fn samples(&self) -> impl Iterator<Item = Sample> {
        self.samples.iter().copied()
    }

    /// The part of [`Workload::running`] that the job of `warden` has.
    pub fn running_of(&self, warden: ClientId) -> f64 {
        let new = self
            .new_local
            .iter()
            .filter(|(pid, it)| it.0 == warden && process::exists(pid.0));
        let sampled = self.samples().filter(|(owner, _)| *owner == warden);
        new.count() as f64
            + sampled
                .map(|(_, it)| self.profiles.load(Pid(it.pid)))
                .sum::<f64>()
    }

    /// Forgets the watched processes that have exited, and returns them with their remote nodes.
    pub fn take_exits(&mut self) -> impl Iterator<Item = (Pid, Option<Ipv4Addr>)> {
        self.exits.exited().into_iter().map(|pid| {
            self.exits.unwatch(pid);
            (pid, self.remote.remove(&pid))
        })
    }

    pub fn watch(&mut self, pid: Pid) {
        self.exits.watch(pid);
    }

    pub fn add_reserved(&mut self, mosrun: Pid) {
        self.reserved.insert(mosrun, Instant::now());
    }

    /// Forgets the holders of a reservation that exited before they were sampled, and counts them.
    pub fn take_unused_reservations(&mut self) -> usize {
        let valid = Duration::from_millis(RESERVATION_MS);
        self.reserved.retain(|_, since| since.elapsed() < valid);
        let exited = self.reserved.extract_if(|pid, _| !process::exists(pid.0));
        exited.count()
    }

    pub fn add_host(&mut self, host: ClientId) {
        self.new_hosts.insert(host);
    }

    pub fn add_local(&mut self, warden: ClientId, pid: Pid) {
        self.remote.remove(&pid);
        self.exits.unwatch(pid);
        self.new_local.insert(pid, (warden, Instant::now()));
    }

    pub fn add_remote(&mut self, pid: Pid, node: Ipv4Addr) {
        self.remote.insert(pid, node);
        self.exits.watch(pid);
    }

    /// Stops counting a process that is about to be placed. Returns whether its mosrun held a reservation.
    pub fn exclude(&mut self, pid: Pid) -> bool {
        self.new_local.remove(&pid);
        self.profiles.forget(pid);
        !self.reserved.is_empty()
            && ancestry::lineage(pid.0).any(|it| self.reserved.remove(&Pid(it)).is_some())
    }

    pub fn on_disconnect(&mut self, client: ClientId, role: Role) {
        if let Role::Host { .. } = role {
            // The guest's process may live on in an idle host.
            self.new_hosts.remove(&client);
            for (_, guest) in self.samples.extract_if(.., |(owner, _)| *owner == client) {
                self.profiles.forget(Pid(guest.pid));
            }
            if let Some(round) = &mut self.round {
                round.samples.retain(|(owner, _)| *owner != client);
            }
        }
    }

    pub fn round_deadline(&self) -> Option<Instant> {
        Some(self.round.as_ref()?.started + ROUND_TIMEOUT)
    }

    /// Queries the owners, except for those whose previous samples are still valid. `bandwidth` is
    /// set if local processes may leave automatically.
    pub fn begin_round(
        &mut self,
        clients: &Clients,
        bandwidth: Option<u16>,
        now: Instant,
    ) -> Vec<Message> {
        let has_changed =
            std::mem::replace(&mut self.may_leave, bandwidth.is_some()) != self.may_leave;
        self.round_id += 1;
        self.profiles.check_idle(now);
        let mut missing: HashSet<_> = HashSet::from_iter(
            clients.select(|it| it.is_warden() && (has_changed || !it.is_idle())),
        );
        let mut unsampled: HashSet<_> = clients.select(|it| it.is_host()).collect();
        let mut samples = self.samples.clone();
        samples.retain(|(owner, _)| clients.get(*owner).is_some());
        for (owner, sample) in &samples {
            unsampled.remove(owner);
            if !self.profiles.is_idle(Pid(sample.pid)) {
                missing.insert(*owner);
            }
        }
        missing.extend(unsampled);
        samples.retain(|(owner, _)| !missing.contains(owner));
        let id = bandwidth.map_or(self.round_id, |it| hints::with_bandwidth(self.round_id, it));
        let query = |owner: &ClientId| Message::new(*owner, FromMosd::Weigh { id });
        let queries = missing.iter().map(query).collect();
        self.round = Some(Round {
            started: now,
            missing,
            samples,
        });
        queries
    }

    /// Records a reply, and returns whether the round is complete.
    pub fn record(&mut self, owner: ClientId, id: u64, procs: Vec<Weighed>) -> bool {
        let Some(round) = self
            .round
            .as_mut()
            .filter(|_| hints::split(id).0 == self.round_id)
        else {
            return false;
        };
        if round.missing.remove(&owner) {
            round
                .samples
                .extend(procs.into_iter().map(|it| (owner, it)));
        }
        round.missing.is_empty()
    }

    /// Updates the profiles. Returns when the round began, and the number of uncounted arrivals.
    pub fn end_round(&mut self, clients: &Clients, now: Instant) -> Option<(Instant, usize)> {
        let mut round = self.round.take()?;
        // Late owners keep their previous samples.
        let is_late = |(id, _): &Sample| round.missing.contains(id) && clients.get(*id).is_some();
        round.samples.extend(self.samples().filter(is_late));
        self.samples.clone_from(&round.samples);
        round.samples.retain(|(_, it)| !it.frozen.is_frozen());
        let active: Vec<Weighed> = round.samples.iter().map(|(_, it)| *it).collect();
        let mut arrivals = self.profiles.measure(&active, now);
        // Guests and placed programs were counted on arrival.
        arrivals.retain(|it| it.home.is_none() && !self.new_local.contains_key(&Pid(it.pid)));
        for arrival in &arrivals {
            self.reserved.remove(&Pid(arrival.pid));
        }
        for (owner, sample) in &round.samples {
            if self.new_local.remove(&Pid(sample.pid)).is_some() {
                self.profiles.mark_busy(Pid(sample.pid));
            }
            self.new_hosts.remove(owner);
        }
        // An older program that was not reported is no longer running, unless its warden is late.
        self.new_local.retain(|pid, (warden, since)| {
            *since > round.started || round.missing.contains(warden) && process::exists(pid.0)
        });
        Some((round.started, arrivals.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_is_released_once_when_its_holder_exits() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        child.wait().unwrap();
        let mut workload = Workload::default();
        workload.add_reserved(Pid(process::pid()));
        workload.add_reserved(Pid(child.id() as i32));
        assert_eq!(workload.take_unused_reservations(), 1);
        assert_eq!(workload.take_unused_reservations(), 0);
    }
}
