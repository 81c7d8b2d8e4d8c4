//! Tells a shutdown of the machine from a restart of mosd, and decides when mosd exits.
//!
//! Both begin with SIGTERM, but only a shutdown sends it to the hosts too. They block it, so it
//! stays visible in `/proc`. A shutdown also ends ssh sessions, so a node that may depend on one
//! has systemd-logind announce and delay it.

use std::collections::HashSet;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::config::links::{LinksConf, Route};
use crate::sys::ids::Pid;
use crate::sys::unix::{self, SIGKILL, SignalMask};
use crate::sys::{process, procfs, shutdown, spawn, tracked};

/// How much later than mosd the hosts may get their signal.
const SIGNAL_SPREAD: Duration = Duration::from_secs(1);
const EVACUATION_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// `$0` is the pid of mosd. Only root may wait for a D-Bus signal with `busctl monitor`.
const WATCH_LOGIND: &str = "while kill -0 $0 && state=$(busctl get-property org.freedesktop.login1 \
    /org/freedesktop/login1 org.freedesktop.login1.Manager PreparingForShutdown); do \
    [ \"$state\" != 'b true' ] || kill -USR1 $0; sleep 1; done";

#[derive(Clone, Copy, Default)]
enum Phase {
    #[default]
    Running,
    Signalled(Instant),
    Announced,
    Evacuating(Instant),
}

pub enum Step {
    Continue,
    Evacuate,
    Exit,
}

#[derive(Default)]
pub struct Shutdown {
    phase: Phase,
    /// The hosts of other nodes' processes. One that has disconnected may still send memory, or
    /// have a new guest.
    hosts: HashSet<Pid>,
    /// The process group that delays a shutdown while there are hosts.
    inhibitor: Option<Pid>,
}

impl Shutdown {
    pub fn on_host(&mut self, paths: &Paths, host: Pid) {
        if self.hosts.is_empty() && may_depend_on_ssh(paths) {
            self.inhibitor = start_inhibitor();
        }
        self.hosts.insert(host);
    }

    pub fn on_child_exit(&mut self, pid: Pid) {
        self.inhibitor.take_if(|it| *it == pid);
        self.hosts.remove(&pid);
        self.release_if_unused();
    }

    fn release_if_unused(&mut self) {
        if let Some(Pid(group)) = self.inhibitor.take_if(|_| self.hosts.is_empty()) {
            let _ = unix::kill(-group, SIGKILL);
        }
    }

    pub fn on_sigterm(&mut self, now: Instant) {
        if let Phase::Running = self.phase {
            self.phase = Phase::Signalled(now);
        }
    }

    pub fn on_announcement(&mut self) {
        if !matches!(self.phase, Phase::Evacuating(_)) {
            self.phase = Phase::Announced;
        }
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        (!matches!(self.phase, Phase::Running)).then(|| now + POLL_INTERVAL)
    }

    pub fn step(&mut self, now: Instant) -> Step {
        if let Phase::Running = self.phase {
            return Step::Continue;
        }
        // Those of a previous mosd are not children, so their pids may have been reused.
        let is_host = |pid| procfs::comm(pid).is_ok_and(|it| it == "mos-host");
        self.hosts
            .retain(|it| tracked::alive(it.0) && is_host(it.0));
        self.release_if_unused();
        let wait_until = |end| {
            if now < end {
                Step::Continue
            } else {
                Step::Exit
            }
        };
        match self.phase {
            _ if self.hosts.is_empty() => Step::Exit,
            Phase::Evacuating(since) => wait_until(since + EVACUATION_TIMEOUT),
            Phase::Signalled(at) if !self.hosts.iter().copied().any(shutdown::was_signalled) => {
                wait_until(at + SIGNAL_SPREAD)
            }
            _ => {
                self.phase = Phase::Evacuating(now);
                Step::Evacuate
            }
        }
    }
}

fn may_depend_on_ssh(paths: &Paths) -> bool {
    let is_called = |conf: LinksConf| conf.routes.values().any(|it| *it == Route::Accept);
    Path::new("/run/systemd/system").exists() && LinksConf::read(paths).is_ok_and(is_called)
}

/// The event loop reaps it.
fn start_inhibitor() -> Option<Pid> {
    let mut command = Command::new("systemd-inhibit");
    command.args(["--what=shutdown", "--mode=delay", "--who=mosd"]);
    command.args(["--why=Migrating guests", "sh", "-c", WATCH_LOGIND]);
    command.arg(process::pid().to_string());
    command.stdin(Stdio::null()).stderr(Stdio::null());
    spawn::in_new_session(&mut command);
    spawn::with_signal_mask(&mut command, SignalMask::empty());
    command.spawn().ok().map(|child| Pid(child.id() as i32))
}
