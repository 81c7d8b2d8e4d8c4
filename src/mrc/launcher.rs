//! The launching side: the main thread is the batch caller, and another thread serves files.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, IsTerminal, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use super::background;
use super::exports::{Exports, refusal};
use super::mux::{self, Channel, Sender};
use super::protocol::{MAX_DATA, Request, Setup};
use super::server::Server;
use super::transport::Transport;
use crate::batch::{InputMode, Link, Outcome, caller};
use crate::sys::launch::plain;
use crate::sys::{job, pty, unix};
use crate::wire::codec;
use crate::wire::frame::write_frame;

/// The longest packet that is accepted from the target, in bytes.
const MAX_PACKET: u32 = MAX_DATA + 4096;
/// How long the target may take to clean up after the job.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Job {
    /// Any destination that ssh accepts.
    pub host: String,
    pub exports: Exports,
    /// The program and its arguments.
    pub command: Vec<OsString>,
    /// On the target; relative to the home directory there.
    pub directory: PathBuf,
    /// Added to the environment of the login on the target.
    pub environment: Vec<(OsString, OsString)>,
    pub input: InputMode,
    /// Whether an interactive job gets a pseudoterminal.
    pub use_terminal: bool,
    pub use_namespace: bool,
}

/// Runs a job with this process's standard I/O and signals, and clears the process's umask.
/// `progress` is as for [`crate::ssh::start`].
///
/// # Errors
///
/// If the connection fails, the exports cannot be mounted, or data that the job wrote was not stored.
pub fn run(job: Job, progress: &mut dyn FnMut(u64, u64)) -> io::Result<Outcome> {
    let (mut servers, mut mounts) = (Vec::new(), Vec::new());
    for export in job.exports.0 {
        let server = Server::new(&export);
        servers.push(server.map_err(|error| refusal(&export.source, &plain(&error)))?);
        mounts.push((export.target.into(), export.access));
    }
    let program = job.command.first().cloned().unwrap_or_default();
    let mut request = caller::request(program, job.command, Some(job.directory), job.input)?;
    request.environment = job.environment;

    let (_transport, reader, mut writer) = Transport::connect(&job.host, progress)?;
    let use_namespace = job.use_namespace;
    write_frame(
        &mut writer,
        &Setup {
            mounts,
            use_namespace,
        },
    )?;
    // The target's kernel applies the job's umask and limits.
    unix::umask(0);
    unix::ignore_file_limit();
    unix::raise_file_limit()?;

    let (mut link, far_end) = UnixStream::pair()?;
    let terminal = job.use_terminal.then(interactive_modes).flatten();
    write_frame(&mut link, &terminal)?;
    let failure = Arc::new(OnceLock::new());
    let dispatcher = Dispatcher {
        servers,
        sender: Sender::new(writer),
        job: far_end,
        failure: Arc::clone(&failure),
    };
    let finished = dispatcher.start(reader)?;
    let outcome = if terminal.is_some() {
        request.input = InputMode::Exclusive;
        caller::run_on_terminal(Link::new(&link, &link)?, &request)
    } else {
        caller::run(Link::new(&link, &link)?, &request)
    };
    link.shutdown(Shutdown::Both)?;
    let _ = finished.recv_timeout(CLEANUP_TIMEOUT);
    match failure.get() {
        Some(why) => Err(io::Error::other(why.clone())),
        None => outcome,
    }
}

/// The terminal's modes, if this process has it to itself.
fn interactive_modes() -> Option<pty::Modes> {
    let stdin = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    let is_interactive = io::stdout().is_terminal() && !job::in_background(&stdin);
    pty::modes(&stdin).ok().filter(|_| is_interactive)
}

/// Handles the packets from the target.
struct Dispatcher {
    servers: Vec<Server>,
    sender: Sender,
    job: UnixStream,
    /// The first error, which takes precedence over the job's outcome.
    failure: Arc<OnceLock<String>>,
}

impl Dispatcher {
    /// The returned channel disconnects when the connection has ended.
    fn start(mut self, reader: File) -> io::Result<mpsc::Receiver<()>> {
        self.sender.forward_job(self.job.try_clone()?)?;
        let (running, finished) = mpsc::channel();
        background(Box::new(move || {
            // The caller reports a connection that has merely ended.
            if let Err(error) = self.serve(reader)
                && error.kind() == ErrorKind::InvalidData
            {
                self.fail(&format!("the target violated the protocol: {error}"));
            }
            let _ = self.job.shutdown(Shutdown::Write);
            drop(running);
        }))?;
        Ok(finished)
    }

    fn serve(&mut self, reader: File) -> io::Result<()> {
        let mut reader = BufReader::new(reader);
        loop {
            let (channel, payload) = mux::receive(&mut reader, MAX_PACKET)?;
            match channel {
                Channel::Job if payload.is_empty() => self.job.shutdown(Shutdown::Write)?,
                // Files are still served after the caller has finished.
                Channel::Job => drop(self.job.write_all(&payload)),
                Channel::Files => self.serve_file(&payload)?,
                Channel::Failure => self.fail(&String::from_utf8_lossy(&payload)),
                Channel::Keepalive => {}
            }
        }
    }

    fn serve_file(&mut self, packet: &[u8]) -> io::Result<()> {
        let (export, request): (usize, Request) = codec::decode(packet)?;
        let server = self.servers.get_mut(export).ok_or(ErrorKind::InvalidData)?;
        let reply = server.serve(request);
        // Many programs ignore the result of `close`.
        if let Some(why) = server.failed_write() {
            self.failure.get_or_init(|| why.into());
        }
        // Writes that have already arrived are stored even if the target is gone.
        let _ = self.sender.send(Channel::Files, &codec::encode(&reply));
        Ok(())
    }

    fn fail(&self, why: &str) {
        self.failure.get_or_init(|| why.into());
    }
}
