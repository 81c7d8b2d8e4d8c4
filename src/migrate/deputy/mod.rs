//! The near end of a channel: requests to a deputy's stub and its answers.

pub(crate) mod access;
pub(crate) mod answers;
mod asks;
mod backlog;
pub(crate) mod deferred;
pub(super) mod hand_over;
pub(crate) mod ipc;
pub(crate) mod journal;
pub mod listed;
pub(crate) mod mirror;
pub mod pages;
pub(crate) mod queue;
pub(crate) mod script;
mod signals;
pub(crate) mod sockets;
#[cfg(test)]
mod tests;
pub(crate) mod ticket;

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::image::format::calls::{Calls, Question, Reply};
use crate::migrate::deputy::answers::Answers;
use crate::migrate::deputy::deferred::Writes;
use crate::migrate::deputy::queue::Queue;
use crate::sys::poll::{self, Interest, Source};
use crate::sys::socket::{self, wait_readable};
use crate::sys::{abi, connections, ktls, watchdog};
use crate::wire::channel::{self, AnswerHeader, REQUEST_LEN, Request, SIGINFO_LEN};

/// A `siginfo_t` as the home kernel delivered it.
pub type SigInfo = [u8; SIGINFO_LEN];

/// One frame from the stub.
#[derive(Debug)]
pub enum StubFrame {
    Reply { value: i64, out: Vec<u8> },
    Signal(Box<SigInfo>),
}

/// Two descriptors of a deputy that are there while a hand-over of it is not final.
#[derive(Clone, Copy, Debug)]
pub struct Spare {
    /// Of the channel of the owner before.
    pub former: u64,
    /// Of the channel of the next one, before it got its number.
    pub opened: u64,
}

/// The most that an answer may carry: a program's transfers are cut to this by `syscall`.
const MAX_OUT: usize = 64 << 20;

/// Input that is put behind its header to be sent in one piece.
const SHORT_INPUT: usize = 1024;

/// A longer answer may fill the receive buffer.
const LONG_ANSWER: usize = 16 << 10;

/// How long an answer is waited for before anything else is.
const SOON: Duration = Duration::from_millis(2);

/// What the owner of deputies does while one keeps it waiting: home may be stopped (`SIGSTOP`) for as long as its user likes.
pub trait Meanwhile: Send + Sync {
    /// Waits until something happens to one of `fds`, or the time is over (`None`: for ever), and does what cannot wait as long.
    /// Whether anything happened to each.
    fn wait(&self, fds: &[(RawFd, Interest)], limit: Option<Duration>) -> io::Result<Vec<bool>>;
}

/// A deputy, as its owner (mover or host) speaks with it.
pub struct Deputy {
    stream: Arc<TcpStream>,
    /// Base of the stub's range.
    pub base: u64,
    /// The channel's descriptor number in the deputy.
    pub channel_fd: i32,
    /// While the hand-over to this end is not final.
    pub spare: Option<Spare>,
    /// Signals that arrived while an answer was awaited.
    pub signals: VecDeque<Box<SigInfo>>,
    /// How many requests it was sent.
    pub requests: u64,
    /// How many of those have written its journal.
    journal_requests: u64,
    /// How many signals it has sent, as far as is known here, the last 16 bits.
    heard: u16,
    source: Source,
    answers: Arc<Mutex<Answers>>,
    /// Most bytes that the answer under way carries.
    expected: usize,
    queue: Queue,
    writes: Writes,
    /// Nobody waits any more for the answer that is under way.
    is_unheeded: bool,
    /// With it, nothing on the channel waits for longer than `SOON` by itself.
    meanwhile: Option<Arc<dyn Meanwhile>>,
    /// A short read timeout would break the channel, so `poll` replaces it.
    polls: bool,
    /// Until the stub has proved too old.
    may_scatter: bool,
    /// Its process has a journal, so opening files and channels must not end rollback.
    pub(crate) is_protected: bool,
    may_compress: bool,
}

impl Deputy {
    /// `fd` is a connected stream socket whose other end is the stub's channel.
    pub fn new(fd: OwnedFd, base: u64, channel_fd: i32) -> Deputy {
        Deputy {
            source: Source::new(&fd),
            polls: ktls::has_record_timeout(&fd),
            stream: Arc::new(TcpStream::from(fd)),
            base,
            channel_fd,
            spare: None,
            signals: VecDeque::new(),
            requests: 0,
            journal_requests: 0,
            heard: 0,
            answers: Arc::default(),
            expected: 0,
            queue: Queue::default(),
            writes: Writes::default(),
            is_unheeded: false,
            meanwhile: None,
            may_scatter: true,
            is_protected: false,
            may_compress: true,
        }
    }

    /// The same deputy, for an owner who has other things to do while it is waited for.
    ///
    /// # Errors
    ///
    /// Those of the socket.
    pub fn attended(mut self, meanwhile: Arc<dyn Meanwhile>) -> io::Result<Deputy> {
        if self.polls {
            self.stream.set_nonblocking(true)?;
        } else {
            self.stream.set_read_timeout(Some(SOON))?;
            self.stream.set_write_timeout(Some(SOON))?;
        }
        if let Err(error) = watchdog::watch(&self.stream, watchdog::Peer::Home) {
            log::debug!("cannot watch the channel: {error}");
        }
        self.meanwhile = Some(meanwhile);
        Ok(self)
    }

    /// Waits until something happens to one of these; its owner does meanwhile what cannot wait.
    pub fn wait_for(&self, fds: &[(RawFd, Interest)]) -> io::Result<Vec<bool>> {
        waited(self.meanwhile.as_deref(), fds)
    }

    fn received(&self) -> MutexGuard<'_, Answers> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn raw_fd(&self) -> RawFd {
        self.stream.as_raw_fd()
    }

    /// This end of the channel.
    pub fn end(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// Ends the channel, also where this end of it is held elsewhere too.
    pub fn hang_up(&self) -> io::Result<()> {
        self.stream.shutdown(Shutdown::Write)
    }

    /// What is to be watched for frames, unless one has begun.
    pub fn source(&self) -> Source {
        self.source
    }

    /// Whether a part of the next frame is here already.
    pub fn has_begun(&self) -> bool {
        self.received().has_begun()
    }

    /// Whether the next frame, or the end of the channel, is here.
    pub fn has_frame(&self) -> bool {
        self.has_begun() || socket::has_data(&self.stream)
    }

    /// Waits for a frame; false when none begins within `timeout`.
    pub fn wait(&self, timeout: Duration) -> io::Result<bool> {
        Ok(self.has_begun() || wait_readable(&self.stream, timeout)?)
    }

    /// Waits shortly for the next frame of an attended deputy, and takes its beginning; false when none begins. The end of the channel
    /// counts as a frame: it is found when that is read.
    pub fn answers(&mut self) -> bool {
        self.meanwhile.is_some()
            && (!self.polls || self.wait(SOON).unwrap_or(true))
            && self
                .received()
                .begin(&self.stream, self.expected)
                .unwrap_or(true)
    }

    /// The flags by which a program's call is aborted if it crosses a signal on its way.
    pub fn heard(&self) -> u64 {
        channel::HEARD | u64::from(self.heard) << channel::HEARD_SHIFT
    }

    /// Gives back what an answer carried, as room for others.
    pub fn reuse(&mut self, out: Vec<u8>) {
        self.received().reuse(out);
    }

    fn send_now(&mut self, request: &Request, input: &[u8], list: &[u8]) -> io::Result<()> {
        debug_assert_eq!(request.in_len as usize, input.len() + list.len());
        log::trace!(
            "request {} flags {:#x} {:x?}",
            request.nr,
            request.flags,
            request.args
        );
        self.requests += 1;
        self.expected = (request.out_fixed + request.out_max) as usize;
        if self.expected > LONG_ANSWER && self.meanwhile.is_some() {
            backlog::register(&self.stream, &self.answers);
        }
        let flags = request.flags | self.writes.take_flags();
        let header = Request {
            flags,
            ..request.clone()
        }
        .encode();
        if input.len() <= SHORT_INPUT && list.is_empty() {
            let mut bytes = [0; REQUEST_LEN + SHORT_INPUT];
            bytes[..REQUEST_LEN].copy_from_slice(&header);
            bytes[REQUEST_LEN..][..input.len()].copy_from_slice(input);
            return self.write_all(&mut [IoSlice::new(&bytes[..REQUEST_LEN + input.len()])]);
        }
        self.write_all(&mut [&header[..], input, list].map(IoSlice::new))
    }

    fn write_all(&mut self, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        while !parts.is_empty() {
            match (&*self.stream).write_vectored(parts) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => IoSlice::advance_slices(&mut parts, sent),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.wait_for(&[(self.raw_fd(), Interest::Write)])?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads one frame; blocks until it is complete. `UnexpectedEof` when the deputy has closed the channel.
    pub fn read_frame(&mut self) -> io::Result<StubFrame> {
        let bad = |what: &str| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the home process sent an invalid {what}"),
            )
        };
        let length = |answer: &AnswerHeader| match (answer.kind, answer.len as usize) {
            (channel::KIND_SIGNAL, SIGINFO_LEN) => Ok(SIGINFO_LEN),
            (channel::KIND_REPLY, len) if len <= MAX_OUT => Ok(len),
            _ => Err(bad("frame")),
        };
        let (stream, meanwhile) = (&self.stream, self.meanwhile.as_deref());
        let idle = || match self.polls && wait_readable(stream, SOON)? {
            true => Ok(()),
            false => waited(meanwhile, &[(stream.as_raw_fd(), Interest::Read)]).map(drop),
        };
        let next = self.received().next(stream, self.expected, length, idle);
        if matches!(&next, Err(error) if error.kind() == io::ErrorKind::UnexpectedEof) {
            // Home has 28,000 ports for a node, and each child and thread takes one.
            connections::end_at_once(stream);
        }
        let (answer, out) = next?;
        if answer.kind == channel::KIND_REPLY {
            log::trace!("reply of {} bytes", out.len());
            self.heard = answer.signals;
            let value = answer.value;
            self.confirm_writes(value)?;
            return Ok(StubFrame::Reply { value, out });
        }
        self.heard = self.heard.wrapping_add(1);
        match SigInfo::try_from(&out[..]) {
            Ok(info) if is_signal(&info) => Ok(StubFrame::Signal(Box::new(info))),
            _ => Err(bad("signal")),
        }
    }

    /// Sends a request and waits for its answer; signals that arrive first are queued in `signals`.
    pub fn rpc(&mut self, request: &Request, input: &[u8]) -> io::Result<(i64, Vec<u8>)> {
        self.send(request, input)?;
        self.answer()
    }

    /// Waits for the answer to what was sent, likewise.
    pub fn answer(&mut self) -> io::Result<(i64, Vec<u8>)> {
        loop {
            match self.read_frame()? {
                StubFrame::Reply { value, out } => return Ok((value, out)),
                StubFrame::Signal(info) => self.signals.push_back(info),
            }
        }
    }

    /// As [`Deputy::rpc`] of an attended deputy, for an owner who cannot wait. `None`: the answer does not come soon, or something else would have to be waited for.
    pub fn rpc_briefly(&mut self, request: &Request, input: &[u8]) -> io::Result<Option<i64>> {
        if self.is_unheeded || !self.queue.is_empty() || self.has_writes() {
            return Ok(None);
        }
        self.send_now(request, input, &[])?;
        while self.answers() {
            match self.read_frame()? {
                StubFrame::Reply { value, .. } => return Ok(Some(value)),
                StubFrame::Signal(info) => self.signals.push_back(info),
            }
        }
        self.is_unheeded = true;
        Ok(None)
    }

    /// Whether the next answer, or the one that has just been read, is such a late one. Who asks throws it away.
    pub fn was_unheeded(&mut self) -> bool {
        std::mem::take(&mut self.is_unheeded)
    }

    /// A plain system call in the deputy; a failure of the call is an error too.
    pub fn call(&mut self, nr: u64, args: [u64; 6]) -> io::Result<u64> {
        checked(self.raw_call(nr, args)?)
    }

    /// A call whose argument `at` points to `input`.
    pub fn call_with(
        &mut self,
        nr: u64,
        args: [u64; 6],
        at: usize,
        input: &[u8],
    ) -> io::Result<u64> {
        checked(self.try_call_with(nr, args, at, input)?)
    }

    /// The same; its raw result.
    pub fn try_call_with(
        &mut self,
        nr: u64,
        mut args: [u64; 6],
        at: usize,
        input: &[u8],
    ) -> io::Result<i64> {
        args[at] = self.base + channel::INLINE_IN;
        let request = Request {
            nr,
            args,
            in_len: input.len() as u64,
            ..Request::default()
        };
        Ok(self.rpc(&request, input)?.0)
    }

    /// Has it end its thread; it closes the channel.
    pub fn end_thread(&mut self, code: u64) -> io::Result<()> {
        let request = Request {
            flags: channel::END_THREAD,
            args: [code, 0, 0, 0, 0, 0],
            ..Request::default()
        };
        self.send(&request, &[])
    }
}

impl Calls for Deputy {
    fn ask(&mut self, questions: &[Question]) -> io::Result<Vec<Reply>> {
        self.ask_all(questions)
    }

    fn raw_call(&mut self, nr: u64, args: [u64; 6]) -> io::Result<i64> {
        Ok(self
            .rpc(
                &Request {
                    nr,
                    args,
                    ..Request::default()
                },
                &[],
            )?
            .0)
    }

    fn call_out(
        &mut self,
        nr: u64,
        mut args: [u64; 6],
        at: usize,
        len: u64,
    ) -> io::Result<(i64, Vec<u8>)> {
        let place = self.base + channel::INLINE_IN;
        args[at] = place;
        self.rpc(
            &Request {
                nr,
                args,
                out_ptr: place,
                out_fixed: len,
                ..Request::default()
            },
            &[],
        )
    }
}

fn waited(meanwhile: Option<&dyn Meanwhile>, fds: &[(RawFd, Interest)]) -> io::Result<Vec<bool>> {
    match meanwhile {
        Some(meanwhile) => loop {
            let ready = meanwhile.wait(fds, Some(backlog::INTERVAL))?;
            if ready.contains(&true) {
                return Ok(ready);
            }
            backlog::receive(fds, MAX_OUT);
        },
        None => poll::wait(fds, None),
    }
}

/// Whether these are the bytes of a `siginfo_t` of a signal that exists.
pub fn is_signal(info: &[u8]) -> bool {
    info.len() == SIGINFO_LEN && matches!(info[..4], [1..=64, 0, 0, 0])
}

/// A raw result as `Result`.
pub fn checked(value: i64) -> io::Result<u64> {
    if (-4095..0).contains(&value) || value == channel::ABORTED {
        Err(io::Error::from_raw_os_error(if value == channel::ABORTED {
            abi::EINTR
        } else {
            -value as i32
        }))
    } else {
        Ok(value as u64)
    }
}

// Paths of earlier releases.
#[doc(hidden)]
pub use self::StubFrame as Frame;
