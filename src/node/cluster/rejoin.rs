//! On node 1 of a personal cluster, decides when to log in to a host that is down, in order to
//! restart its mosd. Each attempt is a child process.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek};
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::{Duration, Instant};

use super::Cluster;
use crate::config::rejoin::{self, ARGUMENT, LOGGED_IN, NEEDS_USER};
use crate::sys::ids::Pid;
use crate::sys::spawn;
use crate::sys::unix::{self, Ended, SIGKILL};

/// At most one attempt starts in this time, because hosts may share a jump host.
const INTERVAL: Duration = Duration::from_secs(1);
const MAX_RUNNING: usize = 8;
/// More than the penalty that sshd adds for a failed login.
const MIN_DELAY: Duration = Duration::from_secs(6);
const MAX_DELAY: Duration = Duration::from_secs(120);
const MAX_DELAY_AFTER_LOGIN: Duration = Duration::from_secs(1800);

struct Absence {
    since: Instant,
    /// `None` during an attempt, and when only the user can help.
    next_attempt: Option<Instant>,
    logged: String,
}

#[derive(Default)]
pub struct Rejoin {
    next_check: Option<Instant>,
    absent: BTreeMap<Ipv4Addr, Absence>,
    /// With the standard output of each attempt.
    running: BTreeMap<Pid, (Ipv4Addr, File)>,
}

impl Rejoin {
    pub fn tick(&mut self, cluster: &Cluster, now: Instant) {
        let config = cluster.config();
        if !config.single_user || self.next_check.is_some_and(|at| now < at) {
            return;
        }
        self.next_check = Some(now + INTERVAL);
        let is_absent = |node: &Ipv4Addr| *node != config.address && !cluster.is_alive(*node);
        let nodes = Vec::from_iter(config.world().filter(is_absent));
        if nodes.is_empty() || cluster.modes().off || !rejoin::is_enabled(&config.paths) {
            return self.absent.clear();
        }
        self.absent.retain(|node, _| nodes.contains(node));
        for node in nodes {
            self.absent.entry(node).or_insert(Absence {
                since: now,
                next_attempt: Some(now + 2 * INTERVAL),
                logged: String::new(),
            });
        }
        let due = self.absent.iter_mut().filter(|(node, it)| {
            it.next_attempt.is_some_and(|at| at <= now)
                && self.running.values().all(|running| running.0 != **node)
        });
        if let Some((&node, absence)) = due.min_by_key(|(_, it)| it.next_attempt)
            && self.running.len() < MAX_RUNNING
        {
            let started = start(node).inspect_err(|error| log::warn!("cannot run mos up: {error}"));
            absence.next_attempt = started.is_err().then(|| now + MAX_DELAY);
            self.running
                .extend(started.map(|(pid, output)| (pid, (node, output))));
        }
    }

    pub fn on_child_exit(&mut self, pid: Pid, ended: Ended, now: Instant) {
        let Some((node, mut output)) = self.running.remove(&pid) else {
            return;
        };
        let text = output.rewind().and_then(|()| io::read_to_string(output));
        let (text, absence) = (text.unwrap_or_default(), self.absent.get_mut(&node));
        if !text.is_empty() && absence.as_ref().is_none_or(|it| it.logged != text) {
            log::info!("{}", text.trim_end());
        }
        if let Some(absence) = absence {
            absence.next_attempt = delay(ended, now - absence.since).map(|it| now + it);
            absence.logged = text;
        }
        if ended == Ended::Exited(NEEDS_USER) {
            self.next_check = Some(now + MIN_DELAY);
        }
    }
}

/// The time until the next attempt, if there is to be one.
fn delay(ended: Ended, absent_for: Duration) -> Option<Duration> {
    match ended {
        Ended::Exited(NEEDS_USER) => None,
        Ended::Exited(LOGGED_IN) => Some(absent_for.clamp(MIN_DELAY, MAX_DELAY_AFTER_LOGIN)),
        _ => Some((absent_for / 8).clamp(MIN_DELAY, MAX_DELAY)),
    }
}

fn start(node: Ipv4Addr) -> io::Result<(Pid, File)> {
    let (output, node) = (unix::memfd(c"stdout")?, node.to_string());
    let mut command = spawn::same_binary_command("mos", &["up", ARGUMENT, &node], Vec::new());
    // ssh does not apply BatchMode to a jump host.
    command.env("SSH_ASKPASS_REQUIRE", "never");
    command.stdin(Stdio::null()).stderr(Stdio::null());
    spawn::dies_with_us(command.stdout(output.try_clone()?), SIGKILL);
    Ok((Pid(command.spawn()?.id() as i32), output))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_become_rarer_and_end_after_a_refusal() {
        let delays = |status| {
            let after = |it| delay(Ended::Exited(status), Duration::from_secs(it));
            [0, 160, 86_400].map(|it| after(it).map(|delay| delay.as_secs()))
        };
        assert_eq!(delays(1), [6, 20, 120].map(Some));
        assert_eq!(delays(LOGGED_IN), [6, 160, 1800].map(Some));
        assert_eq!(delays(NEEDS_USER), [None; 3]);
    }
}
