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
use super::protocol::{Credentials, MAX_DATA, Request, Setup, WRITER_GRACE};
use super::server::{Server, Servers};
use super::transport::{self, Transport};
use super::watchdog::{Activity, Watchdog};
use crate::batch::{InputMode, Link, Outcome, caller};
use crate::sys::launch::plain;
use crate::sys::{job, process, pty, unix};
use crate::wire::codec;
use crate::wire::frame::write_frame;

/// The longest packet that is accepted from the target, in bytes.
const MAX_PACKET: u32 = MAX_DATA + MAX_DATA / 8 + 4096;
/// How long the target may take to clean up after the job.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(WRITER_GRACE.as_secs() + 30);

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
    let (overlaps, synonyms) = (job.exports.overlaps(), job.exports.synonyms());
    for export in job.exports.0 {
        let server = Server::new(&export);
        servers.push(server.map_err(|error| refusal(&export.source, &plain(&error)))?);
        mounts.push((export.target.into(), export.access));
    }
    let program = job.command.first().cloned().unwrap_or_default();
    let mut request = caller::request(program, job.command, Some(job.directory), job.input)?;
    request.environment = job.environment;

    let (transport, reader, mut writer) = Transport::connect(&job.host, progress)?;
    let setup = Setup {
        mounts,
        overlaps,
        synonyms,
        launcher: credentials()?,
        use_namespace: job.use_namespace,
    };
    write_frame(&mut writer, &setup)?;
    // The target's kernel applies the job's umask and limits.
    unix::umask(0);
    unix::ignore_file_limit();
    unix::raise_file_limit()?;

    let (mut link, far_end) = UnixStream::pair()?;
    let terminal = job.use_terminal.then(interactive_modes).flatten();
    write_frame(&mut link, &terminal)?;
    let failure = Arc::new(OnceLock::new());
    let dispatcher = Dispatcher {
        servers: Servers::new(servers),
        sender: Sender::new(writer),
        job: far_end,
        failure: Arc::clone(&failure),
    };
    let watchdog = Watchdog {
        activity: Activity::default(),
        attributes: request.attributes.clone(),
        has_terminal: terminal.is_some(),
        detects_outage: transport.is_shared,
    };
    let finished = dispatcher.start(reader, watchdog)?;
    let outcome = if terminal.is_some() {
        request.input = InputMode::Exclusive;
        caller::run_on_terminal(Link::new(&link, &link)?, &request)
    } else {
        caller::run(Link::new(&link, &link)?, &request)
    };
    link.shutdown(Shutdown::Both)?;
    let is_done = finished.recv_timeout(CLEANUP_TIMEOUT) == Ok(true);
    match failure.get() {
        Some(why) => Err(io::Error::other(why.clone())),
        None if outcome.is_ok() && !is_done => Err(io::Error::other(
            "lost the connection before all processes of the job had ended",
        )),
        None => outcome,
    }
}

fn credentials() -> io::Result<Credentials> {
    let groups = rustix::process::getgroups()?;
    Ok(Credentials {
        uid: process::uid(),
        gid: process::gid(),
        groups: groups.iter().map(|gid| gid.as_raw()).collect(),
    })
}

/// The terminal's modes, if this process has it to itself.
fn interactive_modes() -> Option<pty::Modes> {
    let stdin = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    let is_interactive = io::stdout().is_terminal() && !job::in_background(&stdin);
    pty::modes(&stdin).ok().filter(|_| is_interactive)
}

/// Handles the packets from the target.
struct Dispatcher {
    servers: Servers,
    sender: Sender,
    job: UnixStream,
    /// The first error, which takes precedence over the job's outcome.
    failure: Arc<OnceLock<String>>,
}

impl Dispatcher {
    /// When the connection has ended, the returned channel tells whether the target had finished.
    fn start(mut self, reader: File, watchdog: Watchdog) -> io::Result<mpsc::Receiver<bool>> {
        let (ended, finished) = mpsc::channel();
        let (job, failure, aborted) = (self.job.try_clone()?, self.failure.clone(), ended.clone());
        let give_up = Box::new(move |why: &str| {
            failure.get_or_init(|| why.into());
            let _ = job.shutdown(Shutdown::Both);
            let _ = aborted.send(false);
        });
        let activity = watchdog.activity.clone();
        watchdog.start(self.job.try_clone()?, self.sender.clone(), give_up)?;
        background(Box::new(move || {
            let result = self.serve(reader, &activity);
            // The caller reports a connection that has merely ended.
            if let Err(error) = &result
                && error.kind() == ErrorKind::InvalidData
            {
                self.fail(&format!("the target violated the protocol: {error}"));
            }
            let _ = self.job.shutdown(Shutdown::Write);
            let _ = ended.send(result.is_ok());
        }))?;
        Ok(finished)
    }

    fn serve(&mut self, reader: File, activity: &Activity) -> io::Result<()> {
        let mut reader = BufReader::new(reader);
        loop {
            let (channel, payload) = mux::receive(&mut reader, MAX_PACKET)?;
            activity.count();
            let mut reply = None;
            match channel {
                Channel::Job if payload.is_empty() => self.job.shutdown(Shutdown::Write)?,
                // Files are still served after the caller has finished.
                Channel::Job => drop(self.job.write_all(&payload)),
                Channel::Files => reply = Some(self.serve_file(&payload)?),
                Channel::Failure => self.fail(&String::from_utf8_lossy(&payload)),
                Channel::Keepalive => {}
                Channel::Done => return Ok(()),
            }
            activity.count();
            if let Some(reply) = reply {
                // Writes that have already arrived are stored even if the target is gone.
                let _ = self.sender.send(Channel::Files, &reply);
            }
        }
    }

    fn serve_file(&mut self, packet: &[u8]) -> io::Result<Vec<u8>> {
        let (export, request): (usize, Request) = codec::decode(packet)?;
        let had_lost_data = self.servers.has_lost_data();
        let reply = self
            .servers
            .serve(export, request)
            .ok_or(ErrorKind::InvalidData)?;
        // Many programs ignore the result of `close`.
        if let Some(why) = self.servers.failure() {
            self.fail(why);
            if self.servers.has_lost_data() && !had_lost_data {
                transport::show(&format!("mrc: {why}; the exports are now read-only\n"));
            }
        }
        Ok(codec::encode(&reply))
    }

    fn fail(&self, why: &str) {
        self.failure.get_or_init(|| why.into());
    }
}
