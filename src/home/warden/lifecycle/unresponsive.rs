//! Names a node that does not respond, and cuts off the processes that can continue without it.

use std::net::Ipv4Addr;
use std::time::Instant;

use crate::config::host_label;
use crate::home::mover::recovery;
use crate::home::warden::Warden;
use crate::home::warden::outage::{channels, tell_user};
use crate::home::warden::tree::Process;
use crate::home::warden::unresponsive::Response;
use crate::sys::ids::Pid;
use crate::sys::outage;
use crate::sys::unix::{self, SIGKILL};

impl Warden {
    pub(super) fn check_response(&mut self, pid: Pid, now: Instant) {
        let home = self.home();
        let is_remote = |it: &Process| it.node().is_some_and(|it| it != home);
        let is_reachable = self.outages.describe(pid).is_none();
        let Some(process) = self
            .tree
            .get(pid)
            .filter(|it| is_remote(it) && is_reachable)
        else {
            return self.probes.forget(pid);
        };
        let response = self.probes.check(&mut self.hosts, process, now);
        let Some(node) = process.node().filter(|_| response != Response::Normal) else {
            return;
        };
        self.polling.keep_checking(pid, now);
        if response == Response::Awaited {
            return;
        }
        self.report_silence(pid, node);
        if response == Response::Cancelled {
            let name = host_label(node);
            let why = format!("its signal handler cannot run while {name} does not respond");
            tell_user(&self.tree, pid, &format!("process {pid} killed: {why}"));
            // It may have been killed meanwhile.
            let _ = unix::kill(pid.0, SIGKILL);
        } else if response == Response::Expired
            || recovery::has_point(pid.0)
            || self.is_replaceable(pid)
        {
            self.cut_off(pid, node);
        }
    }

    fn report_silence(&mut self, pid: Pid, node: Ipv4Addr) {
        let prevents_notice = |it: &Process| {
            it.node() == Some(node)
                && recovery::has_point(it.pid().0)
                && !self.may_write_stderr(it.pid())
        };
        if !self.probes.is_reported(node) && !self.tree.iter().any(prevents_notice) {
            tell_user(&self.tree, pid, &self.probes.report(node));
            self.summarize(|it| it.note(format!("node {} did not respond", host_label(node))));
        }
    }

    /// Ends its connections as a timeout would. If its guest runs again, it can have no effect.
    fn cut_off(&mut self, pid: Pid, node: Ipv4Addr) {
        log::warn!("process {pid}: gave up waiting for {node}, which does not respond");
        let host = self.tree.get(pid).and_then(Process::host);
        if let Some(host) = host {
            (self.losses).on_report(&self.tree, host, pid, "that node does not respond");
        }
        for channel in channels(pid).into_iter().flatten() {
            outage::abandon(&channel.stream);
        }
        match host {
            Some(host) => self.on_host_closed(host),
            None => self.wake_deputy(pid),
        }
    }
}
