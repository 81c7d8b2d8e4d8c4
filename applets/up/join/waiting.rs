//! Freezes the processes that would compute on node 1 for lack of a node, and sends them to the next
//! one that has room. Reports those that compute here nevertheless.
//!
//! This runs on a thread of its own, because a freeze takes as long as the disk needs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::manager::Event;
use super::messages::Usage;
use crate::applets::cluster;
use crate::applets::up::verify::client;
use crate::config::Paths;
use crate::sys::unix::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use crate::sys::{abi, procfs, room};
use crate::wire::control::{FromMosd, Frozen, Outcome, Place, ProcInfo, Target, ToMosd};

const INTERVAL: Duration = Duration::from_secs(1);
/// The nodes' reports need this long to show new guests.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// A process computes if it runs or is runnable for this part of the time.
const BUSY: f64 = 0.5;
/// How long it may do so here before it is frozen, and before it is reported.
const FREEZE_AFTER: Duration = Duration::from_secs(3);
const REPORT_AFTER: Duration = Duration::from_secs(20);
/// The CPU time for which wardens keep a job's only process at home, because it may be about to
/// start workers.
const SETUP: Duration = Duration::from_secs(30);
/// How long a process is not frozen after a failure, or while it handles a signal.
const EXEMPTION: Duration = Duration::from_secs(30);
/// A handler for one of these must not wait for a node.
const URGENT: u64 = abi::bit(SIGHUP) | abi::bit(SIGINT) | abi::bit(SIGQUIT) | abi::bit(SIGTERM);
const MAX_PARALLEL: usize = 8;
const FREEZE: Target = Target::Freeze {
    why: Frozen::Preempted,
    kill: None,
};

/// Numbers of processes on node 1.
#[derive(Clone, Copy, Default)]
pub struct Demand {
    pub computing: usize,
    pub frozen: usize,
}

/// A node that takes guests.
#[derive(Clone, Copy)]
pub struct Server {
    pub address: Ipv4Addr,
    pub cpus: f64,
    pub usage: Usage,
}

#[derive(Clone, Default)]
struct Input {
    servers: Vec<Server>,
    /// `None` while the cluster starts or ends. No process is kept frozen then.
    has_work: Option<bool>,
    is_last: bool,
}

impl Input {
    /// Whether a process should wait instead of computing here. It does not wait for the memory of
    /// idle nodes, whose guests may be waiting for it in turn.
    fn must_wait(&self, megabytes: u32) -> bool {
        let is_busy = |it: &Server| f64::from(it.usage.running) >= 100.0 * BUSY;
        self.has_work.is_some()
            && self.servers.iter().all(|it| it.usage.room_mb < megabytes)
            && (self.servers.is_empty() || self.servers.iter().any(is_busy))
    }

    /// Chooses the least loaded server with room, and counts the process there.
    fn reserve(&mut self, megabytes: u32) -> Option<Ipv4Addr> {
        let load = |it: &Server| f64::from(it.usage.running + 100) / it.cpus;
        let fitting = self
            .servers
            .iter_mut()
            .filter(|it| it.usage.room_mb >= megabytes);
        let server = fitting.min_by(|a, b| load(a).total_cmp(&load(b)))?;
        server.usage.room_mb -= megabytes;
        server.usage.running += 100;
        Some(server.address)
    }
}

pub struct Handle {
    input: Arc<Mutex<Input>>,
    thread: JoinHandle<()>,
}

pub fn start(paths: &Paths, events: Sender<Event>) -> io::Result<Handle> {
    let input = Arc::<Mutex<Input>>::default();
    let mut waiting = Waiting {
        paths: paths.clone(),
        input: Arc::clone(&input),
        events,
        processes: BTreeMap::new(),
        demand: Demand::default(),
        reported: BTreeSet::new(),
    };
    let thread = thread::Builder::new().spawn(move || waiting.run())?;
    Ok(Handle { input, thread })
}

impl Handle {
    pub fn update(&self, servers: Vec<Server>, has_work: Option<bool>) {
        let mut input = self.input.lock().unwrap_or_else(PoisonError::into_inner);
        (input.servers, input.has_work) = (servers, has_work);
    }

    /// Thaws the remaining processes, since nothing else would.
    pub fn stop(self) {
        *self.input.lock().unwrap_or_else(PoisonError::into_inner) = Input {
            is_last: true,
            ..Input::default()
        };
        self.thread.thread().unpark();
        let _ = self.thread.join();
    }
}

#[derive(Default)]
struct Process {
    /// The nanoseconds for which it has run or been runnable, and when they were read.
    sample: Option<(u64, Instant)>,
    busy_since: Option<Instant>,
    was_away: bool,
    /// Its size, while this thread keeps it frozen.
    frozen_mb: Option<u32>,
    exempt_until: Option<Instant>,
    /// Why it was last not frozen, or not migrated.
    refusal: Option<String>,
}

impl Process {
    /// `is_first`: it may leave but never has, and no other process needs a CPU.
    fn sample(&mut self, pid: i32, is_first: bool, now: Instant) -> io::Result<()> {
        let stat = procfs::stat(pid)?;
        // The scheduler's statistics cover only the main thread.
        let waited = procfs::schedule(pid).map_or(0, |it| it.1);
        let wanted = stat.utime_ns + stat.stime_ns + waited;
        let is_busy = match self.sample.replace((wanted, now)) {
            Some((before, at)) => {
                wanted.saturating_sub(before) as f64 >= BUSY * (now - at).as_nanos() as f64
            }
            None => stat.state == b'R',
        };
        let is_setup = is_first && Duration::from_nanos(stat.utime_ns + stat.stime_ns) < SETUP;
        let since = self.busy_since.filter(|_| !is_setup).unwrap_or(now);
        self.busy_since = is_busy.then_some(since);
        Ok(())
    }

    fn has_computed_for(&self, time: Duration) -> bool {
        self.busy_since.is_some_and(|it| it.elapsed() >= time)
    }
}

/// Requests for one process, which end at the first refusal.
struct Order {
    pid: i32,
    megabytes: u32,
    targets: Vec<Target>,
}

impl Order {
    /// Returns the request that has failed, and why.
    fn execute(&self, paths: &Paths) -> Result<(), (Target, String)> {
        self.targets.iter().try_for_each(|&to| {
            match client(paths).and_then(|mut it| {
                it.set_timeout(None)?;
                it.ask(&ToMosd::Move {
                    pid: self.pid,
                    to,
                    wait: true,
                })
            }) {
                Ok(FromMosd::Result(Outcome::Stayed(why))) => Err((to, why.to_string())),
                Ok(_) => Ok(()),
                Err(error) => Err((to, error.to_string())),
            }
        })
    }
}

struct Waiting {
    paths: Paths,
    input: Arc<Mutex<Input>>,
    events: Sender<Event>,
    processes: BTreeMap<i32, Process>,
    demand: Demand,
    /// The reasons that the user has been given.
    reported: BTreeSet<String>,
}

impl Waiting {
    fn input(&self) -> Input {
        (self.input.lock().unwrap_or_else(PoisonError::into_inner)).clone()
    }

    fn run(&mut self) {
        loop {
            let input = self.input();
            let is_last = input.is_last;
            let orders = self
                .list()
                .map(|it| self.decide(&it, input))
                .unwrap_or_default();
            let has_thawed = orders.iter().any(|it| it.targets.len() > 1);
            self.execute(orders);
            if is_last {
                return;
            }
            thread::park_timeout(if has_thawed { REPORT_DELAY } else { INTERVAL });
        }
    }

    fn list(&mut self) -> io::Result<Vec<ProcInfo>> {
        let (local, guests) = (true, false);
        let FromMosd::Procs { procs, .. } =
            client(&self.paths)?.ask(&ToMosd::List { local, guests })?
        else {
            return Err(cluster::unexpected());
        };
        // A list omits the processes of a warden that is restarting.
        let listed = BTreeSet::from_iter(procs.iter().map(|it| it.pid));
        let is_frozen = |pid, it: &Process| it.frozen_mb.is_some() && procfs::stat(pid).is_ok();
        self.processes
            .retain(|pid, it| listed.contains(pid) || is_frozen(*pid, it));
        Ok(procs)
    }

    fn decide(&mut self, listed: &[ProcInfo], mut input: Input) -> Vec<Order> {
        let (now, mut demand, mut orders) = (Instant::now(), Demand::default(), Vec::new());
        let is_alone = self.demand.computing + self.demand.frozen <= 1;
        for info in listed {
            let (pid, process) = (info.pid, self.processes.entry(info.pid).or_default());
            let is_first = is_alone && info.nmigs == 0 && !info.locked && info.stays.is_none();
            process
                .frozen_mb
                .take_if(|_| info.frozen != Frozen::Preempted);
            if let Some(megabytes) = process.frozen_mb {
                let status = procfs::status(pid);
                let mut targets = vec![Target::Continue];
                if status
                    .is_ok_and(|it| (it.shared_pending | it.pending) & !it.ignored & URGENT != 0)
                {
                    process.exempt_until = Some(now + EXEMPTION);
                } else if input.must_wait(megabytes) {
                    demand.frozen += 1;
                    continue;
                }
                demand.computing += 1;
                targets.extend(input.reserve(megabytes).map(Target::Node));
                orders.push(Order {
                    pid,
                    megabytes,
                    targets,
                });
            } else if info.place != Place::Home || info.frozen.is_frozen() {
                (process.sample, process.busy_since) = (None, None);
                process.was_away |= matches!(info.place, Place::Away(_));
            } else if process.sample(pid, is_first, now).is_ok() {
                demand.computing += usize::from(process.busy_since.is_some());
                // Even a sleeping one takes memory that the next evicted process may need.
                let is_evicted =
                    process.was_away && input.servers.is_empty() && input.has_work == Some(true);
                process.was_away = false;
                let megabytes = (procfs::own_bytes(pid).unwrap_or(0) >> 20) as u32 + 1;
                if (is_evicted || process.has_computed_for(FREEZE_AFTER))
                    && info.frozen == Frozen::No
                    && !info.locked
                    && info.stays.is_none()
                    && process.exempt_until.is_none_or(|it| now >= it)
                    && input.must_wait(megabytes)
                {
                    let targets = vec![FREEZE];
                    orders.push(Order {
                        pid,
                        megabytes,
                        targets,
                    });
                } else if process.has_computed_for(REPORT_AFTER) {
                    let why = reason(info, process);
                    report(&mut self.reported, pid, "computes on this machine", why);
                }
            }
        }
        self.demand = demand;
        let _ = self.events.send(Event::Demand(demand));
        orders
    }

    /// A thawed process passes through this machine's memory, which limits how many do at once.
    fn execute(&mut self, mut orders: Vec<Order>) {
        orders.sort_by_key(|it| it.targets[0] != FREEZE);
        let mut rest = &orders[..];
        while !rest.is_empty() {
            let mut free_mb = (room::available().unwrap_or(0) >> 21) as i64;
            let fits = |it: &&Order| {
                free_mb -= i64::from(it.megabytes) * i64::from(it.targets[0] != FREEZE);
                free_mb > 0
            };
            let count = rest.iter().take(MAX_PARALLEL).take_while(fits).count();
            let (batch, later) = rest.split_at(count.max(1));
            let paths = &self.paths;
            let results = thread::scope(|scope| {
                let spawn = |it: &'_ Order| {
                    let order = Order {
                        targets: it.targets.clone(),
                        ..*it
                    };
                    thread::Builder::new().spawn_scoped(scope, move || order.execute(paths))
                };
                let threads = Vec::from_iter(batch.iter().map(spawn));
                Vec::from_iter(threads.into_iter().map(|it| it.ok()?.join().ok()))
            });
            for (order, result) in batch.iter().zip(results) {
                result.into_iter().for_each(|it| self.on_result(order, it));
            }
            // The others are decided anew if their node is leaving by now.
            let servers = self.input().servers;
            let is_gone = |to: &Target| matches!(to, Target::Node(node) if servers.iter().all(|it| it.address != *node));
            if later.iter().flat_map(|it| &it.targets).any(is_gone) {
                return;
            }
            rest = later;
        }
    }

    fn on_result(&mut self, order: &Order, result: Result<(), (Target, String)>) {
        let process = self.processes.entry(order.pid).or_default();
        (process.sample, process.busy_since) = (None, None);
        match result {
            Ok(()) => {
                process.frozen_mb = (order.targets[0] == FREEZE).then_some(order.megabytes);
                process.refusal = None;
            }
            Err((FREEZE, why)) => {
                process.exempt_until = Some(Instant::now() + EXEMPTION);
                let why = format!("{why}; FREEZE_DIR selects the directory");
                report(
                    &mut self.reported,
                    order.pid,
                    "cannot be frozen, and continues on this machine",
                    why.clone(),
                );
                process.refusal = Some(why);
            }
            Err((Target::Continue, why)) => {
                report(&mut self.reported, order.pid, "cannot be thawed yet", why)
            }
            Err((_, why)) => (process.frozen_mb, process.refusal) = (None, Some(why)),
        }
    }
}

fn reason(info: &ProcInfo, process: &Process) -> String {
    let locked = info.locked.then(|| "it is locked (mosrun -L)".into());
    let returned = (info.returns.as_ref()).map(|it| format!("it has had to return: {}", it.why));
    (locked
        .or(info.stays.clone())
        .or(process.refusal.clone())
        .or(returned))
    .unwrap_or_else(|| "no node has room for it, or would run it faster".into())
}

/// Each reason is given once, for the first process that has it.
fn report(reported: &mut BTreeSet<String>, pid: i32, what: &str, why: String) {
    if let Ok(name) = procfs::comm(pid)
        && reported.insert(why.clone())
    {
        eprintln!("mos up: process {pid} ({name}) {what}: {why}");
    }
}
