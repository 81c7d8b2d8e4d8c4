//! One relayed connection: a loopback socket whose data, end of file and reset cross the link.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use mio::event::Event;
use rustix::net::sockopt;

use super::frame::{Frame, StreamId, Violation};
use super::poller::{Input, unless_blocked};
use super::session::Session;
use super::window::{Credit, INITIAL_CREDIT};
use crate::sys::{connections, loopback};

/// How long a reset waits for the process to read the data before it.
const RESET_DELAY: Duration = Duration::from_secs(5);

/// The direction towards the local process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Open,
    /// End of file follows the pending data.
    Finishing,
    Finished,
    /// The local process has reset the connection. What it sent before is still forwarded.
    Broken,
    /// The remote process has. The pending data is delivered until this time.
    Resetting(Instant),
}

pub struct Stream {
    id: StreamId,
    socket: TcpStream,
    /// `None` after end of file.
    input: Option<Input>,
    may_send: usize,
    last_sequence: u64,
    output: Output,
    pending: VecDeque<u8>,
    credit: Credit,
}

impl Stream {
    pub fn new(id: StreamId, socket: TcpStream) -> Stream {
        // Not even the death of this process may look like end of file.
        connections::end_at_once(&socket);
        Stream {
            id,
            socket,
            input: Some(Input::Readable),
            may_send: INITIAL_CREDIT,
            last_sequence: 0,
            output: Output::Open,
            pending: VecDeque::new(),
            credit: Credit::default(),
        }
    }

    /// Whether the other end of its socket has these addresses.
    pub fn serves(&self, local: SocketAddr, peer: SocketAddr) -> bool {
        self.socket.peer_addr().ok() == Some(local) && self.socket.local_addr().ok() == Some(peer)
    }

    /// The bytes from the local process that are still in the socket.
    pub fn unread(&self) -> usize {
        rustix::io::ioctl_fionread(&self.socket).unwrap_or(0) as usize
    }

    pub fn set_muted(&self, muted: bool) {
        if let Err(error) = loopback::set_muted(&self.socket, muted) {
            log::warn!("cannot pass an outage on to a connection: {error}");
        }
        self.stop_keepalive_after_close();
    }

    /// A keepalive to a closed socket causes a reset, which would discard data that a stopped
    /// reader has yet to get.
    fn stop_keepalive_after_close(&self) {
        if matches!(self.input, None | Some(Input::Closing)) {
            let _ = sockopt::set_socket_keepalive(&self.socket, false);
        }
    }

    pub fn on_event(&mut self, event: &Event) {
        if let Some(input) = &mut self.input {
            input.on_event(event);
        }
        self.stop_keepalive_after_close();
        if event.is_error() {
            self.output = Output::Broken;
        }
    }

    pub fn on_frame(
        &mut self,
        frame: Frame<'_>,
        session: &mut Session,
        now: Instant,
    ) -> Result<(), Violation> {
        match (frame, self.output) {
            (Frame::Data(_, bytes), Output::Open) => {
                self.credit.on_received(bytes.len())?;
                if self.on_data(bytes, session).is_err() {
                    self.output = Output::Broken;
                }
            }
            (Frame::Credit(_, count), _) => {
                self.may_send = self.may_send.saturating_add(count as usize);
            }
            (Frame::Fin(_), Output::Open) => self.output = Output::Finishing,
            (Frame::Reset(_) | Frame::Refuse(_), _) => {
                (self.input, self.output) = (None, Output::Resetting(now + RESET_DELAY));
            }
            _ => {}
        }
        Ok(())
    }

    /// Copies only what the socket does not take at once.
    fn on_data(&mut self, mut bytes: &[u8], session: &mut Session) -> io::Result<()> {
        if self.pending.is_empty()
            && let Some(count) = unless_blocked(self.socket.write(bytes))?
        {
            self.on_delivered(count, session);
            bytes = &bytes[count..];
        }
        self.pending.extend(bytes);
        Ok(())
    }

    fn on_delivered(&mut self, count: usize, session: &mut Session) {
        if let Some(grant) = self.credit.on_delivered(count) {
            session.send(Frame::Credit(self.id, grant));
        }
    }

    /// Moves data in both directions, with at most one read. Returns whether the stream has ended.
    pub fn transfer(&mut self, session: &mut Session, now: Instant) -> bool {
        if self.output != Output::Broken && self.deliver(session).is_err() {
            self.output = Output::Broken;
        }
        if self.forward(session).is_err() {
            (self.input, self.output) = (None, Output::Broken);
        }
        match (self.input, self.output) {
            (None, Output::Finished) => true,
            (None, Output::Broken) => {
                session.send(Frame::Reset(self.id));
                true
            }
            (_, Output::Resetting(deadline)) => {
                now >= deadline || self.pending.is_empty() && !loopback::has_unsent(&self.socket)
            }
            _ => false,
        }
    }

    fn deliver(&mut self, session: &mut Session) -> io::Result<()> {
        while !self.pending.is_empty() {
            let Some(count) = unless_blocked(self.socket.write(self.pending.as_slices().0))? else {
                return Ok(());
            };
            self.pending.drain(..count);
            self.on_delivered(count, session);
        }
        self.pending.shrink_to(INITIAL_CREDIT);
        if self.output == Output::Finishing {
            self.socket.shutdown(Shutdown::Write)?;
            self.output = Output::Finished;
        }
        Ok(())
    }

    fn forward(&mut self, session: &mut Session) -> io::Result<()> {
        // The remote process may be blocked in a write, and never read the rest.
        if self.may_send == 0 && self.output == Output::Broken {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let limit = session.allowance(self.last_sequence).min(self.may_send);
        let is_due = |input: &&mut Input| limit > 0 && **input != Input::Drained;
        let Some(input) = self.input.as_mut().filter(is_due) else {
            return Ok(());
        };
        let mut record = session.begin_data(self.id, limit);
        match input.read(&self.socket, &mut record)? {
            None => {}
            Some(0) if self.output == Output::Broken => self.input = None,
            Some(0) => {
                session.send(Frame::Fin(self.id));
                self.input = None;
            }
            Some(count) => {
                self.may_send -= count;
                self.last_sequence = session.keep(record);
            }
        }
        Ok(())
    }

    fn has_input(&self) -> bool {
        let can_act = self.may_send > 0 || self.output == Output::Broken;
        can_act && self.input.is_some_and(|input| input != Input::Drained)
    }

    /// Whether it needs another transfer even without an event or a frame of its own.
    pub fn is_waiting(&self) -> bool {
        self.has_input() || matches!(self.output, Output::Resetting(_))
    }

    pub fn can_send(&self, session: &Session) -> bool {
        self.has_input() && session.allowance(self.last_sequence) > 0
    }

    /// The stream that has waited longest goes first.
    pub fn last_sequence(&self) -> u64 {
        self.last_sequence
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if (self.input, self.output) == (None, Output::Finished) {
            let _ = sockopt::set_socket_linger(&self.socket, None);
        }
    }
}
