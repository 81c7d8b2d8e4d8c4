//! Non-blocking framed connections, and the poller that watches the queue's descriptors.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::wire::codec;
use crate::wire::extension::{Features, Incoming, Message};
use crate::wire::frame::{self, FrameBuffer};
use crate::wire::queue::MAX_MESSAGE;

const EVENTS_PER_TURN: usize = 1024;

/// An epoll instance, which is itself watched by mosd's main loop. Tokens are never reused.
pub struct Poller {
    poll: Poll,
    events: Events,
    last_token: usize,
}

impl Poller {
    pub fn new() -> io::Result<Poller> {
        Ok(Poller {
            poll: Poll::new()?,
            events: Events::with_capacity(EVENTS_PER_TURN),
            last_token: 0,
        })
    }

    /// Watches a descriptor until it is closed.
    pub fn watch(&mut self, fd: &impl AsRawFd) -> io::Result<Token> {
        self.last_token += 1;
        let (token, interest) = (
            Token(self.last_token),
            Interest::READABLE | Interest::WRITABLE,
        );
        self.poll
            .registry()
            .register(&mut SourceFd(&fd.as_raw_fd()), token, interest)?;
        Ok(token)
    }

    /// Some of the ready descriptors; none only if none is ready. Does not block.
    pub fn ready(&mut self) -> Vec<Token> {
        if let Err(error) = self.poll.poll(&mut self.events, Some(Duration::ZERO)) {
            log::warn!("queue: cannot poll: {error}");
        }
        self.events.iter().map(|event| event.token()).collect()
    }
}

impl AsRawFd for Poller {
    fn as_raw_fd(&self) -> RawFd {
        self.poll.as_raw_fd()
    }
}

pub struct Connection<S> {
    stream: S,
    input: FrameBuffer,
    output: VecDeque<u8>,
}

impl<S: Read + Write> Connection<S> {
    /// `limit` is the maximum size of a received message.
    pub fn new(stream: S, limit: usize) -> Connection<S> {
        Connection {
            stream,
            input: FrameBuffer::new(limit),
            output: VecDeque::new(),
        }
    }

    /// The next message, if it has arrived. The end of the connection is an error.
    pub fn receive<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        Ok(self.payload()?.map(|it| codec::decode(&it)).transpose()?)
    }

    /// Like [`Connection::receive`], for a protocol with extensions.
    pub fn receive_any<B: DeserializeOwned, E: DeserializeOwned>(
        &mut self,
    ) -> io::Result<Option<Incoming<B, E>>> {
        Ok(self
            .payload()?
            .map(|it| Incoming::decode(&it))
            .transpose()?)
    }

    fn payload(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut bytes = [0; 16 << 10];
        loop {
            if let Some(frame) = self.input.take()? {
                return Ok(Some(frame.payload));
            }
            match self.stream.read(&mut bytes) {
                Ok(0) => return Err(io::Error::other("the connection was closed")),
                Ok(count) => self.input.feed(&bytes[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }

    /// Buffers a message for [`Connection::flush`].
    pub fn push(&mut self, message: &impl Serialize) {
        self.output.extend(&frame::to_frame(message));
    }

    pub fn push_extension(&mut self, message: &impl Message) {
        self.output
            .extend(Features::EXTENSIONS.frame(message).unwrap_or_default());
    }

    /// Sends as much as possible, and returns whether that was everything.
    pub fn flush(&mut self) -> io::Result<bool> {
        while !self.output.is_empty() {
            match self.stream.write(self.output.as_slices().0) {
                Ok(count) => drop(self.output.drain(..count)),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if self.output.len() > MAX_MESSAGE => {
                    return Err(io::Error::other("the peer is not reading its messages"));
                }
                Err(_) => return Ok(false),
            }
        }
        self.output = VecDeque::new();
        Ok(true)
    }
}
