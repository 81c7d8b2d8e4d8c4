//! Connections to agents, and work on many of them in parallel.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::ssh::{self, is_refusal};
use crate::sys::terminal::printable;
use crate::sys::{socket, timeout, unix};
use crate::wire::frame::{read_frame, write_frame};

use super::login::SharedLogin;
use super::protocol::{Facts, LIMIT, Request, Response};
use super::{AGENT, Scope};
use crate::applets::common::announce;

/// A jump host's sshd drops connections if more than ten are unauthenticated.
const PARALLEL: usize = 10;
/// How long a host may be silent, except while processes migrate.
const TIMEOUT: Duration = Duration::from_secs(90);
/// A longer wait is reported.
pub const NOTICEABLE: Duration = Duration::from_secs(3);
/// How much of the end of stderr is searched for the reason of a failure, in bytes.
const STDERR_TAIL: u64 = 1024;

/// A running agent. It exits when this is dropped.
pub struct Link {
    pub facts: Facts,
    /// The binary was copied to the host for this connection.
    copied: bool,
    child: Child,
    shared: Option<SharedLogin>,
    replies: File,
    stderr: File,
    /// A reply is missing, so later ones could not be matched with their requests.
    broken: AtomicBool,
}

impl Link {
    pub fn local(scope: Scope) -> io::Result<Link> {
        let stderr = unix::memfd(c"stderr")?;
        let mut agent = Command::new("/proc/self/exe");
        agent
            .arg0("mos")
            .args(arguments(scope))
            .stderr(stderr.try_clone()?);
        let mut child = agent.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdout = child.stdout.take().expect("stdout is piped");
        Link::new(child, stdout, stderr, false)
    }

    /// Fails with `PermissionDenied` if a jump host refuses the login.
    pub fn remote(
        scope: Scope,
        host: &str,
        interactive: bool,
        shared: Option<SharedLogin>,
    ) -> io::Result<Link> {
        let stderr = unix::memfd(c"stderr")?;
        let mut command = ssh::command();
        if let Some(shared) = &shared {
            shared.offer(&mut command);
        }
        command.args([
            "-a",
            "-x",
            "-oConnectTimeout=30",
            "-oServerAliveInterval=15",
        ]);
        command.args((!interactive).then_some("-oBatchMode=yes"));
        command.stderr(stderr.try_clone()?);
        let limit = (!interactive).then(|| timeout::scaled(TIMEOUT));
        let mut progress =
            |sent, total| announce(&format!("copying mos to {host}: {}%", sent * 100 / total));
        let mut session = ssh::start_within(command, host, &arguments(scope), &mut progress, limit)
            .map_err(|error| explain(&error.to_string(), &stderr))?;
        session.child.stdin = Some(session.stdin);
        let mut link = Link::new(session.child, session.stdout, stderr, session.copied)?;
        link.shared = shared;
        Ok(link)
    }

    /// The command for another session on this host.
    pub fn ssh(&self) -> Command {
        let mut command = ssh::command();
        if let Some(shared) = &self.shared {
            shared.reuse(&mut command);
        }
        command
    }

    fn new(child: Child, stdout: ChildStdout, stderr: File, copied: bool) -> io::Result<Link> {
        let mut link = Link {
            facts: Facts::default(),
            copied,
            child,
            shared: None,
            replies: std::os::fd::OwnedFd::from(stdout).into(),
            stderr,
            broken: AtomicBool::new(false),
        };
        link.await_reply()?;
        let facts: Result<Facts, String> =
            read_frame(&mut &link.replies, LIMIT).map_err(|_| link.lost())?;
        link.facts = facts.map_err(io::Error::other)?;
        Ok(link)
    }

    /// Returns the agent's note for the user, which may be empty.
    pub fn ask(&self, request: &Request) -> io::Result<String> {
        let stdin = self
            .child
            .stdin
            .as_ref()
            .filter(|_| !self.broken.load(Relaxed));
        let mut stdin = stdin.ok_or_else(|| self.lost())?;
        write_frame(&mut stdin, request).map_err(|_| self.lost())?;
        let mut shown = String::new();
        loop {
            if !matches!(request, Request::Recall | Request::Remove) {
                self.await_reply()?;
            }
            match read_frame(&mut &self.replies, LIMIT).map_err(|_| self.lost())? {
                Response::Done(reply) => return reply.map_err(io::Error::other),
                Response::Waiting(what) if what == shown => {}
                Response::Waiting(what) => {
                    waiting_for(&self.facts.hostname, &what);
                    shown = what;
                }
            }
        }
    }

    /// Makes a binary that was copied for this connection part of the node.
    pub fn adopt_binary(&self) -> io::Result<()> {
        if self.copied {
            self.ask(&Request::AdoptBinary)?;
        }
        Ok(())
    }

    fn await_reply(&self) -> io::Result<()> {
        let limit = timeout::scaled(TIMEOUT);
        if socket::wait_readable(&self.replies, limit)? {
            return Ok(());
        }
        self.broken.store(true, Relaxed);
        Err(io::Error::other(format!(
            "no response for {} s",
            limit.as_secs()
        )))
    }

    fn lost(&self) -> io::Error {
        self.broken.store(true, Relaxed);
        explain("the connection was lost", &self.stderr)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.child.stdin = None;
        if self.broken.load(Relaxed) || self.await_reply().is_err() {
            let _ = self.child.kill();
        }
        let _ = self.child.wait();
    }
}

fn arguments(scope: Scope) -> Vec<&'static OsStr> {
    let system = (scope == Scope::System).then_some("--system");
    ["up", AGENT]
        .into_iter()
        .chain(system)
        .map(OsStr::new)
        .collect()
}

/// Adds the last line of `stderr`, where ssh gives its reason after any banner.
fn explain(what: &str, stderr: &File) -> io::Error {
    let size = stderr.metadata().map_or(0, |meta| meta.len());
    let mut tail = [0; STDERR_TAIL as usize];
    let count = stderr.read_at(&mut tail, size.saturating_sub(STDERR_TAIL));
    let tail = String::from_utf8_lossy(&tail[..count.unwrap_or(0)]);
    let mut lines = tail.trim().lines();
    let Some(last) = lines.next_back() else {
        return io::Error::other(what.to_owned());
    };
    match lines.rfind(|line| is_refusal(line)) {
        Some(line) if !is_refusal(last) => io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!("the login to the jump host failed ({})", line.trim()),
        ),
        _ => io::Error::other(format!("{what} ({last})")),
    }
}

pub fn waiting_for(host: &str, what: &str) {
    announce("");
    eprintln!("{host}: waiting for {}", printable(what));
}

/// Runs `work`, and calls `report` once if it takes long.
pub fn report_delay<T>(report: &(dyn Fn() + Sync), work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        let (_working, finished) = mpsc::channel::<()>();
        scope.spawn(move || {
            if finished.recv_timeout(NOTICEABLE) == Err(RecvTimeoutError::Timeout) {
                report();
            }
        });
        work()
    })
}

/// Calls `work` with each index below `count`, and shows the progress on a terminal.
pub fn parallel<T: Send + Sync>(
    label: &str,
    count: usize,
    work: &(dyn Fn(usize) -> T + Sync),
) -> Vec<T> {
    let results: Vec<OnceLock<T>> = (0..count).map(|_| OnceLock::new()).collect();
    on_threads(label, count, &|at| drop(results[at].set(work(at))));
    results
        .into_iter()
        .filter_map(OnceLock::into_inner)
        .collect()
}

fn on_threads(label: &str, count: usize, work: &(dyn Fn(usize) + Sync)) {
    let (next, done) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let show = |done| announce(&format!("{label}: {done} of {count} done"));
    show(0);
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL.min(count) {
            scope.spawn(|| {
                while let Some(at) = Some(next.fetch_add(1, Relaxed)).filter(|at| *at < count) {
                    work(at);
                    show(done.fetch_add(1, Relaxed) + 1);
                }
            });
        }
    });
    announce("");
}
