//! The pipe that is the job's standard input.
//!
//! In shared mode it holds one page, so it becomes writable exactly when the job has read everything.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::process::Command;
use std::time::{Duration, Instant};

use mio::unix::pipe::Sender;

use super::readers;
use crate::batch::protocol::{CHUNK, InputMode, ToCaller, WINDOW, flow_control_error};
use crate::sys::{pipe, splice};
use crate::wire::frame::write_frame;

/// The interval for checking conditions that no fd reports.
pub const RECHECK: Duration = Duration::from_millis(50);
const PAGE: u64 = 4096;

pub struct Input {
    mode: InputMode,
    writer: Option<Sender>,
    /// Kept open to count unread bytes after the job has closed its end.
    reader: File,
    queue: VecDeque<u8>,
    /// Bytes written to the pipe but not yet acknowledged.
    written: usize,
    at_end: bool,
    /// When to check next whether the job waits for input.
    next_check: Option<Instant>,
}

impl Input {
    pub fn attach(command: &mut Command, mode: InputMode) -> io::Result<Input> {
        let (reader, writer) = io::pipe()?;
        if mode == InputMode::Shared {
            pipe::make_room(&writer, PAGE);
        }
        Input::attach_to(command, mode, reader.into(), writer.into())
    }

    /// Uses the two ends of a pipe or, in exclusive mode, of a pseudoterminal.
    pub fn attach_to(
        command: &mut Command,
        mode: InputMode,
        reader: OwnedFd,
        writer: OwnedFd,
    ) -> io::Result<Input> {
        let writer = Sender::from(writer);
        writer.set_nonblocking(true)?;
        command.stdin(reader.try_clone()?);
        Ok(Input {
            mode,
            writer: Some(writer),
            reader: reader.into(),
            queue: VecDeque::new(),
            written: 0,
            at_end: false,
            next_check: None,
        })
    }

    pub fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.queue.len() + bytes.len() > WINDOW + CHUNK {
            return Err(flow_control_error());
        }
        self.queue.extend(bytes);
        Ok(())
    }

    pub fn end(&mut self) {
        self.at_end = true;
    }

    /// When this fd is writable, [`Input::write`] has work to do.
    pub fn poll_fd(&self) -> Option<RawFd> {
        let busy = !self.queue.is_empty() || self.written > 0 || self.at_end;
        self.writer
            .as_ref()
            .filter(|_| busy)
            .map(AsRawFd::as_raw_fd)
    }

    pub fn write(&mut self, link: &mut File) -> io::Result<()> {
        let idle = self.queue.is_empty();
        if let Some(writer) = self.writer.as_mut().filter(|_| !idle) {
            let len = match writer.write(self.queue.as_slices().0) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                result => result?,
            };
            self.queue.drain(..len);
            self.written += len;
        } else if self.at_end {
            self.writer = None;
        }
        if self.written > 0 && (idle || self.mode == InputMode::Exclusive && self.written >= CHUNK)
        {
            write_frame(link, &ToCaller::Consumed(std::mem::take(&mut self.written)))?;
        }
        Ok(())
    }

    pub fn await_reader(&mut self) {
        self.next_check = Some(Instant::now());
    }

    pub fn awaits_reader(&self) -> bool {
        self.next_check.is_some()
    }

    pub fn check_for_reader(&mut self, link: &mut File) -> io::Result<()> {
        if self
            .next_check
            .take_if(|due| *due <= Instant::now())
            .is_some()
        {
            if readers::any_waits_for(&self.reader.metadata()?) {
                return write_frame(link, &ToCaller::InputWanted);
            }
            self.next_check = Some(Instant::now() + RECHECK);
        }
        Ok(())
    }

    /// Acknowledges the part of the last input that the job has read.
    pub fn finish(self, link: &mut File) -> io::Result<()> {
        match self.written.saturating_sub(splice::unread(&self.reader)?) {
            0 => Ok(()),
            len => write_frame(link, &ToCaller::Consumed(len)),
        }
    }
}
