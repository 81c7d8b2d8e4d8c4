//! Logs what happens to jobs and nodes, counts lost jobs, and maintains the table of batch jobs.
//!
//! Any user can report events, so each line names the user that the kernel has identified. A restart
//! of mosd resets the counters, and reads the batch jobs from their files.

mod logger;
mod nodes;

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::node::cluster::{Cluster, Context};
use crate::sys::ids::Pid;
use crate::sys::socket::Peer;
use crate::sys::unix::Ended;
use crate::sys::{process, procfs};
use crate::wire::batch_table::{self, Part, Record};
use crate::wire::control::{Admin, After, Frozen, Mode, Outcome, Target};
use crate::wire::events::{BatchCounts, Change, Event, Losses, Summary};
use crate::wire::monitor::{Migration, Process};
use crate::wire::node::Offer;
pub use logger::start_logging;
use nodes::{Nodes, name};

/// The minimum time between checks. The event loop wakes at least once per second.
const INTERVAL: Duration = Duration::from_millis(900);
const MAX_NAME: usize = 64;
const MAX_LISTED: usize = 5000;

pub struct EventLog {
    paths: Paths,
    next_check: Instant,
    next_node_check: Instant,
    nodes: Nodes,
    losses: Losses,
    batch_jobs: HashMap<Pid, Record>,
    /// Recorded processes that had exited at the last check. Their reports may have been unread.
    exited: Vec<Pid>,
    /// The home node that each host serves.
    hosts: HashMap<Pid, Ipv4Addr>,
}

impl EventLog {
    pub fn new(paths: &Paths) -> EventLog {
        EventLog {
            paths: paths.clone(),
            next_node_check: Instant::now(),
            next_check: Instant::now(),
            nodes: Nodes::default(),
            losses: Losses::default(),
            batch_jobs: batch_table::read(paths)
                .map(|it| (Pid(it.pid), it))
                .collect(),
            exited: Vec::new(),
            hosts: HashMap::new(),
        }
    }

    pub fn tick(&mut self, cx: Context, now: Instant) {
        if now < self.next_check {
            return;
        }
        self.next_check = now + INTERVAL;
        if now >= self.next_node_check {
            self.nodes.update(cx);
            self.next_node_check = now + self.nodes.interval();
        }
        for pid in std::mem::take(&mut self.exited) {
            if self.batch_jobs.get(&pid).is_some_and(|it| !it.is_alive()) {
                self.end_batch_job(cx.cluster, pid, false, "has ended; its status is unknown");
            }
        }
        let exited = self.batch_jobs.values().filter(|it| !it.is_alive());
        self.exited = exited.map(|it| Pid(it.pid)).collect();
        log::logger().flush();
    }

    pub fn on_event(&mut self, cluster: &Cluster, peer: Peer, event: Event) {
        match event {
            Event::Process {
                pid,
                command,
                change,
            } => {
                self.losses.processes +=
                    u64::from(matches!(change, Change::Lost(_) | Change::LostOn(..)));
                let process = process(peer.uid, pid, &command);
                match change {
                    Change::Lost(Some(node)) => {
                        log::error!(
                            "{process} was lost: its connection to {} failed",
                            name(cluster, node)
                        );
                    }
                    Change::Lost(None) => {
                        log::error!("{process} was lost: its memory could not be restored")
                    }
                    Change::LostOn(node, cause) => {
                        log::error!("{process} was lost on {}: {cause}", name(cluster, node));
                    }
                    Change::Request(target, outcome) => log_request(&process, target, &outcome),
                    Change::Warning(text) => log::warn!("{process} {text}"),
                }
            }
            Event::IncompatibleNodes
            | Event::NodesLacking(_)
            | Event::CpuModels
            | Event::Disperse
            | Event::Links
            | Event::Refuge(_)
            | Event::Pack(_)
            | Event::RecoveredAtHome(_)
            | Event::NextStartNeeds(_) => {}
            Event::BatchStarted { node, command } => {
                let part = node.map_or(Part::Local, |node| Part::Caller { node });
                let command = command.chars().take(MAX_NAME).collect();
                self.add_batch_job(cluster, Record::new(peer.pid, peer.uid, part, command));
            }
            Event::BatchEnded { lost, how } => {
                self.losses.batch_jobs += u64::from(lost);
                self.end_batch_job(cluster, Pid(peer.pid), lost, &how);
            }
        }
    }

    pub fn on_relay_started(&mut self, cluster: &Cluster, relay: Pid, uid: u32, from: Ipv4Addr) {
        self.add_batch_job(
            cluster,
            Record::new(relay.0, uid, Part::Relay { from }, String::new()),
        );
    }

    pub fn on_host_started(&mut self, cluster: &Cluster, host: Pid, offer: &Offer) {
        let (uid, pid, home) = (offer.uid, offer.home_pid, name(cluster, offer.home));
        log::info!("user {uid}: process {pid} of {home} was admitted (mos-host {host})");
        self.hosts.insert(host, offer.home);
    }

    /// A host that a fork server has started is also a child of mosd.
    pub(crate) fn on_host_registered(&mut self, host: Pid, home: Ipv4Addr) {
        let is_child = || procfs::stat(host.0).is_ok_and(|it| it.ppid == process::pid());
        if !self.hosts.contains_key(&host) && is_child() {
            self.hosts.insert(host, home);
        }
    }

    pub fn on_child_exit(&mut self, cluster: &Cluster, pid: Pid, ended: Ended) {
        if let (Some(home), Ended::Killed(signal)) = (self.hosts.remove(&pid), &ended) {
            log::warn!(
                "mos-host {pid} for guests of {} was killed by signal {signal}",
                name(cluster, home)
            );
        }
        if self.batch_jobs.get(&pid).is_some_and(Record::is_relay) {
            let how = match ended {
                Ended::Exited(0) => "has ended".into(),
                Ended::Exited(_) => "was killed: the connection to its caller failed".into(),
                Ended::Killed(signal) => format!("lost its relay to signal {signal}"),
            };
            self.end_batch_job(cluster, pid, ended != Ended::Exited(0), &how);
        }
    }

    fn add_batch_job(&mut self, cluster: &Cluster, job: Record) {
        log::info!("{} has started", batch_job(cluster, &job));
        if let Err(error) = job.save(&self.paths) {
            log::warn!(
                "cannot write {}, so mosps omits that job: {error}",
                job.file(&self.paths).display()
            );
        }
        self.batch_jobs.insert(Pid(job.pid), job);
    }

    fn end_batch_job(&mut self, cluster: &Cluster, pid: Pid, lost: bool, how: &str) {
        if let Some(job) = self.batch_jobs.remove(&pid) {
            // Readers ignore a stale file.
            let _ = std::fs::remove_file(job.file(&self.paths));
            match lost {
                true => log::error!("{} {how}", batch_job(cluster, &job)),
                false => log::info!("{} {how}", batch_job(cluster, &job)),
            }
        }
    }

    pub fn batch_counts(&self) -> BatchCounts {
        batch_table::count(self.batch_jobs.values())
    }

    pub fn summary(&self) -> Summary {
        let started = self.batch_jobs.values().filter(|it| !it.is_relay());
        let row = |it: &Record| {
            Some(Process {
                info: it.info()?,
                command: it.command.clone(),
            })
        };
        Summary {
            losses: self.losses,
            batch: self.batch_counts(),
            batch_jobs: started.filter_map(row).take(MAX_LISTED).collect(),
        }
    }
}

fn process(uid: u32, pid: i32, command: &str) -> String {
    match command {
        "" => format!("user {uid}: process {pid}"),
        _ => format!("user {uid}: process {pid} ({command:.MAX_NAME$})"),
    }
}

fn batch_job(cluster: &Cluster, job: &Record) -> String {
    let (pid, command) = (job.pid, &job.command);
    let which = match job.part {
        Part::Caller { node } => format!("{pid} ({command}) on {}", name(cluster, node)),
        Part::Local => format!("{pid} ({command}) on this node"),
        Part::Relay { from } => format!("from {} (mos-relay {pid})", name(cluster, from)),
    };
    format!("user {}: batch job {which}", job.uid)
}

fn log_request(process: &str, target: Target, outcome: &Outcome) {
    let what = match target {
        Target::Freeze {
            why: Frozen::Manual,
            ..
        } => "frozen on request",
        Target::Freeze { .. } => "frozen because of the load",
        Target::Continue => "unfrozen",
        Target::Save(After::GoesOn) => "checkpointed",
        Target::Save(After::Stops) => "checkpointed and stopped",
        Target::Save(_) => "checkpointed and terminated",
        _ => return,
    };
    match outcome {
        Outcome::Done | Outcome::Moved(_) => log::info!("{process} was {what}"),
        Outcome::Stayed(why) => log::warn!("{process} could not be {what}: {why}"),
        Outcome::Gone => log::warn!("{process} ended before it was {what}"),
    }
}

pub fn log_migration(cluster: &Cluster, uid: u32, migration: &Migration) {
    let process = process(uid, migration.pid, &migration.command);
    let route = format!(
        "from {} to {}",
        name(cluster, migration.from),
        name(cluster, migration.to)
    );
    match &migration.outcome {
        Outcome::Done | Outcome::Moved(_) => log::info!("{process} migrated {route}"),
        Outcome::Stayed(why) => log::info!("{process} could not migrate {route}: {why}"),
        Outcome::Gone => log::info!("{process} ended while migrating {route}"),
    }
}

pub fn log_eviction(cluster: &Cluster, uid: u32, pid: Pid, from: Ipv4Addr) {
    log::info!(
        "user {uid}: process {pid} is being evicted by {}",
        name(cluster, from)
    );
}

pub fn log_admin(uid: u32, request: &Admin) {
    let what = match *request {
        Admin::Set { mode, on } => match (mode, on) {
            (Mode::Stay, true) => "disable automatic migration (stay)",
            (Mode::Stay, false) => "enable automatic migration (nostay)",
            (Mode::LocalStay, true) => "keep this node's processes at home (lstay)",
            (Mode::LocalStay, false) => "let this node's processes leave (nolstay)",
            (Mode::Block, true) => "refuse guests (block)",
            (Mode::Block, false) => "accept guests (noblock)",
            (Mode::Isolate, true) => "disconnect from other clusters (isolate)",
            (Mode::Isolate, false) => "reconnect to other clusters (rejoin)",
        },
        Admin::Expel => "evict all guests (expel)",
        Admin::Bring => "bring all processes home (bring)",
        Admin::Off { .. } => "turn this node off (shutdown)",
        Admin::Evacuate => "evict all guests, even stopped ones (evacuate)",
        Admin::Configure { .. } => "load the configuration and turn this node on",
        Admin::Reread { .. } => "reload the configuration",
    };
    log::info!("user {uid} asked to {what}");
}
