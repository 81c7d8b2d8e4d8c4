//! Chooses the node on which a program starts (`mosrun -b`, `mosbestnode`, and exec in a managed tree).

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::trials::{self, Pool, Rates, Usage};
use super::{Action, Context, Scheduler, capacity, traffic};
use crate::balance::{Bound, Choice, Granted, Process, Site};
use crate::node::clients::{ClientId, Clients, Message};
use crate::sys::ids::Pid;
use crate::sys::{procfs, tracked};
use crate::wire::control::{Forecast, FromMosd, Frozen, Place, ProcInfo, Starter};
use crate::wire::cpu::Cpu;
use crate::wire::cpu::needs::Needs;
use crate::wire::hints::{self, Worker};

/// The number of random nodes considered for a program.
const CANDIDATES: usize = 64;
/// An unanswered reservation request counts as this many attempts.
const TIMEOUT_PENALTY: u32 = 8;
/// The limit on concurrent reservation requests. More would compete for the same nodes.
const MAX_IN_FLIGHT: usize = 8;
/// After this time a request no longer counts against that limit.
const IN_FLIGHT_TIME: Duration = Duration::from_millis(50);
/// How often a warden is told that a worker still waits. It gives up after three seconds.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// A program that a warden wants placed. `id` is the warden's request ID.
#[derive(Clone, Copy)]
struct Exec {
    id: u64,
    pid: Pid,
    forecast: Forecast,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Queued,
    /// A reservation request was sent to this node at this time.
    Reserving(Ipv4Addr, Instant),
    NoMemory,
}

struct Request {
    client: ClientId,
    memory: u32,
    bound: Bound,
    /// Wait until a node has enough memory.
    wait: bool,
    starter: Starter,
    exec: Option<Exec>,
    candidates: Vec<Site>,
    attempts: u32,
    state: State,
    /// Set for a worker that can wait for a [trial](trials), with the result of that.
    pool: Option<(Pool, Rates)>,
    /// When its warden has last heard of it.
    noticed_at: Instant,
}

impl Request {
    fn worker(&self) -> Option<Worker> {
        Worker::of_query(self.exec?.id)
    }

    fn new(client: ClientId, bound: Bound) -> Request {
        Request {
            client,
            memory: 0,
            bound,
            wait: false,
            starter: Starter::Asker,
            exec: None,
            candidates: Vec::new(),
            attempts: 0,
            state: State::Queued,
            pool: None,
            noticed_at: Instant::now(),
        }
    }
}

/// The pending requests, in order of arrival.
#[derive(Default)]
pub struct Placements {
    last_id: u64,
    pending: BTreeMap<u64, Request>,
    resume_at: Option<Instant>,
    /// When the workers that wait for a trial are next considered.
    trial_at: Option<Instant>,
    /// The CPU requirements for each warden's next request.
    next_needs: HashMap<ClientId, Cpu>,
}

impl Placements {
    pub fn next_deadline(&self) -> Option<Instant> {
        self.resume_at.into_iter().chain(self.trial_at).min()
    }

    pub fn on_disconnect(&mut self, client: ClientId) {
        self.pending.retain(|_, request| request.client != client);
        self.next_needs.remove(&client);
    }

    /// Queues the requests that wait for memory again.
    pub fn requeue(&mut self) {
        for request in self.pending.values_mut() {
            if request.state == State::NoMemory {
                request.state = State::Queued;
            }
        }
    }
}

impl Scheduler {
    /// Finds the best node for a tool's program, given its memory in MB and its CPU features.
    pub fn best_node(
        &mut self,
        cx: Context,
        client: ClientId,
        (memory, needs): (u32, Option<Cpu>),
        wait: bool,
        starter: Starter,
    ) -> Vec<Action> {
        // The mosrun of an earlier release sends only the features of a portable program.
        let begins = needs.is_none_or(|it| Needs::from(it).adopts_features() && !it.is_portable());
        let needs = needs.unwrap_or(self.cpu());
        let request = Request {
            memory,
            wait,
            starter,
            ..Request::new(client, Bound { needs, begins })
        };
        self.enqueue(cx, request)
    }

    pub(crate) fn expect_needs(&mut self, warden: ClientId, needs: Cpu) {
        self.placements.next_needs.insert(warden, needs);
    }

    /// Places a program of a warden's tree that is about to start, or has just started.
    pub fn place_exec(
        &mut self,
        cx: Context,
        warden: ClientId,
        id: u64,
        pid: Pid,
        forecast: Forecast,
    ) -> Vec<Action> {
        let needs = self.placements.next_needs.remove(&warden);
        let (needs, begins) = (needs.unwrap_or(self.cpu()), forecast.runs_with.is_none());
        let may_migrate = self.auto_migrate && cx.cluster.modes().may_migrate().0;
        if !begins && !may_migrate {
            let node = cx.cluster.address();
            self.send(Message::new(warden, FromMosd::StartsAt { id, node }));
            return self.take_actions();
        }
        // Neither the process nor the reservation for its tree may count against this node.
        if self.workload.exclude(pid) {
            self.balancer.arrived();
        }
        self.balancer.ledger.advance(self.time(Instant::now()));
        self.balancer.ledger.remove(pid.arg());
        let begins = begins && Needs::from(needs).adopts_features();
        let mut request = Request::new(warden, Bound { needs, begins });
        request.memory = Worker::of_query(id).map_or(0, |it| it.needs_mb);
        request.exec = Some(Exec { id, pid, forecast });
        if Worker::of_query(id).is_some_and(|it| it.is_lasting)
            && let Some(command) = cx.clients.get(warden).and_then(|it| it.pool_command())
            && let Ok(stat) = procfs::stat(pid.0)
        {
            request.pool = Some((Pool(Pid(stat.ppid), command), Rates::default()));
        }
        self.enqueue(cx, request)
    }

    fn enqueue(&mut self, cx: Context, request: Request) -> Vec<Action> {
        let placements = &mut self.placements;
        placements.last_id += 1;
        placements.pending.insert(placements.last_id, request);
        self.place_queued(cx, Instant::now());
        self.take_actions()
    }

    pub(super) fn place_queued(&mut self, cx: Context, now: Instant) {
        (self.placements.resume_at, self.placements.trial_at) = (None, None);
        let (mut queued, mut in_flight) = (Vec::new(), Vec::new());
        for (id, request) in &self.placements.pending {
            match request.state {
                State::Queued => queued.push(*id),
                State::Reserving(_, sent) if sent + IN_FLIGHT_TIME > now => in_flight.push(sent),
                _ => {}
            }
        }
        let mut waiting = Vec::new();
        for id in queued {
            if self.awaits_trial(id, &mut waiting, now) {
                continue;
            }
            if in_flight.len() >= MAX_IN_FLIGHT {
                self.placements.resume_at = in_flight.iter().min().map(|at| *at + IN_FLIGHT_TIME);
                return;
            }
            self.collect_exits(now);
            let is_worker = self
                .placements
                .pending
                .get(&id)
                .and_then(Request::worker)
                .is_some();
            if is_worker && self.placements.resume_at.is_some() {
                continue;
            }
            let mut candidates = self.candidates(cx.cluster, CANDIDATES, now);
            if is_worker {
                let doubtful = (candidates.iter()).filter(|it| self.balancer.ledger.doubts(it));
                self.placements.resume_at =
                    (self.fresh_loads).query(doubtful.map(|it| it.node), &mut self.actions, now);
                if self.placements.resume_at.is_some() {
                    continue;
                }
            }
            // A new pool may need the memory of all nodes.
            let worker = self.placements.pending.get(&id).and_then(Request::worker);
            if !worker.is_some_and(|it| it.is_lasting) {
                self.avoid_spare_nodes(cx.cluster, &mut candidates, now);
            }
            if let Some(request) = self.placements.pending.get_mut(&id) {
                (request.candidates, request.attempts) = (candidates, 0);
            }
            self.place(cx, id, now);
            let request = self.placements.pending.get(&id);
            if request.is_some_and(|request| request.state != State::NoMemory) {
                in_flight.push(now);
            }
        }
    }

    /// `waiting` has the pools for which that was found already.
    fn awaits_trial(&mut self, id: u64, waiting: &mut Vec<Pool>, now: Instant) -> bool {
        let Some(request) = self.placements.pending.get_mut(&id) else {
            return false;
        };
        let (Some((pool, rates)), Some(exec)) = (&mut request.pool, request.exec) else {
            return false;
        };
        if !waiting.contains(pool) {
            if let Some(measured) = self.trials.rates(*pool, usage_of, now) {
                *rates = measured;
                return false;
            }
            waiting.push(*pool);
            self.placements.trial_at = Some(now + trials::INTERVAL);
        }
        if now >= request.noticed_at + NOTICE_INTERVAL {
            request.noticed_at = now;
            let (id, node) = (exec.id, hints::UNDECIDED);
            let notice = Message::new(request.client, FromMosd::StartsAt { id, node });
            self.send(notice);
        }
        true
    }

    pub(super) fn collect_exits(&mut self, now: Instant) {
        self.balancer.ledger.advance(self.time(now));
        for (pid, node) in self.workload.take_exits() {
            self.balancer.ledger.remove(pid.arg());
            self.trials.on_exit(pid);
            if let Some(node) = node {
                self.balancer.ended_at(node);
            }
        }
    }

    fn place(&mut self, cx: Context, id: u64, now: Instant) {
        for _ in 0..self.workload.take_unused_reservations() {
            self.balancer.arrived();
        }
        let (site, time) = (self.own_site(cx), self.time(now));
        let Some(request) = self.placements.pending.get_mut(&id) else {
            return;
        };
        let process = estimate(cx.cluster.address(), request, site.speed);
        if self.workers.add(&process, now) {
            self.balancer.sharing = self.workers.sharing();
        }
        let node = if let Some(worker) = request.worker() {
            let running = (site.running - self.workload.running_of(request.client)).max(0.0);
            let process = Process {
                work: process.work.filter(|_| !worker.is_lasting),
                ..process
            };
            let is_deterred = self.deterred.contains(&request.client);
            let mut here = capacity::home_for(Pid::from_arg(process.id), Site { running, ..site });
            if self.login.is(here.node) {
                // It then gets only the workers for which no server has the memory.
                here.most = 0.0;
            }
            let others = &request.candidates;
            let node = (self.balancer).node_for_worker(&here, &process, others, is_deterred, time);
            if let Some((pool, _)) = request.pool
                && self.balancer.links.is_costly(node)
                && !self.trials.may_cross(pool, now)
            {
                self.placements.trial_at = Some(now);
                return;
            }
            self.balancer.add_worker(&process, node, time);
            Some(node)
        } else if request.starter == Starter::Nobody {
            self.balancer.best_for(&site, &process, &request.candidates)
        } else {
            let search = (&request.candidates[..], request.attempts);
            match self.balancer.place(id, &site, &process, search, time) {
                Choice::Ask(reservation) => {
                    request.state = State::Reserving(reservation.to, now);
                    request.attempts += 1;
                    return self.reserve(cx.cluster, &reservation);
                }
                Choice::Here => Some(cx.cluster.address()),
                Choice::Nowhere => None,
            }
        };
        match node {
            None if request.wait => request.state = State::NoMemory,
            _ => self.finish_placement(cx, id, node),
        }
    }

    fn finish_placement(&mut self, cx: Context, id: u64, node: Option<Ipv4Addr>) {
        let Some(request) = self.placements.pending.remove(&id) else {
            return;
        };
        let client = request.client;
        log::debug!(
            "process {} placed on {} after {} attempts; runnable here: {:.2}; candidates: {}",
            (request.exec.map(|it| it.pid.0))
                .or(cx.clients.get(client).map(|it| it.peer().pid))
                .unwrap_or(0),
            node.unwrap_or(cx.cluster.address()),
            request.attempts,
            self.balancer.expected(&self.own_site(cx)).running,
            describe(&request.candidates)
        );
        let Some(Exec { id, pid, .. }) = request.exec else {
            if request.starter == Starter::Asker
                && node == Some(cx.cluster.address())
                && let Some(mosrun) = cx.clients.get(client)
            {
                self.workload.add_reserved(Pid(mosrun.peer().pid));
            }
            let info = node.map(|node| cx.cluster.node_info(node));
            return self.send(Message::new(client, FromMosd::Node(info)));
        };
        let node = node.unwrap_or(cx.cluster.address());
        if let Some((pool, _)) = request.pool.filter(|_| node == cx.cluster.address()) {
            self.trials.on_home(pool, pid, Instant::now());
        }
        match node == cx.cluster.address() {
            true => {
                self.workload.add_local(client, pid);
                if Worker::of_query(id).is_some() {
                    self.workload.watch(pid);
                }
            }
            false => {
                self.workload.add_remote(pid, node);
                self.workers
                    .on_departure(pid, node, &mut self.balancer.sharing);
            }
        }
        self.send(Message::new(client, FromMosd::StartsAt { id, node }));
    }

    pub(super) fn on_placement_reply(
        &mut self,
        cx: Context,
        id: u64,
        reply: &Granted,
        now: Instant,
    ) {
        self.collect_exits(now);
        match reply.yes {
            true => self.finish_placement(cx, id, Some(reply.to)),
            false => self.place(cx, id, now),
        }
        self.place_queued(cx, now);
    }

    pub(super) fn on_placement_timeout(&mut self, cx: Context, id: u64, now: Instant) {
        if let Some(request) = self.placements.pending.get_mut(&id)
            && let State::Reserving(node, _) = request.state
        {
            request.candidates.retain(|site| site.node != node);
            request.attempts += TIMEOUT_PENALTY;
            self.place(cx, id, now);
        }
    }

    /// The mosrun processes that wait for a node. Wardens list their own processes.
    pub fn unplaced(&self, clients: &Clients) -> Vec<ProcInfo> {
        let pending = self.placements.pending.values();
        let programs = pending.filter(|it| it.starter == Starter::Asker && it.exec.is_none());
        let info = |request: &Request| {
            let peer = Some(clients.get(request.client)?.peer()).filter(|it| !it.is_outside())?;
            let reason = || format!("no node has {} MB of free memory", request.memory);
            Some(ProcInfo {
                pid: peer.pid,
                uid: peer.uid,
                place: Place::Starting,
                from: None,
                origpid: None,
                frozen: Frozen::No,
                nmigs: 0,
                stays: (request.state == State::NoMemory).then(reason),
                locked: false,
                cpu_away_ns: 0,
                returns: None,
                expected: None,
                unsaved: None,
            })
        };
        programs.filter_map(info).collect()
    }
}

fn usage_of(pid: Pid) -> Option<Usage> {
    let [calls, bytes] = procfs::io_counts(pid.0).ok()?;
    Some(Usage {
        cpu_s: tracked::cpu_ns(pid)? as f64 / 1e9,
        library_kb: traffic::library_kb(pid),
        calls: calls.map(|it| it as f64),
        megabytes: bytes.map(|it| it as f64 / 1e6),
    })
}

fn describe(sites: &[Site]) -> String {
    let running = |site: &Site| format!("{} {:.2}", site.node, site.running);
    let all: Vec<String> = sites.iter().map(running).collect();
    all.join(", ")
}

/// The expected profile of a new program. `speed` is that of its home.
fn estimate(home: Ipv4Addr, request: &Request, speed: f64) -> Process {
    let forecast = request.exec.map(|exec| exec.forecast);
    let work = forecast.map(|it| f64::from(it.milliseconds.max(1)) / 1000.0 * speed);
    let forecast = forecast.unwrap_or_default();
    let rate = |sum: u32| work.map_or(0.0, |work| f64::from(sum) / work);
    let measured = request.pool.map(|it| it.1).unwrap_or_default();
    Process {
        id: request.exec.map_or(0, |exec| exec.pid.arg()),
        memory: f64::from(forecast.runs_with.unwrap_or(0)) / 1000.0,
        needs: f64::from(request.memory),
        used: measured.cpu_s * speed,
        calls: rate(forecast.calls) + measured.calls / speed,
        call_mb: rate(forecast.kilobytes) / 1000.0 + measured.megabytes / speed,
        bound: Some(request.bound),
        work,
        ..Process::unknown(home)
    }
}
