//! A session's stdin and stdout, with an optional timeout for each read and write.

use std::io::{self, Read, Write};
use std::time::Duration;

use super::Session;
use crate::sys::socket::{wait_readable, wait_writable};

/// A pipe that polls as writable takes this many bytes without blocking.
const PIPE_BUF: usize = 4096;

pub struct Pipes<'a> {
    session: &'a mut Session,
    timeout: Option<Duration>,
}

impl<'a> Pipes<'a> {
    pub fn new(session: &'a mut Session, timeout: Option<Duration>) -> Self {
        Pipes { session, timeout }
    }
}

impl Read for Pipes<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.timeout {
            Some(limit) if !wait_readable(&self.session.stdout, limit)? => Err(timed_out(limit)),
            _ => self.session.stdout.read(buffer),
        }
    }
}

impl Write for Pipes<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let stdin = &mut self.session.stdin;
        match self.timeout {
            Some(limit) if !wait_writable(stdin, limit)? => Err(timed_out(limit)),
            Some(_) => stdin.write(&bytes[..bytes.len().min(PIPE_BUF)]),
            None => stdin.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn timed_out(limit: Duration) -> io::Error {
    let what = format!(
        "no response for {} s; check the host's home directory and shell startup files",
        limit.as_secs()
    );
    io::Error::new(io::ErrorKind::TimedOut, what)
}
