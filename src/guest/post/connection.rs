//! A connection between two hosts, for messages or for a shortcut.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::guest::lanes::{Closed, LOOK};
use crate::sys::poll::Source;

/// There is always room for so much more to be read.
const PART: usize = 128 << 10;
/// More memory than this is kept only as long as a message needs it.
const LARGE: usize = 4 << 20;

/// A connection as a thread has it that waits for it, while another one may end it: its descriptor stays open.
pub struct Attended {
    pub source: Source,
    _stream: Arc<TcpStream>,
}

pub struct Connection {
    stream: Arc<TcpStream>,
    pub source: Source,
    /// Room for what comes, how much of it is filled, and what has been taken off the front.
    input: Vec<u8>,
    filled: usize,
    taken: usize,
    output: Vec<u8>,
    sent: usize,
    lane: Usage,
}

/// Whether the guest uses it by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Usage {
    Never,
    /// Nobody else does meanwhile. What comes by it may be for the guest, or be only words for the host.
    Now {
        reads: bool,
    },
    /// It still has the socket, and is likely to use it again before this time.
    Soon(Instant),
    /// It has left it in the middle of a frame.
    Broken,
}

impl Connection {
    /// Of any stream socket.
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
            lane: Usage::Never,
        })
    }

    pub fn attended(&self) -> Attended {
        Attended {
            source: self.source,
            _stream: Arc::clone(&self.stream),
        }
    }

    pub fn is_lane(&self) -> bool {
        matches!(self.lane, Usage::Now { .. })
    }

    /// Nothing is sent or received until [`Connection::end_lane`]; the socket, which waits meanwhile. `None`: a frame is not wholly sent.
    pub fn become_lane(&mut self, reads: bool) -> Option<Arc<TcpStream>> {
        if matches!(self.lane, Usage::Now { .. } | Usage::Broken) || self.is_behind() {
            return None;
        }
        self.stream.set_nonblocking(false).ok()?;
        self.lane = Usage::Now { reads };
        Some(Arc::clone(&self.stream))
    }

    pub fn end_lane(&mut self, closed: &Closed) {
        let reads_on = closed.reads_on && self.lane == Usage::Now { reads: true };
        let rest = if reads_on { LOOK } else { Duration::ZERO };
        self.lane = Usage::Soon(Instant::now() + rest);
        let mut had = vec![0; closed.tally.left_behind];
        let mut stream = &*self.stream;
        let is_in_step =
            stream.set_nonblocking(true).is_ok() && stream.read_exact(&mut had).is_ok();
        if !is_in_step || closed.is_broken {
            // What the socket has still arrives, and nothing behind it.
            (self.lane, _) = (Usage::Broken, self.stream.shutdown(Shutdown::Write));
        }
        self.output.splice(..0, closed.unsent.iter().copied());
        if !closed.unread.is_empty() {
            self.make_room(closed.unread.len());
            self.input[self.filled..][..closed.unread.len()].copy_from_slice(&closed.unread);
            self.filled += closed.unread.len();
        }
    }

    /// Both sides find that it has ended.
    pub fn give_up(&mut self) {
        // It may have by itself.
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    /// Until when the guest is likely to read from it by itself again.
    pub fn is_lane_by(&self) -> Option<Instant> {
        match self.lane {
            Usage::Soon(until) if Instant::now() < until => Some(until),
            _ => None,
        }
    }

    /// Whether something has come that was not taken.
    pub fn has_input(&self) -> bool {
        self.taken < self.filled
    }

    /// What is to be said: more can be added behind it.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Whether not all has been sent.
    pub fn is_behind(&self) -> bool {
        !self.output.is_empty()
    }

    /// Takes `more`, and sends as much as the socket takes.
    pub fn send(&mut self, more: &mut Vec<u8>) -> io::Result<()> {
        match self.output.is_empty() {
            true => std::mem::swap(&mut self.output, more),
            // The other side asks and asks, and takes no answer.
            false if self.output.len() - self.sent > LARGE => {
                return Err(ErrorKind::InvalidData.into());
            }
            false => {
                self.output.drain(..std::mem::take(&mut self.sent));
                self.output.append(more);
            }
        }
        self.flush()
    }

    /// Sends as much as the socket takes.
    pub fn flush(&mut self) -> io::Result<()> {
        if self.is_lane() {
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
        // A long message is not to take memory for ever.
        self.output.shrink_to(LARGE);
        self.sent = 0;
        Ok(())
    }

    /// Reads what has come, once. If the guest is about to have it back as a lane, that is no more than the next word with its text. `decode`: as of
    /// [`Connection::next`].
    pub fn fill<W, const LEN: usize>(
        &mut self,
        decode: impl Fn(&[u8; LEN]) -> Option<(W, usize)>,
    ) -> io::Result<()> {
        if self.is_lane_by().is_none() {
            return self.fill_by(usize::MAX);
        }
        if self.filled - self.taken < LEN {
            self.fill_by(LEN - (self.filled - self.taken))?;
        }
        let input = &self.input[self.taken..self.filled];
        let text = input.first_chunk().and_then(decode);
        match text.map_or(0, |(_, len)| (LEN + len).saturating_sub(input.len())) {
            0 => Ok(()),
            lacks => self.fill_by(lacks),
        }
    }

    /// For so many bytes more at least.
    fn make_room(&mut self, len: usize) {
        if self.taken > 0 {
            self.input.copy_within(self.taken..self.filled, 0);
            self.filled -= self.taken;
            self.taken = 0;
        }
        if self.input.len() - self.filled < len {
            self.input.resize(2 * self.filled + 2 * len, 0);
        } else if self.filled == 0 && self.input.len() > LARGE {
            self.input = vec![0; 2 * len];
        }
    }

    fn fill_by(&mut self, most: usize) -> io::Result<()> {
        match self.lane {
            Usage::Broken => return Err(ErrorKind::BrokenPipe.into()),
            Usage::Now { .. } => return Ok(()),
            Usage::Never | Usage::Soon(_) => self.make_room(PART),
        }
        let room = &mut self.input[self.filled..];
        let most = most.min(room.len());
        match (&*self.stream).read(&mut room[..most]) {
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

    /// The next word, with its text, if that has come whole. `decode` tells how long the text is, and gives nothing for what is no word.
    pub fn next<W, const LEN: usize>(
        &mut self,
        decode: impl Fn(&[u8; LEN]) -> Option<(W, usize)>,
    ) -> io::Result<Option<(W, &[u8])>> {
        let input = &self.input[self.taken..self.filled];
        let Some((head, rest)) = input.split_first_chunk() else {
            return Ok(None);
        };
        let (word, len) = decode(head).ok_or(ErrorKind::InvalidData)?;
        let Some(text) = rest.get(..len) else {
            return Ok(None);
        };
        self.taken += LEN + len;
        Ok(Some((word, text)))
    }

    /// Sends all that is left, and waits until the other side has ended: a socket that is closed with something unread takes back what it has sent.
    pub fn finish(mut self, patience: Duration) -> io::Result<()> {
        self.stream.set_nonblocking(false)?;
        self.stream.set_read_timeout(Some(patience))?;
        self.stream.set_write_timeout(Some(patience))?;
        self.flush()?;
        self.stream.shutdown(Shutdown::Write)?;
        io::copy(&mut (&*self.stream).take(LARGE as u64), &mut io::sink()).map(drop)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if Arc::strong_count(&self.stream) > 1 || self.lane != Usage::Never {
            // That wakes who waits for it, and the other side need not wait for him, or for the guest.
            let _ = self.stream.shutdown(Shutdown::Both);
        }
    }
}
