//! Freezes the processes that would compute on node 1 for lack of a node, and sends them to the next
//! one that has room, like the evicted guests that wardens have frozen.
//! Reports those that compute here nevertheless.
//!
//! This runs on a thread of its own, because a freeze takes as long as the disk needs.

mod jobs;
mod local;
mod orders;
mod process;
mod servers;
mod space;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};

use super::manager::Event;
use super::messages::Usage;
use super::mosd;
use crate::config::{Paths, joining};
use crate::sys::unix::{self, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM};
use crate::sys::{abi, procfs, room};
use crate::wire::control::{Frozen, Place, ProcInfo, Target};
use crate::wire::refuge::Chooser;
use jobs::Jobs;
use local::Local;
use orders::{Failure, Order};
use process::{Process, Wait};
use servers::Thaws;
use space::Space;
use turns::{Guest, Turns, Verdict};

const INTERVAL: Duration = Duration::from_secs(1);
/// A list costs the wardens time for each process, so a long one is rarer unless a process waits.
const INTERVAL_PER_PROCESS: Duration = Duration::from_millis(15);
/// The same while a process may have to be frozen, or sent on from a node that leaves.
const ALERT_INTERVAL_PER_PROCESS: Duration = Duration::from_millis(6);
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// The nodes' reports need this long to show new guests.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// The same until they, and the policy's demand, can be relied on.
const SETTLE_TIME: Duration = Duration::from_secs(15);
/// A process computes if it runs or is runnable for this part of the time.
const BUSY: f64 = 0.5;
/// How long it, or its job, may do so here before it is frozen, and before it is reported.
const FREEZE_AFTER: Duration = Duration::from_secs(3);
const REPORT_AFTER: Duration = Duration::from_secs(20);
/// The CPU time for which wardens keep a job's only process at home, because it may be about to
/// start workers.
const SETUP: Duration = Duration::from_secs(30);
/// How long a process is not frozen after a failure, or while it handles a signal.
const EXEMPTION: Duration = Duration::from_secs(30);
/// These end the command, even if no machine has the memory to run its handler.
const FINAL: u64 = abi::bit(SIGINT) | abi::bit(SIGQUIT) | abi::bit(SIGTERM);
/// A handler for one of these must not wait for a node.
const URGENT: u64 = FINAL | abi::bit(SIGHUP);
/// After this many refusals, a process is sent through this machine's memory once.
const DIRECT_ATTEMPTS: u32 = 2;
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
    pub usage: Usage,
}

#[derive(Clone, Default)]
struct Input {
    servers: Vec<Server>,
    /// `None` while the cluster starts or ends. No process is kept frozen then.
    has_work: Option<bool>,
    is_node_leaving: bool,
    is_last: bool,
}

impl Input {
    /// Whether a process should wait instead of computing here.
    fn must_wait(&self, megabytes: u32) -> bool {
        self.has_work.is_some()
            && self.servers.iter().all(|it| it.usage.room_mb < megabytes)
            && turns::is_worth_waiting(&self.servers, megabytes)
    }

    /// The time between two lists of that many processes.
    fn interval(&self, processes: usize, demand: Demand) -> Duration {
        let is_alert = self.servers.is_empty() || self.is_node_leaving || demand.computing > 0;
        let each = match (demand.frozen, is_alert) {
            (0, false) => INTERVAL_PER_PROCESS,
            (0, true) => ALERT_INTERVAL_PER_PROCESS,
            _ => Duration::ZERO,
        };
        (each * processes as u32).clamp(INTERVAL, MAX_INTERVAL)
    }
}

pub struct Handle {
    input: Arc<Mutex<Input>>,
    thread: JoinHandle<()>,
}

pub fn start(paths: &Paths, has_command: bool, events: Sender<Event>) -> io::Result<Handle> {
    let input = Arc::<Mutex<Input>>::default();
    let mut waiting = Waiting {
        paths: paths.clone(),
        has_command,
        thaw_lock: File::create(joining::thaw_lock(paths))?,
        space: Space::new(paths)?,
        turns: Turns::default(),
        jobs: Jobs::default(),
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
    pub fn update(&self, servers: Vec<Server>, has_work: Option<bool>, is_node_leaving: bool) {
        let mut input = self.input.lock().unwrap_or_else(PoisonError::into_inner);
        (input.servers, input.has_work) = (servers, has_work);
        input.is_node_leaving = is_node_leaving;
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

struct Waiting {
    paths: Paths,
    has_command: bool,
    thaw_lock: File,
    space: Space,
    turns: Turns,
    jobs: Jobs,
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
            let operation = input
                .has_work
                .map_or(FlockOperation::Unlock, |_| FlockOperation::LockExclusive);
            // Without the lock, evicted guests return in the ordinary way.
            let _ = flock(&self.thaw_lock, operation);
            let guests_mb = input.servers.iter().map(|it| u64::from(it.usage.guests_mb));
            if let Some(warning) = self.space.check(guests_mb.sum(), room_mb().into()) {
                eprintln!("mos up: {warning}");
            }
            let orders = self
                .list()
                .map(|it| self.decide(&it, input))
                .unwrap_or_default();
            let awaits_reports = orders.iter().any(|it| !it.is_tentative);
            self.execute(orders);
            if is_last {
                return;
            }
            match awaits_reports {
                true => thread::park_timeout(REPORT_DELAY),
                false => self.pause(),
            }
        }
    }

    /// The interval may shorten meanwhile.
    fn pause(&self) {
        let begun = Instant::now();
        loop {
            let input = self.input();
            let interval = input.interval(self.processes.len(), self.demand);
            match interval.checked_sub(begun.elapsed()) {
                Some(left) if !input.is_last => thread::park_timeout(left.min(INTERVAL)),
                _ => return,
            }
        }
    }

    fn list(&mut self) -> io::Result<Vec<ProcInfo>> {
        let procs = mosd::processes(&self.paths)?;
        // A list omits the processes of a warden that is restarting.
        let listed = BTreeSet::from_iter(procs.iter().map(|it| it.pid));
        let is_frozen = |pid, it: &Process| it.wait.is_some() && procfs::stat(pid).is_ok();
        self.processes
            .retain(|pid, it| listed.contains(pid) || is_frozen(*pid, it));
        Ok(procs)
    }

    fn decide(&mut self, listed: &[ProcInfo], mut input: Input) -> Vec<Order> {
        let (now, mut local) = (Instant::now(), Vec::new());
        let (mut guests, mut frozen) = (Vec::new(), Vec::new());
        let before = std::mem::take(&mut self.demand);
        let is_alone = before.computing + before.frozen <= 1;
        for info in listed {
            let (pid, process) = (info.pid, self.processes.entry(info.pid).or_default());
            let is_free = !info.locked && info.stays.is_none();
            let is_first = is_alone && info.nmigs == 0 && is_free;
            let may_freeze = is_free
                && info.frozen == Frozen::No
                && process.exempt_until.is_none_or(|it| now >= it);
            process.follow(info, &input, now);
            if let Some(wait) = process.wait {
                frozen.push((wait.since, pid));
            } else if let (Place::Away(node), Some(since)) = (info.place, process.away_since) {
                guests.extend(may_freeze.then(|| Guest {
                    pid,
                    node,
                    stayed: now - since,
                }));
            } else if runs_here(info)
                && let Ok(sample) = process.sample(pid, now)
            {
                self.demand.computing += usize::from(sample.is_busy);
                local.push(Local {
                    info,
                    sample,
                    may_freeze,
                    is_first,
                });
            }
        }
        let mut orders = self.decide_local(&local, &input, now);
        frozen.sort_unstable();
        self.turns.observe(&input.servers);
        let mut chooser = Chooser::new(self.paths.clone(), joining::HOME);
        let mut choose = |it: &_| chooser.choose(it);
        let mut thaws = Thaws::new(&mut choose);
        for (_, pid) in &frozen {
            orders.extend(self.decide_frozen(*pid, frozen.len(), &mut input, &mut thaws, &guests));
        }
        let _ = self.events.send(Event::Demand(self.demand));
        orders
    }

    /// Call for each of the `count` frozen processes, the longest wait first.
    fn decide_frozen(
        &mut self,
        pid: i32,
        count: usize,
        input: &mut Input,
        thaws: &mut Thaws,
        guests: &[Guest],
    ) -> Option<Order> {
        // A stopped process cannot be thawed.
        procfs::stat(pid).ok().filter(|it| it.state != b'T')?;
        let process = self.processes.get_mut(&pid)?;
        let wait = process.wait.as_mut()?;
        let (megabytes, fits_here) = (wait.megabytes, wait.megabytes <= room_mb());
        let mut order = Order {
            pid,
            megabytes,
            targets: vec![Target::Continue],
            is_tentative: false,
        };
        let is_signalled = pending_signals(pid) & URGENT != 0;
        if is_signalled {
            process.exempt_until = Some(Instant::now() + EXEMPTION);
        }
        if let Some(node) = thaws.node_for(pid, megabytes, &mut input.servers) {
            if wait.is_direct && (wait.refusals < DIRECT_ATTEMPTS || !fits_here) {
                order.targets.clear();
            }
            order.targets.push(Target::Node(node));
            self.demand.computing += 1;
            return Some(order);
        }
        if is_signalled || input.has_work.is_none() || process.is_idle && fits_here {
            return Some(order);
        }
        self.demand.frozen += 1;
        if turns::is_worth_waiting(&input.servers, megabytes) {
            wait.fitted_at = Instant::now();
        } else if wait.fitted_at.elapsed() < SETTLE_TIME {
            // A node reports too little room just after it has joined, or a guest has left.
            return None;
        }
        let request = (
            megabytes,
            wait.since.elapsed(),
            fits_here || wait.has_fitted && !wait.is_direct,
        );
        let order = match self.turns.decide(request, count, &input.servers, guests) {
            Verdict::Wait => None,
            Verdict::ThawAtHome => return Some(order),
            Verdict::Displace(pid) => Some(Order {
                pid,
                megabytes: 0,
                targets: vec![FREEZE],
                is_tentative: false,
            }),
        };
        wait.has_turn |= order.is_some();
        if wait.has_turn && turns::is_worth_waiting(&input.servers, megabytes) {
            // The later ones must not take the room that is being made.
            input.servers.clear();
        }
        order
    }

    fn execute(&mut self, mut orders: Vec<Order>) {
        orders.sort_by_key(|it| it.targets[0] != FREEZE);
        while !orders.is_empty() {
            let results = orders::execute_some(&self.paths, &orders, room_mb());
            for (order, result) in orders.drain(..results.len()).zip(results) {
                result.into_iter().for_each(|it| self.on_result(&order, it));
            }
            // The others are decided anew if their node is leaving by now, or home may have filled.
            let Input {
                servers, has_work, ..
            } = self.input();
            orders.retain(|it| {
                has_work.is_none()
                    || it.targets != [Target::Continue]
                    || pending_signals(it.pid) & URGENT != 0
            });
            let is_gone = |to: &Target| matches!(to, Target::Node(node) if servers.iter().all(|it| it.address != *node));
            if orders.iter().flat_map(|it| &it.targets).any(is_gone) {
                return;
            }
        }
    }

    fn on_result(&mut self, order: &Order, result: Result<(), Failure>) {
        let (pid, process) = (order.pid, self.processes.entry(order.pid).or_default());
        if order.is_tentative && result.is_err() {
            return;
        }
        process.forget_samples();
        let Err((target, why)) = result else {
            process.wait = (order.targets[0] == FREEZE).then(|| Wait {
                has_fitted: true,
                ..Wait::new(order.megabytes)
            });
            return process.refusal = None;
        };
        process.refusal = Some(why.clone());
        if let Some(wait) = &mut process.wait {
            wait.refusals = (wait.refusals + 1) % (DIRECT_ATTEMPTS + 1);
        }
        match target {
            FREEZE => {
                process.exempt_until = Some(Instant::now() + EXEMPTION);
                let why = format!("{why}; FREEZE_DIR selects the directory");
                report(
                    &mut self.reported,
                    pid,
                    "cannot be frozen, and continues where it is",
                    why,
                );
            }
            Target::Continue if self.has_command && pending_signals(pid) & FINAL != 0 => {
                eprintln!(
                    "mos up: process {pid} is killed, because it cannot be thawed for its signal: {why}"
                );
                let _ = unix::kill(pid, SIGKILL);
            }
            Target::Continue => report(&mut self.reported, pid, "cannot be thawed yet", why),
            _ if process
                .wait
                .is_some_and(|it| it.refusals == DIRECT_ATTEMPTS) =>
            {
                report(
                    &mut self.reported,
                    pid,
                    "cannot go from its file to a node",
                    why,
                )
            }
            _ => {}
        }
    }
}

fn runs_here(info: &ProcInfo) -> bool {
    info.place == Place::Home && !info.frozen.is_frozen()
}

/// The memory that thawed processes may take on this machine: half of what is free.
fn room_mb() -> u32 {
    (room::available().unwrap_or(0) >> 21) as u32
}

fn pending_signals(pid: i32) -> u64 {
    procfs::status(pid).map_or(0, |it| (it.shared_pending | it.pending) & !it.ignored)
}

/// Each reason is given once, for the first process that has it.
fn report(reported: &mut BTreeSet<String>, pid: i32, what: &str, why: String) {
    if let Ok(name) = procfs::comm(pid)
        && reported.insert(why.clone())
    {
        eprintln!("mos up: process {pid} ({name}) {what}: {why}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wide_job_is_listed_rarely_only_while_nothing_is_due() {
        let server = Server {
            address: Ipv4Addr::LOCALHOST,
            usage: Usage::default(),
        };
        let interval_ms = |servers, is_node_leaving, computing, frozen| {
            let input = Input {
                servers: vec![server; servers],
                is_node_leaving,
                ..Input::default()
            };
            input
                .interval(200, Demand { computing, frozen })
                .as_millis()
        };
        assert_eq!(interval_ms(1, false, 0, 0), 3000);
        assert_eq!(interval_ms(0, false, 0, 0), 1200);
        assert_eq!(interval_ms(1, true, 0, 0), 1200);
        assert_eq!(interval_ms(1, false, 1, 0), 1200);
        assert_eq!(interval_ms(1, false, 0, 1), 1000);
    }
}
