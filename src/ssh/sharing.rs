//! Decides whether a session uses the connection sharing that the user has configured.
//!
//! Sharing saves password prompts, but has two hazards. An ssh that becomes the master without
//! `ControlPersist` exits only after all other sessions, and killing it ends them. And a master
//! whose connection has silently failed still accepts sessions, to which no timeout of ssh applies.

use std::process::Command;
use std::time::Duration;

use super::{command, timed};

/// For `ssh -G`, which may look up names, and for an empty session through a master.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The configuration that ssh would use for a host. Empty if ssh does not print it.
pub struct Settings(String);

impl Settings {
    pub fn of(host: &str) -> Settings {
        // The command keeps a replacement for ssh that ignores -G from starting a shell.
        let output = timed::output(command().args(["-G", "--", host, "true"]), TIMEOUT);
        let text = output.map(|it| it.stdout).unwrap_or_default();
        Settings(String::from_utf8_lossy(&text).into())
    }

    /// `keyword` is in lower case.
    pub fn get(&self, keyword: &str) -> Option<&str> {
        let mut lines = self.0.lines();
        lines.find_map(|line| line.strip_prefix(keyword)?.strip_prefix(' '))
    }
}

/// The state of the user's master connection to a host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Master {
    NotConfigured,
    /// It does not respond, or the session itself would become the master.
    Unusable,
    /// The session will start it in the background.
    OnDemand,
    Background,
    /// It may be an interactive login, which cannot exit while another session uses it.
    Foreground,
}

impl Master {
    fn find(host: &str, settings: &Settings) -> Master {
        if settings.get("controlpath").is_none() {
            return Master::NotConfigured;
        }
        let is_set = |keyword| !matches!(settings.get(keyword), None | Some("no" | "false"));
        let run = |args: &[&str]| {
            let mut ssh = command();
            ssh.args(["-a", "-x", "-oControlMaster=no", "-oBatchMode=yes"]);
            timed::output(ssh.args(args), TIMEOUT).map(|it| it.status.success())
        };
        let persists = is_set("controlpersist");
        // The check reaches only the local process.
        match run(&["-Ocheck", "--", host]) {
            Ok(false) if persists && is_set("controlmaster") => Master::OnDemand,
            Ok(true) if run(&["--", host, "true"]).is_ok() => match persists {
                true => Master::Background,
                false => Master::Foreground,
            },
            _ => Master::Unusable,
        }
    }

    pub fn is_used(self) -> bool {
        !matches!(self, Master::NotConfigured | Master::Unusable)
    }
}

/// The ssh command for a session on `host`, with the options that avoid both hazards.
pub fn command_for(host: &str) -> (Command, Master) {
    let (mut ssh, settings) = (command(), Settings::of(host));
    let master = Master::find(host, &settings);
    if matches!(master, Master::Background | Master::Foreground) {
        ssh.arg("-oControlMaster=no");
    } else {
        ssh.args((master == Master::Unusable).then_some("-Snone"));
        ssh.args(settings.get("proxyjump").and_then(unshared_jump));
    }
    (ssh, master)
}

/// Replaces `ProxyJump` if the jump host's master is unusable, because ssh passes no options on.
fn unshared_jump(jump: &str) -> Option<String> {
    // The options in MOS_SSH are not meant for the jump host.
    if std::env::var_os("MOS_SSH").is_some() || jump.contains([',', '\'', '%']) {
        return None;
    }
    let jump = format!("ssh://{jump}");
    (Master::find(&jump, &Settings::of(&jump)) == Master::Unusable)
        .then(|| format!("-oProxyCommand=ssh -Snone -W '[%h]:%p' '{jump}'"))
}
