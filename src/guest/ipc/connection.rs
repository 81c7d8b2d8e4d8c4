//! A buffered, framed connection between two hosts.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::guest::fastpath::{CHECK_INTERVAL, SocketState};
use crate::sys::poll::Source;

const READ_SIZE: usize = 128 << 10;
const MAX_IDLE_BUFFER: usize = 4 << 20;

/// Keeps the fd open while one thread polls a connection that another may drop.
pub struct PolledConnection {
    pub(super) source: Source,
    _stream: Arc<TcpStream>,
}

pub struct Connection {
    stream: Arc<TcpStream>,
    pub(super) source: Source,
    /// The unconsumed bytes are `taken..filled`.
    input: Vec<u8>,
    filled: usize,
    taken: usize,
    output: Vec<u8>,
    sent: usize,
    guest_use: GuestUse,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum GuestUse {
    Never,
    /// Delegated. `reads` is false if only control frames arrive.
    Now {
        reads: bool,
    },
    /// Reclaimed, but likely to be delegated again before this time.
    Soon(Instant),
    /// The guest left it in the middle of a frame.
    Broken,
}

impl Connection {
    /// Accepts any stream socket.
    pub fn new(fd: OwnedFd) -> io::Result<Connection> {
        let stream = TcpStream::from(fd);
        stream.set_nonblocking(true)?;
        Ok(Connection {
            source: Source::new(&stream),
            stream: Arc::new(stream),
            input: Vec::new(),
            filled: 0,
            taken: 0,
            output: Vec::new(),
            sent: 0,
            guest_use: GuestUse::Never,
        })
    }

    pub fn polled(&self) -> PolledConnection {
        PolledConnection {
            source: self.source,
            _stream: Arc::clone(&self.stream),
        }
    }

    pub fn is_delegated(&self) -> bool {
        matches!(self.guest_use, GuestUse::Now { .. })
    }

    /// Makes the socket blocking, and suspends I/O until it is reclaimed. Fails if output is
    /// pending.
    pub fn delegate(&mut self, reads: bool) -> Option<Arc<TcpStream>> {
        if matches!(self.guest_use, GuestUse::Now { .. } | GuestUse::Broken) || self.has_output() {
            return None;
        }
        self.stream.set_nonblocking(false).ok()?;
        self.guest_use = GuestUse::Now { reads };
        Some(Arc::clone(&self.stream))
    }

    pub fn reclaim(&mut self, returned: &SocketState) {
        let will_read = returned.will_read && self.guest_use == GuestUse::Now { reads: true };
        let rest = if will_read {
            CHECK_INTERVAL
        } else {
            Duration::ZERO
        };
        self.guest_use = GuestUse::Soon(Instant::now() + rest);
        let mut peeked = vec![0; returned.tally.left_behind];
        let mut stream = &*self.stream;
        let is_synchronized =
            stream.set_nonblocking(true).is_ok() && stream.read_exact(&mut peeked).is_ok();
        if !is_synchronized || returned.is_broken {
            // Buffered data is still delivered, but nothing after it.
            (self.guest_use, _) = (GuestUse::Broken, self.stream.shutdown(Shutdown::Write));
        }
        self.output.splice(..0, returned.unsent.iter().copied());
        if !returned.unread.is_empty() {
            self.reserve(returned.unread.len());
            self.input[self.filled..][..returned.unread.len()].copy_from_slice(&returned.unread);
            self.filled += returned.unread.len();
        }
    }

    pub fn shut_down(&mut self) {
        // The peer may have closed it already.
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    pub fn reserved_until(&self) -> Option<Instant> {
        match self.guest_use {
            GuestUse::Soon(until) if Instant::now() < until => Some(until),
            _ => None,
        }
    }

    pub fn has_input(&self) -> bool {
        self.taken < self.filled
    }

    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Appends `more` and sends as much as possible.
    pub fn send(&mut self, more: &mut Vec<u8>) -> io::Result<()> {
        match self.output.is_empty() {
            true => std::mem::swap(&mut self.output, more),
            // The peer keeps making requests without reading the replies.
            false if self.output.len() - self.sent > MAX_IDLE_BUFFER => {
                return Err(ErrorKind::InvalidData.into());
            }
            false => {
                self.output.drain(..std::mem::take(&mut self.sent));
                self.output.append(more);
            }
        }
        self.flush()
    }

    pub fn flush(&mut self) -> io::Result<()> {
        if self.is_delegated() {
            return Ok(());
        }
        while self.sent < self.output.len() {
            match (&*self.stream).write(&self.output[self.sent..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(len) => self.sent += len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.output.clear();
        self.output.shrink_to(MAX_IDLE_BUFFER);
        self.sent = 0;
        Ok(())
    }

    /// Reads once; only one frame if the guest is about to get the socket back.
    pub fn fill<W, const LEN: usize>(
        &mut self,
        decode: impl Fn(&[u8; LEN]) -> Option<(W, usize)>,
    ) -> io::Result<()> {
        if self.reserved_until().is_none() {
            return self.fill_by(usize::MAX);
        }
        if self.filled - self.taken < LEN {
            self.fill_by(LEN - (self.filled - self.taken))?;
        }
        let input = &self.input[self.taken..self.filled];
        let payload = input.first_chunk().and_then(decode);
        match payload.map_or(0, |(_, len)| (LEN + len).saturating_sub(input.len())) {
            0 => Ok(()),
            missing => self.fill_by(missing),
        }
    }

    fn reserve(&mut self, len: usize) {
        if self.taken > 0 {
            self.input.copy_within(self.taken..self.filled, 0);
            self.filled -= self.taken;
            self.taken = 0;
        }
        if self.input.len() - self.filled < len {
            self.input.resize(2 * self.filled + 2 * len, 0);
        } else if self.filled == 0 && self.input.len() > MAX_IDLE_BUFFER {
            self.input = vec![0; 2 * len];
        }
    }

    fn fill_by(&mut self, most: usize) -> io::Result<()> {
        match self.guest_use {
            GuestUse::Broken => return Err(ErrorKind::BrokenPipe.into()),
            GuestUse::Now { .. } => return Ok(()),
            GuestUse::Never | GuestUse::Soon(_) => self.reserve(READ_SIZE),
        }
        let buffer = &mut self.input[self.filled..];
        let most = most.min(buffer.len());
        match (&*self.stream).read(&mut buffer[..most]) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => {
                self.filled += len;
                Ok(())
            }
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// The next complete frame. `decode` returns a valid header and its payload length.
    pub fn next<W, const LEN: usize>(
        &mut self,
        decode: impl Fn(&[u8; LEN]) -> Option<(W, usize)>,
    ) -> io::Result<Option<(W, &[u8])>> {
        let input = &self.input[self.taken..self.filled];
        let Some((head, rest)) = input.split_first_chunk() else {
            return Ok(None);
        };
        let (header, len) = decode(head).ok_or(ErrorKind::InvalidData)?;
        let Some(payload) = rest.get(..len) else {
            return Ok(None);
        };
        self.taken += LEN + len;
        Ok(Some((header, payload)))
    }

    /// Sends the rest and waits for EOF, because closing with unread input would reset the
    /// connection.
    pub fn finish(mut self, timeout: Duration) -> io::Result<()> {
        self.stream.set_nonblocking(false)?;
        self.stream.set_read_timeout(Some(timeout))?;
        self.stream.set_write_timeout(Some(timeout))?;
        self.flush()?;
        self.stream.shutdown(Shutdown::Write)?;
        io::copy(
            &mut (&*self.stream).take(MAX_IDLE_BUFFER as u64),
            &mut io::sink(),
        )
        .map(drop)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if Arc::strong_count(&self.stream) > 1 || self.guest_use != GuestUse::Never {
            let _ = self.stream.shutdown(Shutdown::Both);
        }
    }
}

impl PolledConnection {
    pub fn source(&self) -> Source {
        self.source
    }
}
