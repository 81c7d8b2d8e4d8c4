//! Finds the processes that compute on node 1, and should wait for a node instead.

use std::time::Instant;

use super::jobs::Sample;
use super::orders::Order;
use super::process::Process;
use super::{FREEZE, FREEZE_AFTER, Input, REPORT_AFTER, Waiting, report};
use crate::sys::procfs;
use crate::wire::control::ProcInfo;

const COMPUTES: &str = "computes on this machine";

/// A process that runs on node 1.
pub(super) struct Local<'a> {
    pub info: &'a ProcInfo,
    pub sample: Sample,
    pub may_freeze: bool,
    /// It may leave but never has, and no other process needs a CPU.
    pub is_first: bool,
}

impl Waiting {
    pub(super) fn decide_local(
        &mut self,
        all: &[Local],
        input: &Input,
        now: Instant,
    ) -> Vec<Order> {
        let has_no_node = input.servers.is_empty() && input.has_work.is_some();
        let samples = all.iter().map(|it| it.sample).filter(|_| has_no_node);
        self.jobs.observe(&Vec::from_iter(samples), now);
        for local in all {
            let (pid, job) = (local.info.pid, self.jobs.of(local.info.pid));
            let process = self.processes.entry(pid).or_default();
            if process.is_setup(job) && local.is_first && local.sample.is_busy {
                process.busy_since = Some(now);
                self.jobs.excuse(pid);
            }
        }
        let busy = all.iter().filter(|it| it.sample.is_busy);
        let orders = Vec::from_iter(busy.filter_map(|it| self.decide_busy(it, input)));
        for root in self.jobs.with_commands_for(REPORT_AFTER) {
            let why = "its commands are too short to wait for a node, or cannot be frozen";
            report(&mut self.reported, root, COMPUTES, why.into());
        }
        orders
    }

    fn decide_busy(&mut self, local: &Local, input: &Input) -> Option<Order> {
        let pid = local.info.pid;
        let process = self.processes.get(&pid)?;
        let has_computed = process.has_computed_for(FREEZE_AFTER);
        // A parent may only be serving the others.
        let is_command = || procfs::children(pid).is_ok_and(|it| it.is_empty());
        if local.may_freeze
            && (has_computed || self.jobs.of(pid).busy_for >= Some(FREEZE_AFTER) && is_command())
        {
            let megabytes = (procfs::own_bytes(pid).unwrap_or(0) >> 20) as u32 + 1;
            if input.must_wait(megabytes) {
                return Some(Order {
                    pid,
                    megabytes,
                    targets: vec![FREEZE],
                    is_tentative: !has_computed,
                });
            }
        }
        if process.has_computed_for(REPORT_AFTER) {
            report(
                &mut self.reported,
                pid,
                COMPUTES,
                reason(local.info, process),
            );
        }
        None
    }
}

fn reason(info: &ProcInfo, process: &Process) -> String {
    let locked = info.locked.then(|| "it is locked (mosrun -L)".into());
    let returned = (info.returns.as_ref()).map(|it| format!("it has had to return: {}", it.why));
    (locked
        .or(info.stays.clone())
        .or(process.refusal.clone())
        .or(returned))
    .unwrap_or_else(|| "no node has room for it, or would run it faster".into())
}
