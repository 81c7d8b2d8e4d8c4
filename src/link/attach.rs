//! Carriers that other processes open, as over ssh. They pass their fds to the link process, so
//! nothing copies the data.

use std::io::{self, IsTerminal, Read, Seek};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::process::{Child, Command};
use std::time::Duration;

use super::carrier;
use super::control::{Control, Failure, Request};
use crate::config::Paths;
use crate::ssh::sharing::{self, Master};
use crate::ssh::{self, Session, timed};
use crate::sys::terminal::printable;
use crate::sys::{process, spawn, unix};

pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

fn pass(paths: &Paths, fds: &[BorrowedFd<'_>], node: Option<Ipv4Addr>) -> io::Result<Control> {
    let control = Control::connect(paths).map_err(|error| {
        io::Error::other(format!(
            "mosd is not running, or has no entries in its links file ({error})"
        ))
    })?;
    fds.iter()
        .try_for_each(|fd| control.send(&Request::Fd, Some(*fd)))?;
    control.send(&Request::Attach(node), None)?;
    Ok(control)
}

/// Makes a carrier of an accepted connection from which nothing has been read.
pub(crate) fn accepted(paths: &Paths, stream: &TcpStream) -> io::Result<()> {
    carrier::tune(stream)?;
    pass(paths, &[stream.as_fd()], None).map(drop)
}

/// Logs in to `host` and makes the session the carrier for `node`. With `may_prompt`, ssh can ask
/// for a password. Returns the ssh process, which outlives the caller and its terminal.
pub(crate) fn log_in(
    paths: &Paths,
    node: Ipv4Addr,
    route: (&str, &str),
    may_prompt: bool,
) -> Result<Child, Failure> {
    let (ssh, master) = sharing::command_for(route.0);
    if master == Master::Foreground {
        // A link would keep the user from logging out, so it shares only to avoid a prompt.
        let mut unshared = ssh::command();
        unshared.arg("-Snone");
        if let Ok(child) = over_ssh(paths, node, unshared, route, false) {
            return Ok(child);
        }
    }
    over_ssh(paths, node, ssh, route, may_prompt)
}

/// Like [`log_in`], with a given ssh command.
pub(crate) fn over_ssh(
    paths: &Paths,
    node: Ipv4Addr,
    mut ssh: Command,
    (host, command): (&str, &str),
    may_prompt: bool,
) -> Result<Child, Failure> {
    let mut stderr = unix::memfd(c"stderr")?;
    // The link decides when a silent session has failed.
    ssh.args(["-a", "-x", "-oServerAliveInterval=0", "-oConnectTimeout=10"]);
    ssh.arg("-oControlMaster=no");
    ssh.args((!may_prompt).then_some("-oBatchMode=yes"));
    spawn::without_terminal_signals(ssh.stderr(stderr.try_clone()?));
    let timeout = Some(match may_prompt {
        true => ssh::PROMPT_TIMEOUT,
        false => LOGIN_TIMEOUT,
    });
    let login = || ssh::start_command(ssh, host, command, timeout);
    let started = match may_prompt {
        true => ssh::messages::show_during(&stderr, login),
        false => login(),
    };
    let started = started.map_err(|error| {
        let mut text = Vec::new();
        let _ = stderr.rewind().and_then(|()| stderr.read_to_end(&mut text));
        let text = String::from_utf8_lossy(&text);
        // Other lines follow the refusal of a jump host.
        let refusal = text.lines().rfind(|line| ssh::is_refusal(line));
        let why = refusal
            .or(text.trim().lines().last())
            .map_or(error.to_string(), printable);
        let what = format!("ssh {host}: {why:.300}");
        match refusal.is_some() {
            true => Failure::Login(what),
            false => Failure::Other(what),
        }
    })?;
    Ok(session(paths, node, started)?)
}

/// Makes a carrier of a session whose other end runs [`over_stdio`].
pub(crate) fn session(paths: &Paths, node: Ipv4Addr, mut session: Session) -> io::Result<Child> {
    let passed = process::pidfd_open(session.child.id() as i32).and_then(|pidfd| {
        let fds = [session.stdout.as_fd(), session.stdin.as_fd(), pidfd.as_fd()];
        pass(paths, &fds, Some(node))
    });
    if let Err(error) = passed {
        let _ = timed::wait(&mut session.child, Duration::ZERO);
        return Err(error);
    }
    Ok(session.child)
}

/// The other end, `mosd --stdio`. It stays until the link process ends it, because sshd closes the
/// input of a command that has exited.
pub(crate) fn over_stdio(paths: &Paths) -> io::Result<()> {
    let pidfd = process::pidfd_open(process::pid())?;
    let (stdin, stdout) = (io::stdin(), io::stdout());
    if stdin.is_terminal() || stdout.is_terminal() {
        return Err(io::Error::other(
            "--stdio is for ssh on another node; see links in mosix(7)",
        ));
    }
    let Control(mut control) = pass(paths, &[stdin.as_fd(), stdout.as_fd(), pidfd.as_fd()], None)?;
    let null = std::fs::File::open("/dev/null")?;
    (0..2).try_for_each(|fd| unix::dup_onto(null.as_raw_fd(), fd))?;
    control.set_read_timeout(None)?;
    control.read_to_end(&mut Vec::new()).map(drop)
}
