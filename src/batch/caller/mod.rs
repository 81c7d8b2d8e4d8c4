//! The process that stands in for a batch job where the user started it.
//!
//! The standard fds are shared with other processes and cannot be made non-blocking. Threads do all
//! writes that may block, so that the main loop can always handle signals and read the link.

mod input;
mod outage;
mod outbox;
mod output;
mod source;
mod terminal;

use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use super::protocol::{InputMode, Link, Outcome, Request, Stream, ToCaller, ToRelay, duplicate};
use crate::sys::abi::bit;
use crate::sys::job::{self, Attributes};
use crate::sys::launch::plain;
use crate::sys::poll::{self, Interest};
use crate::sys::process;
use crate::sys::unix::{SIGCHLD, SIGCONT, SIGTSTP, SIGTTOU, SignalFd};
use crate::wire::frame::{LIMIT, read_frame, write_frame};
use input::Input;
use outage::OutageWatch;
use outbox::Outbox;
use output::Output;
use terminal::Terminal;

/// How long blocked output may delay the death of a caller that was killed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Signals about the caller's own children and I/O, and the two that the C library reserves.
const NOT_FORWARDED: [i32; 6] = [SIGCHLD, libc::SIGPIPE, libc::SIGTTIN, SIGTTOU, 32, 33];

/// A request with this process's environment and attributes and, by default, its directory.
pub fn request(
    program: OsString,
    args: Vec<OsString>,
    directory: Option<PathBuf>,
    input: InputMode,
) -> io::Result<Request> {
    let (stdout, stderr) = (duplicate(io::stdout())?, duplicate(io::stderr())?);
    let mut request = Request {
        program,
        args,
        environment: std::env::vars_os().collect(),
        directory: directory.clone().map_or_else(working_directory, Ok)?.into(),
        attributes: Attributes::current()?,
        input,
        merge_output: same_file(stdout.metadata(), stderr.metadata()),
    };
    if let Some(directory) = directory {
        request.set_variable("PWD", Some(directory.into()));
    }
    Ok(request)
}

/// Prefers `$PWD`, because symbolic links in it may resolve differently on the target.
fn working_directory() -> io::Result<PathBuf> {
    std::env::var_os("PWD")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute() && same_file(path.metadata(), std::fs::metadata(".")))
        .map_or_else(std::env::current_dir, Ok)
        .map_err(|error| context("cannot determine the current directory", &error))
}

fn same_file(a: io::Result<Metadata>, b: io::Result<Metadata>) -> bool {
    matches!((a, b), (Ok(a), Ok(b)) if (a.dev(), a.ino()) == (b.dev(), b.ino()))
}

/// Runs a job with this process's standard I/O and signals. Other threads must block all signals.
///
/// # Errors
///
/// If the link or standard I/O fails. The job may have run in part.
pub fn run(link: Link, request: &Request) -> io::Result<Outcome> {
    run_with(link, request, None)
}

/// Like [`run`], for a relay with a pseudoterminal. The request must have exclusive input.
pub fn run_on_terminal(link: Link, request: &Request) -> io::Result<Outcome> {
    run_with(link, request, Some(Terminal::stdin()?))
}

fn run_with(mut link: Link, request: &Request, terminal: Option<Terminal>) -> io::Result<Outcome> {
    let forwarded: Vec<i32> = (1..=64)
        .filter(|signal| !NOT_FORWARDED.contains(signal))
        .collect();
    let signals = SignalFd::new(&forwarded)?;
    let outbox = Outbox::start(link.writer.try_clone()?)?;
    let mut caller = Caller {
        outage: OutageWatch::start(&link.reader)?,
        link: link.reader,
        input: Input::new(request.input, outbox.clone())?,
        outputs: [
            Output::start(Stream::Stdout, duplicate(io::stdout())?, outbox.clone())?,
            Output::start(Stream::Stderr, duplicate(io::stderr())?, outbox.clone())?,
        ],
        outbox,
        signals,
        terminal,
        forwarded: 0,
        stop_requested: false,
    };
    let sent = write_frame(&mut link.writer, request).map_err(lost);
    let mut outcome = sent.and_then(|()| caller.serve());
    if let Some(signal) = caller.outage.take().and_then(OutageWatch::finish) {
        caller.forwarded |= bit(signal);
        outcome = outcome.or(Ok(Outcome::Killed(signal)));
    }
    caller.signals.before().apply()?;
    let killed = matches!(outcome, Ok(Outcome::Killed(signal @ 1..=64)) if caller.forwarded & bit(signal) != 0);
    let [stdout, stderr] = caller
        .outputs
        .map(|output| output.finish(killed.then_some(FLUSH_TIMEOUT)));
    stdout.map_err(|error| context("cannot write standard output", &error))?;
    stderr.map_err(|error| context("cannot write standard error", &error))?;
    outcome
}

/// Terminates this process by the signal that killed its job, without a core dump of its own.
pub fn die_by(signal: i32) -> ! {
    let _ = process::set_dumpable(false);
    job::raise_default(signal);
    std::process::exit(128 | signal)
}

fn context(what: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{what}: {}", plain(error)))
}

const LOST: &str = "lost the connection to the job";

/// Whether an error of [`run`] is one of the link, and not of standard I/O.
pub(crate) fn is_lost(error: &io::Error) -> bool {
    error.to_string().starts_with(LOST)
}

fn lost(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => io::Error::new(error.kind(), LOST),
        _ => context(LOST, &error),
    }
}

struct Caller {
    link: File,
    outage: Option<OutageWatch>,
    outbox: Outbox,
    input: Input,
    /// Indexed by [`Stream`].
    outputs: [Output; 2],
    signals: SignalFd,
    terminal: Option<Terminal>,
    /// The set of signals forwarded so far.
    forwarded: u64,
    /// SIGTSTP was forwarded, and no SIGCONT since.
    stop_requested: bool,
}

impl Caller {
    fn serve(&mut self) -> io::Result<Outcome> {
        let unreadable = |error| context("cannot read standard input", &error);
        loop {
            if let Some(terminal) = &mut self.terminal {
                terminal.acquire(&self.outbox);
            }
            let (stdin, timeout) = self.input.poll_request();
            let fds = [
                self.signals.as_raw_fd(),
                stdin.unwrap_or(-1),
                self.link.as_raw_fd(),
            ];
            let ready = poll::wait(&fds.map(|fd| (fd, Interest::Read)), timeout)?;
            if ready[0] {
                self.forward_signals();
            }
            if ready[1] {
                self.input.readable().map_err(unreadable)?;
            }
            if !ready[2] {
                continue;
            }
            match read_frame(&mut self.link, LIMIT).map_err(lost)? {
                ToCaller::Output(stream, len) => {
                    self.outputs[stream as usize]
                        .receive(&mut self.link, len)
                        .map_err(lost)?;
                }
                ToCaller::Consumed(len) => self.input.consumed(len).map_err(unreadable)?,
                ToCaller::InputWanted => self.input.send().map_err(unreadable)?,
                ToCaller::Stopped => self.stop(),
                ToCaller::Finished(outcome) => return Ok(outcome),
            }
        }
    }

    fn forward_signals(&mut self) {
        while let Some(signal) = self.signals.take() {
            self.forward(signal);
        }
    }

    fn forward(&mut self, signal: i32) {
        if let (Some(terminal), libc::SIGWINCH) = (&self.terminal, signal) {
            return terminal.send_size(&self.outbox);
        }
        if matches!(signal, SIGTSTP | SIGCONT) {
            self.stop_requested = signal == SIGTSTP;
        }
        self.forwarded |= bit(signal);
        if let Some(outage) = &self.outage {
            outage.on_signal(signal);
        }
        self.outbox.send(ToRelay::Signal(signal));
    }

    /// Stops along with the job, so that the shell sees it as stopped.
    fn stop(&mut self) {
        self.forward_signals();
        if let Some(terminal) = &mut self.terminal {
            // The suspend character went to the pseudoterminal as input.
            self.stop_requested = true;
            terminal.restore();
        }
        if self.stop_requested {
            job::raise_default(SIGTSTP);
            self.forwarded &= !(bit(SIGCONT) | bit(SIGTSTP));
            self.forward_signals();
            // An orphaned process group does not stop, and so gets no SIGCONT.
            if self.forwarded & (bit(SIGCONT) | bit(SIGTSTP)) == 0 {
                self.forward(SIGCONT);
            }
        }
    }
}
