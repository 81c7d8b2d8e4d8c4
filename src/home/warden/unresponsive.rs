//! Processes on a node whose kernel answers, but whose processes do not, as in a paused container.
//!
//! TCP shows no outage then. A silent host is probed soon if mosd has seen its node go down, and
//! otherwise rarely, so that idle processes stay cheap. Any data from it counts as an answer.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::config::{self, Paths, down_nodes};
use crate::home::warden::link::{HostId, Hosts};
use crate::home::warden::outage::{Channel, channels};
use crate::home::warden::tree::{Process, is_stopped};
use crate::sys::ids::Pid;
use crate::sys::outage::{self, NETWORK_TIMEOUT, TcpInfo};
use crate::sys::tcp_counters::TcpCounters;
use crate::sys::timeout::scaled;
use crate::wire::ctl_ext::ToHostExt;
use crate::wire::extension::Features;
use crate::wire::removal;

/// How long a host may be silent before it is probed, if its node is down and if it is not.
const PROBE_AFTER_IF_DOWN: Duration = Duration::from_secs(2);
const PROBE_AFTER: Duration = Duration::from_secs(120);
/// Checks are a second apart. A longer gap means that the warden was stopped too.
const MAX_STEP: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Response {
    Normal,
    /// It must be checked every second.
    Awaited,
    /// Nothing has come for the network timeout.
    Missing,
    /// The user has sent a signal to end the process, and its handler cannot run.
    Cancelled,
    /// The process has waited for as long as it would in an outage.
    Expired,
}

#[derive(Default)]
pub(super) struct Probes {
    waits: HashMap<Pid, Wait>,
    /// The nodes of which the user has been told. Each has a process in `waits`.
    reported: Vec<Ipv4Addr>,
}

struct Wait {
    node: Ipv4Addr,
    host: Option<HostId>,
    /// Without a probe, the host may just have nothing to say, and only its mosd may be down.
    has_probe: bool,
    /// The counters of each channel when the wait began, by its local port.
    counters: HashMap<u16, TcpCounters>,
    silence: Duration,
    checked_at: Instant,
}

impl Probes {
    pub(super) fn check(&mut self, hosts: &mut Hosts, process: &Process, now: Instant) -> Response {
        let pid = process.pid();
        let response = self.update(hosts, process, now).unwrap_or_else(|error| {
            log::debug!("cannot examine the channels of {pid}: {error}");
            Response::Normal
        });
        if response == Response::Normal {
            self.forget(pid);
        }
        response
    }

    fn update(&mut self, hosts: &mut Hosts, of: &Process, now: Instant) -> io::Result<Response> {
        let (pid, host, Some(node)) = (of.pid(), of.host(), of.node()) else {
            return Ok(Response::Normal);
        };
        let control = host.and_then(|it| hosts.tcp_info(it));
        let quiet_for = control.as_ref().map(|it| it.since_data);
        if quiet_for.is_some_and(|it| it < scaled(PROBE_AFTER_IF_DOWN)) {
            return Ok(Response::Normal);
        }
        let is_down = down_nodes::contains(&Paths::from_env(), node);
        let wait = self.waits.get_mut(&pid);
        match wait.filter(|it| (it.node, it.host) == (node, host) && (it.has_probe || is_down)) {
            Some(wait) => wait.advance(pid, control, is_down, now),
            None => {
                let probed = host.filter(|it| hosts.supports(*it, Features::PROBES));
                let is_due = probed.is_some() && quiet_for >= Some(scaled(PROBE_AFTER));
                if !is_down && !is_due {
                    return Ok(Response::Normal);
                }
                let counters = channels(pid)?.filter_map(|it| it.counters()).collect();
                let wait = Wait {
                    node,
                    host,
                    has_probe: probed.is_some_and(|it| hosts.send(it, &ToHostExt::Probe)),
                    counters,
                    silence: Duration::ZERO,
                    checked_at: now,
                };
                self.waits.insert(pid, wait);
                // The reply usually comes long before the next check.
                Ok(Response::Awaited)
            }
        }
    }

    /// Also call for any message of its host.
    pub(super) fn forget(&mut self, pid: Pid) {
        if self.waits.remove(&pid).is_some() {
            let is_awaited = |node: &Ipv4Addr| self.waits.values().any(|it| it.node == *node);
            self.reported.retain(is_awaited);
        }
    }

    /// The state as mosps shows it.
    pub(super) fn describe(&self, pid: Pid) -> Option<String> {
        (self.waits.get(&pid)?.silence >= scaled(NETWORK_TIMEOUT))
            .then(|| "its node does not respond".to_owned())
    }

    pub(super) fn is_reported(&self, node: Ipv4Addr) -> bool {
        self.reported.contains(&node)
    }

    /// Returns what the user is to be told.
    pub(super) fn report(&mut self, node: Ipv4Addr) -> String {
        self.reported.push(node);
        let is_down = down_nodes::contains(&Paths::from_env(), node);
        config::outage::silence_notice(node, is_down)
    }
}

impl Wait {
    fn advance(
        &mut self,
        pid: Pid,
        control: Option<TcpInfo>,
        is_down: bool,
        now: Instant,
    ) -> io::Result<Response> {
        let step = now - std::mem::replace(&mut self.checked_at, now);
        // An outage has its own rules, and a host may be blocked by a stopped deputy.
        let mut counts = !control.is_some_and(|it| it.is_retrying) && !is_stopped(pid);
        let (mut timeout, mut is_cancelled) = (None, false);
        for channel in channels(pid)? {
            let Some(traffic) = self.traffic_on(&channel).filter(|it| it.received == 0) else {
                return Ok(Response::Normal);
            };
            let info = TcpInfo::of(&channel.stream)?;
            counts &= info.is_established && !info.is_retrying;
            timeout = timeout.max(Some(outage::timeout(&channel.stream)?));
            let unread = traffic.sent.try_into().unwrap_or(u32::MAX / 2);
            is_cancelled |= channel.has_termination_request(unread)?;
        }
        let Some(timeout) = timeout else {
            return Ok(Response::Normal);
        };
        if counts {
            self.silence += step.min(MAX_STEP);
        }
        let is_over =
            || self.silence >= timeout || removal::is_removed(&Paths::from_env(), self.node);
        Ok(match () {
            () if !counts || self.silence < scaled(NETWORK_TIMEOUT) => Response::Awaited,
            () if self.has_probe && is_cancelled => Response::Cancelled,
            // If mosd answers, the host may be blocked by a filesystem.
            () if self.has_probe && is_down && is_over() => Response::Expired,
            () => Response::Missing,
        })
    }

    /// Since the wait began. `None` if the channel is new.
    fn traffic_on(&self, channel: &Channel) -> Option<TcpCounters> {
        let (port, counters) = channel.counters()?;
        Some(counters.since(*self.counters.get(&port)?))
    }
}
