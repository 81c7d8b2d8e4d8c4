//! Processes whose node is unreachable.
//!
//! The evidence is the silence of a deputy's channels, because a control connection also fails
//! with a mosd. Channels are examined only while the host sends no reports, and those of an idle
//! process only if the control connection misses a keepalive. No duplicate of one is kept: it would
//! hide the deputy's exit from the host. The state is rebuilt on every check, so fork, exec and
//! migration need no handling.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use crate::config;
use crate::home::mover::inject::stubs;
use crate::home::mover::recovery;
use crate::home::warden::link::Hosts;
use crate::home::warden::tree::{Tree, is_stopped, lineage};
use crate::image::format::areas;
use crate::link::control;
use crate::sys::ids::Pid;
use crate::sys::outage::{self, Monitor};
use crate::sys::stub::Snapshot;
use crate::sys::tcp_counters::TcpCounters;
use crate::sys::unix::{self, SIGINT, SIGKILL, SIGQUIT, SIGTERM};
use crate::sys::{ktls, tracked};
use crate::wire::removal;

/// A host that is not blocked reports every second.
const REPORT_OVERDUE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Outages {
    processes: HashMap<Pid, Watched>,
    /// The user is told when the first one is added.
    unreachable: HashSet<Pid>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    Healthy,
    /// It must be checked every second.
    Doubtful,
    /// The deputy must be interrupted to notice the end of its channels.
    Lost,
}

#[derive(Default)]
struct Watched {
    /// By the channel's local port.
    monitors: HashMap<u16, Monitor>,
    state: State,
    is_doubtful: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Reachable,
    Unreachable,
    Closed,
}

pub(super) struct Channel {
    pub(super) stream: TcpStream,
    stub: Snapshot,
}

impl Outages {
    /// The state as mosps shows it.
    pub(super) fn describe(&self, pid: Pid) -> Option<String> {
        (self.processes.get(&pid)?.state == State::Unreachable)
            .then(|| "its node is unreachable".to_owned())
    }

    pub(super) fn forget(&mut self, pid: Pid) {
        self.processes.remove(&pid);
        self.unreachable.remove(&pid);
    }

    pub(super) fn check(&mut self, tree: &Tree, hosts: &Hosts, pid: Pid, is_idle: bool) -> Finding {
        let control = tree.get(pid).and_then(|it| hosts.tcp_info(it.host()?));
        let is_failing = control.as_ref().is_none_or(|it| it.healthy_for().is_zero());
        let is_overdue =
            control.is_none_or(|it| it.since_data > REPORT_OVERDUE) && (is_failing || !is_idle);
        // One more update after an outage restores the socket options.
        let known = self.processes.remove(&pid);
        let watched = known.or_else(|| is_overdue.then(Watched::default));
        let watched = watched.filter(|_| tree.is_alive(pid));
        let Some((mut watched, node)) = watched.zip(tree.get(pid).and_then(|it| it.node())) else {
            self.forget(pid);
            return Finding::Healthy;
        };
        let before = watched.state;
        match watched.update(tree, pid, node) {
            Ok(()) if watched.state != before => self.report(tree, pid, node, watched.state),
            Ok(()) => {}
            Err(error) => log::debug!("cannot examine the channels of {pid}: {error}"),
        }
        let finding = match [before, watched.state] {
            // A deputy that is not blocked has acted by the second check.
            [State::Closed, State::Closed] if !is_stopped(pid) => Finding::Lost,
            _ if is_failing || watched.is_doubtful => Finding::Doubtful,
            _ => Finding::Healthy,
        };
        if is_overdue {
            self.processes.insert(pid, watched);
        } else {
            self.forget(pid);
        }
        finding
    }

    fn report(&mut self, tree: &Tree, pid: Pid, node: Ipv4Addr, state: State) {
        self.unreachable.remove(&pid);
        match state {
            // Only the child of a protected vfork waits like this, until its parent is recovered.
            State::Unreachable if recovery::has_point(pid.0) => {}
            State::Unreachable => {
                let notice = config::outage::notice(node);
                log::warn!("process {pid}: {notice}");
                self.unreachable.insert(pid);
                if self.unreachable.len() == 1 {
                    tell_user(tree, pid, &notice);
                }
            }
            State::Reachable => log::info!("process {pid} no longer waits for {node}"),
            State::Closed => {}
        }
    }
}

impl Watched {
    fn update(&mut self, tree: &Tree, pid: Pid, node: Ipv4Addr) -> io::Result<()> {
        let timeout = outage::at_home(config::outage::timeout_for_node());
        let (mut monitors, mut is_open, mut is_cancelled) = (HashMap::new(), false, false);
        let is_removed = self.state == State::Unreachable
            && removal::is_removed(&config::Paths::from_env(), node);
        self.is_doubtful = false;
        // The others, such as those of a process that can roll back, end by the network timeout.
        for channel in channels(pid)?.filter(|it| outage::is_extended(&it.stream)) {
            let port = channel.stream.local_addr()?.port();
            let mut monitor = self.monitors.remove(&port).unwrap_or_default();
            let info = monitor.update(&channel.stream)?;
            if info.is_established && (is_removed || monitor.silence() >= timeout) {
                log::warn!("process {pid}: gave up waiting for {node}");
                outage::abandon(&channel.stream);
            }
            self.is_doubtful |= info.healthy_for().is_zero();
            is_open |= info.is_established;
            is_cancelled |= monitor.is_unreachable() && channel.has_termination_request(0)?;
            monitors.insert(port, monitor);
        }
        self.state = match monitors.values().all(Monitor::is_unreachable) {
            _ if monitors.is_empty() => State::Reachable,
            _ if !is_open => State::Closed,
            true => State::Unreachable,
            false => State::Reachable,
        };
        self.monitors = monitors;
        if is_cancelled && self.state == State::Unreachable {
            let what = format!(
                "process {pid} killed: its signal handler cannot run while {} is unreachable",
                config::host_label(node)
            );
            log::warn!("{what}");
            tell_user(tree, pid, &what);
            self.state = State::Closed;
            unix::kill(pid.0, SIGKILL)?;
        }
        Ok(())
    }
}

impl Channel {
    /// Its local port, and what it has carried.
    pub(super) fn counters(&self) -> Option<(u16, TcpCounters)> {
        let port = self.stream.local_addr().ok()?.port();
        Some((port, TcpCounters::of(&self.stream)?))
    }

    /// Whether such a signal has not reached the host, which has not read the last `unread` bytes that
    /// its kernel has acknowledged.
    pub(super) fn has_termination_request(&self, unread: u32) -> io::Result<bool> {
        let is_encrypted = ktls::is_active(&self.stream);
        let is_in_last = |bytes| {
            let signals = self.stub.undelivered_signals(bytes, is_encrypted);
            [SIGINT, SIGQUIT, SIGTERM]
                .iter()
                .any(|signal| signals.contains(signal))
        };
        let bytes = outage::unacknowledged(&self.stream)?.saturating_add(unread);
        // The first test avoids a query for most channels.
        Ok(is_in_last(u32::MAX)
            && is_in_last(bytes.saturating_add(control::backlog(&self.stream).bytes)))
    }
}

pub(super) fn channels(pid: Pid) -> io::Result<impl Iterator<Item = Channel>> {
    let bases = match stubs::deputy(pid.0)? {
        // A pool may have a thousand such deputies, and their memory maps are long.
        Some(first) if !stubs::has_others(pid.0, first)? => vec![first],
        Some(first) => stubs::all(first, &areas::areas(pid.0)?).collect(),
        None => Vec::new(),
    };
    let mut seen = Vec::new();
    Ok(bases.into_iter().filter_map(move |base| {
        let stub = Snapshot::read(pid.0, base).ok()?;
        // The stub of a thread that has exited names an fd that may have been reused.
        let fd = Some(stub.channel()).filter(|fd| !seen.contains(fd))?;
        seen.push(fd);
        let stream = tracked::copy_of_descriptor(pid.0, fd).ok()?.into();
        outage::is_between_nodes(&stream).then_some(Channel { stream, stub })
    }))
}

/// Uses the job's own standard error, because a program may parse or discard that of its child.
pub(super) fn tell_user(tree: &Tree, pid: Pid, what: &str) {
    let mut processes = vec![tree.job().root];
    processes.extend(lineage(pid));
    processes.retain(|it| *it == pid || tree.is_alive(*it));
    tree.stderr()
        .write(&processes, &format!("mosrun: {what}\n"));
}
