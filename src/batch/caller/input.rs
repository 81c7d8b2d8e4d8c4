//! Sends standard input to the job.
//!
//! In shared mode, a file, pipe or socket is only peeked at, and consumed when the relay reports that
//! the job has read the data. A terminal is read when the job waits for input.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use super::outbox::Outbox;
use super::source::{Access, Source};
use crate::batch::protocol::{CHUNK, InputMode, ToRelay, WINDOW, flow_control_error};

/// No signal tells a running process that it was moved to the foreground.
const FOREGROUND_CHECK: Duration = Duration::from_millis(200);

pub struct Input {
    /// `None` after end of file.
    source: Option<Source>,
    mode: InputMode,
    access: Access,
    outbox: Outbox,
    /// Starts with the data sent last.
    buffer: Vec<u8>,
    unacknowledged: usize,
    /// `InputAvailable` has not been answered yet.
    offered: bool,
}

impl Input {
    pub fn new(mode: InputMode, outbox: Outbox) -> io::Result<Input> {
        let source = Source::stdin()?;
        let peeks = mode == InputMode::Shared && source.can_peek();
        Ok(Input {
            source: Some(source),
            mode,
            access: if peeks { Access::Peek } else { Access::Consume },
            outbox,
            buffer: vec![0; CHUNK],
            unacknowledged: 0,
            offered: false,
        })
    }

    /// The fd to poll for [`Input::readable`], and the timeout after which to ask again.
    pub fn poll_request(&self) -> (Option<RawFd>, Option<Duration>) {
        let has_room = match self.mode {
            InputMode::Shared => self.unacknowledged == 0 && !self.offered,
            InputMode::Exclusive => self.unacknowledged < WINDOW,
        };
        match self.source.as_ref().filter(|_| has_room) {
            Some(source) if source.in_background() => (None, Some(FOREGROUND_CHECK)),
            source => (source.map(AsRawFd::as_raw_fd), None),
        }
    }

    pub fn readable(&mut self) -> io::Result<()> {
        if self.mode == InputMode::Shared && self.source.as_ref().is_some_and(Source::is_terminal) {
            self.offered = true;
            self.outbox.send(ToRelay::InputAvailable);
            return Ok(());
        }
        self.send()
    }

    /// Sends the input that is available now.
    pub fn send(&mut self) -> io::Result<()> {
        // Only a relay that acknowledges input without receiving it can cause this.
        if self.outbox.queued_input() > WINDOW + CHUNK {
            return Err(flow_control_error());
        }
        self.offered = false;
        let Some(source) = &mut self.source else {
            return Ok(());
        };
        match source.fetch(&mut self.buffer, self.access) {
            Ok(0) => {
                self.source = None;
                self.outbox.send(ToRelay::InputEnd);
            }
            Ok(len) => {
                self.unacknowledged += len;
                self.outbox
                    .send(ToRelay::Input(self.buffer[..len].to_vec()));
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub fn consumed(&mut self, len: usize) -> io::Result<()> {
        self.unacknowledged = self
            .unacknowledged
            .checked_sub(len)
            .ok_or_else(flow_control_error)?;
        if let (Some(source), Access::Peek) = (&mut self.source, self.access)
            && !source.skip(self.buffer.get(..len).ok_or_else(flow_control_error)?)?
        {
            return Err(io::Error::other(
                "another process read the same data as the job; give the job its own input, or use -i",
            ));
        }
        Ok(())
    }
}
