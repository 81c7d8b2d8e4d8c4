//! The record of a job. Its summary (`mosrun --summary`), its report (`--report`), the messages on a
//! terminal and the live view derive from it.
//!
//! With either option, the first process is traced whenever nothing else needs to trace it, so that its
//! parent sees its end only after they are written. Notifying exit_group(2) instead would let a signal
//! make that call fail. The record outlives fork, exec and migration, but not the warden. Its size
//! depends on the numbers of live processes and of nodes, and not on the age of the job.

mod document;
mod home_time;
mod hook;
mod idle;
mod journals;
mod labels;
mod lanes;
mod live;
mod memory;
mod meters;
mod obstacle;
mod output;
mod overhead;
mod plans;
mod protection;
mod report;
mod sampling;
mod script;
mod terminal;
mod timeline;
mod traffic;
mod unused;

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use self::document::Writer;
use self::home_time::{HomeTime, Reading};
use self::journals::JournalSizes;
use self::labels::Labels;
use self::live::Live;
use self::memory::MemoryUse;
pub use self::memory::Shortage;
use self::meters::{Meters, ProcessSample};
use self::obstacle::Facts;
use self::overhead::OverheadMeter;
use self::plans::Plans;
use self::protection::ProtectionTotals;
use self::sampling::MIN_INTERVAL;
use self::terminal::Terminal;
use self::timeline::{Activity, Loss, Timeline};
use self::traffic::Traffic;
use self::unused::Unused;
use crate::home::summary::Request;
use crate::home::warden::link::HostId;
use crate::sys::cgroup::Cgroups;
use crate::sys::ids::Pid;
use crate::sys::ptrace::exit_trap;
use crate::sys::tcp_counters::TcpCounters;
use crate::sys::{mem, process, tracked};
use crate::wire::control::Outcome;
use crate::wire::ctl_ext::Resident;
use crate::wire::warden::Announcement;

const MAX_NOTES: usize = 8;

pub struct Summary {
    request: Request,
    root: Pid,
    home: Ipv4Addr,
    pidfd: OwnedFd,
    /// mosrun's own, which the program may close or redirect.
    stderr: Option<File>,
    may_trap: bool,
    started_at: Instant,
    sampled_at: Instant,
    next_at: Instant,
    home_time: HomeTime,
    remote_time: BTreeMap<Ipv4Addr, Duration>,
    /// The node of each host, and when that last reported CPU time.
    hosts: HashMap<HostId, (Ipv4Addr, Instant)>,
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
    pub journals: JournalSizes,
    migrations: u64,
    notes: Vec<String>,
    pub repeated_tasks: u64,
    /// At the last sample.
    processes: Vec<ProcessSample>,
    timeline: Timeline,
    /// The parts of the totals that the timeline has.
    recorded_home_time: Duration,
    recorded_traffic: TcpCounters,
    labels: Labels,
    writer: Option<Writer>,
    terminal: Option<Terminal>,
    live: Live,
    finished_tasks: Option<u64>,
    pub plans: Plans,
}

impl Summary {
    /// `address` is that of the request in the memory of `root`.
    pub fn new(root: Pid, home: Ipv4Addr, address: u64) -> io::Result<Summary> {
        let text = mem::read_string(root.0, address, Request::MAX_LEN)?;
        let request: Request =
            ron::from_str(&String::from_utf8_lossy(&text)).map_err(io::Error::other)?;
        let now = Instant::now();
        let (cgroups, mut memory) = (Cgroups::of(root.0), MemoryUse::default());
        memory.on_oom_count(0.0, cgroups.oom_kills(), false);
        let stderr = match tracked::copy_of_descriptor(root.0, 2) {
            Err(error) if request.has_summary() => return Err(error),
            copy => copy.ok().map(File::from),
        };
        let mut summary = Summary {
            root,
            home,
            pidfd: process::pidfd_open(root.0)?,
            stderr,
            may_trap: request.option().is_some(),
            started_at: now,
            sampled_at: now,
            next_at: now + MIN_INTERVAL,
            home_time: HomeTime::new(Reading::of(root)),
            remote_time: BTreeMap::new(),
            hosts: HashMap::new(),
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
            journals: JournalSizes::default(),
            migrations: 0,
            notes: Vec::new(),
            repeated_tasks: 0,
            processes: Vec::new(),
            timeline: Timeline::new(home),
            recorded_home_time: Duration::ZERO,
            recorded_traffic: TcpCounters::default(),
            labels: Labels::new(home),
            writer: request.report.clone().map(Writer::new),
            terminal: None,
            live: Live::new(root),
            finished_tasks: None,
            plans: Plans::default(),
            request,
        };
        summary.open_terminal();
        summary.traffic.set_enabled(summary.has_output());
        if !summary.has_output() {
            // The reader of a pipe would wait for a job that has closed it.
            summary.stderr = None;
        }
        Ok(summary)
    }

    /// Readable when the first process has ended.
    pub fn fd(&self) -> RawFd {
        self.pidfd.as_raw_fd()
    }

    /// Readable when a viewer has connected.
    pub fn viewer_fd(&self) -> Option<RawFd> {
        self.live.fd()
    }

    /// The time of the next sample.
    pub fn deadline(&self) -> Option<Instant> {
        (self.has_output() || self.live.has_viewers()).then_some(self.next_at)
    }

    pub fn on_finished_tasks(&mut self, pid: Pid, count: u32) {
        self.plans.add_tasks(pid, -i64::from(count));
        *self.finished_tasks.get_or_insert(0) += u64::from(count);
        self.live
            .on_finished_tasks(self.elapsed().as_secs_f64(), count);
    }

    /// The tasks that the job's pools have been given, and the seconds that they still need.
    fn outlook(&self) -> (Option<u64>, Option<f64>) {
        let (remaining, finished) = (self.plans.remaining(), self.finished_tasks.unwrap_or(0));
        let total = remaining.map(|it| it.tasks.saturating_add(finished));
        (total, remaining.and_then(|it| it.seconds).map(f64::ceil))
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
        self.hosts.entry(host).or_insert((node, Instant::now()));
        self.traffic.on_arrival(pid, node);
        self.traffic.read_channels(pid);
    }

    pub fn on_host_closed(&mut self, host: HostId) {
        if let Some((node, _)) = self.hosts.remove(&host) {
            self.memory.on_host_closed(host, node);
        }
    }

    pub fn on_size(&mut self, host: HostId, size: Resident) {
        if let Some(node) = self.node_of(host) {
            self.memory.on_guest(host, node, size);
        }
    }

    pub fn node_of(&self, host: HostId) -> Option<Ipv4Addr> {
        self.hosts.get(&host).map(|it| it.0)
    }

    /// The time was used since the last report of `host`, or else just now.
    pub fn add_time(&mut self, node: Ipv4Addr, ns: u64, host: Option<HostId>) {
        let (time, now) = (Duration::from_nanos(ns), Instant::now());
        let total = self.remote_time.entry(node).or_default();
        *total = total.saturating_add(time);
        let last = host.and_then(|it| self.hosts.get_mut(&it));
        let since = last.map_or(time, |it| now - std::mem::replace(&mut it.1, now));
        // A host reports each second, unless its guest was idle.
        let length = since.min(time.max(Duration::from_secs(1)));
        let activity = Activity {
            computing: time.as_secs_f64(),
            ..Activity::default()
        };
        let end = self.age_at(now);
        let period = end - length.as_secs_f64()..end;
        self.live.on_remote_time(period.clone(), node, activity);
        self.timeline.add(period, [(node, activity)]);
    }

    pub fn on_migration(&mut self, to: Ipv4Addr, outcome: &Outcome) {
        if outcome.is_done() {
            self.migrations += 1;
            self.timeline.on_arrival(self.elapsed().as_secs_f64(), to);
        }
    }

    pub fn on_loss(&mut self, Pid(pid): Pid, node: Option<Ipv4Addr>, was_recovered: bool) {
        let seconds = self.elapsed().as_secs_f64();
        if let Some(node) = node {
            self.timeline.on_loss(Loss {
                seconds,
                node,
                pid,
                was_recovered,
            });
        }
    }

    pub fn on_announcement(&mut self, pid: Pid, what: Announcement) {
        // Only samples remove the meters of former processes.
        if self.deadline().is_some() {
            self.meters.on_announcement(pid, what);
        }
        match what {
            Announcement::Parent => (self.has_hook, self.hook_disabled_by) = (true, None),
            Announcement::Spawned => {
                self.unused.on_spawned_worker();
                self.terminal
                    .iter_mut()
                    .for_each(|it| it.spells.on_spawned_worker());
            }
            _ => {}
        }
    }

    pub fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn age_at(&self, time: Instant) -> f64 {
        (time - self.started_at).as_secs_f64()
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

    /// Whether the user has given `--summary` or `--report`.
    pub fn is_explicit(&self) -> bool {
        self.request.option().is_some()
    }

    /// Whether anything is written when the job ends.
    pub fn has_output(&self) -> bool {
        self.is_explicit() || self.terminal.is_some()
    }
}
