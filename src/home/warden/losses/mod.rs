//! Why processes were lost, as far as that is known, and what that means for the rest of the job.
//! A new warden starts without this knowledge.

mod aftermath;
mod cleanup;
mod command;
mod ignored;
mod notices;
mod outputs;
mod paused;
mod pipelines;
mod programs;
mod recipes;
mod stall;
mod unfinished;
mod waits;
mod watch;

use std::collections::HashMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

pub(super) use self::aftermath::Aftermath;
pub(super) use self::command::Command;
pub(super) use self::notices::{Circumstances, LostProcess, Notice, Notices};
pub(super) use self::outputs::{LeftFiles, incomplete_files, incomplete_task_files};
pub(super) use self::stall::Verdict;
pub(super) use self::watch::Watch;
use crate::config::links::LinksConf;
use crate::config::{Paths, read_ports, rejoin};
use crate::home::warden::link::HostId;
use crate::home::warden::tree::{Process, Tree};
use crate::sys::ids::Pid;
use crate::wire::ctl_ext::{OUT_OF_MEMORY, WRITE_FAILED};
use crate::wire::removal;

/// The time within which all processes on a failed node are found to be lost.
const RECENT: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

struct Report {
    host: HostId,
    /// A process that has recovered may be lost again, for another reason.
    nmigs: u32,
    cause: String,
}

#[derive(Default)]
pub(super) struct Losses {
    reports: HashMap<Pid, Report>,
    /// When each node was probed, and whether it refused the connection.
    probes: HashMap<Ipv4Addr, (Instant, bool)>,
    /// Entries expire, because pids are reused.
    lost: HashMap<Pid, Instant>,
    /// When each node last lost a process without reporting a cause.
    failed_nodes: HashMap<Ipv4Addr, Instant>,
    pub(super) notices: Notices,
    /// A deferred write of some process has failed.
    pub(super) has_any_failed_write: bool,
}

impl Losses {
    pub(super) fn on_report(&mut self, tree: &Tree, host: HostId, pid: Pid, cause: &str) {
        self.has_any_failed_write |= cause.starts_with(WRITE_FAILED);
        self.reports.retain(|pid, _| tree.is_alive(*pid));
        if let Some(process) = tree.get(pid).filter(|it| it.is_alive()) {
            let (nmigs, cause) = (process.settings().nmigs, format!("{cause:.200}"));
            self.reports.insert(pid, Report { host, nmigs, cause });
        }
    }

    pub(super) fn is_reported_by(&self, host: HostId, pid: Pid) -> bool {
        self.reports.get(&pid).is_some_and(|it| it.host == host)
    }

    pub(super) fn is_out_of_memory(&self, process: &Process) -> bool {
        self.cause(process) == Some(OUT_OF_MEMORY)
    }

    pub(super) fn has_failed_write(&self, process: &Process) -> bool {
        self.cause(process)
            .is_some_and(|it| it.starts_with(WRITE_FAILED))
    }

    fn cause(&self, process: &Process) -> Option<&str> {
        let report = self.reports.get(&process.pid())?;
        (report.nmigs == process.settings().nmigs).then_some(&report.cause)
    }

    pub(super) fn contains(&self, pid: Pid) -> bool {
        self.lost
            .get(&pid)
            .is_some_and(|at| at.elapsed() < 10 * RECENT)
    }

    /// Records a process that cannot recover, and returns the cause.
    pub(super) fn add(&mut self, process: &Process) -> Option<String> {
        self.lost.insert(process.pid(), Instant::now());
        match self.reports.remove(&process.pid()) {
            Some(report) if report.nmigs == process.settings().nmigs => Some(report.cause),
            _ => {
                let node = process.node()?;
                self.failed_nodes.insert(node, Instant::now());
                self.node_failure(node).map(Into::into)
            }
        }
    }

    /// Whether the loss of `process` has not been recorded, although the connection to its host has
    /// ended, and its node has just lost another process.
    pub(super) fn seems_lost_with_node(&self, process: &Process) -> bool {
        let failed_at = process.node().and_then(|it| self.failed_nodes.get(&it));
        failed_at.is_some_and(|it| it.elapsed() < RECENT)
            && process.lacks_host()
            && !self.contains(process.pid())
    }

    fn node_failure(&mut self, node: Ipv4Addr) -> Option<&'static str> {
        if removal::is_removed(&Paths::from_env(), node) {
            return Some("that node has been removed from the cluster");
        }
        let paths = Some(Paths::from_env()).filter(rejoin::is_personal)?;
        let found = rejoin::reboot_file(&paths, node).metadata();
        let age = found.ok().and_then(|it| it.modified().ok()?.elapsed().ok());
        if age.is_some_and(|age| age < RECENT) {
            return Some("that node has rebooted");
        }
        // On a direct path, the new kernel resets the channel before anyone has logged in.
        self.probes.retain(|_, (at, _)| at.elapsed() < RECENT);
        let probe = || (Instant::now(), is_up_without_mosd(&paths, node));
        let (_, is_refused) = *self.probes.entry(node).or_insert_with(probe);
        is_refused.then_some("that node has rebooted, or mos was killed there")
    }
}

fn is_up_without_mosd(paths: &Paths, node: Ipv4Addr) -> bool {
    LinksConf::read(paths).is_ok_and(|conf| !conf.routes.contains_key(&node))
        && read_ports(&paths.ports()).is_ok_and(|ports| {
            TcpStream::connect_timeout(&(node, ports.tcp).into(), PROBE_TIMEOUT)
                .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
        })
}
