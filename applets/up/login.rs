//! Decides in which order to log in to hosts.
//!
//! Hosts behind one jump host share its sshd, which blocks a client after a few failed logins
//! (`PerSourcePenalties`). ssh does not apply `BatchMode` to a jump host, so parallel logins would
//! also prompt for its password at the same time.

use std::fs::{self, DirBuilder};
use std::io::{self, IsTerminal};
use std::os::unix::fs::DirBuilderExt;
use std::process::Command;

use crate::ssh::is_refusal;
use crate::ssh::sharing::Settings;
use crate::sys::{spawn, unix};

use super::Scope;
use super::link::{Link, parallel, report_delay, waiting_for};
use super::slurm::Host;
use crate::applets::common::announce;

/// The private directory of an ssh control socket, through which a link reuses a login that may
/// have needed a password. The connection ends with its last session.
pub struct SharedLogin(String);

impl SharedLogin {
    /// `None` if /tmp is not writable.
    pub fn new() -> Option<SharedLogin> {
        // TMPDIR may be too long for a socket address.
        let dir = format!("/tmp/mos-ssh-{:016x}", unix::random_u64());
        DirBuilder::new().mode(0o700).create(&dir).ok()?;
        Some(SharedLogin(dir))
    }

    /// Makes `ssh` offer its connection. Precedes other options, because ssh uses the first value.
    pub fn offer(&self, ssh: &mut Command) {
        self.reuse(ssh);
        // An outage must not end a connection that only the user can open again.
        ssh.args([
            "-oControlMaster=yes",
            "-oControlPersist=1",
            "-oServerAliveInterval=0",
        ]);
        spawn::without_terminal_signals(ssh);
    }

    pub fn reuse(&self, ssh: &mut Command) {
        ssh.arg(format!("-S{}/socket", self.0));
    }
}

impl Drop for SharedLogin {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Starts an agent on each host. `for_links`: interactive logins are to be reused.
pub fn to_all(scope: Scope, hosts: &[&str], for_links: bool) -> Vec<io::Result<Link>> {
    let can_prompt = io::stdin().is_terminal();
    let proxies = parallel("reading ssh_config", hosts.len(), &|at| {
        (can_prompt || hosts.len() > 1).then(|| proxy(hosts[at]))?
    });
    let connect = |at: usize| {
        let report = || waiting_for(hosts[at], "ssh");
        report_delay(&report, || Link::remote(scope, hosts[at], false, false))
    };
    // The first host with the same proxy.
    let leader = |at: usize| {
        let first = proxies
            .iter()
            .position(|it| it.is_some() && *it == proxies[at]);
        first.unwrap_or(at)
    };
    let first = parallel("connecting", hosts.len(), &|at| {
        (proxies[at].is_none() || !can_prompt && leader(at) == at).then(|| connect(at))
    });
    if can_prompt {
        let finish = |(link, host): (Option<io::Result<Link>>, &&str)| {
            let link =
                link.filter(|it| !it.as_ref().is_err_and(|why| is_refusal(&why.to_string())));
            let link = link.unwrap_or_else(|| Link::remote(scope, host, true, for_links));
            announce("");
            link
        };
        return first.into_iter().zip(hosts).map(finish).collect();
    }
    let rest = parallel("connecting", hosts.len(), &|at| match &first[leader(at)] {
        _ if first[at].is_some() => None,
        Some(Err(why)) if why.kind() == io::ErrorKind::PermissionDenied => {
            Some(Err(io::Error::other(format!("not tried: {why}"))))
        }
        _ => Some(connect(at)),
    });
    first
        .into_iter()
        .zip(rest)
        .filter_map(|(first, rest)| first.or(rest))
        .collect()
}

/// Starts an agent on each host, in a step of its own so that it can fail alone.
pub fn to_allocated(hosts: &[Host]) -> Vec<io::Result<Link>> {
    parallel("starting job steps", hosts.len(), &|at| {
        let report = || waiting_for(&hosts[at].name, "srun");
        report_delay(&report, || Link::step(&hosts[at]))
    })
}

/// The first jump host, or the proxy command, that ssh would use for `host`.
fn proxy(host: &str) -> Option<String> {
    let settings = Settings::of(host);
    let jump = settings
        .get("proxyjump")
        .and_then(|it| it.split(',').next());
    jump.or(settings.get("proxycommand")).map(Into::into)
}
