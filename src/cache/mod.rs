//! Brings the contents of mapped files to a node once. See `docs/internals/cache.md`.
//!
//! A [`provider`] has files open and offers their digests. A [`receiver`] looks for each in its
//! node's cache, in a [`local`] file and on other nodes, and asks the provider for the rest. Both
//! coordinate with other processes through the [`service`] of their mosd, which `node::files`
//! implements. The receiver verifies everything, and its caller has another way to get each file.

pub(crate) mod assembly;
pub(crate) mod content;
pub(crate) mod local;
pub(crate) mod mounted;
pub(crate) mod open_files;
pub(crate) mod protocol;
pub(crate) mod provider;
pub(crate) mod receiver;
pub(crate) mod renewals;
pub(crate) mod service;
pub(crate) mod snapshot;
pub(crate) mod software;
pub(crate) mod stream;
pub(crate) mod tally;

use std::time::Duration;
use std::{fmt, io};

/// How often a process that is busy or waiting tells its peers that it is alive.
pub(crate) const KEEPALIVE: Duration = Duration::from_millis(500);
/// Nobody waits for a transfer or a mosd that has made no progress for this long.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) enum Error {
    UnexpectedMessage,
    InvalidChunk,
    /// The route to a peer leads through a third node, normally home.
    IndirectRoute,
    Io(io::Error),
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::UnexpectedMessage => out.write_str("unexpected message in a file transfer"),
            Error::InvalidChunk => out.write_str("invalid data in a file transfer"),
            Error::IndirectRoute => out.write_str("the node is not reached directly"),
            Error::Io(error) => error.fmt(out),
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Io(error)
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        match error {
            Error::Io(error) => error,
            other => io::Error::new(io::ErrorKind::InvalidData, other.to_string()),
        }
    }
}
