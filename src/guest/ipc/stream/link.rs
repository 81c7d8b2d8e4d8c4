//! One direct stream and its link to the other host ([`crate::mail::flow`]).

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::guest::fastpath::{Delegation, Endpoint, free_log};
use crate::guest::ipc::connection::Connection;
use crate::mail::flow::Flow;
use crate::migrate::fault::{self, LINK_POINT};
use crate::sys::ids::{Fd, Pid};
use crate::sys::lane::{Carriage, Frames, Terms, Window};
use crate::sys::poll::Source;
use crate::syscall::epoll::EDGE;
use crate::syscall::streams::{POLLIN, POLLOUT};
use crate::wire::shortcut::{End, Ends, Key, LEN_AT, Note, Remark, Says};

pub const PIPE_BUF: u64 = 4096;
/// A stream ends, or its setup is abandoned, after this long without a transfer.
pub const IDLE_TIMEOUT: Duration = Duration::from_millis(250);
const ACK_DELAY: Duration = Duration::from_millis(2);
const SEND_RETRY: Duration = Duration::from_millis(1);
/// For frames routed through the home node.
const RESEND_INTERVAL: Duration = Duration::from_millis(200);

/// Send log beyond the present credit. More would not stay in the CPU cache.
const EXTRA_LOG: u64 = 1 << 20;

pub struct DirectStream {
    pub key: Key,
    pub(super) pid: Pid,
    pub ends: Ends,
    pub flow: Flow,
    pub(super) link: Link,
    /// A hidden fd at home for writing unread data back.
    pub(super) handle: Option<Fd>,
    /// The time of the last idle check, and the progress then.
    pub(super) last_check: (Instant, u64),
    pub(super) send_at: Option<Instant>,
    /// Until then, input is left in the socket for the guest to read.
    pub(super) reserved_until: Option<Instant>,
    /// For edge-triggered epoll: the bytes received at the last event, and whether `EPOLLOUT` is
    /// armed.
    reported: u64,
    was_full: bool,
    /// When its epoll instance was last polled at home, and whether it had no events.
    pub(super) epoll_checked: (Instant, bool),
}

pub(super) enum Link {
    /// The peer was invited. A connection counts once it has named this stream.
    Awaited(Option<Connection>),
    Open(Connection),
    Broken,
}

impl DirectStream {
    /// Without a link, this side sends the invitation.
    pub fn new(
        key: Key,
        pid: impl Into<Pid>,
        ends: Ends,
        link: Option<Connection>,
    ) -> DirectStream {
        let pid = pid.into();
        let mut flow = Flow::new(link.is_none(), ends.room);
        if link.is_some() {
            Remark::Greets(key).encode(&mut flow.out);
        }
        DirectStream {
            key,
            pid,
            ends,
            flow,
            link: link.map_or(Link::Awaited(None), Link::Open),
            handle: None,
            last_check: (Instant::now(), 0),
            send_at: None,
            reserved_until: None,
            reported: 0,
            was_full: true,
            epoll_checked: (Instant::now(), false),
        }
    }

    /// The `poll` events that are ready.
    pub fn readiness(&mut self) -> u16 {
        let readable = if self.flow.readable(1).is_empty() {
            0
        } else {
            POLLIN
        };
        let writable = if self.flow.free() < PIPE_BUF {
            0
        } else {
            POLLOUT
        };
        self.possible() & (readable | writable)
    }

    pub fn possible(&self) -> u16 {
        match self.ends.own {
            End::PipeToRead => POLLIN,
            End::PipeToWrite => POLLOUT,
            End::Socket => POLLIN | POLLOUT,
        }
    }

    pub fn write<E>(
        &mut self,
        len: u64,
        fill: impl FnOnce(&mut [u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.flow.write(len, fill)?;
        self.was_full |= self.flow.free() < PIPE_BUF;
        Ok(())
    }

    pub fn epoll_data(&self) -> Option<u64> {
        self.ends.watch.as_ref().map(|watch| watch.data)
    }

    pub fn take_epoll_events(&mut self) -> u32 {
        let wanted = self.ends.watch.as_ref().map_or(0, |watch| watch.events);
        if !self.flow.is_open() {
            return 0;
        }
        let ready = self.readiness() & wanted as u16;
        let has_more = ready & POLLIN != 0 && self.flow.received() > self.reported;
        let has_space = ready & POLLOUT != 0 && self.was_full;
        if wanted & EDGE != 0 && !has_more && !has_space {
            return 0;
        }
        self.reported = self.flow.received();
        self.was_full &= !has_space;
        ready.into()
    }

    pub fn set_epoll_events(&mut self, events: u32) {
        (self.reported, self.was_full) = (0, true);
        self.ends
            .watch
            .iter_mut()
            .for_each(|watch| watch.events = events);
    }

    pub fn is_awaited(&self) -> bool {
        matches!(self.link, Link::Awaited(_))
    }

    pub fn must_end(&self) -> bool {
        self.flow.is_ending() || matches!(self.link, Link::Broken)
    }

    pub fn note(&self, says: Says) -> Note {
        Note {
            from: self.pid.0,
            to: self.ends.other,
            key: self.key,
            says,
        }
    }

    pub fn source(&self) -> Option<Source> {
        match &self.link {
            _ if self.is_delegated() || self.reserved_until.is_some() => None,
            Link::Open(connection) | Link::Awaited(Some(connection)) => Some(connection.source),
            _ => None,
        }
    }

    /// Whether it is a socket that epoll watches for level-triggered input at most.
    pub fn allows_spinning(&self) -> bool {
        let wanted = self.ends.watch.as_ref().map_or(0, |watch| watch.events);
        self.ends.own == End::Socket && wanted & (EDGE | u32::from(POLLOUT)) == 0
    }

    pub fn is_delegated(&self) -> bool {
        matches!(&self.link, Link::Open(connection) if connection.is_delegated())
    }

    /// Requires blocking I/O without epoll, or a guest that `spins`.
    pub fn delegate(&mut self, taken: Vec<Range<u64>>, spins: bool) -> Option<Delegation> {
        let is_plain = !self.ends.impatient && self.ends.watch.is_none();
        let fits = is_plain || spins && self.allows_spinning();
        let counts = self.flow.left_to_program(spins).filter(|_| fits)?;
        let (possible, has_data) = (self.possible(), !self.flow.readable(1).is_empty());
        let Link::Open(connection) = &mut self.link else {
            return None;
        };
        let head = |frame: Remark| {
            let mut head = Vec::new();
            frame.encode(&mut head);
            head.try_into().ok()
        };
        let window = Window {
            receipt: head(Remark::Read(counts.told))?,
            read: counts.read,
            every: counts.every,
            heard: counts.read_there,
            free: self.flow.free(),
            // The next bytes may be the rest of a frame.
            awaits: if connection.has_input() {
                0
            } else {
                counts.awaits
            },
        };
        let reads = possible & POLLIN != 0 && !has_data && !connection.has_input();
        let writes = possible & POLLOUT != 0;
        let log = free_log(taken, if writes { window.free + EXTRA_LOG } else { 0 });
        let frames = |bytes| Frames::up_to(bytes, bytes);
        let terms = Terms {
            kind: if self.ends.own == End::Socket {
                Carriage::Socket
            } else {
                Carriage::Pipe
            },
            model: head(Remark::Text {
                len: 0,
                read: counts.read,
            })?,
            len_at: LEN_AT,
            impatient: self.ends.impatient,
            sends: frames(log.end - log.start),
            log: log.start,
            receives: frames(if reads { u64::MAX } else { 0 }),
            window: Some(window),
        };
        let socket = connection.delegate(possible & POLLIN != 0)?;
        (self.send_at, self.reserved_until) = (None, None);
        Some((Endpoint::Stream(self.key), terms, socket))
    }

    pub fn flush(&mut self) {
        let soon = |time| Some(Instant::now() + time);
        match &mut self.link {
            Link::Open(connection) => match connection.send(&mut self.flow.out) {
                Err(error) => self.fail(&error),
                Ok(()) if connection.has_output() => self.send_at = soon(SEND_RETRY),
                Ok(()) if self.flow.has_untold() => self.send_at = self.send_at.or(soon(ACK_DELAY)),
                Ok(()) => self.send_at = None,
            },
            Link::Broken if self.flow.stopped().is_some() => {
                self.send_at = self.send_at.or(soon(Duration::ZERO));
            }
            _ => self.send_at = None,
        }
    }

    pub fn fail(&mut self, why: &io::Error) {
        if !self.flow.is_over() {
            log::debug!("the link of process {} is broken: {why}", self.pid);
        }
        (self.link, self.send_at) = (Link::Broken, None);
        self.flush();
    }

    /// Returns whether anything has changed.
    pub fn receive(&mut self) -> bool {
        let received = self.read_frames();
        match &received {
            Err(_) if self.is_awaited() => self.link = Link::Awaited(None),
            Err(error) => self.fail(error),
            Ok(_) if self.flow.is_over() => (self.link, self.send_at) = (Link::Broken, None),
            Ok(_) => self.flush(),
        }
        received.unwrap_or(true)
    }

    fn read_frames(&mut self) -> io::Result<bool> {
        let invalid = || io::Error::from(io::ErrorKind::InvalidData);
        let mut has_received = false;
        if let Link::Awaited(Some(connection)) = &mut self.link {
            connection.fill(Remark::decode)?;
            match connection.next(Remark::decode)? {
                Some((Remark::Greets(key), _)) if key == self.key => has_received = true,
                Some(_) => return Err(invalid()),
                None => return Ok(false),
            }
            if let Link::Awaited(Some(greeted)) = std::mem::replace(&mut self.link, Link::Broken) {
                self.link = Link::Open(greeted);
            }
        }
        let Link::Open(connection) = &mut self.link else {
            return Ok(false);
        };
        if self.flow.carried() > self.ends.room {
            fault::point(LINK_POINT)?;
        }
        if !has_received {
            connection.fill(Remark::decode)?;
        }
        while let Some((frame, payload)) = connection.next(Remark::decode)? {
            self.flow.hear(frame, payload).map_err(|_| invalid())?;
            has_received = true;
        }
        Ok(has_received)
    }

    /// Returns a frame that must go through the home node.
    pub fn send_due(&mut self, now: Instant) -> Option<Note> {
        self.send_at.take_if(|at| *at <= now)?;
        if let Link::Broken = self.link {
            let frame = self.flow.stopped()?;
            self.send_at = Some(now + RESEND_INTERVAL);
            return Some(self.note(Says::Remark(frame)));
        }
        if self.flow.has_untold() {
            self.flow.tell_read();
        }
        self.flush();
        None
    }
}
