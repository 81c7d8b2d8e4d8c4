//! How a process that is being built is given descriptors.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;

use crate::sys::socket;

/// A pair of sockets: through it the process that is being built is given descriptors.
pub(super) struct Gate {
    outer: UnixStream,
    inner: UnixStream,
}

impl Gate {
    pub(super) fn new() -> io::Result<Gate> {
        let (outer, inner) = UnixStream::pair()?;
        Ok(Gate { outer, inner })
    }

    /// The end that the process inherits.
    pub(super) fn inner(&self) -> RawFd {
        self.inner.as_raw_fd()
    }

    /// Puts a file into it, for the process to take out.
    pub(super) fn put(&self, file: BorrowedFd) -> io::Result<()> {
        socket::send_with_fd(&self.outer, &[0], Some(file)).map(drop)
    }
}
