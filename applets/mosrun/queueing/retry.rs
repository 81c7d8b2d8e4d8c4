//! `--retry`: mosrun keeps the job's place in the queue, and runs each attempt in a child.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::time::Duration;

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use super::QueueOptions;
use crate::batch::caller::die_by;
use crate::sys::unix::{self, Fork, SIGCHLD, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SignalFd};
use crate::sys::{process, procfs, socket};
use crate::wire::queue::Ticket;
use crate::wire::queue::client::confirms;
use crate::wire::queue::ext::RequestExt;

const HANDLED: [i32; 7] = [
    SIGCHLD,
    SIGHUP,
    SIGINT,
    SIGQUIT,
    SIGTERM,
    libc::SIGUSR1,
    libc::SIGUSR2,
];

pub struct Retries {
    left: u16,
    ticket: Option<Ticket>,
    /// Standard input and its first offset, if it is a file.
    input: Option<(File, u64)>,
}

impl Retries {
    pub fn new(options: &QueueOptions) -> io::Result<Retries> {
        let mut input = None;
        if options.retries > 0 {
            super::feasible::require_extensions()?;
            let mut file = File::from(io::stdin().as_fd().try_clone_to_owned()?);
            if !file.metadata()?.file_type().is_char_device() {
                let why =
                    "--retry cannot repeat input from a pipe; redirect it from a file or /dev/null";
                let offset = file.stream_position().map_err(|_| io::Error::other(why))?;
                input = Some((file, offset));
            }
        }
        Ok(Retries {
            left: options.retries,
            ticket: options.ticket(),
            input,
        })
    }

    pub fn any_left(&self) -> bool {
        self.left > 0
    }

    /// Returns `start` in the process that is to run the job, and `None` in its parent if the job
    /// must be queued again. Otherwise the parent exits as the job did.
    pub fn attempt<T>(&mut self, start: T) -> io::Result<Option<T>> {
        let Some(ticket) = self.ticket.filter(|_| self.any_left()) else {
            return Ok(Some(start));
        };
        let (mut signals, parent) = (SignalFd::new(&HANDLED)?, process::pid());
        let Fork::Parent { child } = unix::fork()? else {
            unix::die_with_parent(parent, SIGKILL)?;
            return signals.before().apply().map(|()| Some(start));
        };
        drop(start);
        let is_interrupted = forward_signals(&mut signals, child)?;
        signals.before().apply()?;
        // Before reaping, so that mosd can still trace a lost process to this job.
        let is_lost = !is_interrupted && has_failed(child)? && confirms(&RequestExt::Retry(ticket));
        match unix::reap(child, true)? {
            _ if is_lost => {}
            Some((_, unix::Ended::Killed(signal))) => die_by(signal),
            Some((_, unix::Ended::Exited(status))) => std::process::exit(status),
            None => return Err(io::Error::other("cannot get the job's exit status")),
        }
        self.left -= 1;
        let _ = writeln!(
            io::stderr(),
            "mosrun: the job lost its node, and will run again from the start"
        );
        if let Some((file, offset)) = &mut self.input {
            file.seek(SeekFrom::Start(*offset))?;
        }
        Ok(None)
    }
}

/// The child stays a zombie. /proc would show 0 as the status of one that may not be traced.
fn has_failed(child: i32) -> io::Result<bool> {
    let child = WaitId::Pid(Pid::from_raw(child).ok_or(io::ErrorKind::InvalidInput)?);
    let status = waitid(child, WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)?;
    Ok(status.is_none_or(|it| it.exit_status() != Some(0)))
}

/// Returns when the child is a zombie, with whether the user has tried to end it.
fn forward_signals(signals: &mut SignalFd, child: i32) -> io::Result<bool> {
    let mut is_interrupted = false;
    while !procfs::stat(child)?.is_over() {
        socket::wait_readable(signals, Duration::from_secs(60))?;
        while let Some((signal, is_from_kernel)) = signals.take_with_cause() {
            is_interrupted |= matches!(signal, SIGINT | SIGTERM);
            // A terminal signals the whole process group.
            if signal != SIGCHLD && !is_from_kernel {
                unix::kill(child, signal)?;
            }
        }
    }
    Ok(is_interrupted)
}
