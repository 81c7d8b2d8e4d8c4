//! Reports migration attempts to mosd, which records them for monitors.
//!
//! The sending side reports each attempt: the warden for a departure from home, otherwise the host.

use std::net::Ipv4Addr;

use crate::home::warden::Warden;
use crate::home::warden::tree::Process;
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::wire::control::{Outcome, Target, ToMosd};
use crate::wire::monitor::Migration;

impl Warden {
    pub(crate) fn record_migration(
        &mut self,
        pid: Pid,
        from: Ipv4Addr,
        to: Ipv4Addr,
        outcome: Outcome,
    ) {
        // A process with a mailbox can move to and from a host on its home node.
        if from != to {
            self.mosd.send(&ToMosd::Migrated(Migration {
                pid: pid.0,
                command: procfs::comm(pid.0).unwrap_or_default(),
                from,
                to,
                outcome,
            }));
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
