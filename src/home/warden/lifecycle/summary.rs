//! Passes the job's events to its summary, if it has one.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::location::channel_node;
use crate::home::mover::FromMover;
use crate::home::mover::recovery::Protection;
use crate::home::summary::Request;
use crate::home::warden::Warden;
use crate::home::warden::link::{HostId, response};
use crate::home::warden::migration::MoverId;
use crate::home::warden::summary::Summary;
use crate::home::warden::tree::Process;
use crate::sys::abi::EINVAL;
use crate::sys::ids::Pid;
use crate::sys::process::thread_ns;
use crate::sys::run_times::RunTimes;
use crate::sys::seccomp::{Notification, Response};
use crate::wire::control::Outcome;
use crate::wire::ctl_ext::ToHostExt;

/// Where a report of remote CPU time has come from.
#[derive(Clone, Copy)]
pub(crate) enum Reporter<'a> {
    Host(HostId),
    Deputy(Pid, &'a Notification),
    Mover,
}

impl Warden {
    /// Any subsystem's event can add a line: `self.summarize(|it| it.note(text))`.
    pub(in crate::home::warden) fn summarize(&mut self, record: impl FnOnce(&mut Summary)) {
        if let Some(summary) = &mut self.summary {
            record(summary);
        }
    }

    pub(crate) fn begin_summary(&mut self, pid: Pid, address: u64) -> Response {
        if pid != self.tree.job().root {
            return Response::Error(EINVAL);
        }
        let begun = Summary::new(pid, self.home(), address).map(|it| self.summary = Some(it));
        self.set_exit_trap();
        response(begun.map(|()| Request::ACCEPTED), EINVAL)
    }

    pub(crate) fn set_exit_trap(&self) {
        let root = self.tree.job().root;
        if let Some(summary) = &self.summary
            && !self.movers.holds(root)
            && !self.execs.is_pending(root)
            && !self.cpu_times.is_tracing(root)
        {
            summary.set_trap();
        }
    }

    pub(crate) fn next_sample(&self) -> Option<Instant> {
        self.summary.as_ref()?.deadline().or_else(|| {
            let first = self.tree.get(self.tree.resolve(self.tree.job().root))?;
            self.checkpoints.space.deadline(first)
        })
    }

    pub(crate) fn sample_job(&mut self, now: Instant) {
        if self.next_sample().is_none_or(|at| now < at) {
            return;
        }
        let cpu_before = thread_ns();
        self.refresh_active();
        let Some(mut summary) = self.summary.take() else {
            return;
        };
        let bytes = self.memory.used_by(&self.tree, self.tree.pids()) + self.journals.bytes();
        summary
            .memory
            .on_home(self.home(), bytes, self.returns.has_waiting(now));
        self.check_checkpoint_space(summary.memory.present().map(|it| it.1).sum());
        summary.journals.sample();
        summary.traffic.of_hosts = self.hosts.traffic();
        summary.sample(&self.tree, &self.movers, |pid| self.is_held(pid));
        let (is_held, survival) = (|pid| self.is_held(pid), |it: &Process| self.survival(it));
        summary.update_view((&self.tree, &self.movers), is_held, survival);
        let probed = summary.meters.begin_probes(Instant::now());
        for &host in &probed {
            self.hosts.send(host, &ToHostExt::Probe);
        }
        let cost = Duration::from_nanos((thread_ns() - cpu_before) as u64);
        summary.schedule(cost, probed.len() as u32);
        self.summary = Some(summary);
    }

    /// Whether the loss of its node would leave the job of a remote process unharmed, and why.
    fn survival(&self, process: &Process) -> (bool, String) {
        if self.is_replaceable(process.pid()) {
            return (true, "its pool would replace it".into());
        }
        let has_protection =
            self.survivors.mode(process).is_some() && Protection::of(process.pid().0).is_some();
        match self.survivors.describe(process) {
            Some(why) => (false, why),
            None if has_protection => (true, "it would resume from a recovery point".into()),
            None => (false, "it takes no recovery points".into()),
        }
    }

    pub(crate) fn on_probe_reply(&mut self, id: HostId, guest: RunTimes, host: RunTimes) {
        let process = self.hosts.get(id).and_then(|it| self.tree.get(it.pid()));
        if let Some(summary) = &mut self.summary
            && let Some(process) = process.filter(|it| it.host() == Some(id))
        {
            summary.meters.on_reply(process, guest, host);
        }
    }

    /// The guest of `pid` is about to end. Its mover may not have reported yet, but has detached.
    pub(crate) fn before_remote_exit(&mut self, pid: Pid) {
        let is_root = pid == self.tree.job().root;
        self.summarize(|summary| {
            summary.traffic.read_channels(pid);
            if is_root {
                summary.set_trap();
            }
        });
    }

    /// Adds `ns` nanoseconds to the node on which `pid` has used them.
    pub(crate) fn attribute_time(&mut self, pid: Pid, ns: u64, from: Reporter) {
        let Some(summary) = self.summary.as_mut().filter(|_| ns > 0) else {
            return;
        };
        let node: Option<Ipv4Addr> = match from {
            Reporter::Host(host) => summary.node_of(host),
            Reporter::Deputy(caller, call) => channel_node(caller, call),
            Reporter::Mover => None,
        };
        let host = match from {
            Reporter::Host(host) => Some(host),
            _ => self.tree.get(pid).and_then(|it| it.host()),
        };
        if let Some(node) = node.or_else(|| self.tree.get(pid)?.node()) {
            summary.add_time(node, ns, host);
        }
    }

    pub(super) fn measure_departure(&mut self, id: MoverId, message: &FromMover) {
        if let Some(summary) = &mut self.summary
            && let Some(mover) = self.movers.get(id)
            && (mover.departure().is_some() || mover.is_recovering())
        {
            summary.traffic.find(id, mover);
            if let FromMover::Result(Outcome::Moved(figures)) = message {
                summary.traffic.on_moved(id, mover.pid(), figures.bytes);
            }
        }
    }
}
