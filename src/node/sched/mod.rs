//! Load balancing, initial placement and automatic freezing. The algorithms are in `crate::balance`;
//! this subsystem supplies their input and turns their decisions into [`Action`]s.
//!
//! No other part of mos chooses a node for a process, unless mosd does not answer. Statistics are kept per local pid:
//! a forked or migrated process starts without history, as does one that is placed at exec. After a
//! restart, the node reports an unknown load until wardens and hosts have had time to register.

mod capacity;
mod features;
mod freeze;
mod fresh_loads;
mod halves;
mod load;
mod login;
mod meter;
mod notes;
mod packing;
mod placement;
mod probes;
mod profiles;
mod refuge;
mod traffic;
mod trials;
mod weights;
mod workers;
mod workload;

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::balance::{Answer, Asking, Balancer, Bargain, Costs, Links, Process, Site, Subject};
use crate::config::Config;
use crate::gossip::Note;
use crate::node::clients::{ClientId, Clients, IfBusy, Message, Role};
use crate::node::cluster::Cluster;
use crate::node::daemon::Options;
use crate::node::policy::Policy;
use crate::sys::ids::Pid;
use crate::sys::timeout;
use crate::wire::codec;
use crate::wire::control::{FromMosd, Outcome, Target, Weighed};
use crate::wire::cpu::Cpu;
use crate::wire::hints::ReturnLimit;
use features::CpuFeatures;
use freeze::Freezing;
pub use freeze::create_freeze_file;
use fresh_loads::FreshLoads;
use halves::HubNote;
use login::Login;
use meter::Meter;
use notes::PeerNote;
use packing::Packing;
use placement::Placements;
use probes::Probes;
use traffic::Traffic;
use trials::Trials;
use workers::Workers;
use workload::Workload;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long wardens and hosts need to find a restarted mosd. They retry every 0.5 s.
const RECOVERY_TIME: Duration = Duration::from_secs(2);
/// The number of random nodes considered in each round.
const CANDIDATES: usize = 24;
/// An idle node of a large cluster samples others only to learn their CPU features in advance.
const IDLE_CANDIDATES: usize = 4;

#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub cluster: &'a Cluster,
    pub clients: &'a Clients,
    pub policy: &'a Policy,
}

pub enum Action {
    Send(Message),
    /// Sends a message to another node's scheduler.
    Gossip(Ipv4Addr, Bargain),
    /// Sends a query to a hub, or a hub's reply.
    Hub(Ipv4Addr, HubNote),
    Note(Ipv4Addr, PeerNote),
}

pub struct Scheduler {
    auto_migrate: bool,
    balancer: Balancer,
    probes: Probes,
    fresh_loads: FreshLoads,
    traffic: Traffic,
    trials: Trials,
    meter: Meter,
    login: Login,
    features: CpuFeatures,
    workload: Workload,
    workers: Workers,
    placements: Placements,
    freezing: Freezing,
    packing: Option<Packing>,
    started: Instant,
    recovery_ends: Instant,
    next_round: Instant,
    /// The unfrozen processes of the last round, with their owners.
    processes: HashMap<Pid, (ClientId, Process)>,
    /// The wardens of which a process has just come back.
    deterred: HashSet<ClientId>,
    /// Migrations in progress, by request ID.
    migrations: HashMap<u64, Pid>,
    /// The request ID for each guest whose return has a limit.
    limited_returns: HashMap<Pid, u64>,
    /// The result of the current call; empty between calls.
    actions: Vec<Action>,
}

impl Scheduler {
    pub fn new(config: &Config, options: &Options, is_restart: bool) -> Scheduler {
        let (costs, now) = (Costs::default(), Instant::now());
        let (mut balancer, recovery_ends) = match is_restart {
            false => (Balancer::new(costs), now),
            true => (Balancer::taking_over(costs), now + RECOVERY_TIME),
        };
        let answer_wait = timeout::placement(Duration::from_millis(balancer.answer_wait));
        balancer.answer_wait = answer_wait.as_millis() as u64;
        Scheduler {
            auto_migrate: options.balance,
            balancer,
            probes: Probes::default(),
            fresh_loads: FreshLoads::default(),
            traffic: Traffic::default(),
            trials: Trials::default(),
            meter: Meter::new(config.speed, options.cpus, options.memory),
            login: Login::new(&config.paths),
            features: CpuFeatures::new(config),
            workload: Workload::default(),
            workers: Workers::default(),
            placements: Placements::default(),
            freezing: Freezing::default(),
            packing: None,
            started: now,
            recovery_ends,
            next_round: now + SAMPLE_INTERVAL,
            processes: HashMap::new(),
            deterred: HashSet::new(),
            migrations: HashMap::new(),
            limited_returns: HashMap::new(),
            actions: Vec::new(),
        }
    }

    pub fn reconfigure(&mut self, old: &Config, new: &Config) {
        self.meter.set_speed(new.speed);
        self.actions.extend(self.features.reconfigure(new));
        if new.freeze != old.freeze {
            self.freezing.retry();
        }
    }

    /// Whether all processes on this node are known. False for a while after a restart.
    pub fn has_recovered(&self) -> bool {
        self.balancer.is_aware()
    }

    pub fn cpu(&self) -> Cpu {
        self.features.own()
    }

    pub(crate) fn incompatible_nodes(&self, needs: &Cpu) -> FromMosd {
        self.features.incompatible(needs)
    }

    pub(crate) fn cpu_models(&mut self, cluster: &Cluster, client: ClientId) -> Vec<Action> {
        self.features.models(cluster, client)
    }

    pub fn common_cpu(&mut self, cluster: &Cluster, client: ClientId) -> Vec<Action> {
        self.features.common(cluster, client)
    }

    pub(crate) fn links(&self) -> &Links {
        &self.balancer.links
    }

    pub fn memory_mb(&self) -> u32 {
        self.meter.memory()
    }

    pub fn on_host(&mut self, host: ClientId) {
        self.workload.add_host(host);
        self.balancer.arrived();
    }

    pub fn on_disconnect(&mut self, client: ClientId, role: Role) {
        self.workload.on_disconnect(client, role);
        self.placements.on_disconnect(client);
    }

    pub fn next_deadline(&self) -> Instant {
        let round = self.workload.round_deadline().into_iter();
        round
            .chain(self.placements.next_deadline())
            .fold(self.next_round, Instant::min)
    }

    /// The balancer's clock, in milliseconds.
    fn time(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started).as_millis() as u64
    }

    fn send(&mut self, message: Message) {
        self.actions.push(Action::Send(message));
    }

    fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    pub fn tick(&mut self, cx: Context, now: Instant) -> Vec<Action> {
        if self.workload.round_deadline().is_some_and(|at| at <= now) {
            self.end_round(cx, now);
        }
        if self.placements.next_deadline().is_some_and(|at| at <= now) {
            self.place_queued(cx, now);
        }
        if now >= self.next_round {
            self.next_round = now + SAMPLE_INTERVAL;
            for lost in self.balancer.expire(self.time(now)) {
                if let Subject::Start(id) = lost {
                    self.on_placement_timeout(cx, id, now);
                }
            }
            self.placements.requeue();
            self.place_queued(cx, now);
            self.begin_round(cx, now);
        }
        self.take_actions()
    }

    fn begin_round(&mut self, cx: Context, now: Instant) {
        let needed = self.auto_migrate || self.meter.managed_only() || self.freezing.is_active(cx);
        if needed && self.workload.round_deadline().is_none() {
            let may_leave = self.auto_migrate && cx.cluster.modes().may_migrate().0;
            let bandwidth = may_leave.then(|| self.balancer.typical_mb_per_s() as u16);
            let queries = self.workload.begin_round(cx.clients, bandwidth, now);
            if queries.is_empty() {
                self.end_round(cx, now);
            }
            self.actions.extend(queries.into_iter().map(Action::Send));
        } else if !needed && now >= self.recovery_ends {
            self.balancer.aware();
        }
    }

    /// Takes an owner's reply to round `id`.
    pub fn on_samples(
        &mut self,
        cx: Context,
        owner: ClientId,
        id: u64,
        mut procs: Vec<Weighed>,
    ) -> Vec<Action> {
        for sample in &mut procs {
            sample.home = sample.home.map(|home| cx.cluster.map_address(home));
            // Most nodes would refuse a process of an earlier version.
            sample.movable &= !cx.clients.is_outdated(owner);
        }
        if self.workload.record(owner, id, procs) {
            self.end_round(cx, Instant::now());
        }
        self.take_actions()
    }

    fn end_round(&mut self, cx: Context, now: Instant) {
        let Some((started, arrivals)) = self.workload.end_round(cx.clients, now) else {
            return;
        };
        for _ in 0..arrivals {
            self.balancer.arrived();
        }
        let profiles = self.workload.profiles();
        let site = self.own_site(cx);
        let (speed, mut processes) = (site.speed, HashMap::new());
        for (owner, mut sample) in self.workload.samples() {
            sample.needs.get_or_insert(self.cpu());
            if !sample.frozen.is_frozen()
                && let Some(mut it) = profiles.process(&sample, cx.cluster.address(), speed, now)
            {
                it.cluster = cx.cluster.cluster_of(it.home);
                let libraries = || traffic::library_kb(Pid(sample.pid));
                self.traffic.count(&it, &sample, speed, libraries);
                processes.insert(Pid(sample.pid), (owner, it));
            }
        }
        self.weigh(cx, processes.values_mut().map(|(_, it)| it), now);
        let sampled = processes.values_mut().map(|(_, it)| it);
        self.traffic
            .end_round(sampled, &site, &mut self.balancer.links);
        self.balancer.ledger.advance(self.time(now));
        for pid in self.processes.keys() {
            if !processes.contains_key(pid) {
                self.balancer.left(pid.arg());
            }
        }
        self.migrations.retain(|_, pid| processes.contains_key(pid));
        (self.limited_returns).retain(|pid, _| processes.contains_key(pid));
        self.workers
            .update(processes.values().map(|(_, it)| it), now);
        self.balancer.sharing = self.workers.sharing();
        self.processes = processes;
        self.meter.sample_memory(self.used_memory());
        let site = self.own_site(cx);
        // An earlier round may have missed owners that had not registered yet.
        if started >= self.recovery_ends {
            self.balancer.aware();
        }
        if self.has_recovered() {
            self.apply_freeze_policy(cx, &site, now);
        }
        if self.auto_migrate {
            self.balance(cx, &site, now);
            self.pack(cx, &site, now);
        }
    }

    /// The megabytes that the sampled processes occupy together.
    fn used_memory(&self) -> f64 {
        let ids = self.processes.keys().map(|pid| pid.arg());
        (self.workload.profiles().memory() - self.balancer.sharing.duplicated(ids)).max(0.0)
    }

    /// Keeps a job off costly links while one of its processes may not leave again.
    fn deter_siblings(&mut self) {
        let (links, processes) = (&mut self.balancer.links, self.processes.values());
        let returned = processes
            .clone()
            .filter(|(_, it)| it.movable && links.is_held(it.id));
        self.deterred = returned.map(|(warden, _)| *warden).collect();
        let siblings = processes.filter(|(warden, _)| self.deterred.contains(warden));
        links.deterred = siblings.map(|(_, it)| it.id).collect();
    }

    fn balance(&mut self, cx: Context, site: &Site, now: Instant) {
        self.collect_exits(now);
        self.deter_siblings();
        let limit = match self.saves_traffic() {
            true => IDLE_CANDIDATES,
            false => CANDIDATES,
        };
        let mut candidates = self.candidates(cx.cluster, limit, now);
        let mut processes: Vec<Process> = self.processes.values().map(|(_, it)| *it).collect();
        for process in &mut processes {
            process.movable &= may_migrate(cx.cluster, process);
        }
        let time = self.time(now);
        self.probes.collect_test(now, &mut self.balancer.links);
        // A migration would distort the result.
        if self.migrations.is_empty() && !self.balancer.ledger.are_workers_leaving(site.node) {
            let stake = |to: &Site, least_mb| self.balancer.stake(site, &processes, to, least_mb);
            (self.probes).begin_test(&cx.cluster.config().paths, &candidates, stake, now);
        }
        // A return does not wait, since its guest may be losing time.
        let is_home = |node: &Ipv4Addr| processes.iter().any(|it| it.home == *node);
        let awaited = self.probes.awaited().filter(|it| !is_home(it));
        for candidate in &mut candidates {
            candidate.blocked |= Some(candidate.node) == awaited;
        }
        for request in self.balancer.consider(site, &processes, &candidates, time) {
            self.reserve(cx.cluster, &request);
        }
        for (id, limit) in Vec::from_iter(self.balancer.returns.granted()) {
            self.limit_return(cx, Pid::from_arg(id), limit);
        }
    }

    /// Whether this is an idle node of a large cluster.
    fn saves_traffic(&self) -> bool {
        self.processes.is_empty() && !self.probes.runs_while_idle()
    }

    /// Requests a reservation on another node.
    fn reserve(&mut self, cluster: &Cluster, request: &Asking) {
        let mut ask = request.ask;
        ask.home = cluster.primary_address(ask.home);
        self.actions
            .push(Action::Gossip(request.to, Bargain::Ask(ask)));
    }

    /// Handles a message from another node's scheduler.
    pub fn on_note(&mut self, cx: Context, note: &Note, now: Instant) -> Vec<Action> {
        let (from, time) = (note.from, self.time(now));
        match codec::decode(&note.bytes) {
            Ok(Bargain::Ask(mut ask)) => {
                ask.home = cx.cluster.map_address(ask.home);
                let site = self.own_site_for(cx, ask.home);
                let reply = Bargain::Answer(self.balancer.asked(from, &ask, &site, time));
                self.actions.push(Action::Gossip(from, reply));
            }
            Ok(Bargain::Cpu(cpu, wants_reply)) => {
                self.features.record(from, cpu, now);
                let reply = Action::Gossip(from, Bargain::Cpu(self.cpu(), false));
                self.actions.extend(wants_reply.then_some(reply));
            }
            Ok(Bargain::Answer(answer)) => self.on_answer(cx, from, &answer, now),
            // Of any other note, the sender has another version, and will try other nodes.
            Err(_) => match PeerNote::decode(&note.bytes) {
                Some(note) => self.on_peer_note(cx, from, note, now),
                None => self.on_hub_note(cx.cluster, note, now),
            },
        }
        self.take_actions()
    }

    fn on_answer(&mut self, cx: Context, from: Ipv4Addr, answer: &Answer, now: Instant) {
        if let Some(until) = self.fresh_loads.on_reply(from, answer) {
            let until = self.time(until);
            self.balancer.ledger.on_load(from, answer, until);
            return self.place_queued(cx, now);
        }
        let (time, links) = (self.time(now), &mut self.balancer.links);
        self.actions
            .extend(self.probes.on_reply(from, answer.id, now, links));
        let Some(reply) = self.balancer.answered(from, answer, time) else {
            return;
        };
        match reply.what {
            Subject::Start(id) => self.on_placement_reply(cx, id, &reply, now),
            Subject::Move(id) if reply.yes => match self.balancer.returns.on_granted(id, time) {
                Some(limit) => self.limit_return(cx, Pid::from_arg(id), limit),
                None => self.migrate(cx, Pid::from_arg(id), reply.to, now),
            },
            Subject::Move(_) => {}
        }
    }

    fn migrate(&mut self, cx: Context, pid: Pid, to: Ipv4Addr, now: Instant) {
        let Some((owner, process)) = self.processes.get(&pid).copied() else {
            return;
        };
        self.balancer.leaves(&process, self.time(now));
        self.workers
            .on_departure(pid, to, &mut self.balancer.sharing);
        let id = cx.clients.new_request_id();
        self.migrations.insert(id, pid);
        let target = match process.home == to {
            true => Target::Home,
            false => Target::Node(cx.cluster.primary_address(to)),
        };
        log::debug!("migrating process {pid} to {to}");
        self.send(Message::migrate(owner, id, pid, target, IfBusy::Fail));
    }

    /// Has a guest return if it is within the limit before the next round.
    fn limit_return(&mut self, cx: Context, pid: Pid, limit: ReturnLimit) {
        let Some((host, _)) = self.processes.get(&pid).copied() else {
            return;
        };
        log::debug!("process {pid} may return within {limit:?}");
        let id = (self.limited_returns.entry(pid)).or_insert_with(|| cx.clients.new_request_id());
        let id = limit.request(*id);
        self.send(Message::migrate(host, id, pid, Target::Home, IfBusy::Fail));
    }

    /// Takes the result of a migration or freeze request. Success shows in the next round.
    pub fn on_result(&mut self, id: u64, outcome: &Outcome) {
        let time = self.time(Instant::now());
        let limited = self.limited_returns.iter().find(|it| *it.1 == id);
        if let Some(pid) = self.migrations.remove(&id).or(limited.map(|it| *it.0))
            && let Outcome::Stayed(why) = outcome
        {
            log::debug!("process {pid} stays: {why}");
            self.balancer.stayed(pid.arg(), why.retry, time);
        }
        self.freezing.on_result(id, outcome, time);
    }
}

/// Whether this node's modes allow the automatic migration of a process.
fn may_migrate(cluster: &Cluster, process: &Process) -> bool {
    let (local_may, guests_may) = cluster.modes().may_migrate();
    match process.home == cluster.address() {
        true => local_may,
        false => guests_may,
    }
}
