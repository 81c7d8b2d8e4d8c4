//! `mosrun --summary`: measures a job, and explains it when its first process ends.
//!
//! That process is traced whenever nothing else needs to trace it, so that its parent sees its end
//! only after the summary. Notifying exit_group(2) instead would let a signal make that call fail.
//! The totals are per job, and outlive fork, exec and migration, but not the warden.

mod home_time;
mod hook;
mod memory;
mod meters;
mod obstacle;
mod overhead;
mod protection;
mod report;
mod traffic;
mod unused;

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use self::home_time::{HomeTime, Reading};
use self::memory::MemoryUse;
pub use self::memory::Shortage;
use self::meters::Meters;
use self::obstacle::{Facts, Kind};
use self::overhead::OverheadMeter;
use self::protection::ProtectionTotals;
use self::report::{NodeTime, Report, rounded};
use self::traffic::Traffic;
use self::unused::{Period, Unused};
use crate::home::program::Announcement;
use crate::home::summary::{Format, Request};
use crate::home::warden::link::{HostId, nodes};
use crate::home::warden::migration::{Movers, admission};
use crate::home::warden::tree::{Process, Tree};
use crate::sys::cgroup::Cgroups;
use crate::sys::ids::Pid;
use crate::sys::ptrace::exit_trap;
use crate::sys::tcp_counters::TcpCounters;
use crate::sys::{mem, process, socket, terminal, tracked};
use crate::wire::control::Outcome;
use crate::wire::ctl_ext::Resident;
use crate::wire::load::Load;

/// The job is sampled at a fraction of its age, within these bounds.
const AGE_DIVISOR: u32 = 20;
const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// The pause is at least this many times as long as the CPU time of the sample.
const COST_FACTOR: u32 = 30;
/// How long a job computes at home before it gets a hint.
const HINT_DELAY: Duration = Duration::from_secs(10);
/// How long a full standard error may delay the end of the job.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_REQUEST_LEN: usize = 512;
const MAX_NOTES: usize = 8;

pub struct Summary {
    request: Request,
    root: Pid,
    pidfd: OwnedFd,
    /// mosrun's own, which the program may close or redirect.
    stderr: File,
    may_trap: bool,
    started_at: Instant,
    sampled_at: Instant,
    next_at: Instant,
    home_time: HomeTime,
    remote_time: BTreeMap<Ipv4Addr, Duration>,
    host_nodes: HashMap<HostId, Ipv4Addr>,
    pub meters: Meters,
    pub memory: MemoryUse,
    cgroups: Cgroups,
    overhead: OverheadMeter,
    slurm_cpus: Option<u32>,
    unused: Unused,
    /// The counters of the channels at the last sample.
    last_traffic: TcpCounters,
    /// The last result of [`free_cpus`], and its time.
    free_cpus: Option<(Option<f64>, Instant)>,
    /// The Python hook has announced a pool.
    has_hook: bool,
    hook_disabled_by: Option<String>,
    samples: usize,
    pub traffic: Traffic,
    pub protection: ProtectionTotals,
    migrations: u64,
    notes: Vec<String>,
    pub repeated_tasks: u64,
}

impl Summary {
    /// `address` is that of the request in the memory of `root`.
    pub fn new(root: Pid, address: u64) -> io::Result<Summary> {
        let text = mem::read_string(root.0, address, MAX_REQUEST_LEN)?;
        let request: Request =
            ron::from_str(&String::from_utf8_lossy(&text)).map_err(io::Error::other)?;
        let now = Instant::now();
        let (cgroups, mut memory) = (Cgroups::of(root.0), MemoryUse::default());
        memory.on_oom_count(cgroups.oom_kills(), false);
        Ok(Summary {
            request,
            root,
            pidfd: process::pidfd_open(root.0)?,
            stderr: tracked::copy_of_descriptor(root.0, 2)?.into(),
            may_trap: request.is_explicit(),
            started_at: now,
            sampled_at: now,
            next_at: now + MIN_INTERVAL,
            home_time: HomeTime::new(Reading::of(root)),
            remote_time: BTreeMap::new(),
            host_nodes: HashMap::new(),
            meters: Meters::default(),
            memory,
            cgroups,
            overhead: OverheadMeter::new(),
            slurm_cpus: hook::slurm_cpus(root),
            unused: Unused::default(),
            last_traffic: TcpCounters::default(),
            free_cpus: None,
            has_hook: false,
            hook_disabled_by: None,
            samples: 0,
            traffic: Traffic::new(),
            protection: ProtectionTotals::default(),
            migrations: 0,
            notes: Vec::new(),
            repeated_tasks: 0,
        })
    }

    /// Readable when the first process has ended.
    pub fn fd(&self) -> RawFd {
        self.pidfd.as_raw_fd()
    }

    pub fn deadline(&self) -> Instant {
        self.next_at
    }

    /// Call when no mover is about to trace the first process.
    pub fn set_trap(&self) {
        if self.may_trap {
            exit_trap::set(self.root);
        }
    }

    /// A debugger or sanitizer within the job is about to trace `pid`.
    pub fn on_attach(&mut self, pid: Pid) {
        if pid == self.root {
            self.may_trap = false;
            exit_trap::remove();
        }
    }

    /// Adds a line, unless it is there already.
    pub fn note(&mut self, line: String) {
        if self.notes.len() < MAX_NOTES && !self.notes.contains(&line) {
            self.notes.push(line);
        }
    }

    pub fn on_arrival(&mut self, host: HostId, pid: Pid, node: Ipv4Addr) {
        self.host_nodes.insert(host, node);
        self.traffic.read_channels(pid);
    }

    pub fn on_host_closed(&mut self, host: HostId) {
        self.host_nodes.remove(&host);
        self.memory.on_host_closed(host);
    }

    pub fn on_size(&mut self, host: HostId, size: Resident) {
        if let Some(node) = self.node_of(host) {
            self.memory.on_guest(host, node, size);
        }
    }

    pub fn node_of(&self, host: HostId) -> Option<Ipv4Addr> {
        self.host_nodes.get(&host).copied()
    }

    pub fn add_time(&mut self, node: Ipv4Addr, ns: u64) {
        let total = self.remote_time.entry(node).or_default();
        *total = total.saturating_add(Duration::from_nanos(ns));
    }

    pub fn on_migration(&mut self, outcome: &Outcome) {
        self.migrations += u64::from(outcome.is_done());
    }

    pub fn on_announcement(&mut self, pid: Pid, what: Announcement) {
        self.meters.on_announcement(pid, what);
        match what {
            Announcement::Parent => (self.has_hook, self.hook_disabled_by) = (true, None),
            Announcement::Spawned => self.unused.on_spawned_worker(),
            _ => {}
        }
    }

    /// `is_held` tells whether shared memory keeps a process from leaving again.
    pub fn sample(&mut self, tree: &Tree, movers: &Movers, is_held: impl Fn(Pid) -> bool) {
        let (now, cpu_before) = (Instant::now(), own_cpu_time());
        let seconds = (now - std::mem::replace(&mut self.sampled_at, now)).as_secs_f64();
        self.memory.on_period(seconds);
        let readings = self.read_times(tree);
        (tree.iter().filter(|it| !it.is_home()))
            .for_each(|it| self.traffic.read_channels(it.pid()));
        self.traffic.prune(tree);
        let total = self.traffic.of_channels();
        let traffic = total.since(std::mem::replace(&mut self.last_traffic, total));
        let mut period = Period {
            seconds,
            round_trips: traffic.round_trips as f64 / seconds,
            bytes: (traffic.sent + traffic.received) as f64 / seconds,
            ..Period::default()
        };
        let found = self.meters.sample(tree, &readings, &mut period);
        if let Some(parent) = found.parent.filter(|it| tree.contains(*it))
            && !self.has_hook
            && self.hook_disabled_by.is_none()
        {
            self.hook_disabled_by = hook::disabled_by(parent);
        }
        self.samples += 1;
        let busy = found.busy_at_home;
        if busy.len() > self.request.cpus.home as usize {
            // Examining a process is slow, so they take turns to stand for all.
            let examined = tree.get(busy[self.samples % busy.len()]);
            period.reason =
                examined.and_then(|it| reason_to_stay(it, tree, movers, is_held(it.pid())));
            self.free_cpus.take_if(|(_, at)| now - *at >= MAX_INTERVAL);
            period.free_cpus = self.free_cpus.get_or_insert_with(|| (free_cpus(), now)).0;
        }
        log::trace!("{period:.2?}");
        self.unused.add(self.request.cpus, &period);
        let pause = ((now - self.started_at) / AGE_DIVISOR).clamp(MIN_INTERVAL, MAX_INTERVAL);
        self.next_at = now + pause.max(COST_FACTOR * own_cpu_time().saturating_sub(cpu_before));
    }

    fn read_times(&mut self, tree: &Tree) -> Vec<Reading> {
        // A child that is read before its parent could be counted in both.
        let mut order = Vec::from_iter(tree.iter().map(|it| (it.start_time(), it.pid())));
        order.retain(|(_, pid)| *pid != self.root);
        order.sort_unstable();
        let pids = [self.root]
            .into_iter()
            .chain(order.into_iter().map(|it| it.1));
        let readings = Vec::from_iter(pids.filter_map(Reading::of));
        let has_exit = self.home_time.update(&readings);
        let has_victim = has_exit || readings.iter().any(|it| it.is_killed);
        self.memory
            .on_oom_count(self.cgroups.oom_kills(), has_victim);
        readings
    }

    pub fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn facts(&self, elapsed: Duration) -> Facts<'_> {
        let traffic = self.traffic.total();
        Facts {
            cpus: self.request.cpus,
            has_workers: self.request.has_workers,
            elapsed: elapsed.as_secs_f64(),
            home_time: self.home_time.total().as_secs_f64(),
            remote_time: self.remote_time.values().map(Duration::as_secs_f64).sum(),
            round_trips: self.traffic.of_channels().round_trips,
            sent: traffic.sent,
            received: traffic.received,
            recovery: self.protection.report(),
            has_pool: self.has_hook,
            hook_disabled_by: self.hook_disabled_by.as_deref(),
            shortage: self.memory.shortage(elapsed.as_secs_f64()),
            slurm_cpus: self.slurm_cpus,
            unused: &self.unused,
        }
    }

    pub fn is_hint(&self) -> bool {
        !self.request.is_explicit()
    }

    /// Prints the hint if it is due. Returns true if none is needed any more.
    pub fn try_hint(&self) -> bool {
        if self.migrations > 0 || self.elapsed() < HINT_DELAY {
            return self.migrations > 0;
        }
        let found = obstacle::choose(&self.facts(self.elapsed()));
        let Some(found) = found.filter(|it| !matches!(it.kind, Kind::Waiting | Kind::Unknown))
        else {
            return false;
        };
        let (cause, remedy) = (found.cause, found.remedy);
        let text = format!("mosrun: the job has not left this node: {cause}; {remedy}\n");
        self.write(&text, Duration::ZERO)
    }

    /// Prints the summary, and lets the parent see the end of the first process.
    pub fn finish(mut self, tree: &Tree, elapsed: Duration) {
        self.read_times(tree);
        (tree.iter().filter(|it| !it.is_home()))
            .for_each(|it| self.traffic.read_channels(it.pid()));
        let report = self.report(tree.job().home, elapsed);
        let text = match self.request.format {
            Format::Json => serde_json::to_string(&report).unwrap_or_default() + "\n",
            Format::Text | Format::Hint => report.to_string(),
        };
        let is_written = self.write(&text, WRITE_TIMEOUT);
        exit_trap::remove();
        // The caller may read only after it has waited.
        if !is_written && !self.write(&text, WRITE_TIMEOUT) {
            log::info!("cannot write the summary of job {}", self.root);
        }
    }

    fn report(&self, home: Ipv4Addr, elapsed: Duration) -> Report {
        let (facts, home) = (self.facts(elapsed), nodes::number(home));
        let mut times = BTreeMap::from([(home, facts.home_time)]);
        for (node, time) in &self.remote_time {
            *times.entry(nodes::number(*node)).or_default() += time.as_secs_f64();
        }
        let peaks = BTreeMap::from_iter(self.memory.peaks().map(|it| (nodes::number(it.0), it.1)));
        let entry =
            |(node, seconds)| NodeTime::new(node, node == home, seconds, peaks.get(&node).copied());
        let mut nodes = Vec::from_iter(times.into_iter().map(entry));
        nodes.sort_by_key(|it| !it.home);
        let link_tests = self.traffic.of_link_tests();
        let traffic = self.traffic.total().plus(link_tests);
        log::debug!(
            "unused CPU seconds: {:.1?}",
            self.unused.by_cause(facts.cpus)
        );
        Report {
            elapsed_seconds: rounded(facts.elapsed),
            cpu_seconds: rounded(facts.home_time + facts.remote_time),
            average_cpus: rounded(facts.average_cpus()),
            available_cpus: facts.cpus.total(),
            nodes,
            overhead: self.overhead.read(),
            link_test_bytes: link_tests.sent + link_tests.received,
            migrations: self.migrations,
            bytes_sent: traffic.sent,
            bytes_received: traffic.received,
            bytes_read_directly: self.traffic.direct_bytes(),
            recovery: self.protection.report(),
            obstacle: obstacle::choose(&facts),
            notes: self.notes.clone(),
            repeated_tasks: self.repeated_tasks,
        }
    }

    fn write(&self, text: &str, timeout: Duration) -> bool {
        socket::wait_writable(&self.stderr, timeout).unwrap_or(false)
            && (&self.stderr)
                .write_all(terminal::printable(text).as_bytes())
                .is_ok()
    }
}

fn own_cpu_time() -> Duration {
    Duration::from_nanos(tracked::clock_ns(libc::CLOCK_THREAD_CPUTIME_ID).unwrap_or(0))
}

/// The idle CPUs of the other nodes.
fn free_cpus() -> Option<f64> {
    let free = |(_, load): (_, Load)| f64::from(load.cpus) - f64::from(load.running()) / 100.0;
    let servers = nodes::servers().ok()?;
    Some(
        servers
            .into_iter()
            .filter(|(_, load)| !load.full())
            .map(|it| free(it).max(0.0))
            .sum(),
    )
}

/// What keeps a process at home, other than the load balancer's choice.
fn reason_to_stay(
    process: &Process,
    tree: &Tree,
    movers: &Movers,
    is_held: bool,
) -> Option<String> {
    let reason = match process.returns() {
        _ if process.has_request() => None,
        _ if process.is_native() => Some("it runs under mosnative".to_owned()),
        _ if process.settings().locked => Some(obstacle::LOCKED.to_owned()),
        _ if is_held => Some("it uses writable shared memory heavily".to_owned()),
        returns => admission::obstacle(tree, movers, process.pid())
            .or_else(|| process.last_refusal())
            .or_else(|| Some(format!("it had to return ({})", returns?.why))),
    };
    reason.filter(|_| !tracked::ends(process.pid().0))
}
