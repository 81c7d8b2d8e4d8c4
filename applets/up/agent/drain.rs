//! Returns processes to their homes before a node is removed.

use std::ffi::OsStr;
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::guest::STOPPED;
use crate::sys::{procfs, socket, timeout, unix};
use crate::wire::control::{Admin, Place, ProcInfo, Target, ToMosd};
use crate::wire::offer::WAITS_FOR_MEMORY;
use crate::wire::queue::{State, client::local_jobs};

use super::daemon::{Daemon, has_open, outcome};
use super::waiting_for;
use crate::applets::cluster;
use crate::applets::up::Scope;
use crate::applets::up::verify::client;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for nodes that count as down.
const GRACE: Duration = Duration::from_secs(10);
/// How long to wait if no process returns home.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// How many processes a message names.
const NAMED: usize = 3;

pub struct Drain<'a> {
    scope: Scope,
    paths: &'a Paths,
    daemon: Daemon<'a>,
    /// Abandon processes that cannot return home.
    force: bool,
}

impl<'a> Drain<'a> {
    pub fn new(scope: Scope, paths: &'a Paths, force: bool) -> Self {
        let daemon = Daemon::new(scope, paths);
        Drain {
            scope,
            paths,
            daemon,
            force,
        }
    }

    pub fn check_idle(&self) -> io::Result<()> {
        let is_idle = match self.daemon.is_running()? {
            true => self.processes(true)?.is_empty(),
            false => self.helpers(&["mos-warden", "mos-host"])?.is_empty(),
        };
        is_idle
            .then_some(())
            .ok_or_else(|| io::Error::other("the node has processes"))
    }

    /// Brings the node's processes home.
    pub fn recall(&self) -> io::Result<()> {
        if !self.daemon.is_running()? {
            return Ok(());
        }
        self.daemon.await_recovery()?;
        self.check_dependents()?;
        check_stopped(&self.processes(true)?)?;
        self.complete(Admin::Bring, false).map(drop)
    }

    /// Also expels guests. Returns a warning about abandoned processes, which may be empty.
    pub fn turn_off(&self) -> io::Result<String> {
        if !self.daemon.is_running()? {
            return Ok(String::new());
        }
        self.complete(Admin::Off { wait: true }, true)
            .and_then(|note| self.check_dependents().map(|()| note))
            .or_else(|error| self.daemon.turn_on().and(Err(error)))
    }

    /// Decides whether a node whose mosd cannot start may be removed.
    pub fn without_daemon(&self, why: &io::Error) -> io::Result<String> {
        match self.helpers(&["mos-warden", "mos-host"])?.is_empty() {
            true => Ok(String::new()),
            false => self.abandon(format!(
                "jobs are running, and cannot return home because mosd does not start: {why}"
            )),
        }
    }

    /// The processes with these names that may belong to this node.
    pub fn helpers(&self, names: &[&str]) -> io::Result<Vec<i32>> {
        let is_foreign = |pid: i32| {
            let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            let mut variables = environment.split(|byte| *byte == 0);
            let root = variables.find_map(|it| it.strip_prefix(b"MOSIX_ROOT="));
            root.is_some_and(|it| !it.is_empty() && self.paths.root() != OsStr::from_bytes(it))
        };
        let is_served = |uid| self.scope == Scope::System || uid == unix::euid();
        let mut pids = procfs::processes()?;
        pids.retain(|&pid| {
            procfs::stat(pid).is_ok_and(|it| !it.is_over() && names.contains(&it.comm.as_str()))
                && procfs::status(pid).is_ok_and(|it| is_served(it.uid))
                && !is_foreign(pid)
        });
        Ok(pids)
    }

    fn processes(&self, guests: bool) -> io::Result<Vec<ProcInfo>> {
        cluster::list(&mut client(self.paths)?, true, guests)
    }

    /// Waits until mosd has carried out `order`, or only processes remain that cannot migrate.
    fn complete(&self, order: Admin, guests: bool) -> io::Result<String> {
        let mut mosd = client(self.paths)?;
        mosd.send(&ToMosd::Admin(order))?;
        let mut last_reachable = Instant::now();
        let (mut fewest, mut last_progress) = (usize::MAX, Instant::now());
        while !socket::wait_readable(&mosd, POLL_INTERVAL)? {
            let mut pending = self.processes(guests)?;
            pending.retain(is_remote);
            check_stopped(&pending)?;
            let nodes = cluster::status(&mut client(self.paths)?)?.nodes;
            let is_up = |node| nodes.iter().any(|it| it.alive && it.address == node);
            let what = describe(&pending);
            let cause = self.check_memory(&pending)?;
            if pending.is_empty() || pending.iter().any(|it| peer(it).is_none_or(is_up)) {
                last_reachable = Instant::now();
            } else if last_reachable.elapsed() > timeout::scaled(GRACE) {
                return self.abandon(format!(
                    "{what} cannot return home: the other node does not respond"
                ));
            }
            if pending.len() < fewest {
                (fewest, last_progress) = (pending.len(), Instant::now());
            } else if last_progress.elapsed() > timeout::scaled(STALL_TIMEOUT) {
                // Even --force must not end a large process that is still migrating.
                return Err(io::Error::other(format!(
                    "after {} s, {what} did not return home{cause}; see mos ps -w there, \
                     and repeat this command to wait longer",
                    last_progress.elapsed().as_secs()
                )));
            }
            waiting_for(&format!("{what} to return home{cause}"))?;
        }
        outcome(mosd.answer()?).map(|()| String::new())
    }

    /// Returns a clause for messages if home refuses any of `pending` for lack of memory.
    fn check_memory(&self, pending: &[ProcInfo]) -> io::Result<&'static str> {
        let waits = |it: &&ProcInfo| {
            it.stays
                .as_ref()
                .is_some_and(|it| it.starts_with(WAITS_FOR_MEMORY))
        };
        let mut cause = "";
        for process in pending.iter().filter(waits) {
            cause = ", where memory is short";
            if self.force {
                // An order for one process disregards its peak size. A refused one is repeated.
                cluster::order_move(&mut client(self.paths)?, process.pid, Target::Home, false)?;
            }
        }
        Ok(cause)
    }

    fn abandon(&self, problem: String) -> io::Result<String> {
        match self.force {
            true => Ok(problem),
            false => Err(io::Error::other(format!(
                "{problem}; correct that and run \"mos up{}\", or repeat this command with --force",
                self.scope.option()
            ))),
        }
    }

    /// Fails if some process could not finish without mosd.
    fn check_dependents(&self) -> io::Result<()> {
        let processes = self.processes(false)?;
        let jobs = local_jobs(self.paths)?;
        // The commands of a personal node need not be in PATH.
        let bin = match self.scope {
            Scope::Personal | Scope::Temporary => format!("{}/bin/", self.paths.root().display()),
            Scope::System => String::new(),
        };
        let problem = if let Some(it) = processes.iter().find(|it| it.frozen.is_frozen()) {
            format!(
                "{0} is frozen; run \"{bin}mosmigrate {0} continue\"",
                it.pid
            )
        } else if let Some(it) = jobs.iter().find(|it| matches!(it.state, State::Waiting)) {
            format!("{} is waiting in the queue; run \"{bin}mosq wait\"", it.pid)
        } else if let Some(it) = processes
            .iter()
            .find(|it| has_open(it.pid, &self.paths.lock()))
        {
            format!(
                "{} runs a list of commands that need the cluster; wait for it",
                it.pid
            )
        } else {
            return Ok(());
        };
        Err(io::Error::other(format!(
            "process {problem} or kill it first"
        )))
    }
}

fn is_remote(process: &ProcInfo) -> bool {
    process.from.is_some() || process.place != Place::Home
}

/// The other node that a process needs in order to return home.
fn peer(process: &ProcInfo) -> Option<Ipv4Addr> {
    process.from.or(match process.place {
        Place::Away(node) => Some(node),
        _ => None,
    })
}

fn describe(processes: &[ProcInfo]) -> String {
    let name = |it: &ProcInfo| {
        let pid = it.origpid.unwrap_or(it.pid);
        let command = procfs::comm(it.pid).unwrap_or_default();
        let relation = if it.from.is_some() { "from" } else { "on" };
        let node = peer(it).map(|node| format!(" {relation} {node}"));
        format!("process {pid} ({command}){}", node.unwrap_or_default())
    };
    let names: Vec<String> = processes.iter().take(NAMED).map(name).collect();
    match processes.len() {
        0 => "processes".into(),
        1..=NAMED => names.join(", "),
        count => format!("{} and {} more", names.join(", "), count - NAMED),
    }
}

/// Fails if a process is stopped away from home, since waiting for it might never end.
fn check_stopped(processes: &[ProcInfo]) -> io::Result<()> {
    let is_stopped = |it: &&ProcInfo| is_remote(it) && it.stays.as_deref() == Some(STOPPED);
    let Some(process) = processes.iter().find(is_stopped) else {
        return Ok(());
    };
    let pid = process.origpid.unwrap_or(process.pid);
    let home = process.from.map(|home| format!(" on {home}"));
    Err(io::Error::other(format!(
        "process {pid} is stopped and cannot return home; \
         run \"kill -CONT {pid}\"{} or kill it first",
        home.unwrap_or_default()
    )))
}
