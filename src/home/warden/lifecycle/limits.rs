//! Enforces the CPU time limits of remote processes, and names the limits that affect the job.

use std::io;
use std::time::{Duration, Instant};

use crate::config::cpu_limit::CpuLimit;
use crate::home::warden::Warden;
use crate::home::warden::outage::tell_user;
use crate::home::warden::site_limits::{Source, local_time};
use crate::sys::ids::Pid;
use crate::sys::{process, process_limit};
use crate::wire::events::{Change, Event};
use crate::wire::refusal::Refusal;

impl Warden {
    /// Call after a host has reported time. The home kernel enforces the login node's limit.
    pub(crate) fn enforce_own_cpu_limit(&mut self, pid: Pid) {
        let limit = CpuLimit::of(pid.0);
        if limit != CpuLimit::NONE {
            let own = limit.without(self.site_limits.login, local_time(pid).as_secs());
            self.enforce_cpu_limit(pid, self.total_time(pid).as_secs(), own, Source::Job);
        }
    }

    /// `counted_s` is only the time since the arrival. If Slurm has passed on the login node's limit,
    /// each migration would evade that.
    pub(crate) fn enforce_node_cpu_limit(&mut self, pid: Pid, mut limit: CpuLimit, counted_s: u64) {
        let login = self.site_limits.login;
        // A process with a mailbox can have a host on the login node.
        let (used_s, source) = if self.tree.is(pid, |it| it.node() == Some(self.home())) {
            (counted_s, Source::Login)
        } else if limit.soft == login.soft {
            let total_s = self.total_time(pid).as_secs();
            (counted_s.max(total_s), Source::PassedOn)
        } else {
            (counted_s, Source::Node)
        };
        // The process has set its own soft limit, or may have: lifting a limit that home lacks leaves no
        // trace. The kernel adds a second with each SIGXCPU.
        let own_soft = CpuLimit::of(pid.0).soft;
        let inherited = login.soft..=login.soft.max(local_time(pid).as_secs() + 1);
        if own_soft == u64::MAX || !inherited.contains(&own_soft) {
            if own_soft == login.soft && (limit.soft..limit.hard).contains(&used_s) {
                let message = self.site_limits.on_soft_limit_passed(pid, limit.soft);
                self.name_limit(pid, message);
            }
            limit.soft = u64::MAX;
        }
        self.enforce_cpu_limit(pid, used_s, limit, source);
    }

    fn enforce_cpu_limit(&mut self, pid: Pid, used_s: u64, limit: CpuLimit, source: Source) {
        if self.tree.contains(pid)
            && let Some(signal) = self.cpu_times.limit_signal(pid, used_s, limit)
        {
            let limit_s = limit.soft.min(limit.hard);
            let message = self.site_limits.on_remote_limit(pid, limit_s, source);
            self.name_limit(pid, message);
            // It may just have exited.
            let _ = process::kill(pid.0, signal);
        }
    }

    fn total_time(&self, pid: Pid) -> Duration {
        local_time(pid) + Duration::from_nanos(self.cpu_times.remote_ns(pid))
    }

    pub(crate) fn watch_cpu_limits(&mut self, now: Instant) {
        let root = self.tree.job().root;
        if self.site_limits.is_scan_due(now) {
            self.refresh();
            self.site_limits.scan(root, &self.tree.pids(), now);
        }
        for message in self.site_limits.check(now) {
            self.name_limit(root, Some(message));
        }
    }

    /// A mover for `pid` could not be started.
    pub(crate) fn on_spawn_error(&mut self, pid: Pid, error: &io::Error) {
        if error.kind() == io::ErrorKind::WouldBlock {
            let message = self.site_limits.on_fork_failed();
            self.name_limit(pid, message);
        }
    }

    /// A mover or a host may have lacked a thread.
    pub(crate) fn on_migration_failed(&mut self, pid: Pid, refusal: &Refusal) {
        if process_limit::is_named_in(&refusal.why) {
            let message = self.site_limits.on_refusal(&refusal.why);
            self.name_limit(pid, message);
        } else {
            self.name_process_limit(pid);
        }
    }

    /// Call after a failure that a limit on processes may have caused.
    pub(crate) fn name_process_limit(&mut self, pid: Pid) {
        let message = self.site_limits.on_failure(Instant::now());
        self.name_limit(pid, message);
    }

    /// Tells the user and mosd's log.
    fn name_limit(&self, pid: Pid, message: Option<String>) {
        if let Some(message) = message {
            tell_user(&self.tree, pid, &message);
            Event::of(pid, Change::Warning(format!("has a limit: {message}"))).report();
        }
    }
}
