//! Reports migration attempts and losses to mosd, for its log and for monitors.
//!
//! The sending side reports each attempt: the warden for a departure from home, otherwise the host.

use std::net::Ipv4Addr;

use crate::home::warden::Warden;
use crate::home::warden::link::HostId;
use crate::home::warden::outage::tell_user;
use crate::home::warden::tree::Process;
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::wire::control::{Outcome, Target, ToMosd};
use crate::wire::ctl_ext::ToHostExt;
use crate::wire::monitor::Migration;

impl Warden {
    pub(crate) fn learn_cpu_needs(&mut self, pid: Pid, why: &str) {
        if let Some(advice) = self.placement.learn_cpu_needs(&self.tree, pid, why) {
            tell_user(&self.tree, pid, &advice);
        }
    }

    pub(crate) fn record_migration(
        &mut self,
        pid: Pid,
        from: Ipv4Addr,
        to: Ipv4Addr,
        outcome: Outcome,
    ) {
        if let Outcome::Stayed(refusal) = &outcome {
            self.learn_cpu_needs(pid, &refusal.why);
            self.on_migration_failed(pid, refusal);
        }
        // A process with a mailbox can move to and from a host on its home node.
        if from != to {
            self.summarize(|it| it.on_migration(to, &outcome));
            self.mosd.send(&ToMosd::Migrated(Migration {
                pid: pid.0,
                command: procfs::comm(pid.0).unwrap_or_default(),
                from,
                to,
                outcome,
            }));
        }
    }

    pub(crate) fn on_guest_lost(&mut self, host: HostId, cause: &str) {
        if let Some(pid) = self.hosts.get(host).map(|it| it.pid()) {
            if !self.cpu_times.is_killed_by_limit(pid) {
                self.losses.on_report(&self.tree, host, pid, cause);
            }
            self.hosts.send(host, &ToHostExt::LossRecorded);
        }
    }

    /// Reports a process under `--survive` that is at home again, although nothing has migrated it.
    pub(super) fn record_rollback(&mut self, pid: Pid) {
        if let Some(process) = self.tree.get(pid)
            && let Some(node) = process.node()
            && self.survivors.mode(process).is_some()
            && process.settings().nmigs > 0
            && process.lacks_host()
            && self.movers.of(pid).all(|it| it.has_departed())
            && procfs::stat(pid.0).is_ok_and(|stat| !stat.exiting)
        {
            self.report_recovery(pid, Some(node), self.home());
        }
    }

    /// Records a departure that failed without a report from a mover, and ends its request.
    pub(super) fn fail_departure(&mut self, pid: Pid, outcome: Outcome) {
        if let Some(Target::Node(node)) = self.tree.get(pid).and_then(Process::target) {
            self.record_migration(pid, self.home(), node, outcome.clone());
        }
        self.complete(pid, outcome);
    }
}
