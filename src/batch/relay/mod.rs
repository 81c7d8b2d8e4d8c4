//! The parent of a batch job on the target machine.

mod group;
mod input;
mod output;
mod readers;
mod terminal;

use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::protocol::{Link, Outcome, Request, Stream, TERMINATING, ToCaller, ToRelay};
use crate::sys::launch::{NOT_STARTED, plain};
use crate::sys::poll::{self, Interest};
use crate::sys::pty::Modes;
use crate::sys::unix::{self, SIGCHLD, SignalFd};
use crate::wire::frame::{LIMIT, read_frame, to_frame, write_frame};
use group::Group;
use input::{Input, RECHECK};
use output::Outputs;
use terminal::Pty;

/// A shell's exit status for a program that exists but cannot be executed.
pub(crate) const NOT_EXECUTABLE: i32 = 126;

/// Runs one job. It takes over the process's working directory and reaps all of its children.
pub struct Relay {
    link: Link,
    signals: SignalFd,
    terminal: Option<Modes>,
}

struct Job {
    group: Group,
    input: Input,
    outputs: Outputs,
    terminal: Option<Pty>,
}

impl Relay {
    /// Blocks signals, and so must be called before the process creates threads.
    pub fn new(link: Link) -> io::Result<Relay> {
        unix::heed_children();
        unix::become_subreaper()?;
        let signals = SignalFd::new(&[&TERMINATING[..], &[SIGCHLD]].concat())?;
        Ok(Relay {
            link,
            signals,
            terminal: None,
        })
    }

    /// Gives the job a pseudoterminal. This process must lead a session without a terminal.
    pub fn use_terminal(&mut self, modes: Modes) {
        self.terminal = Some(modes);
    }

    pub fn read_request(&mut self) -> io::Result<Request> {
        read_frame(&mut self.link.reader, LIMIT)
    }

    /// Runs the job to its end, and returns when the caller has closed the link.
    ///
    /// # Errors
    ///
    /// If the link fails. The job's process group is then killed.
    pub fn run(mut self, request: Request) -> io::Result<()> {
        let outcome = match Job::start(request, self.terminal.as_ref()) {
            Ok(job) => self.supervise(job)?,
            Err(not_started) => not_started,
        };
        self.conclude(outcome, &[])
    }

    /// Runs the job of a relay that has no other children. [`Relay::conclude`] must follow.
    pub(crate) fn run_alone(&mut self, request: Request) -> io::Result<Outcome> {
        match Job::start(request, None) {
            Ok(mut job) => {
                job.group.include_descendants();
                self.supervise(job)
            }
            Err(not_started) => Ok(not_started),
        }
    }

    /// Sends the outcome and then `trailer`, and waits until the caller has closed the link.
    pub(crate) fn conclude(mut self, outcome: Outcome, trailer: &[u8]) -> io::Result<()> {
        self.link
            .writer
            .write_all(&[&to_frame(&ToCaller::Finished(outcome)), trailer].concat())?;
        // Closing a socket with unread data would reset it and discard output in transit.
        let _ = io::copy(&mut self.link.reader, &mut io::sink());
        Ok(())
    }

    fn supervise(&mut self, mut job: Job) -> io::Result<Outcome> {
        loop {
            let [stdout, stderr] = job.outputs.poll_fds();
            let fds = [
                (self.signals.as_raw_fd(), Interest::Read),
                (self.link.reader.as_raw_fd(), Interest::Read),
                (job.input.poll_fd().unwrap_or(-1), Interest::Write),
                (stdout.unwrap_or(-1), Interest::Read),
                (stderr.unwrap_or(-1), Interest::Read),
            ];
            let recheck = job.input.awaits_reader() || job.group.is_terminating();
            let ready = poll::wait(&fds, recheck.then_some(RECHECK))?;
            if ready[0] {
                self.handle_signals(&mut job.group);
                if job.terminal.is_some() {
                    job.group.notice_stop();
                }
            }
            if ready[1] {
                job.handle(read_frame(&mut self.link.reader, LIMIT)?)?;
            }
            let link = &mut self.link.writer;
            if ready[2] {
                job.input.write(link)?;
            }
            job.input.check_for_reader(link)?;
            for (stream, ready) in [(Stream::Stdout, ready[3]), (Stream::Stderr, ready[4])] {
                if ready {
                    job.outputs.forward(stream, link)?;
                }
            }
            if job.group.take_stop() {
                write_frame(link, &ToCaller::Stopped)?;
            }
            // Like a login session, a job with a terminal ends with its leader.
            let output_closed = job.terminal.is_some() || job.outputs.are_closed();
            if let Some(outcome) = job.group.finish(output_closed) {
                job.outputs.drain(link)?;
                job.input.finish(link)?;
                return Ok(outcome);
            }
        }
    }

    fn handle_signals(&mut self, group: &mut Group) {
        while let Some(signal) = self.signals.take() {
            match signal {
                SIGCHLD => group.reap(),
                _ => group.signal(signal),
            }
        }
    }
}

impl Job {
    fn start(request: Request, terminal: Option<&Modes>) -> Result<Job, Outcome> {
        std::env::set_current_dir(&request.directory).map_err(|error| Outcome::NotStarted {
            status: NOT_STARTED,
            why: format!(
                "cannot change to directory {}: {}",
                request.directory.display(),
                plain(&error)
            ),
        })?;
        let terminal = terminal.map(Pty::open).transpose();
        let terminal = terminal.map_err(|error| Outcome::NotStarted {
            status: NOT_STARTED,
            why: format!("cannot allocate a pseudoterminal: {}", plain(&error)),
        })?;
        let program = request.program.clone();
        Job::spawn(request, terminal).map_err(|error| Outcome::NotStarted {
            status: match error.kind() {
                io::ErrorKind::NotFound => NOT_STARTED,
                _ => NOT_EXECUTABLE,
            },
            why: format!("{}: {}", program.display(), plain(&error)),
        })
    }

    fn spawn(request: Request, terminal: Option<Pty>) -> io::Result<Job> {
        let mut command = Command::new(request.program);
        if let Some((name, args)) = request.args.split_first() {
            command.arg0(name).args(args);
        }
        command.env_clear().envs(request.environment);
        Ok(Job {
            input: match &terminal {
                Some(pty) => pty.attach_input(&mut command)?,
                None => Input::attach(&mut command, request.input)?,
            },
            outputs: Outputs::attach(&mut command, request.merge_output, terminal.as_ref())?,
            group: Group::spawn(command, request.attributes)?,
            terminal,
        })
    }

    fn handle(&mut self, message: ToRelay) -> io::Result<()> {
        match message {
            ToRelay::Input(bytes) => self.input.push(&bytes)?,
            ToRelay::InputEnd => self.input.end(),
            ToRelay::InputAvailable => self.input.await_reader(),
            ToRelay::Written(stream, len) => self.outputs.acknowledge(stream, len),
            ToRelay::Close(stream) => self.outputs.close(stream),
            ToRelay::Signal(signal) => self.group.signal(signal),
            ToRelay::Resize(size) => self.terminal.iter().try_for_each(|pty| pty.resize(&size))?,
        }
        Ok(())
    }
}
