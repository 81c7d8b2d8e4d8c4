//! Connections to agents, and work on many of them in parallel.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, ChildStdout, Command};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use crate::ssh::timed::{self, Pipe};
use crate::ssh::{self, Session, is_refusal, sharing};
use crate::sys::terminal::printable;
use crate::sys::{spawn, timeout, unix};
use crate::wire::frame::{read_frame, write_frame};

use super::login::SharedLogin;
use super::protocol::{Facts, LIMIT, Request, Response};
use super::slurm::Host;
use super::{AGENT, HOME, Scope, job};
use crate::applets::common::announce;

/// A jump host's sshd drops connections if more than ten are unauthenticated.
const PARALLEL: usize = 10;
/// How long a host may be silent. An agent reports longer waits as they go on.
const TIMEOUT: Duration = Duration::from_secs(90);
/// For a local program. It is shorter than [`TIMEOUT`], so that an agent can name the program.
pub const PROGRAM_TIMEOUT: Duration = Duration::from_secs(75);
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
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
    /// `None` after a failure, because later replies could not be matched with their requests.
    pipes: Mutex<Option<(ChildStdin, ChildStdout)>>,
    stderr: File,
}

impl Link {
    pub fn local(scope: Scope) -> io::Result<Link> {
        Link::start_local(scope, scope == Scope::Temporary)
    }

    /// Like [`Link::local`], for an agent that must outlive the terminal.
    pub fn detached(scope: Scope) -> io::Result<Link> {
        Link::start_local(scope, true)
    }

    fn start_local(scope: Scope, is_detached: bool) -> io::Result<Link> {
        let stderr = unix::memfd(c"stderr")?;
        let mut agent = Command::new("/proc/self/exe");
        // Not "mos", so that the agent can clean up after `pkill -f "mos up"`.
        agent.arg0("mos-agent").args(arguments(scope)).arg(HOME);
        if is_detached {
            spawn::in_new_session(&mut agent);
            spawn::with_signal_mask(&mut agent, unix::SignalMask::empty());
        }
        Link::new(Session::spawn(agent.stderr(stderr.try_clone()?))?, stderr)
    }

    /// Starts the agent of a temporary node in a Slurm job step.
    pub fn step(host: &Host) -> io::Result<Link> {
        let stderr = unix::memfd(c"stderr")?;
        let mut srun = host.srun();
        // Otherwise, Slurm holds output back until the end of a line.
        srun.args(["--unbuffered", "--chdir=/"]);
        srun.env_remove("SSH_CONNECTION")
            .stderr(stderr.try_clone()?);
        spawn::in_new_session(&mut srun);
        // Within a step, srun gets the job's signals too.
        spawn::with_ignored(&mut srun, &job::SIGNALS);
        let (args, limit) = (arguments(Scope::Temporary), Some(timeout::scaled(TIMEOUT)));
        let started = ssh::start_through(srun, &args, &mut progress(&host.name), limit);
        let session = started.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe => {
                explain("the job step failed", &stderr)
            }
            _ => explain(&format!("the job step failed: {error}"), &stderr),
        })?;
        let link = Link::new(session, stderr)?;
        link.ask(&Request::Limit(host.resources))?;
        Ok(link)
    }

    /// Fails with `PermissionDenied` if a jump host refuses the login. `for_links`: the login is
    /// to be reused.
    pub fn remote(
        scope: Scope,
        host: &str,
        interactive: bool,
        for_links: bool,
    ) -> io::Result<Link> {
        let stderr = unix::memfd(c"stderr")?;
        let (mut command, master) = sharing::command_for(host);
        let shared = (for_links && !master.is_used())
            .then(SharedLogin::new)
            .flatten();
        if let Some(shared) = &shared {
            shared.offer(&mut command);
        }
        if scope == Scope::Temporary {
            // The node ends with this session, which must outlast an outage and Ctrl-C.
            command.arg("-oServerAliveInterval=0");
            if interactive {
                // SIGTERM ends a password prompt.
                spawn::with_blocked(&mut command, &job::KEYBOARD_SIGNALS);
                spawn::dies_with_us(&mut command, unix::SIGTERM);
            } else {
                spawn::with_blocked(&mut command, &job::SIGNALS);
            }
        }
        command.args([
            "-a",
            "-x",
            "-oConnectTimeout=30",
            "-oServerAliveInterval=15",
        ]);
        command.args((!interactive).then_some("-oBatchMode=yes"));
        command.stderr(stderr.try_clone()?);
        let limit = Some(match interactive {
            true => ssh::PROMPT_TIMEOUT,
            false => timeout::scaled(TIMEOUT),
        });
        let login =
            || ssh::start_within(command, host, &arguments(scope), &mut progress(host), limit);
        let session = match interactive {
            true => ssh::messages::show_during(&stderr, login),
            false => login(),
        };
        let session = session.map_err(|error| explain(&error.to_string(), &stderr))?;
        let mut link = Link::new(session, stderr)?;
        link.shared = shared;
        Ok(link)
    }

    /// The command for another session on the connection of a [`SharedLogin`].
    pub fn shared_ssh(&self) -> Option<Command> {
        let mut command = ssh::command();
        self.shared.as_ref()?.reuse(&mut command);
        spawn::with_blocked(&mut command, &job::KEYBOARD_SIGNALS);
        Some(command)
    }

    /// Removes the control socket of a [`SharedLogin`]. Its sessions continue.
    pub fn stop_sharing(&mut self) {
        self.shared = None;
    }

    /// Why the agent, or the connection to it, has ended. `None` if it is running.
    pub fn failure(&mut self) -> Option<io::Error> {
        self.child.try_wait().ok()??;
        Some(explain("the node was lost", &self.stderr))
    }

    fn new(session: Session, stderr: File) -> io::Result<Link> {
        let mut link = Link {
            facts: Facts::default(),
            copied: session.copied,
            child: session.child,
            shared: None,
            pipes: Mutex::new(Some((session.stdin, session.stdout))),
            stderr,
        };
        let facts: Result<Facts, String> = link.transfer(|_, stdout| read_frame(stdout, LIMIT))?;
        link.facts = facts.map_err(io::Error::other)?;
        Ok(link)
    }

    /// Returns the agent's note for the user, which may be empty.
    pub fn ask(&self, request: &Request) -> io::Result<String> {
        self.transfer(|stdin, _| write_frame(stdin, request))?;
        let mut shown = String::new();
        loop {
            match self.transfer(|_, stdout| read_frame(stdout, LIMIT))? {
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

    /// All I/O with the agent goes through this function, and so has a timeout.
    fn transfer<T>(
        &self,
        action: impl FnOnce(&mut Pipe<ChildStdin>, &mut Pipe<ChildStdout>) -> io::Result<T>,
    ) -> io::Result<T> {
        let lost = || explain("the connection was lost", &self.stderr);
        let mut pipes = self.pipes.lock().map_err(|_| lost())?;
        let (stdin, stdout) = pipes.as_mut().ok_or_else(lost)?;
        let limit = Some(timeout::scaled(TIMEOUT));
        action(&mut Pipe(stdin, limit), &mut Pipe(stdout, limit)).map_err(|error| {
            *pipes = None;
            match error.kind() {
                io::ErrorKind::TimedOut => error,
                _ => lost(),
            }
        })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        let pipes = self.pipes.get_mut().ok().and_then(Option::take);
        // At the end of its input, the agent removes its remaining files and exits.
        let limit = pipes.map_or(Duration::ZERO, |_| EXIT_TIMEOUT);
        if let Ok(None) = self.child.try_wait() {
            let _ = timed::wait(&mut self.child, limit);
        }
    }
}

fn arguments(scope: Scope) -> [&'static OsStr; 3] {
    ["up", AGENT, scope.name()].map(OsStr::new)
}

pub fn progress(host: &str) -> impl FnMut(u64, u64) {
    move |sent, total| announce(&format!("copying mos to {host}: {}%", sent * 100 / total))
}

/// Adds the last line of `stderr`, where ssh gives its reason after any banner.
pub fn explain(what: &str, stderr: &File) -> io::Error {
    let size = stderr.metadata().map_or(0, |meta| meta.len());
    let mut tail = [0; STDERR_TAIL as usize];
    let count = stderr.read_at(&mut tail, size.saturating_sub(STDERR_TAIL));
    let tail = String::from_utf8_lossy(&tail[..count.unwrap_or(0)]);
    // srun reports the exit status after the reason.
    let mut lines = tail
        .trim()
        .lines()
        .filter(|it| !it.contains("task 0: Exited with"));
    let Some(last) = lines.next_back().or(tail.trim().lines().last()) else {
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
        // At a limit on processes, the work matters more than the report.
        let _ = std::thread::Builder::new().spawn_scoped(scope, move || {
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
    spawn::on_threads(PARALLEL.min(count), || {
        while let Some(at) = Some(next.fetch_add(1, Relaxed)).filter(|at| *at < count) {
            work(at);
            show(done.fetch_add(1, Relaxed) + 1);
        }
    });
    announce("");
}
