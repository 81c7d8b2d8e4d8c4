//! Processes whose node is unreachable.
//!
//! The evidence is the silence of a deputy's channels, because a control connection also fails
//! with a mosd. Channels are examined only while the host sends no reports, and no duplicate of one
//! is kept: it would hide the deputy's exit from the host. The state is rebuilt on every scan, so
//! fork, exec and migration need no handling.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use crate::config;
use crate::home::mover::stubs;
use crate::home::warden::link::Hosts;
use crate::home::warden::tree::{Tree, is_stopped, next_scan};
use crate::image::areas;
use crate::sys::ids::Pid;
use crate::sys::outage::{self, Monitor};
use crate::sys::stub::Snapshot;
use crate::sys::unix::{self, SIGINT, SIGKILL, SIGQUIT, SIGTERM};
use crate::sys::{ktls, socket, tracked};

const INTERVAL: Duration = Duration::from_secs(1);
/// A host that is not blocked reports every second.
const REPORT_OVERDUE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Outages {
    processes: HashMap<Pid, Watched>,
    scan_at: Option<Instant>,
    /// The user knows of the present outage.
    is_reported: bool,
}

#[derive(Default)]
struct Watched {
    /// By the channel's local port.
    monitors: HashMap<u16, Monitor>,
    state: State,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Reachable,
    Unreachable,
    Closed,
}

struct Channel {
    stream: TcpStream,
    stub: Snapshot,
}

impl Outages {
    /// The state as mosps shows it.
    pub(super) fn describe(&self, pid: Pid) -> Option<String> {
        (self.processes.get(&pid)?.state == State::Unreachable)
            .then(|| "its node is unreachable".to_owned())
    }

    /// Returns the deputies that must be interrupted to notice the end of their channels.
    pub(super) fn scan(&mut self, tree: &Tree, hosts: &Hosts, now: Instant) -> Vec<Pid> {
        let mut lost = Vec::new();
        if self.scan_at.is_some_and(|at| now < at) {
            return lost;
        }
        let mut previous = std::mem::take(&mut self.processes);
        for process in tree.iter() {
            let (pid, Some(node)) = (process.pid(), process.node()) else {
                continue;
            };
            let silence = process.host().and_then(|host| hosts.silence(host));
            let is_overdue = silence.is_none_or(|silence| silence > REPORT_OVERDUE);
            // One more update after an outage restores the socket options.
            let known = previous.remove(&pid);
            let watched = known.or_else(|| is_overdue.then(Watched::default));
            let Some(mut watched) = watched.filter(|_| process.is_alive()) else {
                continue;
            };
            let before = watched.state;
            match watched.update(tree, pid, node) {
                Ok(()) if watched.state != before => self.report(tree, pid, node, watched.state),
                Ok(()) => {}
                Err(error) => log::debug!("cannot examine the channels of {pid}: {error}"),
            }
            // A deputy that is not blocked has acted by the second scan.
            if [before, watched.state] == [State::Closed; 2] && !is_stopped(pid) {
                lost.push(pid);
            }
            if is_overdue {
                self.processes.insert(pid, watched);
            }
        }
        self.is_reported &= self
            .processes
            .values()
            .any(|it| it.state == State::Unreachable);
        self.scan_at = Some(next_scan(now, INTERVAL));
        lost
    }

    fn report(&mut self, tree: &Tree, pid: Pid, node: Ipv4Addr, state: State) {
        match state {
            State::Unreachable => {
                let notice = config::outage::notice(node);
                log::warn!("process {pid}: {notice}");
                if !std::mem::replace(&mut self.is_reported, true) {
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
        let timeout = outage::at_home(config::outage::timeout());
        let (mut monitors, mut is_open, mut is_cancelled) = (HashMap::new(), false, false);
        for channel in channels(pid)? {
            let port = channel.stream.local_addr()?.port();
            let mut monitor = self.monitors.remove(&port).unwrap_or_default();
            let info = monitor.update(&channel.stream)?;
            if info.is_established && monitor.silence() >= timeout {
                log::warn!("process {pid}: gave up waiting for {node}");
                outage::abandon(&channel.stream);
            }
            is_open |= info.is_established;
            is_cancelled |= monitor.is_unreachable() && channel.has_termination_request()?;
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
                "process {pid} killed: its signal handler cannot run while {node} is unreachable"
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
    fn has_termination_request(&self) -> io::Result<bool> {
        let bytes = outage::unacknowledged(&self.stream)?;
        let signals = self
            .stub
            .undelivered_signals(bytes, ktls::is_active(&self.stream));
        Ok([SIGINT, SIGQUIT, SIGTERM]
            .iter()
            .any(|signal| signals.contains(signal)))
    }
}

/// Omits channels with the short timeout, such as those of a process that can roll back.
fn channels(pid: Pid) -> io::Result<impl Iterator<Item = Channel>> {
    let bases = match stubs::deputy(pid.0)? {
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
        outage::is_extended(&stream).then_some(Channel { stream, stub })
    }))
}

/// Prefers the job's standard error, because a program may parse that of its child. Never waits
/// for a full pipe.
fn tell_user(tree: &Tree, pid: Pid, what: &str) {
    let root = tree.job().root;
    let Pid(to) = if tree.is_alive(root) { root } else { pid };
    let stderr = tracked::copy_of_descriptor(to, 2);
    if stderr.is_ok_and(|fd| socket::wait_writable(&fd, Duration::ZERO).unwrap_or(false)) {
        tracked::say(to, &format!("mosrun: {what}\n"));
    }
}
