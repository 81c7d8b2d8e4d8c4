//! Edge-triggered readiness for the objects of the link process.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::buffer::spare_capacity;

use super::frame::{STREAM_BITS, StreamId};

/// Identifies a link. Key 0 is the server, whose other objects are numbered like streams.
pub type Key = u32;
pub const MAX_KEY: Key = (1 << (u64::BITS - STREAM_BITS)) - 1;

pub fn watch(registry: &Registry, fd: &impl AsRawFd, key: Key, id: StreamId) -> io::Result<()> {
    let token = Token(((key as usize) << STREAM_BITS) | id as usize);
    let (fd, interest) = (fd.as_raw_fd(), Interest::READABLE | Interest::WRITABLE);
    registry.register(&mut SourceFd(&fd), token, interest)
}

pub fn unwatch(registry: &Registry, fd: &impl AsRawFd) -> io::Result<()> {
    registry.deregister(&mut SourceFd(&fd.as_raw_fd()))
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

    /// Reads into the spare capacity of `buffer`. Returns `None` if that would block.
    pub fn read(&mut self, from: impl AsFd, buffer: &mut Vec<u8>) -> io::Result<Option<usize>> {
        let result = rustix::io::read(from, spare_capacity(buffer));
        let count = unless_blocked(result.map_err(io::Error::from))?;
        if count.is_none() || buffer.len() < buffer.capacity() && *self == Input::Readable {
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
