//! Measures what each process of a job does between two samples.
//!
//! The host of a remote process answers a probe with its own readings. The delay of that answer
//! measures the link, including any relay. A process's meter lasts until it exits.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::home_time::Reading;
use super::unused::{BUSY, FULL, Link, Period, Use};
use crate::home::warden::link::HostId;
use crate::home::warden::tree::{Process, Tree};
use crate::sys::ids::Pid;
use crate::sys::run_times::RunTimes;
use crate::sys::{affinity, load};
use crate::wire::warden::Announcement;

/// Within one machine, a shorter round trip is a delay of the scheduler.
const MIN_LOOPBACK_DELAY: Duration = Duration::from_millis(10);
/// A spawned worker that has used this many CPU seconds is taken to have started.
const MAX_IMPORT_SECONDS: f64 = 10.0;

/// Turns successive readings into rates.
#[derive(Default)]
struct Rate {
    last: Option<(RunTimes, Instant)>,
    current: Option<Use>,
}

impl Rate {
    fn update(&mut self, now: RunTimes, at: Instant) {
        if let Some((before, then)) = self.last.replace((now, at)) {
            let rate = |ns: u64| ns as f64 / (at - then).as_nanos().max(1) as f64;
            let cpu = rate(now.cpu_ns.saturating_sub(before.cpu_ns));
            let wait = rate(now.wait_ns.saturating_sub(before.wait_ns));
            // Threads cannot use another node, so they demand no more than they get.
            let demand = (cpu + wait).min(1.0).max(cpu);
            self.current = Some(Use { cpu, demand });
        }
    }

    fn is_threaded(&self) -> bool {
        self.last.is_some_and(|(it, _)| it.is_threaded)
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Role {
    #[default]
    Unknown,
    Helper,
    /// With the CPU seconds that it has used for that.
    Importing(f64),
    Computing,
}

#[derive(Default)]
struct Meter {
    role: Role,
    /// Of the process, or its deputy.
    home: Rate,
    remote: Option<Remote>,
}

struct Remote {
    id: HostId,
    guest: Rate,
    host: Rate,
    /// Of the unanswered probe.
    sent_at: Option<Instant>,
    delay: Option<Duration>,
    /// When it was last found blocked, that was not for home.
    is_sleeping: bool,
}

#[derive(Default)]
pub struct Meters {
    all: HashMap<Pid, Meter>,
    shortest_delays: HashMap<Ipv4Addr, Duration>,
    /// How long the CPUs of this node had run processes at the last sample.
    busy_time: Option<Duration>,
}

/// What a sample has found besides the [`Period`].
#[derive(Default)]
pub struct Found {
    pub busy_at_home: Vec<Pid>,
    /// Of one worker.
    pub parent: Option<Pid>,
    pub processes: Vec<ProcessSample>,
}

#[derive(Clone)]
pub struct ProcessSample {
    pub pid: Pid,
    /// `None` at home.
    pub node: Option<Ipv4Addr>,
    pub is_worker: bool,
    pub used: Use,
    /// As a share of the time.
    pub waiting_for_home: f64,
}

impl Meters {
    pub fn on_announcement(&mut self, pid: Pid, what: Announcement) {
        let role = match what {
            Announcement::Spawned => Role::Importing(0.0),
            Announcement::Forked => Role::Computing,
            Announcement::Helper => Role::Helper,
            _ => return,
        };
        self.all.entry(pid).or_default().role = role;
    }

    /// The hosts that are to be probed now.
    pub fn begin_probes(&mut self, now: Instant) -> Vec<HostId> {
        let remote = self.all.values_mut().flat_map(|it| &mut it.remote);
        let begin = |it: &mut Remote| {
            it.sent_at = Some(now);
            it.id
        };
        remote
            .filter(|it| it.sent_at.is_none())
            .map(begin)
            .collect()
    }

    pub fn on_reply(&mut self, process: &Process, guest: RunTimes, host: RunTimes) {
        let meter = self.all.get_mut(&process.pid());
        if let Some(remote) = meter.and_then(|it| it.remote.as_mut())
            && let Some((sent_at, node)) = remote.sent_at.take().zip(process.node())
        {
            let now = Instant::now();
            remote.guest.update(guest, now);
            remote.host.update(host, now);
            let delay = *remote.delay.insert(now - sent_at);
            let shortest = self.shortest_delays.entry(node).or_insert(delay);
            *shortest = delay.min(*shortest);
        }
    }

    pub fn on_blocked(&mut self, pid: Pid, is_sleeping: bool) {
        if let Some(remote) = self.all.get_mut(&pid).and_then(|it| it.remote.as_mut()) {
            remote.is_sleeping = is_sleeping;
        }
    }

    /// Fills in what `period` says about processes.
    pub fn sample(&mut self, tree: &Tree, readings: &[Reading], period: &mut Period) -> Found {
        let (now, mut found) = (Instant::now(), Found::default());
        self.all.retain(|pid, _| tree.contains(*pid));
        let known = Vec::from_iter(readings.iter().flat_map(|it| Some((it, tree.get(it.pid)?))));
        let uses = Vec::from_iter(known.iter().map(|(reading, process)| {
            let meter = self.all.entry(reading.pid).or_default();
            meter.update(reading, process, now, period.seconds)
        }));
        let (parents, mut highest) = (self.parents(readings), 0.0);
        for ((reading, process), used) in known.into_iter().zip(uses) {
            let meter = &self.all[&reading.pid];
            let is_worker = meter.works() && !parents.contains(&reading.pid);
            period.workers += u32::from(is_worker);
            found.parent = found.parent.or(is_worker.then_some(reading.parent));
            let waits = meter.remote.as_ref().is_some_and(|it| !it.is_sleeping);
            found.processes.push(ProcessSample {
                pid: reading.pid,
                node: process.node(),
                is_worker: is_worker || !process.is_home() && !parents.contains(&reading.pid),
                used,
                waiting_for_home: f64::from(waits) * (1.0 - used.demand).max(0.0),
            });
            let is_leaving = process.is_home() && process.has_request();
            if is_worker && (is_leaving || matches!(meter.role, Role::Importing(_))) {
                period.starting += 1;
                period.starting_cpu += used.cpu;
                continue;
            }
            if process.is_home() {
                period.home += used;
                found
                    .busy_at_home
                    .extend((used.demand >= BUSY).then_some(reading.pid));
            } else {
                period.remote += used;
                period.remote_workers += u32::from(is_worker);
                period.deputies += meter.home.current.unwrap_or_default();
                let host = meter.remote.as_ref().and_then(|it| it.host.current);
                period.hosts += host.unwrap_or_default();
            }
            if is_worker {
                period.worker_demand += used.demand.min(1.0);
                period.steady_demand += if used.demand >= FULL {
                    used.demand.min(1.0)
                } else {
                    0.0
                };
            } else {
                period.parent_demand = period.parent_demand.max(used.demand);
            }
            if used.demand > highest {
                (highest, period.is_threaded) = (used.demand, meter.program().is_threaded());
            }
        }
        period.link = self.link(tree, now);
        period.is_home_saturated = self.is_home_saturated(period.seconds);
        found
    }

    /// This includes relays and other programs.
    fn is_home_saturated(&mut self, seconds: f64) -> bool {
        let (allowed, mut cpus) = (affinity::allowed().unwrap_or_default(), load::busy_times());
        cpus.retain(|(number, _)| allowed.contains(number));
        let total = cpus.iter().map(|it| it.1).sum::<Duration>();
        let used = self
            .busy_time
            .replace(total)
            .map(|it| total.saturating_sub(it));
        used.is_some_and(|it| it.as_secs_f64() > FULL * seconds * cpus.len() as f64)
    }

    /// The ancestors of the processes that work.
    fn parents(&self, readings: &[Reading]) -> HashSet<Pid> {
        let parent_of = HashMap::<_, _>::from_iter(readings.iter().map(|it| (it.pid, it.parent)));
        let mut parents = HashSet::new();
        for (mut pid, _) in self.all.iter().filter(|(_, it)| it.works()) {
            while let Some(parent) = parent_of.get(pid).filter(|it| parents.insert(**it)) {
                pid = parent;
            }
        }
        parents
    }

    /// The average over the processes on other machines.
    fn link(&self, tree: &Tree, now: Instant) -> Option<Link> {
        let links = Vec::from_iter(self.all.iter().filter_map(|(pid, meter)| {
            let (remote, node) = (meter.remote.as_ref()?, tree.get(*pid)?.node()?);
            let shortest = *self.shortest_delays.get(&node)?;
            let delay = remote.delay?.max(now - remote.sent_at.unwrap_or(now));
            (!is_local(node) || shortest >= MIN_LOOPBACK_DELAY).then_some((shortest, delay))
        }));
        let count = u32::try_from(links.len()).ok().filter(|it| *it > 0)?;
        let round_trip = links.iter().map(|it| it.0).sum::<Duration>() / count;
        let delay = links.iter().map(|it| it.1).sum::<Duration>() / count;
        Some(Link {
            round_trip: round_trip.as_secs_f64(),
            queueing: delay.saturating_sub(round_trip).as_secs_f64(),
        })
    }
}

impl Meter {
    fn works(&self) -> bool {
        matches!(self.role, Role::Importing(_) | Role::Computing)
    }

    fn program(&self) -> &Rate {
        self.remote.as_ref().map_or(&self.home, |it| &it.guest)
    }

    /// Returns what the program has used. Without a measurement, it is taken to compute, so that no
    /// cause is blamed for it.
    fn update(&mut self, reading: &Reading, process: &Process, now: Instant, seconds: f64) -> Use {
        let times = match reading.threads {
            1 => RunTimes::of_thread(reading.pid.0),
            _ => RunTimes::of_process(reading.pid.0, 0),
        };
        let cpu_ns = reading.own_ns;
        self.home.update(RunTimes { cpu_ns, ..times }, now);
        if self.remote.as_ref().map(|it| it.id) != process.host() {
            self.remote = process.host().map(|id| Remote {
                id,
                guest: Rate::default(),
                host: Rate::default(),
                sent_at: None,
                delay: None,
                is_sleeping: false,
            });
        }
        let (measured, is_running) = match &self.remote {
            None if process.is_home() => (self.home.current, reading.is_runnable),
            remote => (remote.as_ref().and_then(|it| it.guest.current), true),
        };
        let cpu = f64::from(u8::from(is_running));
        let used = measured.unwrap_or(Use { cpu, demand: cpu });
        self.role = match self.role {
            Role::Unknown if used.demand >= BUSY => Role::Computing,
            Role::Importing(total) if total > MAX_IMPORT_SECONDS => Role::Computing,
            Role::Importing(total) => Role::Importing(total + used.cpu * seconds),
            role => role,
        };
        used
    }
}

/// `mos up` uses 127.0.64.0/18 for nodes behind a relay.
fn is_local(node: Ipv4Addr) -> bool {
    node.is_loopback() && !matches!(node.octets(), [127, 0, 64..128, _])
}
