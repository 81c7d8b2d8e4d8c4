//! The pipes that are the job's standard output and error.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::process::Command;

use super::terminal::Pty;
use crate::batch::protocol::{BULK, CHUNK, Stream, ToCaller, WINDOW};
use crate::sys::{pipe, splice};
use crate::wire::frame::to_frame;

pub struct Outputs {
    /// Indexed by [`Stream`]; `None` when closed.
    sources: [Option<Source>; 2],
    /// `splice` locks its pipe while it waits for the link. With the job's own pipe, that would put
    /// the job into uninterruptible sleep.
    staging: (PipeReader, PipeWriter),
}

struct Source {
    pipe: PipeReader,
    /// `pipe` is the non-blocking master of a pseudoterminal.
    is_terminal: bool,
    sent: usize,
    unacknowledged: usize,
}

impl Source {
    fn open(terminal: Option<&Pty>) -> io::Result<(Option<Source>, OwnedFd)> {
        let (pipe, writer) = match terminal {
            Some(pty) => pty.ends().map(|(master, slave)| (master.into(), slave))?,
            None => io::pipe().map(|(reader, writer)| (reader, writer.into()))?,
        };
        Ok((
            Some(Source {
                pipe,
                is_terminal: terminal.is_some(),
                sent: 0,
                unacknowledged: 0,
            }),
            writer,
        ))
    }

    /// Moves one chunk to `staging`, which is empty.
    fn stage(&mut self, mut staging: &PipeWriter) -> io::Result<usize> {
        if !self.is_terminal {
            return splice::splice(&self.pipe, staging, CHUNK);
        }
        let mut bytes = [0; libc::PIPE_BUF];
        let len = self.pipe.read(&mut bytes)?;
        staging.write_all(&bytes[..len]).map(|()| len)
    }
}

impl Outputs {
    pub fn attach(
        command: &mut Command,
        merge: bool,
        terminal: Option<&Pty>,
    ) -> io::Result<Outputs> {
        let (first, stdout) = Source::open(terminal)?;
        let (second, stderr) = if merge {
            (None, stdout.try_clone()?)
        } else {
            Source::open(None)?
        };
        command.stdout(stdout).stderr(stderr);
        Ok(Outputs {
            sources: [first, second],
            staging: io::pipe()?,
        })
    }

    /// The pipes for which the caller has room.
    pub fn poll_fds(&self) -> [Option<RawFd>; 2] {
        self.sources.each_ref().map(|source| {
            let source = source.as_ref()?;
            (source.unacknowledged < WINDOW).then(|| source.pipe.as_raw_fd())
        })
    }

    pub fn acknowledge(&mut self, stream: Stream, len: usize) {
        if let Some(source) = &mut self.sources[stream as usize] {
            source.unacknowledged = source.unacknowledged.saturating_sub(len);
        }
    }

    pub fn close(&mut self, stream: Stream) {
        self.sources[stream as usize] = None;
    }

    pub fn are_closed(&self) -> bool {
        self.sources.iter().all(Option::is_none)
    }

    /// Sends one chunk, if there is any, and returns its length.
    pub fn forward(&mut self, stream: Stream, link: &mut File) -> io::Result<usize> {
        let Some(source) = &mut self.sources[stream as usize] else {
            return Ok(0);
        };
        let len = match source.stage(&self.staging.1) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(0),
            result => result?,
        };
        if len == 0 {
            self.close(stream);
            return Ok(0);
        }
        if (source.sent..source.sent + len).contains(&BULK) {
            pipe::make_room(&source.pipe, CHUNK as u64);
            pipe::make_room(&self.staging.1, CHUNK as u64);
        }
        source.sent += len;
        source.unacknowledged += len;
        // Not every link supports these calls. Plain writes do the rest, and report errors.
        let header = to_frame(&ToCaller::Output(stream, len));
        let sent = splice::send_more(link, &header).unwrap_or(0);
        link.write_all(&header[sent..])?;
        let spliced = splice::splice(&self.staging.0, link, len).unwrap_or(0);
        let mut rest = vec![0; len - spliced];
        self.staging.0.read_exact(&mut rest)?;
        link.write_all(&rest)?;
        Ok(len)
    }

    /// Sends what an interrupted job has left in the pipes, exceeding the window by at most its size.
    pub fn drain(&mut self, link: &mut File) -> io::Result<()> {
        for stream in [Stream::Stdout, Stream::Stderr] {
            let mut sent = 0;
            while sent < WINDOW - 2 * CHUNK
                && let len @ 1.. = self.forward(stream, link)?
            {
                sent += len;
            }
        }
        Ok(())
    }
}
