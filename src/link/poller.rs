//! Edge-triggered readiness for the objects of the link process.

use std::io::{self, Read};
use std::os::fd::AsRawFd;

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};

use super::frame::{STREAM_BITS, StreamId};

/// Identifies a link. Key 0 is the server, whose other objects are numbered like streams.
pub type Key = u32;
pub const MAX_KEY: Key = (1 << (u64::BITS - STREAM_BITS)) - 1;

/// Watches `fd`, or changes its token.
pub fn watch(registry: &Registry, fd: &impl AsRawFd, key: Key, id: StreamId) -> io::Result<()> {
    let token = Token(((key as usize) << STREAM_BITS) | id as usize);
    let (fd, interest) = (fd.as_raw_fd(), Interest::READABLE | Interest::WRITABLE);
    match registry.register(&mut SourceFd(&fd), token, interest) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            registry.reregister(&mut SourceFd(&fd), token, interest)
        }
        result => result,
    }
}

pub fn owner(event: &Event) -> (Key, StreamId) {
    let token = event.token().0 as u64;
    (
        (token >> STREAM_BITS) as Key,
        token & ((1 << STREAM_BITS) - 1),
    )
}

/// Whether an fd has something to read. Tracking this saves the read that would fail.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Input {
    Drained,
    Readable,
    /// The end follows the data, without another event.
    Closing,
}

impl Input {
    pub fn on_event(&mut self, event: &Event) {
        if event.is_read_closed() || event.is_error() {
            *self = Input::Closing;
        } else if event.is_readable() {
            *self = Input::Readable.max(*self);
        }
    }

    /// Returns `None` if the read would block.
    pub fn read(&mut self, mut from: impl Read, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        if *self == Input::Drained {
            return Ok(None);
        }
        let count = unless_blocked(from.read(buffer))?;
        if count.is_none_or(|count| count < buffer.len() && *self == Input::Readable) {
            *self = Input::Drained;
        }
        Ok(count)
    }
}

pub fn unless_blocked<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        result => result.map(Some),
    }
}
