//! Messages between caller and relay.
//!
//! The caller sends a [`Request`] and then [`ToRelay`] frames. Each stream has its own flow control,
//! so that signals and the exit status never wait behind data that nobody reads.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use serde::{Deserialize, Serialize};

use crate::sys::job::Attributes;
use crate::sys::unix::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

/// The most data in one message, in bytes.
pub const CHUNK: usize = 256 << 10;
/// The number of unacknowledged bytes at which the sender of a stream pauses.
pub const WINDOW: usize = 4 << 20;
/// After this many bytes, a stream is worth larger pipes.
pub const BULK: usize = 1 << 20;
/// Signals by which users end a job.
pub const TERMINATING: [i32; 4] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM];

/// A reliable byte stream in each direction. Both fds must be in blocking mode.
pub struct Link {
    pub reader: File,
    pub writer: File,
}

impl Link {
    /// Duplicates the fds, which may be the same socket.
    pub fn new(reader: impl AsFd, writer: impl AsFd) -> io::Result<Link> {
        Ok(Link {
            reader: duplicate(reader)?,
            writer: duplicate(writer)?,
        })
    }
}

pub fn duplicate(fd: impl AsFd) -> io::Result<File> {
    fd.as_fd().try_clone_to_owned().map(File::from)
}

/// Whether other processes may read the caller's standard input after the job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum InputMode {
    /// Only what the job reads is consumed.
    #[default]
    Shared,
    /// The caller reads ahead.
    Exclusive,
}

/// What to run. It names no user: the relay has its final credentials before it reads this.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub program: OsString,
    /// Including `argv[0]`.
    pub args: Vec<OsString>,
    pub environment: Vec<(OsString, OsString)>,
    pub directory: OsString,
    pub attributes: Attributes,
    pub input: InputMode,
    /// Standard output and error are the same file, so one pipe must keep their order.
    pub merge_output: bool,
}

impl Request {
    /// Sets or removes an environment variable.
    pub fn set_variable(&mut self, name: &str, value: Option<OsString>) {
        self.environment.retain(|(other, _)| other != name);
        self.environment
            .extend(value.map(|value| (name.into(), value)));
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stream {
    Stdout,
    Stderr,
}

/// How a job ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Exited(i32),
    Killed(i32),
    /// `status` is what a shell would report.
    NotStarted {
        status: i32,
        why: String,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ToRelay {
    Input(#[serde(with = "crate::wire::bytes")] Vec<u8>),
    InputEnd,
    /// The terminal has input. Answered by `InputWanted` when the job waits for some.
    InputAvailable,
    /// Acknowledges bytes of output.
    Written(Stream, usize),
    /// The stream can no longer be written.
    Close(Stream),
    Signal(i32),
    /// A `struct winsize`. Sent only for a job with a pseudoterminal.
    Resize(Vec<u8>),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ToCaller {
    /// This many raw bytes follow the frame.
    Output(Stream, usize),
    /// Acknowledges bytes of input. In shared mode, the job has read them.
    Consumed(usize),
    InputWanted,
    Stopped,
    /// The last message.
    Finished(Outcome),
}

pub fn flow_control_error() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the peer violated flow control")
}
